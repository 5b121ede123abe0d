//! What is going to move by itself, for who wants to know before it does.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{FormatLevel, GroupId, NodeId, PlannedMove, VnodeSet};

use super::{Limits, Weights, even, rebalance};
use crate::catalog::{Catalog, ChangeId, ChangeReplicas, Command, MoveStep};

/// The way of the ring from here to its rest, if nothing else changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forecast {
    /// Replicas that are going to nodes with fewer.
    pub replicas: Vec<ChangeReplicas>,
    /// What hasn't begun to move. It may go in smaller parts.
    pub moves: Vec<PlannedMove>,
    /// Whoever or whatever holds it up, and what to do about it; `None`: it goes on.
    pub waits_for: Option<&'static str>,
}

/// Looks ahead. Nothing is changed. `usable`: nodes that are up.
pub fn forecast(
    catalog: &Catalog,
    usable: &BTreeSet<NodeId>,
    weights: &Weights,
    limits: Limits,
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
    while let Some(command) = rebalance(&future, Limits::default(), weights, true) {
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
    let under_way = catalog.under_way();
    let is_asked_for = |moved: &PlannedMove| under_way.emptying.contains(&moved.from);
    let begins =
        || !under_way.moves.is_empty() || rebalance(catalog, limits, weights, false).is_some();
    let waits_for = if moves.is_empty() && replicas.is_empty() {
        None
    } else if !under_way.supports(FormatLevel::Moves) {
        Some("nodes may still go back to the release before: `caucus cluster upgrade` ends that")
    } else if !under_way.replicas.is_empty() {
        Some("replicas are on their way to other nodes: vnodes go on when they are there")
    } else if !limits.is_auto && !moves.iter().any(is_asked_for) {
        Some(
            "`balance.auto` is off where the placement group is led: only an operator moves something",
        )
    } else if under_way.is_paused && !moves.iter().any(is_asked_for) {
        Some("an operator has paused it: `caucus rebalance resume` lets it go on")
    } else if !moves.is_empty() && !begins() {
        Some(
            "it begins by itself when a group has been a tenth off its share for ten minutes: `caucus rebalance apply` begins now",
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

/// The same when all that is under way has ended, and nothing holds it up.
fn settled(catalog: &Catalog) -> Catalog {
    let mut future = catalog.clone();
    let under_way = catalog.under_way();
    let replicas = under_way.replicas.iter().map(|(group, change)| {
        let number = change.number;
        Command::EndReplicas(ChangeId {
            group: *group,
            number,
        })
    });
    let moves = under_way.moves.keys().flat_map(|number| {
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
