//! The model of transaction operations, executed on a copy of the state.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::shard::change::By;
use caucus_api::shard::{
    Change, Changed, Item, Lease, LeaseStep, LeaseStepped, Place, Placed, Put, Ranged, Record,
    Remove, Removed, Sequence, Sequenced, Span,
};
use caucus_api::{LeaseStepKind, ProblemKind, TxnOp, TxnOpResponse};

use super::ModelFault;
use super::sight::{ModelView, number_of};

/// The state that a transaction may change.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ModelState {
    pub(super) keys: BTreeMap<Bytes, Record>,
    pub(super) leases: BTreeMap<u64, Lease>,
    pub(super) open: BTreeMap<u64, u64>,
}

impl ModelState {
    /// Returns the grant revision of a put's lease, if the put may attach to it.
    pub(super) fn may_attach(
        &self,
        put: &Put,
        fault: Option<ModelFault>,
    ) -> Result<u64, ProblemKind> {
        if put.lease == 0 {
            return Ok(0);
        }
        match (self.leases.get(&put.lease), put.lease_open) {
            (Some(lease), _) if lease.ends && fault != Some(ModelFault::AttachesToEnding) => {
                Err(ProblemKind::LeaseNotFound)
            }
            (Some(lease), _) => Ok(lease.grant),
            (None, 0) => Err(ProblemKind::LeaseNotFound),
            (None, open) if self.open.get(&put.lease) == Some(&open) => Ok(put.lease_grant),
            (None, _) => Err(ProblemKind::LeaseNotOpen),
        }
    }

    pub(super) fn put(&mut self, key: &Bytes, put: Put, revision: u64) -> Record {
        let old = self.keys.get(key);
        let record = Record {
            create_revision: old.map_or(revision, |old| old.create_revision),
            mod_revision: revision,
            version: 1 + old.map_or(0, |old| old.version),
            lease: put.lease,
            content_type: put.content_type,
            value: put.value,
            lease_grant: put.lease_grant,
            ..Record::default()
        };
        self.keys.insert(key.clone(), record.clone());
        record
    }

    fn has_keys(&self, lease: u64) -> bool {
        self.keys.values().any(|record| record.lease == lease)
    }
}

fn is_others(sight: &ModelView<'_>, span: Option<&Span>) -> bool {
    span.is_some_and(|span| !span.range && !sight.is_mine(&span.start))
}

/// Executes one operation. `alone` means that this group's response is the complete response.
pub(super) fn execute(
    op: Option<&TxnOp>,
    sight: &ModelView<'_>,
    world: &mut ModelState,
    alone: bool,
) -> Result<Option<TxnOpResponse>, ProblemKind> {
    Ok(match op {
        Some(TxnOp::Range(range)) if is_others(sight, range.span.as_ref()) => None,
        Some(TxnOp::Remove(remove)) if is_others(sight, remove.span.as_ref()) => None,
        Some(TxnOp::Place(place)) if !sight.is_mine(&place.key) => None,
        Some(TxnOp::Change(change)) if !sight.is_mine(&change.key) => None,
        Some(TxnOp::Sequence(sequence)) if !sight.is_mine(&sequence.counter) => None,
        Some(TxnOp::Range(range)) if range.aside => {
            let read = match alone {
                true => sight.read(range, world),
                false => sight.share(range, world),
            };
            Some(TxnOpResponse::Ranged(read.unwrap_or_else(|_| Ranged {
                more: true,
                ..Ranged::default()
            })))
        }
        Some(TxnOp::Range(range)) if alone => {
            Some(TxnOpResponse::Ranged(sight.read(range, world)?))
        }
        Some(TxnOp::Range(range)) => Some(TxnOpResponse::Ranged(sight.share(range, world)?)),
        Some(TxnOp::Place(place)) => Some(TxnOpResponse::Placed(put(place, sight, world)?)),
        Some(TxnOp::Remove(remove)) => Some(TxnOpResponse::Removed(delete(remove, sight, world)?)),
        Some(TxnOp::Change(change)) => Some(TxnOpResponse::Changed(compute(change, sight, world)?)),
        Some(TxnOp::Sequence(sequence)) => {
            Some(TxnOpResponse::Sequenced(count(sequence, sight, world)?))
        }
        Some(TxnOp::Lease(step)) => lease(step, sight, world)?.map(TxnOpResponse::Lease),
        // Znodes are covered by `tests/znodes.rs`.
        Some(TxnOp::Znodes(_) | TxnOp::Txn(_)) | None => None,
    })
}

