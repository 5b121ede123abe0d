//! Tests the cost and the cancellation of forecasts.

use std::cell::Cell;
use std::collections::BTreeSet;

use caucus_ring::{GroupId, Ring};

use super::tests::healthy;
use super::{CopySlots, Health, Timers, forecast_until, proposals};
use crate::catalog::{Catalog, Command, PlanSteps};
use crate::planner::scaling_tests::{cluster_of, join};
use crate::planner::{PlannerLimits, Weights};

/// Returns a cluster with two groups per node, after as many new nodes have joined.
fn doubled(vnodes: u32, nodes: u32) -> (Catalog, Health) {
    let mut catalog = cluster_of(vnodes, nodes, 2 * nodes);
    (nodes + 1..=2 * nodes).for_each(|id| join(&mut catalog, id, id));
    let weights = Weights::new(&Ring::new(vnodes).unwrap(), &Default::default(), &[], 1);
    let health = healthy(&catalog, &weights);
    (catalog, health)
}

/// Returns a forecast that is cancelled after `limit` planning steps, and the number of steps that it has attempted.
fn counted(catalog: &Catalog, health: &Health, limit: usize) -> (PlanSteps, usize) {
    let count = Cell::new(0);
    let is_cancelled = || count.replace(count.get() + 1) >= limit;
    let forecast = forecast_until(catalog, health, PlannerLimits::default(), &is_cancelled);
    (forecast.steps, count.get())
}

#[test]
fn the_rounds_of_a_forecast_do_not_grow_with_its_vnode_moves() {
    let (catalog, mut health) = doubled(4096, 50);
    // With the default timers, the new groups wait for their delay.
    for timers in [Timers::ignored(), Timers::default()] {
        health.timers = timers;
        let (steps, rounds) = counted(&catalog, &health, usize::MAX);
        let filled = BTreeSet::from_iter(steps.moves.iter().map(|it| it.to));
        assert_eq!(steps.new_groups.len(), 100);
        assert!(steps.new_groups.iter().all(|(id, _)| filled.contains(id)));
        let replicas = steps.replicas.len();
        assert!(rounds < replicas + 60, "{rounds} for {replicas} replicas");
    }
}

#[test]
fn a_cancelled_forecast_starts_no_further_round() {
    let (catalog, health) = doubled(256, 3);
    let (steps, _) = counted(&catalog, &health, usize::MAX);
    assert!(steps.changes() > 1);
    assert_eq!(counted(&catalog, &health, 0).0, PlanSteps::default());
    assert_eq!(counted(&catalog, &health, 1).0.changes(), 1);
}

#[test]
fn the_stages_follow_the_priorities_of_their_policies() {
    let (mut catalog, health) = doubled(256, 3);
    let removal = Command::EmptyGroup(GroupId(1), true);
    catalog.apply(removal).response.unwrap();
    join(&mut catalog, 7, 7);
    join(&mut catalog, 8, 8);
    let health = healthy(&catalog, &health.weights);
    let mut policies = Vec::new();
    let slots = CopySlots::new(
        &catalog,
        &catalog.pending(),
        &health,
        PlannerLimits::default(),
    );
    for (first, stage) in proposals::STAGES {
        let proposed =
            BTreeSet::from_iter(stage(&catalog, &health, &slots).iter().map(|it| it.policy));
        policies.push(first);
        policies.extend(proposed);
    }
    assert!(policies.is_sorted(), "{policies:?}");
}
