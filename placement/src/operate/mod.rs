//! Handles operator requests, and the progress reports of groups on membership changes and moves.

mod accounts;
mod follow;
mod holds;
mod plans;
mod rebuild;
mod routes;
mod splits;
mod vnodes;

use std::sync::Arc;

use caucus_api::PlacementResponseBody;
use caucus_api::placement::leaving_node::Change;
use caucus_api::placement::move_report::Step;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{
    ChangeReport, ChangeStatus, EmptyGroup, Error, LeavingNode, MoveReplica, MoveReport,
    MoveStatus, Operate, OperationResult, move_status,
};
use caucus_planted as planted;
use caucus_raft::{TRANSFER_TIMEOUT, TransferError};
use caucus_ring::{FormatLevel, GroupId, NodeId};

use self::OperatorError::{Failed, Rejected};
use crate::catalog::{
    Catalog, ChangeId, ChangeReplicas, Command, CommandOutput, GroupFault, MoveState, MoveStep,
    NodeChange, PlanCommand, Refusal,
};
use crate::controller::{adjust, takeover};
use crate::planner::{self, PlannerLimits};
use crate::reports::Reports;
use crate::responses::{Handled, invalid, unexpected_output};
use crate::scheduler::{Constraints, Health, Policy, Proposal, WaitReason};
use crate::service::Placement;
use crate::view::CatalogView;

/// The reason why an operation has failed.
enum OperatorError {
    /// A rejection for the operator: the machine-readable error code and the message.
    Rejected(&'static str, String),
    /// An error of the request itself, which the router handles.
    Failed(Error),
}

type OperatorResult<T = OperationResult> = Result<T, OperatorError>;

impl From<Refusal> for OperatorError {
    fn from(refusal: Refusal) -> OperatorError {
        Rejected(word(&refusal), refusal.to_string())
    }
}

impl From<Error> for OperatorError {
    fn from(error: Error) -> OperatorError {
        Failed(error)
    }
}

/// The parts of the service that a computation on a blocking thread reads.
struct PlanningInputs {
    view: Arc<CatalogView>,
    reports: Arc<Reports>,
    limits: PlannerLimits,
}

impl PlanningInputs {
    /// Returns the catalog, and the node health on which the controller would place replicas.
    fn adjusted_health(&self, term: u64) -> (Arc<Catalog>, Health) {
        let catalog = self.view.catalog();
        let health = adjust(&catalog, &self.reports.health(term, &catalog));
        (catalog, health)
    }
}

impl Placement {
    pub(crate) async fn operate(&self, operate: Operate) -> Handled {
        let term = self.leading_term()?;
        // A newly elected leader may not yet have applied changes that the operator has seen.
        self.confirm().await?;
        let operation = operate
            .operation
            .ok_or_else(|| invalid("unknown operation"))?;
        let result = match self.run(operation, term).await {
            Ok(result) => result,
            Err(Rejected(refusal, detail)) => OperationResult {
                level: self.view.catalog().pending().level,
                refusal: refusal.to_owned(),
                detail,
                ..OperationResult::default()
            },
            Err(Failed(error)) => return Err(error),
        };
        Ok(PlacementResponseBody::OperationResult(Box::new(result)))
    }

    async fn run(&self, operation: Operation, term: u64) -> OperatorResult {
        let _turn = match operation {
            Operation::Node(_) | Operation::SetReplication(_) => {
                Some(self.node_changes.lock().await)
            }
            _ => None,
        };
        let command = match &operation {
            Operation::Upgrade(_) => self.upgrade(term)?,
            Operation::MoveReplica(request) => self.move_replica(request, term)?,
            Operation::RebuildReplica(request) => self.rebuild_replica(request, term)?,
            Operation::Node(request) => self.change_node(request, term)?,
            Operation::TransferLead(request) => return Ok(self.transfer_lead(request.to).await),
            Operation::MoveVnodes(request) => return self.move_vnodes(request, term).await,
            Operation::AddGroups(count) => self.add_groups(*count, term).await?,
            Operation::EmptyGroup(it) => Command::EmptyGroup(GroupId(it.group), !it.undo),
            Operation::Pause(is_paused) => Command::Pause(*is_paused),
            Operation::SetSplit(request) => return self.set_split(request, term).await,
            Operation::Forecast(_) => return Ok(self.forecast(term).await.response.clone()),
            Operation::Explain(_) => return Ok(self.explain(term).await),
            Operation::Abort(_) => Command::Plans(PlanCommand::Abort),
            Operation::Plan(request) => return self.plan(request, term).await,
            Operation::CheckPlan(request) => return self.check_plan(request, term).await,
            Operation::ListPlans(_) => return Ok(self.list_plans()),
            Operation::SetRoute(request) => return self.set_route(request).await,
            Operation::ChangeAccounts(request) => return self.change_accounts(request).await,
            Operation::Holds(request) => return self.holds(request).await,
            Operation::Follow(request) => return self.follow(request, term).await,
            Operation::SetReplication(factor) => Command::SetReplication(*factor),
            Operation::ReserveStop(it) => Command::ReserveStop(NodeId(it.node), it.seconds),
            Operation::ReleaseStop(number) => Command::ReleaseStop(*number),
        };
        let result = self.done(Some(command)).await?;
        match operation {
            // Rebalancing has just become possible. Without this call the groups would stay imbalanced for minutes.
            Operation::Pause(false) => self.even_out(None, term).await?,
            Operation::EmptyGroup(EmptyGroup { group, undo: true }) => {
                self.even_out(Some(GroupId(group)), term).await?;
            }
            _ => {}
        }
        Ok(result)
    }

