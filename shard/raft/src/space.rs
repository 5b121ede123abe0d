//! The disk space of a group's replicas, and what the leader does about it.
//!
//! Followers report their [`SpaceState`] in every response to an append or a heartbeat. The *quorum state* is the best
//! state that a majority of the voters has. One full disk of three therefore changes nothing for clients:
//!
//! - **Writes** are admitted by the quorum state. A group that kept writing without a majority with room would use up the
//!   reserves, and then lose its quorum for reads and deletes too.
//! - **A leader** with less room than the quorum transfers its leadership ([`crate::step_aside`]), and campaigns late
//!   ([`crate::campaign`]).
//! - **Replication to a follower** that is `Full` pauses while the quorum has room. The follower keeps the rest of its
//!   reserve and its process, and catches up later. If the quorum is short too, the follower gets every entry, because
//!   deletes and compaction need it. The leader then paces deletes, so that the follower can reclaim its space.
//!
//! None of this affects safety: to openraft a paused follower is an unreachable one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
use std::time::Duration;

use caucus_engine::SpaceState;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

use crate::campaign::SLOW_DISK_TIMEOUT;
use crate::quorum_wait::of_quorum;
use crate::types::StoredMembership;
use crate::wire;

/// A follower that has not responded for this long does not count towards the quorum.
const REPORT_LIFETIME: Duration = SLOW_DISK_TIMEOUT;
/// After a follower has become full, a leader admits a burst of deletes, and then one per interval.
const DELETE_BURST: u64 = 8;
const DELETE_INTERVAL: Duration = Duration::from_secs(5);
/// The pacing ends after this time, because a follower that another program has filled stays full.
const PACING_MAX: Duration = Duration::from_secs(60);

/// The disk space of a group, as its leader knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupSpace {
    /// The state of the leader's node.
    pub leader: SpaceState,
    /// The best state that a majority of the voters has.
    pub quorum: SpaceState,
    /// The nodes of the voters that are short of space, in ascending order.
    pub short_nodes: Vec<u32>,
}

/// The reports of a leader's followers.
#[derive(Debug, Default)]
pub(crate) struct SpaceReports {
    /// Whether any report is not `Ok`. While none is, requests take no lock.
    any_short: AtomicBool,
    term: Mutex<TermReports>,
}

/// The reports of one term.
#[derive(Debug, Default)]
struct TermReports {
    term: u64,
    first_at: Option<Instant>,
    followers: BTreeMap<u64, (SpaceState, Instant)>,
    paused: BTreeSet<u64>,
    /// The last time at which a follower became full, and the number of deletes that were paced since then.
    became_full_at: Option<Instant>,
    paced_deletes: u64,
}

impl SpaceReports {
    fn lock(&self) -> MutexGuard<'_, TermReports> {
        self.term.lock().expect("the mutex is not poisoned")
    }

    /// Records a follower's response to a request of `term`.
    pub(crate) fn note(&self, follower: u64, term: u64, space: SpaceState) {
        let mut reports = self.lock();
        if term < reports.term {
            return;
        }
        reports.enter(term);
        let now = Instant::now();
        reports.first_at.get_or_insert(now);
        let previous = reports.followers.insert(follower, (space, now));
        if space != SpaceState::Full {
            reports.paused.remove(&follower);
        } else if previous.is_none_or(|(state, _)| state != SpaceState::Full) {
            reports.became_full_at = Some(now);
            reports.paced_deletes = 0;
        }
        let mut states = reports.followers.values();
        let any_short = states.any(|(space, _)| *space != SpaceState::Ok);
        self.any_short.store(any_short, Ordering::Relaxed);
    }

    /// The last report of a follower; `Ok` if there is none.
    pub(crate) fn last(&self, follower: u64) -> SpaceState {
        let report = self.lock().followers.get(&follower).copied();
        report.map_or(SpaceState::Ok, |(space, _)| space)
    }

    /// Whether a follower gets no entries and no snapshot.
    pub(crate) fn is_paused(&self, follower: u64) -> bool {
        self.any_short() && self.lock().paused.contains(&follower)
    }

    /// Counts a delete, unless it must wait for a follower that has recently become full.
    pub(crate) fn admit_delete(&self) -> bool {
        let mut reports = self.lock();
        let is_full = |id: &u64| reports.recent(*id) == Some(SpaceState::Full);
        let any_full = reports.followers.keys().any(is_full);
        let elapsed = reports.became_full_at.map_or(PACING_MAX, |at| at.elapsed());
        if !any_full || elapsed >= PACING_MAX {
            return true;
        }
        let allowed = DELETE_BURST + elapsed.as_secs() / DELETE_INTERVAL.as_secs();
        let is_admitted = reports.paced_deletes < allowed;
        reports.paced_deletes += u64::from(is_admitted);
        is_admitted
    }

    pub(crate) fn any_short(&self) -> bool {
        self.any_short.load(Ordering::Relaxed)
    }

    /// Returns the disk space of the group that `replica` leads in `term`.
    pub(crate) fn summary(
        &self,
        (replica, leader): (u64, SpaceState),
        term: u64,
        stored: &StoredMembership,
    ) -> GroupSpace {
        let mut reports = self.lock();
        reports.enter(term);
        let state = |id| match id == replica {
            true => Some(leader),
            false => reports.assumed(id),
        };
        let is_short = |id: &u64| state(*id).is_some_and(|state| state != SpaceState::Ok);
        let short = stored.voter_ids().filter(is_short);
        let short: BTreeSet<u32> = short
            .filter_map(|id| Some(stored.get_node(&id)?.node))
            .collect();
        GroupSpace {
            leader,
            // A group without a quorum fails for that reason, not for lack of space.
            quorum: of_quorum(stored.membership().get_joint_config(), state).unwrap_or(leader),
            short_nodes: short.into_iter().collect(),
        }
    }

    /// Pauses or resumes replication to each follower.
    pub(crate) fn review(
        &self,
        (group, own, leader): (u32, u64, SpaceState),
        term: u64,
        stored: &StoredMembership,
    ) {
        let mut reports = self.lock();
        reports.enter(term);
        let state = |id| match id == own {
            true => Some(leader),
            false => reports.recent(id),
        };
        let quorum = of_quorum(stored.membership().get_joint_config(), state);
        let pauses = |id: &u64| {
            quorum == Some(SpaceState::Ok) && reports.recent(*id) == Some(SpaceState::Full)
        };
        let paused: BTreeSet<u64> = reports.followers.keys().copied().filter(pauses).collect();
        for replica in paused.difference(&reports.paused) {
            tracing::warn!(
                group,
                replica,
                node = stored.get_node(replica).map(|member| member.node),
                "pausing replication to a replica whose disk is full"
            );
        }
        reports.paused = paused;
    }
}

