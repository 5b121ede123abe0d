//! The unfinished work in the catalog, with its obstacles and their remedies.

use caucus_ring::{Group, NodeId, PendingChanges, VnodeMove};

use crate::catalog::{Catalog, Command, NodeChange};
use crate::planner::{Blocker, group_name, receiving_groups};
use crate::scheduler::{Decision, Health, NodeImpairment, Policy, WaitReason};

/// The maximum number of nodes whose obstacles one text lists.
const NODES_LISTED_MAX: usize = 7;
const INVESTIGATE: &str =
    "resolve the other problems first; otherwise read the logs of the leaders";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WorkState {
    /// The work has a known obstacle.
    Blocked,
    /// An operator has suspended the work.
    Paused,
    /// The next step is short, and has no known obstacle.
    Due,
    /// The work may be copying data.
    Copying,
    /// The work waits for other work in the inventory.
    Queued,
}

pub(super) type WorkItem = (WorkState, Blocker);

/// The cause of blocked work, and its remedy.
type WorkObstacle = (String, String);

/// Returns the blocked and the queued work, apart from the scheduler's proposals.
pub(crate) fn explain(catalog: &Catalog, health: &Health) -> Vec<Blocker> {
    let all = unfinished(catalog, health, &[]).into_iter();
    let waiting = all.filter(|(state, _)| matches!(state, WorkState::Blocked | WorkState::Queued));
    waiting.map(|(_, blocker)| blocker).collect()
}

/// Returns all work that the cluster has accepted and not finished. Optional balancing counts only once it has started.
pub(super) fn unfinished(
    catalog: &Catalog,
    health: &Health,
    decisions: &[Decision],
) -> Vec<WorkItem> {
    let (pending, placement) = (&catalog.pending(), catalog.placement());
    if catalog.groups().next().is_none() {
        return Vec::new();
    }
    let work = WorkInventory {
        catalog,
        pending,
        health,
    };
    let mut all = Vec::from_iter(decisions.iter().filter_map(of_decision));
    for group in placement.iter().chain(catalog.groups()) {
        all.extend(
            work.start(group)
                .or_else(|| work.running_change(group))
                .or_else(|| work.needed_change(group)),
        );
        all.extend(work.removal(group));
    }
    all.extend(pending.moves.values().map(|it| work.running_move(it)));
    all
}

/// The subject names no directory, because the `status` privilege does not include the names of keys.
fn of_decision(decision: &Decision) -> Option<WorkItem> {
    let what = match decision.proposal.policy {
        Policy::Repair | Policy::Shrink | Policy::PlannedReplicas => {
            decision.proposal.what.as_str()
        }
        Policy::Ranges => "a split or merge",
        Policy::EmptyGroup => "the removal of a group",
        Policy::PlannedMoves => "a planned move of vnodes",
        Policy::Operator
        | Policy::AddGroups
        | Policy::RemoveGroup
        | Policy::Replicas
        | Policy::FillGroups
        | Policy::Balance
        | Policy::Colocation
        | Policy::Splits
        | Policy::UnreadableLeader
        | Policy::OracleZone
        | Policy::LeaderZone
        | Policy::Leaders => return None,
    };
    let wait_reason = decision
        .wait_reason
        .filter(|wait_reason| !wait_reason.is_temporary())?;
    let state = match matches!(wait_reason, WaitReason::Paused | WaitReason::Following) {
        true => WorkState::Paused,
        false => WorkState::Blocked,
    };
    let Blocker { why, remedy, .. } = decision.explain();
    // A refusal may quote a directory.
    let why = if decision.proposal.policy == Policy::Repair {
        why
    } else {
        wait_reason.why()
    };
    let remedy = match remedy.as_str() {
        "" | "caucus cluster status" => INVESTIGATE.to_owned(),
        command if command.starts_with("caucus ") => format!("run `{command}`"),
        text => text.to_owned(),
    };
    let what = what.to_owned();
    Some((state, Blocker { what, why, remedy }))
}