/// Checks whether an operation can execute on the given state.
pub(super) fn check(
    op: Option<&TxnOp>,
    sight: &ModelView<'_>,
    world: &ModelState,
) -> Result<(), ProblemKind> {
    match op {
        Some(TxnOp::Range(range)) if range.aside => {}
        // An invalid revision fails in every group, even those that do not own the key.
        Some(TxnOp::Range(range)) => {
            let found = range
                .span
                .as_ref()
                .map(|span| sight.find(span, range.revision, world));
            found.transpose()?;
        }
        // Problems of lease steps are found during execution.
        Some(TxnOp::Lease(_)) => {}
        Some(TxnOp::Sequence(sequence)) if sight.is_mine(&sequence.counter) => {
            numbers(sequence, world.keys.get(&sequence.counter))?;
        }
        op => _ = execute(op, sight, &mut world.clone(), false)?,
    }
    Ok(())
}

fn put(
    place: &Place,
    sight: &ModelView<'_>,
    world: &mut ModelState,
) -> Result<Placed, ProblemKind> {
    let old = world.keys.get(&place.key).cloned();
    if old.is_none() && (place.keep_value || place.keep_lease) {
        return Err(ProblemKind::KeyNotFound);
    }
    let mut put = place.put.clone().unwrap_or_default();
    let stored = old.clone().unwrap_or_default();
    if place.keep_lease {
        (put.lease, put.lease_grant) = (stored.lease, stored.lease_grant);
    } else {
        put.lease_grant = world.may_attach(&put, sight.model.fault)?;
    }
    if place.keep_value {
        (put.value, put.content_type) = (stored.value, stored.content_type);
    }
    world.put(&place.key, put, sight.revision);
    Ok(Placed {
        previous: old.filter(|_| place.previous),
    })
}

fn delete(
    remove: &Remove,
    sight: &ModelView<'_>,
    world: &mut ModelState,
) -> Result<Removed, ProblemKind> {
    let Some(span) = &remove.span else {
        return Ok(Removed::default());
    };
    let mut found = sight.find(span, 0, world)?;
    let attached =
        |record: &Record| (record.lease, record.lease_grant) == (remove.lease, remove.lease_grant);
    found.retain(|_, record| remove.lease == 0 || attached(record));
    world.keys.retain(|key, _| !found.contains_key(key));
    let items = found.iter().map(|(key, record)| Item {
        key: key.clone(),
        record: Some(record.clone()),
    });
    Ok(Removed {
        count: found.len() as u64,
        previous: items.filter(|_| remove.previous).collect(),
    })
}

fn compute(
    change: &Change,
    sight: &ModelView<'_>,
    world: &mut ModelState,
) -> Result<Changed, ProblemKind> {
    let old = world.keys.get(&change.key).cloned();
    let stored = old.clone().unwrap_or_default();
    let before = match &old {
        Some(old) => number_of(&old.value),
        None => Some(0),
    };
    let before = before.ok_or(ProblemKind::NotAnInteger);
    let number = match &change.by {
        Some(By::Add(add)) => Some(before?.checked_add(*add).ok_or(ProblemKind::Overflow)?),
        Some(By::Min(new) | By::Max(new)) if old.is_none() => Some(*new),
        Some(By::Min(new)) => Some(before?.min(*new)),
        Some(By::Max(new)) => Some(before?.max(*new)),
        Some(By::Append(_)) => None,
        None => return Err(ProblemKind::NotAnInteger),
    };
    let (value, content_type) = match (number, &change.by) {
        (None, Some(By::Append(tail))) => {
            let value = [&stored.value[..], &tail[..]].concat();
            (value.into(), stored.content_type)
        }
        (number, _) => (
            Bytes::from(number.unwrap_or_default().to_string()),
            "application/vnd.caucus.integer".to_owned(),
        ),
    };
    let put = Put {
        value,
        content_type,
        lease: stored.lease,
        lease_grant: stored.lease_grant,
        ..Put::default()
    };
    Ok(Changed {
        record: Some(world.put(&change.key, put, sight.revision)),
        previous: old.filter(|_| change.previous),
    })
}

