//! Handles operator requests on vnodes, and forecasts automatic moves.

use std::collections::BTreeMap;

use caucus_api::placement::{self, Blocker, Error, MoveReplica, MoveVnodes, OperationResult};
use caucus_ring::{Epoch, FormatLevel, GroupId, NodeId, PlannedMove, Vnode, VnodeSet};

use super::{OperatorError, OperatorResult, Rejected};
use crate::catalog::{Catalog, Command, MoveStep, Plan, Refusal, SplitCommand};
use crate::controller::adjust;
use crate::service::Placement;
use crate::{planner, scheduler};

/// The maximum number of planning attempts when each plan is stale by the time it is applied.
const PLANS_MAX: usize = 20;

impl Placement {
    pub(super) fn explain(&self, term: u64) -> OperationResult {
        let catalog = self.view.catalog();
        let health = self.reports.health(term, &catalog);
        let decisions = scheduler::schedule(&catalog, &adjust(&catalog, &health), self.limits);
        let [contention, mut skew] = self.reports.blockers(term);
        let mut held = planner::explain(&catalog, &health.usable);
        for decision in decisions {
            let list = if decision.is_skew() {
                &mut skew
            } else {
                &mut held
            };
            list.push(decision.explain());
        }
        held.extend(contention);
        let hot = planner::heaviest(&catalog, &health.weights).filter(|_| skew.is_empty());
        held.extend(hot.map(|vnode| self.of_hot_spot(vnode, term)));
        let skew = skew.into_iter().map(|held| (held, true));
        let held = held.into_iter().map(|held| (held, false)).chain(skew);
        let held = held.map(|(held, is_skew)| Blocker {
            what: held.what,
            why: held.why,
            remedy: held.remedy,
            is_skew,
        });
        OperationResult {
            level: catalog.pending().level,
            held: held.collect(),
            ..OperationResult::default()
        }
    }

    fn of_hot_spot(&self, vnode: Vnode, term: u64) -> planner::Blocker {
        let directory = self.reports.busiest(term, vnode);
        let directory = directory.map(|name| String::from_utf8_lossy(&name).into_owned());
        let busiest = directory.map_or_else(String::new, |name| {
            format!(", and its busiest directory is `{name}`")
        });
        planner::Blocker {
            what: format!("vnode {vnode}"),
            why: format!("its load alone exceeds a group's share{busiest}"),
            remedy: "unless the directory belongs to a recipe, split it: `caucus split PREFIX`"
                .to_owned(),
        }
    }

    pub(super) fn forecast(&self, term: u64) -> OperationResult {
        let catalog = self.view.catalog();
        let health = self.reports.health(term, &catalog);
        let forecast = scheduler::forecast(&catalog, &health, self.limits);
        let number = |node: Option<NodeId>| node.map_or(0, |node| node.0);
        let replicas = forecast.replicas.into_iter().map(|change| MoveReplica {
            group: change.group.0,
            from: number(change.from),
            to: number(change.to),
        });
        OperationResult {
            level: catalog.pending().level,
            epoch: catalog.epoch().0,
            planned: forecast.moves.iter().map(encode_move).collect(),
            planned_replicas: replicas.collect(),
            detail: forecast.waits_for.unwrap_or_default(),
            ..OperationResult::default()
        }
    }

    /// Applies the given plan, or computes and applies a new one.
    pub(super) async fn plan(&self, request: &placement::Plan, term: u64) -> OperatorResult {
        let plan = match request.epoch {
            0 => self.even_out(term).await?,
            epoch => Plan {
                epoch: Epoch(epoch),
                moves: Result::from_iter(request.moves.iter().map(planned_move))?,
            },
        };
        let planned = plan.moves.iter().map(encode_move).collect();
        // A plan computed here is already in the catalog and needs no second proposal.
        let command = (request.epoch != 0).then_some(Command::Plan(plan));
        let result = self.done(command).await?;
        Ok(OperationResult { planned, ..result })
    }

