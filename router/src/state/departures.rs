//! The last *departure* that each group has reported: the move whose keys it has begun to delete.

use std::collections::BTreeMap;
use std::sync::MutexGuard;

use caucus_ring::GroupId;
use caucus_sync::Mutex;

/// Orders the departures against the lookups of leases. The cluster map cannot, because it may lag behind a whole move.
#[derive(Default)]
pub(crate) struct KnownDepartures(Mutex<DepartureTable>);

#[derive(Default)]
struct DepartureTable {
    mark: u64,
    /// The move number, and the mark at which it became known.
    groups: BTreeMap<GroupId, (u64, u64)>,
}

impl KnownDepartures {
    fn lock(&self) -> MutexGuard<'_, DepartureTable> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Returns a mark that covers the departures which are known now.
    pub(crate) fn mark(&self) -> u64 {
        self.lock().mark
    }

    /// Records a group's last departure, or 0 for none, and returns the first mark that covers it.
    pub(crate) fn record(&self, group: GroupId, number: u64) -> u64 {
        let table = &mut *self.lock();
        let known = table.groups.entry(group).or_default();
        if known.0 != number {
            table.mark += 1;
            *known = (number, table.mark);
        }
        known.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_covers_only_earlier_departures() {
        let known = KnownDepartures::default();
        assert_eq!(known.record(GroupId(1), 0), 0);
        for number in [7, 9] {
            let before = known.mark();
            assert!(known.record(GroupId(1), number) > before);
            // The report of a concurrent listing does not validate an older lookup.
            assert!(known.record(GroupId(1), number) > before);
            let after = known.mark();
            assert!(known.record(GroupId(2), number - 1) > after);
            assert!(known.record(GroupId(1), number) <= after);
        }
    }
}
