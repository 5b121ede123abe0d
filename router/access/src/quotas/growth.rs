//! The effects of writes on the usage under a prefix. The module performs no I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::quota::charged_metadata_bytes;
use caucus_api::shard::change::By;
use caucus_api::shard::{Operation, Put, Record, Txn, ZnodeAcl, ZnodeStep};
use caucus_api::{TxnOp, ZnodeStepKind, znode};
use prost::Message;
use prost::encoding::message::encoded_len_repeated;

use super::meter::QuotaUsage;

/// The maximum number of paths through a transaction that are judged separately.
const PATHS_MAX: usize = 16;

/// The sizes of the parts of a record that a client controls. In a write, `None` keeps a part.
#[derive(Clone, Copy, Default)]
pub(super) struct RecordSize {
    value: Option<usize>,
    content_type: Option<usize>,
    acl: Option<usize>,
}

/// The existing keys that a write touches.
pub(super) type RecordSizes = BTreeMap<Bytes, RecordSize>;

impl RecordSize {
    pub(super) fn of(record: &Record) -> RecordSize {
        let own = record.znode.as_ref().map_or(0, |it| acl_bytes(&it.acl));
        let directory = record.directory.as_ref().map_or(0, |it| {
            acl_bytes(&it.acl) + it.journal.as_deref().map_or(0, Message::encoded_len)
        });
        RecordSize {
            value: Some(record.value.len()),
            content_type: Some(record.content_type.len()),
            acl: Some(own + directory),
        }
    }

    pub(super) fn of_put(put: Option<&Put>) -> RecordSize {
        RecordSize {
            value: put.map(|put| put.value.len()),
            content_type: put.map(|put| put.content_type.len()),
            acl: None,
        }
    }

    fn merge(
        self,
        other: RecordSize,
        pick: fn(Option<usize>, Option<usize>) -> Option<usize>,
    ) -> RecordSize {
        RecordSize {
            value: pick(self.value, other.value),
            content_type: pick(self.content_type, other.content_type),
            acl: pick(self.acl, other.acl),
        }
    }

    fn usage(self, key: &[u8]) -> QuotaUsage {
        let metadata = self.content_type.unwrap_or(0) + self.acl.unwrap_or(0);
        let bytes = (key.len() + self.value.unwrap_or(0)) as u64;
        QuotaUsage {
            keys: 1,
            bytes: bytes + charged_metadata_bytes(key, metadata as u64),
        }
    }
}

fn acl_bytes(acl: &[ZnodeAcl]) -> usize {
    encoded_len_repeated(1, acl)
}

/// The effect of an operation on its key.
#[derive(Clone)]
pub(super) enum KeyEffect {
    /// Creates or changes the key.
    Put(RecordSize),
    /// Changes the key if it exists.
    Update(RecordSize),
    /// Creates the key, or extends its value.
    Append(usize),
    /// Creates a key whose last digits the group chooses.
    Numbered(RecordSize),
    Remove,
    /// Removes the keys up to this exclusive end. An empty end is unbounded.
    RemoveUntil(Bytes),
}

pub(super) type KeyEffects = Vec<(Bytes, KeyEffect)>;

impl KeyEffect {
    /// Returns the growth if the key is new, or `None` for a removal.
    pub(super) fn growth_max(&self, key: &[u8]) -> Option<QuotaUsage> {
        match self {
            KeyEffect::Put(size) | KeyEffect::Numbered(size) => Some(size.usage(key)),
            KeyEffect::Update(size) => Some(QuotaUsage {
                keys: 0,
                ..size.usage(key)
            }),
            KeyEffect::Append(bytes) => Some(QuotaUsage {
                keys: 1,
                bytes: (key.len() + bytes) as u64,
            }),
            KeyEffect::Remove | KeyEffect::RemoveUntil(_) => None,
        }
    }
}

/// Adds the effects of all branches.
pub(super) fn add_txn(txn: &Txn, effects: &mut KeyEffects) {
    for operation in txn.then.iter().chain(&txn.otherwise) {
        add_operation(operation, effects);
    }
}