    fn inputs(&self) -> PlanningInputs {
        PlanningInputs {
            view: self.view.clone(),
            reports: self.reports.clone(),
            limits: self.limits,
        }
    }

    fn adjusted_health(&self, term: u64) -> (Arc<Catalog>, Health) {
        self.inputs().adjusted_health(term)
    }

    /// Applies the scheduler's constraints to a command that moves replicas or keys.
    fn admit(&self, command: &Command, catalog: &Catalog, health: &Health) -> OperatorResult<()> {
        let proposal = Proposal::new(Policy::Operator, String::new(), command.clone());
        let (code, detail) =
            match Constraints::new(catalog, health, self.limits).wait_reason(&proposal) {
                None => return Ok(()),
                Some(WaitReason::Pinned) => {
                    let detail = "the directory is pinned: run `caucus pin PREFIX --undo` first";
                    ("bad_target", detail.to_owned())
                }
                Some(wait_reason @ WaitReason::Reserved { .. }) => (
                    "in_progress",
                    wait_reason.why() + ": try again in a few seconds",
                ),
                Some(wait_reason @ WaitReason::UnfitNode(_)) => (
                    "bad_target",
                    wait_reason.why() + ": check that it is running",
                ),
                Some(wait_reason) => ("bad_target", wait_reason.why()),
            };
        Err(Rejected(code, detail))
    }

    /// Proposes a command and builds the operator's response. `None` succeeds without a proposal.
    async fn done(&self, command: Option<Command>) -> OperatorResult {
        let response = match &command {
            Some(command) => self.try_propose(command).await?,
            None => Ok(CommandOutput::Done),
        };
        tracing::info!(?command, ?response, "operator requested a change");
        let change = match response? {
            CommandOutput::Changing(change) | CommandOutput::Moving(change) => change,
            _ => 0,
        };
        let is_plan = matches!(
            command,
            Some(Command::Plans(
                PlanCommand::MoveVnodes(_) | PlanCommand::Apply(..)
            ))
        );
        let catalog = self.view.catalog();
        Ok(OperationResult {
            plan: if is_plan { change } else { 0 },
            level: catalog.pending().level,
            epoch: catalog.epoch().0,
            change,
            ..OperationResult::default()
        })
    }

    /// Transfers leadership of the placement group. A transfer to the current leader is a no-op.
    async fn transfer_lead(&self, to: u32) -> OperationResult {
        let own = self.group.leadership().leader.unwrap_or(0);
        let result = |leader, refusal: &str, detail| OperationResult {
            leader,
            refusal: refusal.to_owned(),
            detail,
            ..OperationResult::default()
        };
        if to != 0 && to == own {
            return result(own, "", String::new());
        }
        let targets = self.group.transfer_targets();
        let Some(target) = targets.iter().find(|it| to == 0 || it.node == to) else {
            let detail = match to {
                0 => "the placement group has no other replica".to_owned(),
                to => format!("node {to} has no voter in the placement group"),
            };
            return result(own, "bad_target", detail);
        };
        let transfer = self.group.transfer_lead(target.replica, TRANSFER_TIMEOUT);
        let error = match transfer.await {
            Ok(now) => return result(now.leader.unwrap_or(0), "", String::new()),
            Err(error) => error,
        };
        let code = match error {
            TransferError::NotLeader
            | TransferError::TargetNotElected
            | TransferError::Stopped(_) => "unavailable",
            TransferError::NoVoter => "bad_target",
            TransferError::InProgress => "in_progress",
            TransferError::Behind => "replica_behind",
        };
        result(own, code, error.to_string())
    }