    /// Computes and commits a plan that balances the groups, and returns it.
    pub(super) async fn even_out(&self, term: u64) -> OperatorResult<Plan> {
        for _ in 0..PLANS_MAX {
            let catalog = self.view.catalog();
            let weights = self.reports.health(term, &catalog).weights;
            let plan = Plan {
                epoch: catalog.epoch(),
                moves: planner::balance(&catalog, &weights),
            };
            if plan.moves.is_empty() {
                return Ok(plan);
            }
            match self.try_propose(&Command::Plan(plan.clone())).await? {
                Ok(_) => return Ok(plan),
                // The map changed in the meantime, so plan again.
                Err(Refusal::StalePlan { .. }) => {}
                Err(refusal) => return Err(refusal.into()),
            }
        }
        let why = "the cluster changes faster than a plan can be made: try again";
        Err(Rejected("in_progress", why.to_owned()))
    }

    /// Clears the plan and the targets of splits, and aborts the moves that have not flipped. No new moves may be
    /// starting. Groups learn of the abort from the next map.
    pub(super) async fn abort_moves(&self) -> Result<(), Error> {
        let pending = self.view.catalog().pending();
        // An earlier release cannot decode the command.
        let has_splits = pending.supports(FormatLevel::Splits);
        let nothing = Command::Plan(Plan {
            epoch: Epoch(0),
            moves: Vec::new(),
        });
        let moves = pending.moves.into_keys();
        let taken_back = moves.map(|number| Command::StepMove(number, MoveStep::Abort));
        let cancel = Command::Split(SplitCommand::Cancel);
        let cancel = has_splits.then_some(cancel);
        for command in std::iter::once(nothing).chain(cancel).chain(taken_back) {
            drop(self.try_propose(&command).await?);
        }
        Ok(())
    }

    /// Builds the command that moves vnodes from one group to another.
    pub(super) fn move_vnodes(&self, request: &MoveVnodes, term: u64) -> OperatorResult<Command> {
        let (catalog, health) = self.adjusted_health(term);
        let mut moved = BTreeMap::<GroupId, VnodeSet>::new();
        for vnode in &request.vnodes {
            let (vnode, owner) = owned(&catalog, *vnode)?;
            moved.entry(owner).or_default().insert(vnode);
        }
        let to = GroupId(request.to);
        if catalog.pending().emptying.contains(&to) {
            let detail = format!(
                "group {to} is being removed: cancel the removal with `caucus group remove {to} --undo`"
            );
            return Err(Rejected("bad_target", detail));
        }
        // Skip the vnodes that the destination already owns.
        let is_all_there = moved.len() == 1;
        moved.retain(|owner, _| *owner != to || is_all_there);
        let mut moved = moved.into_iter();
        match (moved.next(), moved.next()) {
            (Some((from, vnodes)), None) => {
                let command = Command::BeginMove(PlannedMove { from, to, vnodes });
                self.admit(command, &catalog, &health)
            }
            (None, _) => Err(Rejected(
                "bad_target",
                "specify the vnodes to move".to_owned(),
            )),
            (Some((one, _)), Some((other, _))) => Err(Rejected(
                "bad_target",
                format!(
                    "the vnodes belong to both group {one} and group {other}: move them one group at a time"
                ),
            )),
        }
    }
}

fn owned(catalog: &Catalog, vnode: u32) -> OperatorResult<(Vnode, GroupId)> {
    let number = u16::try_from(vnode).ok();
    let owner = number.and_then(|number| catalog.owners().get(usize::from(number)));
    match (number, owner) {
        (Some(number), Some(owner)) => Ok((Vnode(number), *owner)),
        _ => Err(no_vnode(vnode)),
    }
}

fn no_vnode(vnode: u32) -> OperatorError {
    Rejected("vnode_not_found", format!("there is no vnode {vnode}"))
}

fn encode_move(planned: &PlannedMove) -> placement::PlannedMove {
    placement::PlannedMove {
        from: planned.from.0,
        to: planned.to.0,
        vnodes: planned.vnodes.iter().map(|vnode| vnode.0.into()).collect(),
    }
}

fn planned_move(reported: &placement::PlannedMove) -> OperatorResult<PlannedMove> {
    let vnodes = reported.vnodes.iter();
    let vnodes = vnodes.map(|vnode| {
        u16::try_from(*vnode)
            .map(Vnode)
            .map_err(|_| no_vnode(*vnode))
    });
    Ok(PlannedMove {
        from: GroupId(reported.from),
        to: GroupId(reported.to),
        vnodes: vnodes.collect::<Result<_, _>>()?,
    })
}
