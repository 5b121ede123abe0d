//! Predicts the automatic moves before they happen.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{FormatLevel, GroupId, NodeId, PlannedMove, VnodeSet};

use super::{PlannerLimits, Weights, even, rebalance};
use crate::catalog::{Catalog, ChangeId, ChangeReplicas, Command, MoveStep};

/// The moves that lead to a balanced cluster, if nothing else changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forecast {
    /// The replica moves to nodes with fewer replicas.
    pub replicas: Vec<ChangeReplicas>,
    /// The vnode moves that have not started. They may run in smaller batches.
    pub moves: Vec<PlannedMove>,
    /// The reason why the moves are blocked, and the remedy. `None` if they are proceeding.
    pub waits_for: Option<&'static str>,
}

/// Simulates the planner without changing the catalog. `usable` holds the live nodes.
pub fn forecast(
    catalog: &Catalog,
    usable: &BTreeSet<NodeId>,
    weights: &Weights,
    limits: PlannerLimits,
) -> Forecast {
    let mut future = settled(catalog);
    let mut replicas = Vec::new();
    while let Some(change) = even::next(&future, usable) {
        if future
            .apply(Command::ChangeReplicas(change))
            .answer
            .is_err()
        {
            break;
        }
        future = settled(&future);
        replicas.push(change);
    }
    let mut moves = BTreeMap::<(GroupId, GroupId), VnodeSet>::new();
    while let Some(command) = rebalance(&future, PlannerLimits::default(), weights, true) {
        if let Command::BeginMove(begin) = &command {
            let step = moves.entry((begin.from, begin.to)).or_default();
            step.union_with(&begin.vnodes);
        }
        if future.apply(command).answer.is_err() {
            break;
        }
        future = settled(&future);
    }
    let moves = moves.into_iter();
    let moves = moves.map(|((from, to), vnodes)| PlannedMove { from, to, vnodes });
    let moves: Vec<PlannedMove> = moves.collect();
    let pending = catalog.pending();
    let is_requested = |moved: &PlannedMove| pending.emptying.contains(&moved.from);
    let begins =
        || !pending.moves.is_empty() || rebalance(catalog, limits, weights, false).is_some();
    let waits_for = if moves.is_empty() && replicas.is_empty() {
        None
    } else if !pending.supports(FormatLevel::Moves) {
        Some("the cluster's format level does not support moves: run `caucus cluster upgrade`")
    } else if !pending.replicas.is_empty() {
        Some("replicas are moving to other nodes: vnode moves resume afterwards")
    } else if !limits.is_auto && !moves.iter().any(is_requested) {
        Some("`balance.auto` is off on the placement leader: only operators start moves")
    } else if pending.is_paused && !moves.iter().any(is_requested) {
        Some("rebalancing is paused: run `caucus rebalance resume`")
    } else if !moves.is_empty() && !begins() {
        Some(
            "rebalancing starts when a group has been 10% off its share for ten minutes: run `caucus \
             rebalance apply` to start now",
        )
    } else {
        None
    };
    Forecast {
        replicas,
        moves,
        waits_for,
    }
}

/// Returns the catalog as it would be with all changes in progress completed and nothing blocking new ones.
fn settled(catalog: &Catalog) -> Catalog {
    let mut future = catalog.clone();
    let pending = catalog.pending();
    let replicas = pending.replicas.iter().map(|(group, change)| {
        let number = change.number;
        Command::EndReplicas(ChangeId {
            group: *group,
            number,
        })
    });
    let moves = pending.moves.keys().flat_map(|number| {
        [MoveStep::Flip, MoveStep::End].map(|step| Command::StepMove(*number, step))
    });
    let groups: Vec<GroupId> = catalog.groups().map(|group| group.id).collect();
    let begun = groups.into_iter().map(Command::ActivateGroup);
    let free = [
        Command::RaiseLevel(FormatLevel::LATEST.number()),
        Command::Pause(false),
    ];
    for command in free.into_iter().chain(replicas).chain(moves).chain(begun) {
        future.apply(command);
    }
    future
}