    fn move_replica(&self, request: &MoveReplica, term: u64) -> OperatorResult<Command> {
        let named = |node: u32| Some(NodeId(node)).filter(|node| node.0 != 0);
        let (group, to, from) = (
            GroupId(request.group),
            named(request.to),
            named(request.from),
        );
        if let Some(node) = to.filter(|_| to == from) {
            let detail = format!(
                "the source is the target: to rebuild the replica, run `caucus group rebuild {group} --node {node}`"
            );
            return Err(Rejected("replica_exists", detail));
        }
        let (catalog, health) = self.adjusted_health(term);
        let change = ChangeReplicas { group, to, from };
        self.admit(&Command::ChangeReplicas(change), &catalog, &health)?;
        Ok(Command::Plans(PlanCommand::MoveReplica(change)))
    }

    async fn add_groups(&self, count: u32, term: u64) -> OperatorResult<Command> {
        let inputs = self.inputs();
        let planned = self.planning_queue.run(move |_| {
            let (catalog, health) = inputs.adjusted_health(term);
            new_groups(&catalog, &health, count)
        });
        planned.await.map_err(|why| Rejected("unavailable", why))
    }

    /// Handles a progress report from the source group of a move. The response always carries the move's current state.
    pub(crate) async fn handle_move_report(&self, report: MoveReport) -> Handled {
        let step = match report.step() {
            Step::None => None,
            Step::Flip => Some(MoveStep::Flip),
            Step::Abort => Some(MoveStep::Abort),
            Step::End => Some(MoveStep::End),
            Step::Again => Some(MoveStep::Again),
        };
        let current = || {
            let catalog = self.view.catalog();
            match catalog.pending().moves.get(&report.r#move) {
                // A follower may have applied the start of the move first. Only the log can order the step after it.
                None if step.is_some() && !catalog.has_issued_change(report.r#move) => {
                    MoveState::Begun
                }
                None => MoveState::Over,
                Some(known) if known.is_flipped => MoveState::Flipped,
                Some(_) => MoveState::Begun,
            }
        };
        // A repeated step needs no entry. If each retry waited for a slow log, the vnodes would stay frozen forever.
        let pending_in = |state: MoveState| match state {
            MoveState::Begun => step,
            MoveState::Flipped => step.filter(|step| *step == MoveStep::End),
            MoveState::Over => None,
        };
        let mut state = current();
        if pending_in(state).is_none() {
            self.confirm().await?;
            state = current();
        }
        if let Some(step) = pending_in(state) {
            let command = Command::StepMove(report.r#move, step);
            state = match self.propose_for_group(&command).await? {
                CommandOutput::MoveStatus(state) => state,
                _ => return Err(unexpected_output()),
            };
        }
        let state = match state {
            MoveState::Begun => move_status::State::Begun,
            MoveState::Flipped => move_status::State::Flipped,
            MoveState::Over => move_status::State::Over,
        };
        Ok(PlacementResponseBody::MoveStatus(MoveStatus {
            state: state.into(),
        }))
    }

    /// Builds the command that raises the format level. Every node must have reported support for it, because an absent
    /// node may return with an older release.
    fn upgrade(&self, term: u64) -> OperatorResult<Command> {
        let catalog = self.view.catalog();
        let health = self.reports.health(term, &catalog);
        let (mut silent, mut older) = (Vec::new(), Vec::new());
        for id in catalog.nodes().map(|record| record.node.id) {
            match health
                .levels
                .get(&id)
                .filter(|_| health.usable.contains(&id))
            {
                None => silent.push(id),
                Some(level) if *level < FormatLevel::LATEST.number() => older.push(id),
                Some(_) => {}
            }
        }
        let mut reasons = Vec::new();
        if !silent.is_empty() {
            reasons.push(format!(
                "no report from {}: start it or remove it",
                named(&silent)
            ));
        }
        if !older.is_empty() {
            reasons.push(format!("{} runs an older release", named(&older)));
        }
        match reasons.is_empty() {
            true => Ok(Command::RaiseLevel(FormatLevel::LATEST.number())),
            false => Err(Rejected("mixed_versions", reasons.join("; "))),
        }
    }

    fn change_node(&self, request: &LeavingNode, term: u64) -> OperatorResult<Command> {
        let node = NodeId(request.node);
        let change = match request.change() {
            Change::Drain => NodeChange::Drain,
            Change::Replace => NodeChange::Replace(NodeId(request.heir)),
            Change::DrainAndRemove => NodeChange::DrainAndRemove,
            Change::Add => NodeChange::Add,
            Change::Remove => NodeChange::Remove,
            Change::None => return Err(invalid("unknown node change").into()),
        };
        let catalog = self.view.catalog();
        let health = self.reports.health(term, &catalog);
        if change == NodeChange::Add
            && let Some(new) = takeover::successor(&catalog, &health, node)
        {
            let detail = format!(
                "node {new} is replacing node {node} at the same peer address: to cancel that, restart the node on its old data directory"
            );
            return Err(Rejected("in_progress", detail));
        }
        // The groups cannot grow onto a node with a barrier, and its drain rolls back their attempts.
        if !matches!(change, NodeChange::Add | NodeChange::Remove) && health.barrier(node).is_none()
        {
            catalog.check_resizing_without(node)?;
        }
        if change != NodeChange::Remove || !request.is_dead {
            return Ok(Command::ChangeNode(node, change));
        }
        if health.usable.contains(&node) {
            return Err(Rejected("node_alive", self.reports.why_alive(term, node)));
        }
        // The node's replicas are rebuilt elsewhere first.
        let change = if takeover::has_replicas(&catalog, node) {
            NodeChange::DrainAndRemove
        } else {
            NodeChange::Remove
        };
        Ok(Command::ChangeNode(node, change))
    }

    /// Handles a group leader's report on a membership change. Before each step, the leader checks that the change is
    /// still current and that no other leader has completed it.
    pub(crate) async fn handle_change_report(&self, report: ChangeReport) -> Handled {
        let id = ChangeId {
            group: GroupId(report.group),
            number: report.number,
        };
        if report.is_done {
            let (catalog, health) = self.adjusted_health(self.leading_term()?);
            self.propose_for_group(&completion(&catalog, &health, id))
                .await?;
            return Ok(PlacementResponseBody::ChangeStatus(ChangeStatus::default()));
        }
        self.confirm().await?;
        let pending = self.view.catalog().pending();
        let current = pending.replicas.get(&id.group);
        Ok(PlacementResponseBody::ChangeStatus(ChangeStatus {
            is_wanted: current.is_some_and(|change| change.number == id.number),
        }))
    }
}

/// Returns the command that records a completed change. A rebuild continues only on a node that can take the new replica.
pub(crate) fn completion(catalog: &Catalog, health: &Health, id: ChangeId) -> Command {
    let barrier = catalog
        .rebuilding_node(id)
        .and_then(|it| health.barrier(it));
    if barrier.is_some() {
        Command::EndRebuild(id)
    } else {
        Command::EndReplicas(id)
    }
}

/// Plans groups on the nodes that can take replicas. Repairs add the replicas for which no node is available yet.
pub(crate) fn new_groups(
    catalog: &Catalog,
    health: &Health,
    count: u32,
) -> Result<Command, String> {
    let mut targets = health.nodes_for_new_groups(catalog);
    if planted::is(planted::GROUP_ON_DEAD_NODES) {
        targets.extend(health.usable.iter().filter(|it| !health.is_live(**it)));
    }
    let group = catalog.next_group();
    let has_role = |node: &&NodeId| catalog.can_hold(group, **node);
    let mut unfit = health.usable.difference(&targets).filter(has_role);
    // The new groups would otherwise acknowledge writes with fewer copies than the other groups.
    if 2 * targets.iter().filter(has_role).count() <= catalog.replicas_wanted(group)
        && let Some(wait_reason) = unfit.find_map(|node| health.barrier(*node))
    {
        return Err(format!(
            "too few nodes can take a replica: {}",
            wait_reason.why()
        ));
    }
    planner::more_groups(catalog, &targets, health.oracle, count as usize)
        .map(Command::CreateGroups)
        .map_err(|error| error.to_string())
}

fn named(nodes: &[NodeId]) -> String {
    let numbers: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
    numbers.join(", ")
}

/// Returns the stable error code of a rejection, as used in the HTTP API.
fn word(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::Level { .. } => "mixed_versions",
        Refusal::UnknownNode(_) | Refusal::Removed(_) => "node_not_found",
        Refusal::UnknownGroup(_) => "group_not_found",
        Refusal::TooFewNodes { .. } | Refusal::TooFewForFactor { .. } => "too_few_nodes",
        Refusal::NodeInUse { .. } => "node_in_use",
        Refusal::Changing(_)
        | Refusal::Moving(_)
        | Refusal::OtherRules
        | Refusal::Following
        | Refusal::Unsettled
        | Refusal::StopReserved(_) => "in_progress",
        Refusal::Rules(_) | Refusal::Split(_) | Refusal::Factor(_) | Refusal::Hold(_) => {
            "invalid_request"
        }
        Refusal::LastGroup(_) => "last_group",
        Refusal::StalePlan { .. } | Refusal::Superseded => "stale_plan",
        Refusal::Accounts(refusal) => refusal.word(),
        Refusal::Paused => "paused",
        Refusal::Group {
            fault: GroupFault::NodeTwice(_),
            ..
        } => "replica_exists",
        _ => "bad_target",
    }
}
