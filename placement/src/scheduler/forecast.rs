//! Predicts the automatic moves before they happen.

use std::collections::BTreeMap;

use caucus_ring::{FormatLevel, GroupId, PlannedMove, VnodeSet};

use super::{Constraints, Decision, Health, Hold, Policy, Timers, admit, proposals};
use crate::catalog::{Catalog, ChangeId, ChangeReplicas, Command, MoveStep};
use crate::planner::PlannerLimits;

/// The policies whose moves a forecast shows.
const FORECAST: [Policy; 5] = [
    Policy::Replicas,
    Policy::FillGroups,
    Policy::EmptyGroup,
    Policy::PlannedMoves,
    Policy::Balance,
];

/// The moves that lead to a balanced cluster, if nothing else changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Forecast {
    /// The replica moves to nodes with fewer replicas.
    pub(crate) replicas: Vec<ChangeReplicas>,
    /// The vnode moves that have not started. They may run in smaller batches.
    pub(crate) moves: Vec<PlannedMove>,
    /// The reason why the moves are blocked, and the remedy. `None` if they are proceeding.
    pub(crate) waits_for: Option<String>,
}

/// Simulates the scheduler without changing the catalog, as if nothing held its proposals back.
pub(crate) fn forecast(catalog: &Catalog, health: &Health, limits: PlannerLimits) -> Forecast {
    let unhindered = Health {
        usable: health.usable.clone(),
        weights: health.weights.clone(),
        timers: Timers::ignored(),
        ..Health::default()
    };
    let (mut future, mut replicas) = (settled(catalog), Vec::new());
    let mut moves = BTreeMap::<(GroupId, GroupId), VnodeSet>::new();
    while let Some(command) = decisions(&future, &future, &unhindered, PlannerLimits::default())
        .iter()
        .find_map(Decision::command)
    {
        if let Command::ChangeReplicas(change) = command {
            replicas.push(*change);
        } else if let Command::BeginMove(begin) = command {
            moves
                .entry((begin.from, begin.to))
                .or_default()
                .union_with(&begin.vnodes);
        }
        if future.apply(command.clone()).answer.is_err() {
            break;
        }
        future = settled(&future);
    }
    let moves = moves.into_iter();
    let moves = Vec::from_iter(moves.map(|((from, to), vnodes)| PlannedMove { from, to, vnodes }));
    // Groups that are still starting have no proposals yet.
    let current = decisions(&settled(catalog), catalog, health, limits);
    let proceeds = current.iter().any(|it| it.hold.is_none_or(Hold::is_queued));
    let has_changes = !moves.is_empty() || !replicas.is_empty();
    let held = current.first().filter(|_| has_changes && !proceeds);
    let waits_for =
        held.map(Decision::explain)
            .map(|held| match held.remedy.starts_with("caucus ") {
                true => format!("{}: run `{}`", held.why, held.remedy),
                false => held.why,
            });
    Forecast {
        replicas,
        moves,
        waits_for,
    }
}

/// Decides on the proposals for `future` under the constraints of `catalog`.
fn decisions(
    future: &Catalog,
    catalog: &Catalog,
    health: &Health,
    limits: PlannerLimits,
) -> Vec<Decision> {
    let mut proposals = proposals::propose(future, health);
    proposals.retain(|proposal| FORECAST.contains(&proposal.policy));
    admit(proposals, &Constraints::new(catalog, health, limits))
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