fn add_operation(operation: &Operation, effects: &mut KeyEffects) {
    match &operation.operation {
        Some(TxnOp::Place(place)) if place.keep_value => {}
        Some(TxnOp::Place(place)) => {
            let size = RecordSize::of_put(place.put.as_ref());
            effects.push((place.key.clone(), KeyEffect::Put(size)));
        }
        Some(TxnOp::Change(change)) => {
            let appended = match &change.by {
                Some(By::Append(bytes)) => bytes.len(),
                // An integer has at most 20 bytes.
                Some(By::Add(_) | By::Min(_) | By::Max(_)) | None => 0,
            };
            effects.push((change.key.clone(), KeyEffect::Append(appended)));
        }
        Some(TxnOp::Sequence(sequence)) => {
            let key = [&sequence.prefix[..], &[b'0'; 20]].concat();
            let size = RecordSize::of_put(sequence.put.as_ref());
            effects.push((key.into(), KeyEffect::Numbered(size)));
            effects.push((sequence.counter.clone(), KeyEffect::Append(0)));
        }
        Some(TxnOp::Remove(remove)) => {
            // The removal of a lease's keys may leave any key of its span.
            if let Some(span) = remove.span.as_ref().filter(|_| remove.lease == 0) {
                let effect = match span.range {
                    true => KeyEffect::RemoveUntil(span.end.clone()),
                    false => KeyEffect::Remove,
                };
                effects.push((span.start.clone(), effect));
            }
        }
        Some(TxnOp::Znodes(znodes)) => {
            for step in &znodes.steps {
                add_znode_step(&znodes.root, step, effects);
            }
        }
        Some(TxnOp::Txn(inner)) => add_txn(inner, effects),
        Some(TxnOp::Range(_) | TxnOp::Lease(_)) | None => {}
    }
}

fn add_znode_step(root: &[u8], step: &ZnodeStep, effects: &mut KeyEffects) {
    let size = RecordSize {
        value: Some(step.data.len()),
        content_type: None,
        acl: Some(acl_bytes(&step.acl)),
    };
    let mut key = znode::key_of_step(root, step);
    let effect = match step.kind() {
        ZnodeStepKind::Create if step.is_sequential => {
            key = znode::key(root, &[&step.path[..], &[b'0'; 10]].concat());
            KeyEffect::Numbered(size)
        }
        ZnodeStepKind::Create => KeyEffect::Put(size),
        ZnodeStepKind::Set => KeyEffect::Update(RecordSize { acl: None, ..size }),
        ZnodeStepKind::SetAcl => {
            let effect = KeyEffect::Update(RecordSize {
                value: None,
                ..size
            });
            effects.push((znode::directory(root, &step.path), effect.clone()));
            effect
        }
        ZnodeStepKind::Import => match &step.record {
            Some(record) => KeyEffect::Put(RecordSize::of(record)),
            None => KeyEffect::Remove,
        },
        ZnodeStepKind::Delete | ZnodeStepKind::Expire => KeyEffect::Remove,
        // A session needs the few built-in znodes.
        ZnodeStepKind::Found | ZnodeStepKind::Check | ZnodeStepKind::None => return,
    };
    effects.push((key, effect));
}

/// Returns the effects of each path through a transaction, or `None` if it has too many outcomes.
pub(super) fn paths(txn: &Txn) -> Option<Vec<KeyEffects>> {
    let mut all = paths_of_branch(&txn.then)?;
    if !txn.compares.is_empty() {
        all.extend(paths_of_branch(&txn.otherwise)?);
    }
    (all.len() <= PATHS_MAX).then_some(all)
}

fn paths_of_branch(operations: &[Operation]) -> Option<Vec<KeyEffects>> {
    let mut all = vec![KeyEffects::new()];
    for operation in operations {
        match &operation.operation {
            Some(TxnOp::Txn(inner)) => {
                let tails = paths(inner).filter(|tails| tails.len() * all.len() <= PATHS_MAX)?;
                for head in std::mem::take(&mut all) {
                    all.extend(tails.iter().map(|tail| [&head[..], &tail[..]].concat()));
                }
            }
            // Each request of a ZooKeeper batch can fail alone, so its removals must not pay for the others.
            Some(TxnOp::Znodes(_)) if operations.len() > 1 => return None,
            _ => all
                .iter_mut()
                .for_each(|path| add_operation(operation, path)),
        }
    }
    Some(all)
}

/// Returns the usage of the records.
pub(super) fn total(sizes: &RecordSizes) -> QuotaUsage {
    let each = sizes.iter().map(|(key, size)| size.usage(key));
    each.fold(QuotaUsage::NONE, QuotaUsage::plus)
}

