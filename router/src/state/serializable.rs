//! The rounds that find a revision which all local replicas have reached.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};

use caucus_ring::GroupId;
use caucus_sync::{Mutex, watch};

/// The number of consecutive rounds that a group may lag before it stops holding back the others.
pub(crate) const BEHIND_MAX: u32 = 4;

/// The state and results of this node's rounds.
#[derive(Default)]
pub(crate) struct SerializableReads {
    pub(crate) found: watch::Sender<RoundResult>,
    rounds: Mutex<Rounds>,
    /// The highest revision returned without a round, which later reads must not fall below.
    floor: Mutex<u64>,
}

impl SerializableReads {
    pub(crate) fn floor(&self) -> u64 {
        *self.floor.lock().expect("the mutex is not poisoned")
    }

    pub(crate) fn raise_floor(&self, revision: u64) {
        let mut floor = self.floor.lock().expect("the mutex is not poisoned");
        *floor = revision.max(*floor);
    }

    pub(crate) fn rounds(&self) -> MutexGuard<'_, Rounds> {
        self.rounds.lock().expect("the mutex is not poisoned")
    }
}

#[derive(Default)]
pub(crate) struct Rounds {
    /// The number of started rounds.
    pub(crate) begun: u64,
    pub(crate) runs: bool,
    /// Whether a caller is waiting for a round that has not started yet.
    pub(crate) wanted: bool,
}

/// The result of the last round.
#[derive(Debug, Clone, Default)]
pub(crate) struct RoundResult {
    /// The number of completed rounds.
    pub(crate) ended: u64,
    /// The common revision, or 0 if there is none yet.
    pub(crate) common: u64,
    /// The lagging groups, each with the number of rounds that it has lagged and the common revision before that.
    pub(crate) behind: Arc<BTreeMap<GroupId, (u32, u64)>>,
    /// Whether the oracle responded.
    pub(crate) has_oracle: bool,
}

impl RoundResult {
    /// Returns the revision at which these groups can be read, which is at least `floor`. A group that has lagged since
    /// the first round has no known revision.
    pub(crate) fn common_of(&self, groups: &BTreeSet<GroupId>, floor: u64) -> Option<u64> {
        let lost = groups.iter().filter_map(|group| self.behind.get(group));
        let lost = lost.filter(|(rounds, _)| *rounds > BEHIND_MAX);
        let lowest = lost.map(|(_, common)| *common).fold(self.common, u64::min);
        Some(lowest.max(floor)).filter(|revision| *revision > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_has_always_lagged_is_not_read_as_empty() {
        let round = RoundResult {
            common: 90,
            behind: Arc::new(BTreeMap::from([(GroupId(2), (BEHIND_MAX + 1, 0))])),
            ..RoundResult::default()
        };
        let revision = |group, floor| round.common_of(&BTreeSet::from([GroupId(group)]), floor);
        assert_eq!(revision(1, 0), Some(90));
        assert_eq!(revision(2, 0), None);
        assert_eq!(revision(2, 70), Some(70));
    }
}