fn item(what: String, obstacle: Option<WorkObstacle>, otherwise: WorkState) -> WorkItem {
    if let Some((why, remedy)) = obstacle {
        return (WorkState::Blocked, Blocker { what, why, remedy });
    }
    let (why, remedy) = match otherwise == WorkState::Queued {
        true => ("other changes go first", ""),
        false => ("it is taking unusually long", INVESTIGATE),
    };
    let (why, remedy) = (why.to_owned(), remedy.to_owned());
    (otherwise, Blocker { what, why, remedy })
}

fn node_remedy(node: NodeId, wait_reason: WaitReason) -> String {
    if let WaitReason::Impaired(_, impairment) = wait_reason {
        impairment.remedy(node)
    } else if let WaitReason::Overflowed(_) = wait_reason {
        NodeImpairment::Full.remedy(node) + " and wait for the next attempt"
    } else if let WaitReason::CopyTooLarge { .. } = wait_reason {
        NodeImpairment::Full.remedy(node)
    } else if let WaitReason::Reserved { .. } = wait_reason {
        format!("keep node {node} running")
    } else {
        format!("start node {node}")
    }
}

fn change_of(group: &Group) -> String {
    format!("the change of the replicas of {}", group_name(group.id))
}

struct WorkInventory<'a> {
    catalog: &'a Catalog,
    pending: &'a PendingChanges,
    health: &'a Health,
}

