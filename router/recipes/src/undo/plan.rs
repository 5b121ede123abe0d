//! Decides what an undo does with each key that differs. The module performs no I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::shard::Record;

use super::compare::ChangedKey;

/// The prefix of the keys of recipes and ZooKeeper trees.
pub const RESERVED_PREFIX: &str = "/@";

/// The grant revision of each existing lease, by lease ID.
pub(super) type LiveLeases = BTreeMap<u64, u64>;

/// What happens to one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UndoAction {
    /// The key was deleted, and is written again.
    Recreate,
    /// The key was overwritten, and gets its earlier value.
    Revert,
    /// The key was created, and is deleted.
    Delete,
    /// The key's lease has ended, which would have deleted the key in any case.
    SkipEndedLease,
    /// The key belongs to a recipe or a ZooKeeper tree.
    SkipReserved,
    /// The key has changed since the preview, and keeps that change.
    Conflict,
}

impl UndoAction {
    pub(super) fn writes(self) -> bool {
        matches!(
            self,
            UndoAction::Recreate | UndoAction::Revert | UndoAction::Delete
        )
    }
}

/// The planned change of one key.
#[derive(Debug)]
pub struct UndoStep {
    /// The key.
    pub key: Bytes,
    /// The planned action, or its result once the step is executed.
    pub action: UndoAction,
    /// The record to write, or `None` to delete the key.
    pub(super) target: Option<Record>,
    /// The record that the preview saw.
    pub(super) base: Option<Record>,
}

impl UndoStep {
    /// Returns the lease of the record to write, or else that of the record to delete.
    pub fn lease(&self) -> Option<u64> {
        let record = self.target.as_ref().or(self.base.as_ref())?;
        (record.lease != 0).then_some(record.lease)
    }
}

/// Plans the steps for keys that are not in their target state. `detach` restores keys without their ended leases.
pub(super) fn steps(
    differences: Vec<ChangedKey>,
    leases: &LiveLeases,
    detach: bool,
) -> Vec<UndoStep> {
    let steps = differences
        .into_iter()
        .filter_map(|difference| step(difference, leases, detach));
    steps.collect()
}

fn step(difference: ChangedKey, leases: &LiveLeases, detach: bool) -> Option<UndoStep> {
    let ChangedKey {
        key,
        mut target,
        base,
    } = difference;
    if is_same(target.as_ref(), base.as_ref()) {
        return None;
    }
    // A lease that was granted after the write only reuses the ID.
    let is_live = |record: &Record| {
        leases
            .get(&record.lease)
            .is_some_and(|grant| *grant <= record.mod_revision)
    };
    let orphan = target
        .as_mut()
        .filter(|record| record.lease != 0 && !is_live(record));
    let is_skipped = orphan.is_some() && !detach;
    if let Some(orphan) = orphan.filter(|_| detach) {
        orphan.lease = 0;
    }
    let action = match (&target, &base) {
        _ if is_same(target.as_ref(), base.as_ref()) => return None,
        _ if key.starts_with(RESERVED_PREFIX.as_bytes()) => UndoAction::SkipReserved,
        _ if is_skipped => UndoAction::SkipEndedLease,
        (Some(_), None) => UndoAction::Recreate,
        (Some(_), Some(_)) => UndoAction::Revert,
        (None, _) => UndoAction::Delete,
    };
    Some(UndoStep {
        key,
        action,
        target,
        base,
    })
}

/// Whether two states of a key are equal in everything that an undo restores.
pub(super) fn is_same(one: Option<&Record>, other: Option<&Record>) -> bool {
    fn content(record: &Record) -> (&Bytes, &str, u64) {
        (&record.value, &record.content_type, record.lease)
    }
    one.map(content) == other.map(content)
}

#[cfg(test)]
mod tests {
    use super::UndoAction::*;
    use super::*;

    fn record(value: &'static str, lease: u64) -> Option<Record> {
        Some(Record {
            value: value.into(),
            lease,
            mod_revision: 10,
            ..Record::default()
        })
    }

    #[test]
    fn each_difference_has_its_action() {
        let (live, reused, ended) = (1, 2, 3);
        let leases = LiveLeases::from([(live, 9), (reused, 11)]);
        let typed = record("a", 0).map(|record| Record {
            content_type: "text/plain".to_owned(),
            ..record
        });
        for (key, target, base, detach, expected) in [
            ("/k", record("a", 0), None, false, Some((Recreate, 0))),
            (
                "/k",
                record("a", 0),
                record("b", 0),
                false,
                Some((Revert, 0)),
            ),
            ("/k", record("a", 0), typed, false, Some((Revert, 0))),
            ("/k", None, record("b", live), false, Some((Delete, 0))),
            ("/k", record("a", 0), record("a", 0), false, None),
            (
                "/k",
                record("a", live),
                record("a", 0),
                true,
                Some((Revert, live)),
            ),
            (
                "/k",
                record("a", ended),
                None,
                false,
                Some((SkipEndedLease, ended)),
            ),
            (
                "/k",
                record("a", reused),
                None,
                false,
                Some((SkipEndedLease, reused)),
            ),
            ("/k", record("a", ended), None, true, Some((Recreate, 0))),
            ("/k", record("a", ended), record("a", 0), true, None),
            ("/k", record("a", reused), record("a", reused), true, None),
            (
                "/@lock/a/1",
                record("a", live),
                None,
                false,
                Some((SkipReserved, live)),
            ),
            (
                "/@zk/main/a",
                None,
                record("a", 0),
                false,
                Some((SkipReserved, 0)),
            ),
        ] {
            let difference = ChangedKey {
                key: key.into(),
                target,
                base,
            };
            let case = format!("{difference:?}");
            let step = step(difference, &leases, detach);
            let found =
                step.map(|step| (step.action, step.target.map_or(0, |record| record.lease)));
            assert_eq!(found, expected, "{case}");
        }
    }
}
