//! The placement leader's view of the nodes and their load, on which repairs and the scheduler are based.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_ring::{GroupId, NodeId, PendingChanges, ReplicaId, VnodeMove};

use super::{NodeImpairment, Proposal, Timers};
use crate::planner::Weights;

/// The estimated bytes of moves, by directory, source and destination.
pub(crate) type RangeMoveBytes = BTreeMap<(Vec<u8>, (GroupId, GroupId)), u64>;

/// Node health, as seen by the leader of a term.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// The nodes that are neither suspect nor dead. `fitness` decides which of them can take a replica.
    pub(crate) usable: BTreeSet<NodeId>,
    /// The nodes whose replicas must be rebuilt elsewhere.
    pub(crate) dead: BTreeSet<NodeId>,
    /// The nodes that missed their latest reports but may still be usable.
    pub(crate) silent: BTreeSet<NodeId>,
    /// The nodes with a current report; none until all have had the time to report to this leader.
    pub(crate) reporting: BTreeSet<NodeId>,
    /// Whether this leader is new, and a node has neither reported to it nor become silent.
    pub(crate) awaits_reports: bool,
    /// Whether this leader is too new to know the sizes of all vnodes, without which every copy seems to fit.
    pub(crate) awaits_sizes: bool,
    /// Whether a deposition of this cluster waits for the end of all moves.
    pub(crate) is_deposing: bool,
    pub(crate) impaired: BTreeMap<NodeId, NodeImpairment>,
    /// The nodes whose disk has recently filled up while they received a replica.
    pub(crate) overflowed: BTreeSet<NodeId>,
    /// The free bytes above the reserve, for each node that has reported its free space.
    pub(crate) headroom: BTreeMap<NodeId, u64>,
    /// The factor for the estimated sizes of copies, for each node on which copies have exceeded their estimates.
    pub(crate) estimate_factors: BTreeMap<NodeId, u64>,
    /// The new nodes that are about to replace another node, each with that node.
    pub(crate) reserved: BTreeMap<NodeId, NodeId>,
    /// The corrupt replicas that can be rebuilt safely and automatically.
    pub(crate) to_rebuild: Vec<(GroupId, ReplicaId)>,
    /// The nodes with committed writes that the other replicas have lost.
    pub(crate) contradicted: BTreeSet<NodeId>,
    /// The groups whose replicas differ, although no quorum has outvoted any of them.
    pub(crate) disputed: BTreeSet<GroupId>,
    /// The highest format level of each node that has reported one to this leader.
    pub(crate) levels: BTreeMap<NodeId, u32>,
    /// The time for which this leader has been collecting reports.
    pub(crate) led_for: Duration,
    /// The load of each vnode.
    pub(crate) weights: Weights,
    /// The proposals that follow from sampled keys and lock conflicts.
    pub(crate) from_samples: Vec<Proposal>,
    /// The time since which the load has been steady.
    pub(crate) steady_since: Duration,
    pub(crate) timers: Timers,
    /// The groups that cannot take keys, because they lack a quorum or disk space.
    pub(crate) unready: BTreeSet<GroupId>,
    /// Those of them that lack a quorum.
    pub(crate) without_quorum: BTreeSet<GroupId>,
    /// The estimated size of each remaining move of a split or merge.
    pub(crate) move_bytes: RangeMoveBytes,
    /// The bytes that each of those moves sends, as the rate limit counts them.
    pub(crate) range_copy_bytes: RangeMoveBytes,
    /// The node of the placement leader.
    pub(crate) oracle: Option<NodeId>,
    /// The nodes in the preferred zone of leaders that can lead now.
    pub(crate) preferred_leaders: BTreeSet<NodeId>,
    /// The nodes that can take more leaderships.
    pub(crate) can_lead: BTreeSet<NodeId>,
    /// The nodes whose replicas are still catching up after a start.
    pub(crate) catching_up: BTreeSet<NodeId>,
    /// The data groups whose leader has a lasting read error, each with that leader's node and the node of a healthy voter.
    pub(crate) unreadable_leaders: Vec<(GroupId, NodeId, NodeId)>,
    /// The node that leads each data group.
    pub(crate) leaders: BTreeMap<GroupId, NodeId>,
}

impl Health {
    /// Returns the usable nodes that send heartbeats.
    pub(crate) fn live(&self) -> BTreeSet<NodeId> {
        &self.usable - &self.silent
    }

    /// Counts the membership changes in groups with a quorum. Any other change copies nothing, and holds up no other group.
    pub(crate) fn running_changes(&self, pending: &PendingChanges) -> usize {
        let groups = pending.replicas.keys();
        groups
            .filter(|group| !self.without_quorum.contains(*group))
            .count()
    }

    /// Whether a move waits for a group without a quorum. The leader cannot see that a move needs a lease or a transaction
    /// of such a group, and infers that from the move's duration.
    pub(super) fn is_stuck(&self, known: &VnodeMove) -> bool {
        let lost = &self.without_quorum;
        lost.contains(&known.from)
            || lost.contains(&known.to)
            || (!lost.is_empty() && self.timers.is_overdue(known, self.moved_bytes(known)))
    }

    /// Counts the moves that are not stuck.
    pub(super) fn running_moves(&self, pending: &PendingChanges) -> usize {
        let moves = pending.moves.values();
        moves.filter(|it| !self.is_stuck(it)).count()
    }

    /// Returns the groups that can start no move during the outage: those without a quorum, and those of stuck moves.
    pub(super) fn blocked_groups(&self, pending: &PendingChanges) -> BTreeSet<GroupId> {
        let stuck = pending.moves.values().filter(|it| self.is_stuck(it));
        let mut blocked = self.without_quorum.clone();
        blocked.extend(stuck.flat_map(|it| [it.from, it.to]));
        blocked
    }

    /// Whether the queue has a planned move that involves no blocked group.
    pub(super) fn has_startable_plan(&self, pending: &PendingChanges) -> bool {
        let blocked = self.blocked_groups(pending);
        let mut planned = pending.planned.iter();
        planned.any(|it| !blocked.contains(&it.from) && !blocked.contains(&it.to))
    }
}
