//! The model of Settle: deciding a cross-group transaction that this group has not prepared.

use caucus_api::TxnOp;
use caucus_api::shard::{
    Compare, Compared, OpResponse, Part, Prepare, PreparedTxn, Problem, Settle, Txn, Write,
};

use super::super::super::{WriteRejection, WriteVerdict};
use super::GroupModel;
use super::locks::all_touched;
use super::ops::{self, ModelState};
use super::sight::{self, ModelView};
use super::steps::{Numbered, committed, problem, reads_or_removes, walk};

/// Collects the compares in the order in which groups report their results.
fn compares<'t>(tree: &'t Txn, all: &mut Vec<&'t Compare>) {
    all.extend(&tree.compares);
    for operation in tree.then.iter().chain(&tree.otherwise) {
        if let Some(TxnOp::Txn(inner)) = &operation.operation {
            compares(inner, all);
        }
    }
}

/// The problems on a path, each with its reporting order: writes come first.
type Wrong = Vec<((bool, usize), Problem)>;

/// Merges the compare results of all groups.
fn sum(mut own: Vec<Compared>, parts: &[Part]) -> Vec<Compared> {
    for part in parts {
        for (sum, theirs) in own.iter_mut().zip(&part.compared) {
            *sum = Compared {
                keys: sum.keys + theirs.keys,
                failed: sum.failed || theirs.failed,
            };
        }
    }
    own
}

/// Executes the chosen operations. Returns their responses or the problem to report.
fn execute(
    sight: &ModelView<'_>,
    chosen: &[Numbered<'_>],
    parts: &[Part],
    (before, after): (&ModelState, &mut ModelState),
) -> Result<Vec<OpResponse>, Problem> {
    let (mut responses, mut failed, mut wrong) = (Vec::new(), None, Wrong::new());
    for numbered in chosen {
        match ops::execute(numbered.1, sight, after, false) {
            Ok(response) => responses.push(OpResponse { response }),
            Err(kind) => {
                failed = Some(problem(*numbered, kind));
                break;
            }
        }
    }
    if failed.is_some() {
        wrong.extend(chosen.iter().enumerate().filter_map(|(at, n)| {
            let kind = ops::check(n.1, sight, before).err()?;
            Some(((reads_or_removes(n), at), problem(*n, kind)))
        }));
    }
    let theirs = parts.iter().flat_map(|part| &part.problems);
    wrong.extend(theirs.filter_map(|problem| {
        let at = chosen.iter().position(|(n, _)| *n == problem.operation)?;
        Some(((reads_or_removes(&chosen[at]), at), *problem))
    }));
    wrong.sort_by_key(|(place, _)| *place);
    match wrong.first().map(|(_, problem)| *problem).or(failed) {
        Some(problem) => Err(problem),
        None => Ok(responses),
    }
}

impl GroupModel {
    pub(super) fn settle(
        &mut self,
        write: &Write,
        settle: &Settle,
        revision: u64,
    ) -> Result<WriteVerdict, WriteRejection> {
        self.routed(write, &Default::default())?;
        let prepare = settle.prepare.as_ref().ok_or(WriteRejection::Malformed)?;
        let tree = prepare.txn.as_ref().ok_or(WriteRejection::Malformed)?;
        let mine = self.share(prepare).ok_or(WriteRejection::Malformed)?;
        let mut needed = mine.clone();
        needed.insert(self.home(&write.key));
        self.routed(write, &needed)?;
        let id = write.id.unwrap_or_default();
        if let Some(verdict) = self.ids.seen(&id, write.fingerprint, self.fault) {
            return Ok(verdict);
        }
        self.rises(revision)?;
        self.unlocked(&all_touched(tree))?;
        let before = self.world();
        let mut after = before.clone();
        let sight = ModelView {
            model: self,
            mine: &mine,
            revision,
        };
        let found = sum(
            sight.look_all(tree, &before).unwrap_or_default(),
            &settle.parts,
        );
        let mut all = Vec::new();
        compares(tree, &mut all);
        let mut holds = |of: &Txn| {
            of.compares.iter().all(|compare| {
                let at = all.iter().position(|other| std::ptr::eq(*other, compare));
                at.is_some_and(|at| sight::holds(compare, &found[at]))
            })
        };
        let walk = walk(tree, &mut holds);
        let worlds = (&before, &mut after);
        let responses = execute(&sight, &walk.chosen, &settle.parts, worlds);
        let responses = responses.map_err(WriteRejection::Problem)?;
        let path = walk.path;
        self.install_state(after, revision);
        self.remember(write.id, write.fingerprint, revision);
        let decided = PreparedTxn {
            id: write.id,
            key: write.key.clone(),
            prepare: Some(Prepare {
                txn: None,
                ..prepare.clone()
            }),
            attempt: prepare.attempt,
            priority: prepare.priority,
            floor: self.highest,
            revision,
            path: path.clone(),
            fingerprint: write.fingerprint,
        };
        self.attempts.insert(prepare.attempt, decided);
        self.highest = self.highest.max(revision);
        Ok(committed(revision, &path, Some(responses)))
    }
}
