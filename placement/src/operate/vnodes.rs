//! Handles operator requests on vnodes.

use std::collections::BTreeMap;

use caucus_api::placement::{Blocker, Error, MoveVnodes, OperationResult};
use caucus_ring::{Epoch, GroupId, PlannedMove, Vnode, VnodeSet};

use super::{OperatorError, OperatorResult, PlanningInputs, Rejected};
use crate::catalog::{Catalog, Command, MoveStep, Plan, PlanCommand, PlanSteps, SplitCommand};
use crate::controller::{adjust, next_change};
use crate::scheduler::{Action, Health};
use crate::service::Placement;
use crate::{planner, progress};

/// The maximum number of proposals for one manual move.
const MOVE_ATTEMPTS_MAX: usize = 5;

impl PlanningInputs {
    fn explain(&self, term: u64) -> OperationResult {
        let catalog = self.view.catalog();
        let health = self.reports.health(term, &catalog);
        let (_, decisions) = next_change(&catalog, &health, self.limits);
        let [contention, mut skew] = self.reports.blockers(term);
        let mut held = planner::explain(&catalog, &health.usable);
        held.extend(progress::explain(&catalog, &adjust(&catalog, &health)));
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
}

impl Placement {
    pub(super) async fn explain(&self, term: u64) -> OperationResult {
        let inputs = self.inputs();
        self.planning_queue.run(move |_| inputs.explain(term)).await
    }

    /// Clears the plan and the targets of splits, and aborts the moves that have not flipped. No new moves may be
    /// starting. Groups learn of the abort from the next map.
    pub(super) async fn abort_moves(&self) -> Result<(), Error> {
        let pending = self.view.catalog().pending();
        let abort = Command::Plan(Plan {
            epoch: Epoch(0),
            moves: Vec::new(),
        });
        let moves = pending.moves.into_keys();
        let taken_back = moves.map(|number| Command::StepMove(number, MoveStep::Abort));
        let cancel = Command::Split(SplitCommand::Cancel);
        for command in [abort, cancel].into_iter().chain(taken_back) {
            drop(self.try_propose(&command).await?);
        }
        Ok(())
    }

    /// Starts or queues a manual move. A queued move is a plan, which a concurrent change of the map makes stale.
    pub(super) async fn move_vnodes(&self, request: &MoveVnodes, term: u64) -> OperatorResult {
        for _ in 1..MOVE_ATTEMPTS_MAX {
            let command = self.move_command(request, term)?;
            let result = self.done(Some(command)).await;
            if !matches!(result, Err(Rejected("stale_plan", _))) {
                return result;
            }
        }
        let command = self.move_command(request, term)?;
        self.done(Some(command)).await
    }

    /// Builds the command that moves vnodes from one group to another.
    fn move_command(&self, request: &MoveVnodes, term: u64) -> OperatorResult<Command> {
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
                let step = PlannedMove { from, to, vnodes };
                self.admit(&Command::BeginMove(step.clone()), &catalog, &health)?;
                Ok(manual_move(&catalog, &health, step))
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

/// Returns the command that starts a manual move. A move that does not fit becomes a plan, which waits for the space, unless
/// that plan would supersede another applied plan.
fn manual_move(catalog: &Catalog, health: &Health, step: PlannedMove) -> Command {
    let begin = Action::Command(Command::BeginMove(step.clone()));
    let steps = PlanSteps::of_moves(vec![step.clone()]);
    let must_wait = health
        .copy_hold(catalog, &catalog.pending(), &begin)
        .is_some()
        && catalog
            .applied_plan()
            .is_none_or(|it| it.remaining == steps);
    let direct = Command::Plans(PlanCommand::MoveVnodes(step));
    let queued = Command::Plans(PlanCommand::Apply(catalog.epoch(), steps));
    match must_wait && catalog.refusal(&direct).is_none() && catalog.refusal(&queued).is_none() {
        true => queued,
        false => direct,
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

pub(super) fn no_vnode(vnode: u32) -> OperatorError {
    Rejected("vnode_not_found", format!("there is no vnode {vnode}"))
}

#[cfg(test)]
mod tests {
    use caucus_ring::{NodeId, Ring};

    use super::*;
    use crate::planner::tests::serving;
    use crate::planner::{PlannerLimits, VnodeLoad, Weights};
    use crate::scheduler::Policy;
    use crate::scheduler::tests::{healthy, next_of};

    #[test]
    fn a_manual_move_that_does_not_fit_is_accepted_and_waits() {
        let mut catalog = serving(64, 2);
        let from = catalog.owners()[0];
        let (to, vnodes) = (GroupId(3 - from.0), VnodeSet::single(Vnode(0)));
        let step = PlannedMove { from, to, vnodes };
        let load = VnodeLoad {
            bytes: 10,
            ..VnodeLoad::default()
        };
        let weights = Weights::new(&Ring::new(64).unwrap(), &[(Vnode(0), load)].into(), &[], 2);
        let mut health = healthy(&catalog, &weights);
        health.headroom.insert(NodeId(1), 19);
        // A repeated request must not start the move either.
        for _ in 0..2 {
            let command = manual_move(&catalog, &health, step.clone());
            catalog.apply(command).response.unwrap();
            assert!(catalog.pending().moves.is_empty());
        }
        let limits = PlannerLimits::default();
        let next = |it: &Health| next_of(&[Policy::PlannedMoves], &catalog, it, limits);
        assert_eq!(next(&health), None);
        health.headroom.insert(NodeId(1), 20);
        assert_eq!(next(&health), Some(Command::BeginMove(step)));
    }
}