impl WorkInventory<'_> {
    fn start(&self, group: &Group) -> Option<WorkItem> {
        if group.state.can_serve() {
            return None;
        }
        let id = group.id;
        let can_discard = !self.catalog.owners().contains(&id);
        let or_discard = |it: WorkObstacle| match can_discard {
            true => self.or_run(
                it,
                Command::EmptyGroup(id, true),
                &format!("group remove {id}"),
            ),
            false => it,
        };
        let what = format!("the start of group {id}");
        let obstacle = self.lost_quorum(group).map(or_discard);
        let down = self.down_nodes(group);
        if obstacle.is_some() || down.is_empty() {
            return Some(item(what, obstacle, WorkState::Due));
        }
        // Replicas with a vote and an empty log cannot campaign. Only the delay reveals that state, so the work stays due.
        let why = "its only candidate for leader may be down".to_owned();
        let (why, mut remedy) = or_discard((why, format!("start {down}")));
        if !can_discard {
            remedy.push_str("; after a permanent loss, run `caucus group recover --all`");
        }
        Some((WorkState::Due, Blocker { what, why, remedy }))
    }

    fn running_change(&self, group: &Group) -> Option<WorkItem> {
        let change = self.pending.replicas.get(&group.id)?;
        let replica = change
            .joins
            .or(change.leaves)
            .and_then(|id| group.replica(id));
        let obstacle = self.lost_quorum(group).or_else(|| {
            let node = replica?.node;
            if change.joins.is_none() {
                let why = WaitReason::NeededVoter(group.id, node).why();
                let remedy = "repair the group's other nodes".to_owned();
                return self
                    .health
                    .needs_voter(group, node)
                    .then_some((why, remedy));
            }
            let wait_reason = self.health.barrier(node)?;
            let obstacle = (wait_reason.why(), node_remedy(node, wait_reason));
            // A drain rolls the change back.
            let drain = Command::ChangeNode(node, NodeChange::Drain);
            Some(self.or_run(obstacle, drain, &format!("node drain {node}")))
        });
        let state = match change.joins {
            Some(_) => WorkState::Copying,
            None => WorkState::Due,
        };
        Some(item(change_of(group), obstacle, state))
    }

    /// A drain, a node removal or the replication factor requires a change that has not started.
    fn needed_change(&self, group: &Group) -> Option<WorkItem> {
        let mut nodes = group.replicas.iter().map(|it| it.node);
        let drained = nodes.find(|it| self.pending.draining.contains(it));
        let (size, wanted) = (group.replicas.len(), self.catalog.replicas_wanted(group.id));
        let shrinks = size > wanted && self.pending.resizing.contains(&group.id);
        if drained.is_none() && size >= wanted && !shrinks {
            return None;
        }
        let obstacle = self
            .lost_quorum(group)
            .or_else(|| self.no_target(group, drained).filter(|_| !shrinks));
        let state = match self.pending.replicas.is_empty() {
            true => WorkState::Due,
            false => WorkState::Queued,
        };
        Some(item(change_of(group), obstacle, state))
    }

    fn no_target(&self, group: &Group, drained: Option<NodeId>) -> Option<WorkObstacle> {
        let spare = self
            .health
            .spare_nodes(self.catalog, self.pending, group, drained);
        let mut causes = vec!["no node that is up can host another replica".to_owned()];
        let mut remedies = Vec::new();
        for (node, wait_reason) in spare {
            let wait_reason = wait_reason.filter(|it| !it.is_temporary())?;
            if remedies.len() < NODES_LISTED_MAX {
                causes.push(wait_reason.why());
                remedies.push(node_remedy(node, wait_reason));
            }
        }
        remedies.push("add a node".to_owned());
        // Only a lost or replaced node cannot be undrained, and such a node is not live.
        let drained = drained.filter(|node| self.health.is_live(*node));
        remedies.extend(drained.map(|node| format!("run `caucus node undrain {node}`")));
        Some((causes.join("; "), remedies.join(", or ")))
    }

    fn removal(&self, group: &Group) -> Option<WorkItem> {
        let id = *self.pending.emptying.get(&group.id)?;
        let has_keys =
            self.catalog.owners().contains(&id) || self.catalog.splits().has_ranges_in(id);
        let obstacle = self.lost_quorum(group).or_else(|| {
            let mut targets = receiving_groups(self.catalog);
            let is_blocked = has_keys && targets.all(|it| self.health.unready.contains(&it));
            let why = "no other group can take its keys".to_owned();
            is_blocked.then_some((why, "repair the nodes of the other groups".to_owned()))
        });
        let undo = format!("group remove {id} --undo");
        let obstacle = obstacle.map(|it| self.or_run(it, Command::EmptyGroup(id, false), &undo));
        let is_idle = self.pending.moves.is_empty() && self.pending.replicas.is_empty();
        let state = if is_idle {
            WorkState::Due
        } else {
            WorkState::Queued
        };
        Some(item(format!("the removal of group {id}"), obstacle, state))
    }

    fn running_move(&self, known: &VnodeMove) -> WorkItem {
        let (from, to) = (known.from, known.to);
        let mut groups = [from, to].into_iter();
        let obstacle = groups.find_map(|id| self.lost_quorum(self.catalog.group(id)?));
        let mut obstacle = obstacle.or_else(|| {
            let remedy = format!("free or add disk space on the nodes of group {to}");
            let is_full = self.health.unready.contains(&to);
            is_full.then_some((WaitReason::NoSpace(to).why(), remedy))
        });
        if let Some((_, remedy)) = obstacle.as_mut().filter(|_| !known.is_flipped) {
            remedy.push_str(", or run `caucus rebalance abort`");
        }
        if let Some((why, _)) = obstacle
            .as_mut()
            .filter(|_| self.pending.rules.change.is_some())
        {
            why.push_str("; a change of the routing rules waits for this move, and no other move starts meanwhile");
        }
        let what = format!("the move of keys from group {from} to group {to}");
        item(what, obstacle, WorkState::Copying)
    }

    fn lost_quorum(&self, group: &Group) -> Option<WorkObstacle> {
        if self.health.has_quorum(group) {
            return None;
        }
        let down = self.down_nodes(group);
        Some((
            WaitReason::NoQuorum(group.id).why(),
            format!("start {down}"),
        ))
    }

    fn down_nodes(&self, group: &Group) -> String {
        let replicas = group.replicas.iter();
        let down = replicas.filter(|it| !self.health.is_live(it.node));
        Vec::from_iter(down.map(|it| format!("node {}", it.node))).join(", ")
    }

    /// Adds a command to a remedy, if the catalog accepts the command.
    fn or_run(&self, (why, remedy): WorkObstacle, command: Command, words: &str) -> WorkObstacle {
        match self.catalog.refusal(&command) {
            Some(_) => (why, remedy),
            None => (why, format!("{remedy}, or run `caucus {words}`")),
        }
    }
}
