//! Handles operator requests on plans.

use std::cmp::Reverse;
use std::sync::Arc;

use caucus_api::placement::{self, OperationResult};
use caucus_ring::{Epoch, GroupId};

use super::vnodes::no_vnode;
use super::{OperatorResult, PlanningInputs, Rejected};
use crate::catalog::{Catalog, Command, CommandOutput, Plan, PlanCommand, PlanSteps, Refusal};
use crate::planner;
use crate::scheduler::{self, Health};
use crate::service::{Placement, SharedForecast};

/// The maximum number of planning attempts when each plan is stale by the time it is applied.
const PLANS_MAX: usize = 20;

impl Placement {
    /// Returns a forecast that includes all changes of the catalog before this call. Concurrent callers share it.
    pub(super) async fn forecast(&self, term: u64) -> Arc<SharedForecast> {
        let (inputs, seen) = (self.inputs(), self.view.catalog());
        // Plans can change within an epoch.
        let is_current = move |it: &SharedForecast| {
            it.term == term
                && (Arc::ptr_eq(&it.catalog, &seen) || it.catalog.epoch() > seen.epoch())
        };
        let running = self.forecasts.run(is_current, move |token| {
            inputs.forecast(term, &|| token.is_cancelled())
        });
        running.await
    }

    pub(super) fn list_plans(&self) -> OperationResult {
        let catalog = self.view.catalog();
        let mut plans = Vec::from_iter(catalog.plans().map(|it| it.status()));
        plans.sort_by_key(|it| Reverse(it.id));
        OperationResult {
            epoch: catalog.epoch().0,
            plans,
            ..OperationResult::default()
        }
    }

    /// Responds as [`plan`](Self::plan) would, and changes nothing.
    pub(super) async fn check_plan(&self, request: &placement::Plan, term: u64) -> OperatorResult {
        let (result, command, catalog) = self.prepare_plan(request, term).await?;
        let refusal = self.planning_queue.run(move |_| catalog.refusal(&command?));
        match refusal.await {
            Some(refusal) => Err(refusal.into()),
            None => Ok(result),
        }
    }

    /// Returns the response to a request, its command, and the catalog for which that command was made.
    async fn prepare_plan(
        &self,
        request: &placement::Plan,
        term: u64,
    ) -> OperatorResult<(OperationResult, Option<Command>, Arc<Catalog>)> {
        let shared = match request.epoch {
            0 => Some(self.forecast(term).await),
            _ => None,
        };
        let (inputs, request) = (self.inputs(), request.clone());
        let running = self.planning_queue.run(move |_| {
            let (catalog, health) = match &shared {
                Some(it) => (it.catalog.clone(), it.health.clone()),
                None => inputs.adjusted_health(term),
            };
            let forecast = shared.as_ref().map(|shared| &shared.steps);
            let prepared = prepare(&request, &catalog, &health, forecast);
            prepared.map(|(steps, command)| {
                let result = inputs.describe_plan(&catalog, &health, &steps);
                (result, command, catalog.clone())
            })
        });
        running.await
    }

    /// Applies the given plan, or computes and applies a new one.
    pub(super) async fn plan(&self, request: &placement::Plan, term: u64) -> OperatorResult {
        for _ in 0..PLANS_MAX {
            let (mut result, command, _) = self.prepare_plan(request, term).await?;
            let Some(command) = command else {
                return Ok(result);
            };
            let response = self.try_propose(&command).await?;
            if request.epoch == 0 && matches!(response, Err(Refusal::StalePlan { .. })) {
                continue;
            }
            tracing::info!(?command, ?response, "operator applied a plan");
            if let CommandOutput::Moving(id) = response? {
                result.plan = id;
            }
            result.epoch = self.view.catalog().epoch().0;
            return Ok(result);
        }
        let why = "the cluster changes faster than a plan can be made: try again";
        Err(Rejected("in_progress", why.to_owned()))
    }

    /// Starts the automatic moves without their delay. `kept` is a group whose removal was cancelled.
    pub(super) async fn even_out(&self, kept: Option<GroupId>, term: u64) -> OperatorResult<()> {
        for _ in 0..PLANS_MAX {
            let inputs = self.inputs();
            let planned = self
                .planning_queue
                .run(move |_| inputs.automatic_plan(kept, term));
            let Some(plan) = planned.await else { break };
            // The operator's request has succeeded even if the plan is rejected.
            let command = Command::Plan(plan);
            let response = self.try_propose(&command).await?;
            if !matches!(response, Err(Refusal::StalePlan { .. })) {
                break;
            }
        }
        Ok(())
    }
}

impl PlanningInputs {
    fn forecast(&self, term: u64, is_cancelled: &dyn Fn() -> bool) -> SharedForecast {
        let (catalog, health) = self.adjusted_health(term);
        let forecast = scheduler::forecast_until(&catalog, &health, self.limits, is_cancelled);
        let response = OperationResult {
            detail: forecast.waits_for.unwrap_or_default(),
            ..self.describe_plan(&catalog, &health, &forecast.steps)
        };
        SharedForecast {
            term,
            catalog,
            health,
            steps: forecast.steps,
            response,
        }
    }

