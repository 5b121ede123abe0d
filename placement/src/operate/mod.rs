//! Handles operator requests, and the progress reports of groups on membership changes and moves.

pub(crate) mod accounts;
mod rebuild;
mod routes;
mod splits;
mod vnodes;

use std::time::Duration;

use caucus_api::PlacementResponseBody;
use caucus_api::placement::leaving_node::Change;
use caucus_api::placement::move_report::Step;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{
    ChangeReport, ChangeStatus, EmptyGroup, LeavingNode, MoveReplica, MoveReport, MoveStatus,
    Operate, OperationResult, Response, move_status,
};
use caucus_raft::TransferError;
use caucus_ring::{FormatLevel, GroupId, NodeId};

use crate::catalog::{
    ChangeId, ChangeReplicas, Command, CommandOutput, GroupFault, MoveState, MoveStep, NodeChange,
    Refusal,
};
use crate::controller::takeover;
use crate::planner;
use crate::requests::{invalid, response_of, unavailable};
use crate::scheduler::{Constraints, Hold, Policy, Proposal};
use crate::service::Placement;

/// The timeout for the election in a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// A rejection: the machine-readable error code and the message.
type OperatorRejection = (&'static str, String);

impl Placement {
    pub(crate) async fn operate(&self, operate: Operate) -> Response {
        let leadership = self.group.leadership();
        if !leadership.here {
            return self.not_leader(leadership.leader);
        }
        // A newly elected leader may not yet have applied changes that the operator has seen.
        if self.group.confirm().await.is_err() {
            return self.not_leader(None);
        }
        let term = leadership.term;
        let Some(operation) = operate.operation else {
            return invalid("unknown operation".to_owned());
        };
        let command = match &operation {
            Operation::Upgrade(_) => self.upgrade(term),
            Operation::MoveReplica(request) => self.move_replica(request, term),
            Operation::RebuildReplica(request) => self.rebuild_replica(request, term),
            Operation::Node(request) => match self.change_node(request, term) {
                Some(command) => command,
                None => return invalid("unknown node change".to_owned()),
            },
            Operation::TransferLead(request) => return self.transfer_lead(request.to).await,
            Operation::MoveVnodes(request) => self.move_vnodes(request),
            Operation::AddGroups(count) => self.add_groups(*count, term),
            Operation::EmptyGroup(request) => {
                Ok(Command::EmptyGroup(GroupId(request.group), !request.undo))
            }
            Operation::Pause(is_paused) => Ok(Command::Pause(*is_paused)),
            Operation::SetSplit(request) => self.set_split(request, term),
            Operation::Forecast(_) => return self.forecast(term),
            Operation::Explain(_) => return self.explain(term),
            Operation::Abort(_) => Ok(Command::Pause(true)),
            Operation::Plan(request) => return self.plan(request.clone(), term).await,
            Operation::SetRoute(request) => return self.set_route(request).await,
            Operation::ChangeAccounts(request) => return self.change_accounts(request).await,
            Operation::SetReplication(factor) => self.at_level_12(Command::SetReplication(*factor)),
            Operation::ReserveStop(it) => {
                self.at_level_12(Command::ReserveStop(NodeId(it.node), it.seconds))
            }
            Operation::ReleaseStop(number) => self.at_level_12(Command::ReleaseStop(*number)),
        };
        let command = match command.and_then(|command| self.admit(command, term)) {
            Ok(command) => command,
            Err(refused) => return self.refused(refused),
        };
        let response = self.done(Some(command)).await;
        let is_done = matches!(&response.body, Some(PlacementResponseBody::OperationResult(done)) if done.refusal.is_empty());
        let followed = match operation {
            _ if !is_done => Ok(()),
            Operation::Abort(_) => self.abort_moves().await,
            // Rebalancing has just become possible. Without this call the groups would stay imbalanced for minutes.
            Operation::Pause(false) | Operation::EmptyGroup(EmptyGroup { undo: true, .. })
                if self.limits.is_auto =>
            {
                self.even_out(term).await.map(drop)
            }
            _ => Ok(()),
        };
        match followed {
            Ok(()) => response,
            Err(failed) => failed,
        }
    }

    /// Applies the scheduler's constraints to an operator's command.
    fn admit(&self, command: Command, term: u64) -> Result<Command, OperatorRejection> {
        let catalog = self.view.catalog();
        let health = self.reports.health(term, &catalog);
        let proposal = Proposal::new(Policy::Operator, String::new(), command.clone());
        let detail = match Constraints::new(&catalog, &health, self.limits).hold(&proposal) {
            None => return Ok(command),
            Some(Hold::Pinned) => {
                "the directory is pinned: run `caucus pin PREFIX --undo` first".to_owned()
            }
            Some(hold @ Hold::UnfitNode(_)) => format!("{}: check that it is running", hold.why()),
            Some(hold) => hold.why(),
        };
        Err(("bad_target", detail))
    }

    /// Keeps a command of level 12 out of the log until then, because a replica of an earlier release would stop at it.
    fn at_level_12(&self, command: Command) -> Result<Command, OperatorRejection> {
        let needed = FormatLevel::FourthRelease.number();
        let level = self.view.catalog().pending().level;
        let refusal = Refusal::Level { needed, level };
        match level >= needed {
            true => Ok(command),
            false => Err((word(&refusal), refusal.to_string())),
        }
    }

    /// Proposes a command and builds the operator's response. `None` succeeds without a proposal.
    async fn done(&self, command: Option<Command>) -> Response {
        let answer = match &command {
            Some(command) => match self.try_propose(command).await {
                Ok(answer) => answer,
                Err(response) => return response,
            },
            None => Ok(CommandOutput::Done),
        };
        tracing::info!(?command, ?answer, "operator requested a change");
        let change = match answer {
            Ok(CommandOutput::Changing(change) | CommandOutput::Moving(change)) => change,
            Ok(_) => 0,
            Err(refusal) => return self.refused((word(&refusal), refusal.to_string())),
        };
        let catalog = self.view.catalog();
        to_response(OperationResult {
            level: catalog.pending().level,
            epoch: catalog.epoch().0,
            change,
            ..OperationResult::default()
        })
    }

    fn refused(&self, (refusal, detail): OperatorRejection) -> Response {
        to_response(OperationResult {
            level: self.view.catalog().pending().level,
            refusal: refusal.to_owned(),
            detail,
            ..OperationResult::default()
        })
    }

    /// Transfers leadership of the placement group. A transfer to the current leader is a no-op.
    async fn transfer_lead(&self, to: u32) -> Response {
        let leadership = self.group.leadership();
        let own = leadership.leader.unwrap_or(0);
        let answer = |handed: Result<u32, OperatorRejection>| {
            let (leader, (refusal, detail)) = match handed {
                Ok(leader) => (leader, ("", String::new())),
                Err(refused) => (own, refused),
            };
            to_response(OperationResult {
                leader,
                refusal: refusal.to_owned(),
                detail,
                ..OperationResult::default()
            })
        };
        if to != 0 && to == own {
            return answer(Ok(own));
        }
        let transfer_targets = self.group.transfer_targets();
        let Some(heir) = transfer_targets
            .iter()
            .find(|heir| to == 0 || heir.node == to)
        else {
            let detail = match to {
                0 => "the placement group has no other replica".to_owned(),
                to => format!("node {to} has no voter in the placement group"),
            };
            return answer(Err(("bad_target", detail)));
        };
        let handed = self
            .group
            .transfer_lead(heir.replica, TRANSFER_TIMEOUT)
            .await;
        let refused = |error: TransferError| {
            let word = match error {
                TransferError::NotLeader | TransferError::Untaken | TransferError::Stopped(_) => {
                    "unavailable"
                }
                TransferError::NoVoter => "bad_target",
                TransferError::InProgress => "in_progress",
                TransferError::Behind => "replica_behind",
            };
            (word, error.to_string())
        };
        answer(handed.map(|now| now.leader.unwrap_or(0)).map_err(refused))
    }

    fn move_replica(&self, request: &MoveReplica, term: u64) -> Result<Command, OperatorRejection> {
        let named = |node: u32| Some(NodeId(node)).filter(|node| node.0 != 0);
        let (to, from) = (named(request.to), named(request.from));
        if let Some(node) = to.filter(|_| to == from) {
            let group = request.group;
            let detail = format!(
                "the source is the target: to rebuild the replica, run `caucus group rebuild {group} --node {node}`"
            );
            return Err(("replica_exists", detail));
        }
        let catalog = self.view.catalog();
        let health = self.reports.health(term, &catalog);
        let reserved = takeover::reserved(&catalog, &health);
        if let Some((new, old)) = to.and_then(|to| reserved.get_key_value(&to)) {
            let detail = format!(
                "node {new} is about to replace node {old} at the same peer address: try again in a few seconds"
            );
            return Err(("in_progress", detail));
        }
        let group = GroupId(request.group);
        Ok(Command::ChangeReplicas(ChangeReplicas { group, to, from }))
    }

    fn add_groups(&self, count: u32, term: u64) -> Result<Command, OperatorRejection> {
        let catalog = self.view.catalog();
        let health = takeover::adjust(&catalog, &self.reports.health(term, &catalog));
        let groups = planner::more_groups(&catalog, &health.usable, health.oracle, count as usize);
        groups
            .map(Command::CreateGroups)
            .map_err(|error| ("unavailable", error.to_string()))
    }

    /// Handles a progress report from the source group of a move. The response always carries the move's current state.
    pub(crate) async fn handle_move_report(&self, report: MoveReport) -> Response {
        let step = match report.step() {
            Step::None => None,
            Step::Flip => Some(MoveStep::Flip),
            Step::Abort => Some(MoveStep::Abort),
            Step::End => Some(MoveStep::End),
            Step::Again => Some(MoveStep::Again),
        };
        let state = match step {
            Some(step) => {
                let command = Command::StepMove(report.r#move, step);
                match self.try_propose(&command).await {
                    Ok(Ok(CommandOutput::MoveStatus(state))) => state,
                    Ok(Ok(_)) => {
                        return unavailable("the catalog returned an unexpected result type");
                    }
                    Ok(Err(refusal)) => return unavailable(&refusal.to_string()),
                    Err(response) => return response,
                }
            }
            None if self.group.confirm().await.is_err() => return self.not_leader(None),
            None => match self.view.catalog().pending().moves.get(&report.r#move) {
                None => MoveState::Over,
                Some(known) if known.is_flipped => MoveState::Flipped,
                Some(_) => MoveState::Begun,
            },
        };
        let state = match state {
            MoveState::Begun => move_status::State::Begun,
            MoveState::Flipped => move_status::State::Flipped,
            MoveState::Over => move_status::State::Over,
        };
        response_of(PlacementResponseBody::MoveStatus(MoveStatus {
            state: state.into(),
        }))
    }

    /// Builds the command that raises the format level. Every node must have reported support for it, because an absent
    /// node may return with an older release.
    fn upgrade(&self, term: u64) -> Result<Command, OperatorRejection> {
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
            false => Err(("mixed_versions", reasons.join("; "))),
        }
    }

    /// Builds the command for a node change, or returns `None` if this release does not know the change.
    fn change_node(
        &self,
        request: &LeavingNode,
        term: u64,
    ) -> Option<Result<Command, OperatorRejection>> {
        let node = NodeId(request.node);
        let change = match request.change() {
            Change::Drain => NodeChange::Drain,
            Change::Replace => NodeChange::Replace(NodeId(request.heir)),
            Change::Add => NodeChange::Add,
            Change::Remove => NodeChange::Remove,
            Change::None => return None,
        };
        let catalog = self.view.catalog();
        let health = self.reports.health(term, &catalog);
        if change == NodeChange::Add
            && let Some(new) = takeover::successor(&catalog, &health, node)
        {
            let detail = format!(
                "node {new} is replacing node {node} at the same peer address: to cancel that, restart the node on its old data directory"
            );
            return Some(Err(("in_progress", detail)));
        }
        if change != NodeChange::Remove || !request.is_dead {
            return Some(Ok(Command::ChangeNode(node, change)));
        }
        if health.usable.contains(&node) {
            let detail = format!("node {node} is up: drain it before removing it");
            return Some(Err(("node_alive", detail)));
        }
        // The node's replicas are rebuilt elsewhere first. Repeating the request afterwards removes the empty node.
        let placement = catalog.placement();
        let is_used = catalog
            .groups()
            .chain(&placement)
            .any(|group| group.replica_on(node).is_some());
        let change = match is_used {
            true => NodeChange::Drain,
            false => NodeChange::Remove,
        };
        Some(Ok(Command::ChangeNode(node, change)))
    }

    /// Handles a group leader's report on a membership change. Before each step, the leader checks that the change is
    /// still current and that no other leader has completed it.
    pub(crate) async fn handle_change_report(&self, report: ChangeReport) -> Response {
        let id = ChangeId {
            group: GroupId(report.group),
            number: report.number,
        };
        if report.is_done {
            return match self.try_propose(&Command::EndReplicas(id)).await {
                Ok(Ok(_)) => {
                    response_of(PlacementResponseBody::ChangeStatus(ChangeStatus::default()))
                }
                Ok(Err(refusal)) => unavailable(&refusal.to_string()),
                Err(response) => response,
            };
        }
        if self.group.confirm().await.is_err() {
            return self.not_leader(None);
        }
        let pending = self.view.catalog().pending();
        let current = pending.replicas.get(&id.group);
        response_of(PlacementResponseBody::ChangeStatus(ChangeStatus {
            is_wanted: current.is_some_and(|change| change.number == id.number),
        }))
    }
}

fn to_response(operated: OperationResult) -> Response {
    response_of(PlacementResponseBody::OperationResult(Box::new(operated)))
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
        | Refusal::StopReserved(_) => "in_progress",
        Refusal::Rules(_) | Refusal::Split(_) | Refusal::Factor(_) => "invalid_request",
        Refusal::LastGroup(_) => "last_group",
        Refusal::StalePlan { .. } => "stale_plan",
        Refusal::Accounts(refusal) => refusal.word(),
        Refusal::Paused => "paused",
        Refusal::Group {
            fault: GroupFault::NodeTwice(_),
            ..
        } => "replica_exists",
        _ => "bad_target",
    }
}
