//! Handles operator requests on vnodes.

use std::collections::BTreeMap;

use caucus_api::placement::{Blocker, Error, MoveVnodes, OperationResult};
use caucus_ring::{Epoch, FormatLevel, GroupId, PlannedMove, Vnode, VnodeSet};

use super::{OperatorError, OperatorResult, Rejected};
use crate::catalog::{Catalog, Command, MoveStep, Plan, PlanCommand, SplitCommand};
use crate::controller::{adjust, next_change};
use crate::service::Placement;
use crate::{planner, progress};

impl Placement {
    pub(super) fn explain(&self, term: u64) -> OperationResult {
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

    /// Clears the plan and the targets of splits, and aborts the moves that have not flipped. No new moves may be
    /// starting. Groups learn of the abort from the next map. From format level 13, one entry does all of that.
    pub(super) async fn abort_moves(&self) -> Result<(), Error> {
        let pending = self.view.catalog().pending();
        // An earlier release cannot decode the command.
        let has_splits = pending.supports(FormatLevel::Splits);
        let abort = Command::Plan(Plan {
            epoch: Epoch(0),
            moves: Vec::new(),
        });
        let moves = pending.moves.into_keys();
        let taken_back = moves.map(|number| Command::StepMove(number, MoveStep::Abort));
        let cancel = Command::Split(SplitCommand::Cancel);
        let cancel = has_splits.then_some(cancel);
        for command in std::iter::once(abort).chain(cancel).chain(taken_back) {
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
                let step = PlannedMove { from, to, vnodes };
                let command = self.admit(Command::BeginMove(step.clone()), &catalog, &health)?;
                Ok(match catalog.pending().supports(FormatLevel::Release0_5) {
                    true => Command::Plans(PlanCommand::MoveVnodes(step)),
                    false => command,
                })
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

pub(super) fn no_vnode(vnode: u32) -> OperatorError {
    Rejected("vnode_not_found", format!("there is no vnode {vnode}"))
}