    fn automatic_plan(&self, kept: Option<GroupId>, term: u64) -> Option<Plan> {
        let (catalog, health) = self.adjusted_health(term);
        if !self.limits.is_auto || catalog.applied_plan().is_some() {
            return None;
        }
        let (epoch, weights) = (catalog.epoch(), &health.weights);
        let moves = planner::balance_automatically(&catalog, weights, |id| Some(id) == kept);
        (!moves.is_empty()).then_some(Plan { epoch, moves })
    }

    fn describe_plan(
        &self,
        catalog: &Catalog,
        health: &Health,
        steps: &PlanSteps,
    ) -> OperationResult {
        let plan = steps.to_message(catalog.epoch());
        let range_bytes = health.range_copy_bytes.values().sum();
        let estimate = planner::estimate(catalog, steps, &health.weights, range_bytes, self.limits);
        OperationResult {
            level: catalog.pending().level,
            epoch: plan.epoch,
            planned: plan.moves,
            planned_replicas: plan.replicas,
            new_groups: plan.new_groups,
            removed_groups: plan.removed_groups,
            estimate: Some(estimate),
            ..OperationResult::default()
        }
    }
}

/// Returns the steps that a request starts, and their command. A request without an epoch starts the `forecast`. A request that
/// changes nothing has no command.
fn prepare(
    request: &placement::Plan,
    catalog: &Catalog,
    health: &Health,
    forecast: Option<&PlanSteps>,
) -> OperatorResult<(PlanSteps, Option<Command>)> {
    let (pending, now) = (catalog.pending(), catalog.epoch());
    let (epoch, steps) = match forecast {
        Some(steps) => (now, steps.clone()),
        None => (
            Epoch(request.epoch),
            PlanSteps::from_message(request).map_err(no_vnode)?,
        ),
    };
    if steps.changes() == 0 {
        let is_running = !pending.planned.is_empty() || catalog.applied_plan().is_some();
        if is_running && epoch != now {
            return Err(Refusal::StalePlan { made: epoch, now }.into());
        }
        // An undo before the first flip has no steps, but must still replace the queued moves.
        if request.epoch == 0 || pending.planned.is_empty() {
            return Ok((steps, None));
        }
    }
    let is_new = |group: GroupId| group >= catalog.next_group();
    let created = steps.new_groups.iter().filter(|(id, _)| is_new(*id));
    let nodes = Vec::from_iter(created.flat_map(|(_, nodes)| nodes).copied());
    if let Some(wait_reason) = nodes.into_iter().find_map(|it| health.barrier(it)) {
        return Err(Rejected("bad_target", wait_reason.why()));
    }
    let command = Command::Plans(PlanCommand::Apply(epoch, steps.clone()));
    Ok((steps, Some(command)))
}

#[cfg(test)]
mod tests {
    use caucus_ring::Ring;

    use super::*;
    use crate::planner::scaling_tests::{cluster_of, join};
    use crate::planner::{PlannerLimits, Weights};
    use crate::scheduler::tests::healthy;

    fn joined() -> (Catalog, Health) {
        let mut catalog = cluster_of(64, 3, 3);
        join(&mut catalog, 4, 4);
        let weights = Weights::new(&Ring::new(64).unwrap(), &Default::default(), &[], 3);
        let health = healthy(&catalog, &weights);
        (catalog, health)
    }

    fn prepared(
        request: &placement::Plan,
        catalog: &Catalog,
        health: &Health,
        limits: PlannerLimits,
    ) -> OperatorResult<(PlanSteps, Option<Command>)> {
        let forecast =
            (request.epoch == 0).then(|| scheduler::forecast(catalog, health, limits).steps);
        prepare(request, catalog, health, forecast.as_ref())
    }

    #[test]
    fn only_a_current_empty_plan_replaces_the_running_one() {
        let (mut catalog, health) = joined();
        let limits = PlannerLimits::default();
        let old = PlanSteps::default().to_message(catalog.epoch());
        let groups = planner::more_groups(&catalog, &health.usable, None, 1).unwrap();
        catalog.apply(Command::CreateGroups(groups));
        catalog.apply(Command::ActivateGroup(GroupId(4)));
        let result = prepared(&old, &catalog, &health, limits);
        assert!(matches!(result, Ok((_, None))));
        let result = prepared(&placement::Plan::default(), &catalog, &health, limits);
        let command = result.ok().and_then(|it| it.1).unwrap();
        catalog.apply(command).response.unwrap();
        let result = prepared(&old, &catalog, &health, limits);
        assert!(matches!(result, Err(Rejected("stale_plan", _))));
        let current = PlanSteps::default().to_message(catalog.epoch());
        let result = prepared(&current, &catalog, &health, limits);
        let command = result.ok().and_then(|it| it.1).unwrap();
        catalog.apply(command).response.unwrap();
        assert!(catalog.pending().planned.is_empty());
        assert!(catalog.applied_plan().is_none());
    }
}