/// Returns the usage of `before` after the effects under a prefix. Without `may_free`, no record shrinks, so the result
/// is an upper bound for every subset of the effects.
pub(super) fn total_after(
    effects: &[(Bytes, KeyEffect)],
    prefix: &[u8],
    before: &RecordSizes,
    may_free: bool,
) -> QuotaUsage {
    let (mut sizes, mut numbered) = (before.clone(), QuotaUsage::NONE);
    for (key, effect) in effects {
        match effect {
            KeyEffect::Remove | KeyEffect::RemoveUntil(_) if !may_free => {}
            KeyEffect::Remove => _ = sizes.remove(key),
            KeyEffect::RemoveUntil(end) => {
                let rest = sizes.range(key.clone()..).map(|(key, _)| key.clone());
                for key in Vec::from_iter(rest.take_while(|key| end.is_empty() || key < end)) {
                    sizes.remove(&key);
                }
            }
            _ if !key.starts_with(prefix) => {}
            KeyEffect::Numbered(size) => numbered = numbered.plus(size.usage(key)),
            // The key may be one that an earlier step has numbered.
            KeyEffect::Update(size) if !sizes.contains_key(key) => {
                numbered.bytes += u64::from(numbered.keys > 0) * size.usage(key).bytes;
            }
            KeyEffect::Put(new) | KeyEffect::Update(new) => {
                let size = sizes.entry(key.clone()).or_default();
                *size = match may_free {
                    true => new.merge(*size, Option::or),
                    false => new.merge(*size, Ord::max),
                };
            }
            KeyEffect::Append(bytes) => {
                *sizes.entry(key.clone()).or_default().value.get_or_insert(0) += bytes;
            }
        }
    }
    total(&sizes).plus(numbered)
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::Znodes;
    use caucus_api::txn::TxnBuilder;

    use super::*;

    fn unit(kind: ZnodeStepKind, step: ZnodeStep) -> TxnOp {
        TxnOp::Znodes(Znodes {
            root: znode::root("t"),
            steps: vec![ZnodeStep {
                kind: kind.into(),
                ..step
            }],
            ..Znodes::default()
        })
    }

    #[test]
    fn every_znode_step_that_stores_data_grows() {
        let keys = ["/@zk/t/q", "/@zk/t/q/"].map(|key| (Bytes::from(key), RecordSize::default()));
        let before = RecordSizes::from(keys);
        let large = "x".repeat(10_000);
        for (kind, path, expected) in [
            (ZnodeStepKind::Create, "/q/", (1, 2)),
            (ZnodeStepKind::Set, "/q", (0, 1)),
            (ZnodeStepKind::Set, "/missing", (0, 0)),
            (ZnodeStepKind::SetAcl, "/q", (0, 2)),
            (ZnodeStepKind::Import, "new", (1, 1)),
            (ZnodeStepKind::Delete, "/q", (0, 0)),
        ] {
            let step = ZnodeStep {
                path: path.into(),
                is_sequential: true,
                data: large.clone().into(),
                acl: vec![ZnodeAcl {
                    id: large.clone(),
                    ..ZnodeAcl::default()
                }],
                record: Some(Record {
                    content_type: large.clone(),
                    ..Record::default()
                }),
                ..ZnodeStep::default()
            };
            let paths = paths(&TxnBuilder::new().operation(unit(kind, step)).build()).unwrap();
            let growth = total_after(&paths[0], b"/", &before, true).minus(total(&before));
            assert_eq!((growth.keys, growth.bytes / 9000), expected, "{kind:?}");
        }
    }

    #[test]
    fn batches_and_transactions_with_many_outcomes_have_no_paths() {
        let count = |operation: &TxnOp, times| {
            let txn = (0..times).fold(TxnBuilder::new(), |txn, _| txn.operation(operation.clone()));
            paths(&txn.build()).map(|paths| paths.len())
        };
        let delete = unit(ZnodeStepKind::Delete, ZnodeStep::default());
        assert_eq!([count(&delete, 1), count(&delete, 2)], [Some(1), None]);
        let fork = TxnOp::Txn(TxnBuilder::new().if_there(&"k".into()).build());
        assert_eq!([count(&fork, 4), count(&fork, 500)], [Some(16), None]);
    }
}