impl TermReports {
    /// Discards the reports of an earlier term.
    fn enter(&mut self, term: u64) {
        if term > self.term {
            *self = TermReports {
                term,
                ..TermReports::default()
            };
        }
    }

    fn recent(&self, follower: u64) -> Option<SpaceState> {
        let (space, at) = self.followers.get(&follower)?;
        (at.elapsed() < REPORT_LIFETIME).then_some(*space)
    }

    /// Like `recent`, but a new leader assumes that followers which have not responded yet have space.
    fn assumed(&self, follower: u64) -> Option<SpaceState> {
        let is_new = self
            .first_at
            .is_none_or(|at| at.elapsed() < REPORT_LIFETIME);
        self.recent(follower).or(is_new.then_some(SpaceState::Ok))
    }
}

impl From<SpaceState> for wire::DiskSpace {
    fn from(state: SpaceState) -> Self {
        match state {
            SpaceState::Ok => wire::DiskSpace::Sufficient,
            SpaceState::Low => wire::DiskSpace::Low,
            SpaceState::Full => wire::DiskSpace::Full,
        }
    }
}

impl From<wire::DiskSpace> for SpaceState {
    fn from(space: wire::DiskSpace) -> Self {
        match space {
            wire::DiskSpace::Sufficient => SpaceState::Ok,
            wire::DiskSpace::Low => SpaceState::Low,
            wire::DiskSpace::Full => SpaceState::Full,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OK: Option<SpaceState> = Some(SpaceState::Ok);
    const LOW: Option<SpaceState> = Some(SpaceState::Low);
    const FULL: Option<SpaceState> = Some(SpaceState::Full);

    #[test]
    fn the_quorum_state_is_the_best_state_of_a_majority() {
        let cases: [(&[Option<SpaceState>], _); 8] = [
            (&[LOW], LOW),
            (&[OK, LOW], LOW),
            (&[FULL, OK, OK], OK),
            (&[FULL, OK, LOW], LOW),
            (&[None, OK, OK], OK),
            (&[None, OK, FULL], FULL),
            (&[None, OK, None], None),
            (&[FULL, None, OK, OK, OK], OK),
        ];
        for (states, expected) in cases {
            let voters = [(0..states.len() as u64).collect()];
            let found = of_quorum(&voters, |id| states[id as usize]);
            assert_eq!(found, expected, "{states:?}");
        }
        let joint = [BTreeSet::from([0, 1, 2]), BTreeSet::from([1, 2, 3])];
        assert_eq!(of_quorum(&joint, |id| [OK, OK, LOW, LOW][id as usize]), LOW);
    }

    #[tokio::test(start_paused = true)]
    async fn deletes_are_paced_for_a_limited_time_while_a_follower_is_full() {
        let reports = SpaceReports::default();
        let admitted = |space: SpaceState| {
            reports.note(1, 5, space);
            (0..100).filter(|_| reports.admit_delete()).count()
        };
        assert_eq!(admitted(SpaceState::Full), 8);
        tokio::time::advance(DELETE_INTERVAL).await;
        assert_eq!(admitted(SpaceState::Full), 1);
        assert_eq!(admitted(SpaceState::Low), 100);
        assert_eq!(admitted(SpaceState::Full), 8);
        tokio::time::advance(PACING_MAX).await;
        assert_eq!(admitted(SpaceState::Full), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn reports_expire_and_reset_on_a_new_term() {
        let reports = SpaceReports::default();
        reports.note(1, 5, SpaceState::Low);
        reports.note(1, 4, SpaceState::Ok);
        let states = || [1, 2].map(|id| reports.lock().assumed(id));
        assert_eq!(states(), [LOW, OK]);
        tokio::time::advance(REPORT_LIFETIME).await;
        assert_eq!(states(), [None, None]);
        reports.note(2, 6, SpaceState::Full);
        assert_eq!(states(), [OK, FULL]);
    }
}
