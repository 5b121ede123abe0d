//! The proposals of the policies. The planner computes them, and the trackers supply those that depend on samples.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{GroupId, NodeId, PlannedMove, ReplicaRole};

use super::{Action, CopySlots, Health, Policy, Proposal};
use crate::catalog::{Catalog, ChangeReplicas, Command, Plan, SplitCommand};
use crate::planner::{self, group_name};

/// A function that computes the proposals of adjacent policies, with the first of those policies. The slots only decide
/// between equally good changes.
type PolicyStage = (
    Policy,
    fn(&Catalog, &Health, &CopySlots<'_>) -> Vec<Proposal>,
);

/// The policies that move data, highest priority first. A forecast stops at the first stage with an admitted command.
pub(super) const STAGES: [PolicyStage; 5] = [
    (Policy::Shrink, of_surplus_replicas),
    (Policy::PlannedReplicas, of_planned_replicas),
    (Policy::AddGroups, |catalog, health, _| {
        Vec::from_iter(of_groups(catalog, health))
    }),
    (Policy::Replicas, of_uneven_replicas),
    (Policy::Ranges, of_keys),
];

pub(super) fn propose(catalog: &Catalog, health: &Health, slots: &CopySlots<'_>) -> Vec<Proposal> {
    let mut all = Vec::new();
    for (_, stage) in STAGES {
        all.extend(stage(catalog, health, slots));
    }
    all.extend(health.from_samples.iter().cloned());
    all.extend(of_leaders(catalog, health, slots));
    all
}

/// Returns the proposals that add, fill or empty groups, or continue a plan of vnode moves.
pub(super) fn of_resharding(
    catalog: &Catalog,
    health: &Health,
    slots: &CopySlots<'_>,
) -> Vec<Proposal> {
    let mut all = Vec::from_iter(of_groups(catalog, health));
    let pending = catalog.pending();
    let is_empty = |group: GroupId| !catalog.owners().contains(&group);
    // A forecast calls this function for each replica move, and cannot afford a plan each time.
    if !pending.planned.is_empty()
        || !pending.emptying.is_empty()
        || planner::receiving_groups(catalog).any(is_empty)
    {
        all.extend(of_vnodes(catalog, health, slots));
    }
    all.retain(|it| !matches!(it.policy, Policy::RemoveGroup | Policy::Balance));
    all
}

fn of_surplus_replicas(catalog: &Catalog, health: &Health, _: &CopySlots<'_>) -> Vec<Proposal> {
    let change = super::shrink(catalog, health);
    Vec::from_iter(change.map(|it| of_replicas(Policy::Shrink, it)))
}

fn of_planned_replicas(catalog: &Catalog, _: &Health, slots: &CopySlots<'_>) -> Vec<Proposal> {
    let can_start = |it: &ChangeReplicas| {
        slots.can_change(it) && catalog.refusal(&Command::ChangeReplicas(*it)).is_none()
    };
    let change = planner::first_startable(catalog.due_replica_steps(), &can_start);
    Vec::from_iter(change.map(|it| of_replicas(Policy::PlannedReplicas, it)))
}

fn of_uneven_replicas(catalog: &Catalog, health: &Health, slots: &CopySlots<'_>) -> Vec<Proposal> {
    let held = &health.disputed | &health.without_quorum;
    let change = planner::even(catalog, &health.targets(catalog), &held, &|it| {
        slots.can_change(it)
    });
    Vec::from_iter(change.map(|it| of_replicas(Policy::Replicas, it)))
}

fn of_keys(catalog: &Catalog, health: &Health, slots: &CopySlots<'_>) -> Vec<Proposal> {
    Vec::from_iter(of_ranges(catalog, health).chain(of_vnodes(catalog, health, slots)))
}

fn of_replicas(policy: Policy, change: ChangeReplicas) -> Proposal {
    let group = group_name(change.group);
    let what = match change.to {
        Some(to) => format!("the move of a replica of {group} to node {to}"),
        None => format!("the removal of a replica of {group}"),
    };
    Proposal::new(policy, what, Command::ChangeReplicas(change))
}

fn of_groups(catalog: &Catalog, health: &Health) -> Option<Proposal> {
    // A brief stall must not change the number of nodes, because that restarts the delay.
    let (mut live, current) = (health.live(), catalog.remaining_groups());
    live.retain(|node| health.is_writable(*node));
    let target @ planner::GroupTarget { nodes, groups } = planner::group_target(catalog, &live)?;
    let fit = health.nodes_for_new_groups(catalog);
    let command = planner::scale_groups(catalog, &fit, health.oracle, target)?;
    let policy = match groups > current {
        true => Policy::AddGroups,
        false => Policy::RemoveGroup,
    };
    let what = format!(
        "the number of groups: {nodes} shard nodes should have {groups} groups instead of {current}"
    );
    Some(Proposal {
        delay_key: Some(nodes as u64),
        ..Proposal::new(policy, what, command)
    })
}

/// The smallest move goes first, because it relieves its group soonest.
fn of_ranges(catalog: &Catalog, health: &Health) -> impl Iterator<Item = Proposal> {
    let mut moves = Vec::new();
    for directory in &catalog.splits().directories {
        let owner = catalog.owners()[usize::from(directory.vnode.0)];
        let pairs = directory.remaining_moves(owner).into_keys();
        moves.extend(pairs.map(|groups| (directory.prefix.clone(), groups)));
    }
    moves.sort_by_key(|it| health.move_bytes.get(it).copied().unwrap_or(0));
    let emptying = catalog.pending().emptying;
    moves.into_iter().map(move |(prefix, (from, to))| {
        let policy = match emptying.contains(&from) {
            true => Policy::EmptyGroup,
            false => Policy::Ranges,
        };
        let directory = prefix.escape_ascii();
        let what = format!("the move from group {from} to group {to} of a range of `{directory}`");
        let command = Command::Split(SplitCommand::BeginMove { prefix, from, to });
        Proposal::new(policy, what, command)
    })
}

/// Returns the next moves of the groups that are being emptied, and of the queue. A group has one move at a time, so the
/// groups with the most queued vnodes go first. They would otherwise finish alone.
fn of_queued_vnodes(catalog: &Catalog, health: &Health, slots: &CopySlots<'_>) -> Vec<Proposal> {
    let (mut queue, weights) = (catalog.pending().planned, &health.weights);
    let begin = |policy, count: usize, begun: PlannedMove| {
        let (from, to) = (begun.from, begun.to);
        let what = format!("the move of {count} vnodes from group {from} to group {to}");
        Proposal::new(policy, what, Command::BeginMove(begun))
    };
    let can_start = |from, to| slots.can_move(from, to);
    let emptied = planner::empty_groups(catalog, weights, &health.unready, &can_start).into_iter();
    let mut all = Vec::from_iter(emptied.map(|it| begin(Policy::EmptyGroup, it.vnodes.len(), it)));
    let mut queued = BTreeMap::<GroupId, usize>::new();
    for planned in &queue {
        for group in [planned.from, planned.to] {
            *queued.entry(group).or_default() += planned.vnodes.len();
        }
    }
    queue.sort_by_cached_key(|it| Reverse(queued[&it.from] + queued[&it.to]));
    all.extend(queue.iter().map(|planned| {
        let (vnodes, count) = (weights.first(planned.vnodes.iter()), planned.vnodes.len());
        begin(
            Policy::PlannedMoves,
            count,
            PlannedMove { vnodes, ..*planned },
        )
    }));
    all
}

fn of_vnodes(catalog: &Catalog, health: &Health, slots: &CopySlots<'_>) -> Vec<Proposal> {
    let (pending, weights) = (catalog.pending(), &health.weights);
    let mut all = of_queued_vnodes(catalog, health, slots);
    let (epoch, manual) = (catalog.epoch(), catalog.manual_vnodes());
    let is_queued = |group: GroupId| pending.planned.iter().any(|it| it.to == group);
    let is_new = |group: GroupId| {
        !catalog.owners().contains(&group)
            && !is_queued(group)
            && !pending.moves.values().any(|it| it.to == group)
            && manual.is_none_or(|it| !it.sources.contains(&group))
    };
    // A group that lost its queued moves would be new again, and two plans would replace each other forever.
    let needs_share = |group: GroupId| is_new(group) || is_queued(group);
    // While moves are queued, only a new group justifies another plan.
    let may_plan = pending.planned.is_empty() || planner::receiving_groups(catalog).any(is_new);
    let mut moves = match may_plan {
        true => planner::balance_automatically(catalog, weights, needs_share),
        false => Vec::new(),
    };
    let fills = moves.iter().any(|planned| is_new(planned.to));
    if !fills && !health.without_quorum.is_empty() {
        all.extend(of_balance_during_outage(catalog, health));
        return all;
    }
    if !fills && manual.is_some() && pending.planned.is_empty() {
        // Admission holds this proposal back, and explains the reason.
        moves = planner::balance(catalog, weights);
    }
    // The plan for new groups replaces any earlier one, so that no vnode moves twice.
    let (policy, what) = match fills {
        true => (Policy::FillGroups, "the vnodes of new groups"),
        false if moves.is_empty() || !pending.planned.is_empty() => return all,
        false => (Policy::Balance, "vnodes of overloaded groups"),
    };
    all.push(Proposal {
        delay_key: planner::is_uneven(catalog, weights).then_some(health.steady_since.as_secs()),
        ..Proposal::new(
            policy,
            what.to_owned(),
            Command::Plan(Plan { epoch, moves }),
        )
    });
    all
}

/// Balances the groups that can move vnodes. The new plan keeps the queued moves, which all wait for a lost group.
fn of_balance_during_outage(catalog: &Catalog, health: &Health) -> Option<Proposal> {
    let pending = catalog.pending();
    if health.has_startable_plan(&pending) {
        return None;
    }
    let blocked = health.blocked_groups(&pending);
    let mut moves = planner::balance_without(catalog, &health.weights, &blocked);
    if moves.is_empty() {
        return None;
    }
    moves.extend(pending.planned);
    let (epoch, what) = (catalog.epoch(), "vnodes of overloaded groups".to_owned());
    Some(Proposal {
        delay_key: Some(health.steady_since.as_secs()),
        ..Proposal::new(Policy::Balance, what, Command::Plan(Plan { epoch, moves }))
    })
}

fn of_leaders(catalog: &Catalog, health: &Health, slots: &CopySlots<'_>) -> Vec<Proposal> {
    let (leaders, preferred, placement) = (
        &health.leaders,
        &health.preferred_leaders,
        catalog.placement(),
    );
    let voters = |id: GroupId| -> Vec<NodeId> {
        let group = catalog
            .group(id)
            .or(placement.as_ref().filter(|it| it.id == id));
        let replicas = group.into_iter().flat_map(|it| &it.replicas);
        let voters = replicas.filter(|replica| replica.role == ReplicaRole::Voter);
        voters.map(|replica| replica.node).collect()
    };
    let transfer = |policy, (group, from, to)| Proposal {
        policy,
        action: Action::Transfer { group, from, to },
        what: format!(
            "the transfer of the leadership of {} to node {to}",
            group_name(group)
        ),
        delay_key: Some(0),
    };
    let oracle = health.oracle.map(|node| (GroupId::PLACEMENT, node));
    let unreadable = health.unreadable_leaders.iter();
    let mut all = Vec::from_iter(unreadable.map(|it| transfer(Policy::UnreadableLeader, *it)));
    for (policy, leaders) in [
        (Policy::OracleZone, &oracle.into_iter().collect()),
        (Policy::LeaderZone, leaders),
    ] {
        let transfers = planner::zone_transfers(leaders, voters, preferred).into_iter();
        all.extend(transfers.map(|it| transfer(policy, it)));
    }
    let mut nodes = match preferred.is_empty() {
        true => &health.can_lead - &health.catching_up,
        false => preferred.clone(),
    };
    // During a rolling restart, the next node has reserved its stop.
    nodes.retain(|node| !health.impaired.contains_key(node));
    // A new leader would restart the group's copy.
    let is_held = |id: &GroupId| {
        health.disputed.contains(id) || slots.is_changing(*id) || slots.is_moving(*id)
    };
    let held = BTreeSet::from_iter(leaders.keys().copied().filter(is_held));
    let wanted = planner::lead(
        catalog,
        leaders,
        &nodes,
        health.oracle,
        &health.weights,
        &held,
    )
    .into_iter();
    all.extend(wanted.map(|(group, to)| transfer(Policy::Leaders, (group, leaders[&group], to))));
    all
}