fn numbers(sequence: &Sequence, counter: Option<&Record>) -> Result<(u64, i64), ProblemKind> {
    let first = match counter {
        Some(counter) => number_of(&counter.value).ok_or(ProblemKind::NotAnInteger)?,
        None => 0,
    };
    let next = i128::from(first) + i128::from(sequence.count);
    let next = i64::try_from(next).map_err(|_| ProblemKind::Overflow)?;
    let first = u64::try_from(first).map_err(|_| ProblemKind::NotAnInteger)?;
    Ok((first, next))
}

fn count(
    sequence: &Sequence,
    sight: &ModelView<'_>,
    world: &mut ModelState,
) -> Result<Sequenced, ProblemKind> {
    let (first, next) = numbers(sequence, world.keys.get(&sequence.counter))?;
    let mut key = sequence.prefix.to_vec();
    key.extend_from_slice(format!("{first:020}").as_bytes());
    let key = Bytes::from(key);
    if !sight.is_mine(&key) {
        return Err(ProblemKind::KeyNotFound);
    }
    let put = sequence.put.clone().unwrap_or_default();
    world.put(&key, put, sight.revision);
    let number = Put {
        value: next.to_string().into(),
        content_type: "application/vnd.caucus.integer".to_owned(),
        ..Put::default()
    };
    world.put(&sequence.counter, number, sight.revision);
    Ok(Sequenced { key, first })
}

/// Executes a lease step. Returns `None` if the lease is homed in another group.
fn lease(
    step: &LeaseStep,
    sight: &ModelView<'_>,
    world: &mut ModelState,
) -> Result<Option<LeaseStepped>, ProblemKind> {
    let id = step.id;
    match step.kind() {
        LeaseStepKind::Open => {
            let open = *world.open.entry(id).or_insert(sight.revision);
            return Ok(Some(LeaseStepped {
                open,
                ..LeaseStepped::default()
            }));
        }
        LeaseStepKind::Close => {
            world.open.remove(&id);
            return Ok(Some(LeaseStepped::default()));
        }
        _ => {}
    }
    if !sight.mine.contains(sight.model.ring.lease_vnode(id)) {
        return Ok(None);
    }
    if step.kind() == LeaseStepKind::Grant {
        if world.leases.contains_key(&id) {
            return Err(ProblemKind::LeaseExists);
        }
        let lease = Lease {
            grant: sight.revision,
            ttl_s: step.ttl_s,
            ..Lease::default()
        };
        let stepped = granted(&lease);
        world.leases.insert(id, lease);
        return Ok(Some(stepped));
    }
    let has_keys = world.has_keys(id) && !sight.model.has(ModelFault::DropsWithKeys);
    let Some(lease) = world.leases.get_mut(&id) else {
        return Err(ProblemKind::LeaseNotFound);
    };
    if step.grant != 0 && step.grant != lease.grant {
        return Err(ProblemKind::LeaseNotFound);
    }
    let stepped = granted(lease);
    match (step.kind(), lease.ends) {
        (LeaseStepKind::Register | LeaseStepKind::Checkpoint | LeaseStepKind::Renew, true) => {
            return Err(ProblemKind::LeaseNotFound);
        }
        (LeaseStepKind::Register, false) if lease.groups.contains(&step.group) => {}
        (LeaseStepKind::Register, false) => lease.groups.push(step.group),
        (LeaseStepKind::Checkpoint, false) => lease.rest_ms = step.rest_ms,
        (LeaseStepKind::Renew, false) => lease.rest_ms = 0,
        (LeaseStepKind::Begin, _) => lease.ends = true,
        (LeaseStepKind::Drop, ends) if ends || !lease.groups.is_empty() || has_keys => {
            return Err(ProblemKind::LeaseHasKeys);
        }
        (LeaseStepKind::End, ends) if !ends || has_keys => return Err(ProblemKind::LeaseHasKeys),
        (LeaseStepKind::Drop | LeaseStepKind::End, _) => _ = world.leases.remove(&id),
        (
            LeaseStepKind::None
            | LeaseStepKind::Grant
            | LeaseStepKind::Open
            | LeaseStepKind::Close
            | LeaseStepKind::Attach,
            _,
        ) => {}
    }
    Ok(Some(stepped))
}

fn granted(lease: &Lease) -> LeaseStepped {
    LeaseStepped {
        grant: lease.grant,
        ttl_s: lease.ttl_s,
        open: 0,
    }
}
