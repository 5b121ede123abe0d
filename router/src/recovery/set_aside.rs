//! Finds the replicas that may be better than the survivor of their group. The module does no I/O.

use std::collections::BTreeMap;

use caucus_api::recovery::{DoubtfulReplica, GroupMember, ReplicaSurvey};
use caucus_ring::GroupId;

use super::survey::ClusterSurvey;

/// The number of terms that a recovered group skips, so that its leader supersedes every lost one.
pub(super) const TERMS_SKIPPED: u64 = 1_000_000;

/// A replica whose node keeps its data after a recovery, until an operator discards it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetAsideReplica {
    /// The replica.
    pub member: GroupMember,
    /// `stopped`, `disputed` or `possibly_newer`.
    pub reason: &'static str,
}

impl ClusterSurvey {
    /// Returns the stopped and the disputed replicas of a group.
    pub(super) fn doubtful(&self, group: u32) -> impl Iterator<Item = &DoubtfulReplica> {
        let all = self.nodes.values().flat_map(|node| &node.doubtful);
        all.filter(move |it| it.member.group == group)
    }

    /// Returns the other replicas of a survivor's group, except those of which it provably has every committed entry.
    pub(super) fn set_aside_for(&self, survivor: &ReplicaSurvey) -> Vec<SetAsideReplica> {
        let group = survivor.member.group;
        let is_disputed = self.doubtful(group).any(|it| it.is_disputed);
        let running = self.replicas(GroupId(group)).filter_map(|it| {
            // The survivor's term comes from an earlier recovery, and not from an election.
            let is_forced = survivor.last_term.saturating_sub(it.last_term) >= TERMS_SKIPPED / 2;
            let may_be_newer = is_forced || it.applied > survivor.last_index;
            (is_disputed || may_be_newer).then_some((it.member, "possibly_newer"))
        });
        let stopped = self.doubtful(group).map(|it| (it.member, "stopped"));
        let mut found = BTreeMap::new();
        for (member, reason) in running.chain(stopped) {
            let reason = if is_disputed { "disputed" } else { reason };
            found.insert(
                (member.node, member.replica),
                SetAsideReplica { member, reason },
            );
        }
        found.remove(&(survivor.member.node, survivor.member.replica));
        found.into_values().collect()
    }
}
