//! The model of single-group transactions and of the steps of cross-group ones.

use bytes::Bytes;
use caucus_api::shard::{
    Commit, Decide, Forget, OpResponse, Part, Prepare, PreparedTxn, Problem, Span, Txn, TxnDone,
    Write,
};
use caucus_api::{ProblemKind, TxnOp};
use caucus_ring::VnodeSet;

use super::super::super::{WriteRejection, WriteVerdict};
use super::locks::{KeyAccess, all_touched};
use super::ops::{self, ModelState};
use super::sight::ModelView;
use super::{GroupModel, ModelFault};

/// An operation with its number in the tree.
pub(super) type Numbered<'t> = (u32, Option<&'t TxnOp>);

/// A traversal of a tree. `holds` decides, for each transaction that is reached, whether its compares hold.
pub(super) struct Walk<'t, 'f> {
    number: u32,
    all: Vec<Numbered<'t>>,
    pub(super) chosen: Vec<Numbered<'t>>,
    pub(super) path: Vec<bool>,
    holds: &'f mut dyn FnMut(&'t Txn) -> bool,
}

impl<'t> Walk<'t, '_> {
    fn go(&mut self, tree: &'t Txn, reached: bool) {
        let holds = reached && (self.holds)(tree);
        if reached {
            self.path.push(holds);
        }
        let branches = [(&tree.then, holds), (&tree.otherwise, !holds)];
        for (operations, taken) in branches {
            for operation in operations {
                if let Some(TxnOp::Txn(inner)) = &operation.operation {
                    self.go(inner, reached && taken);
                    continue;
                }
                let numbered = (self.number, operation.operation.as_ref());
                self.number += 1;
                self.all.push(numbered);
                if reached && taken {
                    self.chosen.push(numbered);
                }
            }
        }
    }
}

pub(super) fn walk<'t, 'f>(
    tree: &'t Txn,
    holds: &'f mut dyn FnMut(&'t Txn) -> bool,
) -> Walk<'t, 'f> {
    let mut walk = Walk {
        number: 0,
        all: Vec::new(),
        chosen: Vec::new(),
        path: Vec::new(),
        holds,
    };
    walk.go(tree, true);
    walk
}

pub(super) fn problem((operation, _): Numbered<'_>, kind: ProblemKind) -> Problem {
    let kind = kind as i32;
    Problem { operation, kind }
}

pub(super) fn reads_or_removes((_, op): &Numbered<'_>) -> bool {
    matches!(op, Some(TxnOp::Range(_) | TxnOp::Remove(_)))
}

impl GroupModel {
    /// Executes a single-group transaction. `named` means that it has a request id.
    pub(super) fn transact(
        &mut self,
        write: &Write,
        tree: &Txn,
        revision: u64,
        named: bool,
    ) -> Result<WriteVerdict, WriteRejection> {
        if write.rules_version != self.rules.version() {
            return Err(WriteRejection::Rules);
        }
        let mut vnodes = VnodeSet::new();
        self.vnodes_of(tree, &mut vnodes)?;
        let mine = vnodes.clone();
        if !write.key.is_empty() {
            vnodes.insert(self.home(&write.key));
        }
        self.routed(write, &vnodes)?;
        let id = write.id.unwrap_or_default();
        if named && let Some(verdict) = self.ids.seen(&id, write.fingerprint, self.fault) {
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
        let done = match alone(&sight, tree, &before, &mut after) {
            Err(_) if self.has(ModelFault::HalfDone) => TxnDone::default(),
            done => done.map_err(WriteRejection::Problem)?,
        };
        self.install_state(after, revision);
        self.highest = self.highest.max(revision);
        if named {
            self.remember(write.id, write.fingerprint, revision);
        }
        Ok(WriteVerdict::Txn(done))
    }

    /// Collects the vnodes that a single-group transaction accesses.
    fn vnodes_of(&self, tree: &Txn, all: &mut VnodeSet) -> Result<(), WriteRejection> {
        let spans = |span: Option<&Span>, all: &mut VnodeSet| {
            let Some(span) = span else { return Ok(()) };
            if !span.range {
                all.insert(self.vnode(&span.start));
                return Ok(());
            }
            let named =
                VnodeSet::from_packed(&span.vnodes).map_err(|_| WriteRejection::Malformed)?;
            all.union_with(&named);
            Ok(())
        };
        for compare in &tree.compares {
            spans(compare.span.as_ref(), all)?;
        }
        for operation in tree.then.iter().chain(&tree.otherwise) {
            match &operation.operation {
                Some(TxnOp::Range(range)) => spans(range.span.as_ref(), all)?,
                Some(TxnOp::Remove(remove)) => spans(remove.span.as_ref(), all)?,
                Some(TxnOp::Place(place)) => _ = all.insert(self.vnode(&place.key)),
                Some(TxnOp::Change(change)) => _ = all.insert(self.vnode(&change.key)),
                Some(TxnOp::Znodes(op)) => _ = all.insert(self.vnode(&op.root)),
                Some(TxnOp::Sequence(of)) => _ = all.insert(self.vnode(&of.counter)),
                Some(TxnOp::Txn(inner)) => self.vnodes_of(inner, all)?,
                Some(TxnOp::Lease(step)) => {
                    use caucus_api::LeaseStepKind;
                    if !matches!(step.kind(), LeaseStepKind::Open | LeaseStepKind::Close) {
                        all.insert(self.ring.lease_vnode(step.id));
                    }
                }
                None => {}
            }
        }
        Ok(())
    }

    fn coordinates(&self, prepare: &Prepare) -> bool {
        prepare.coordinator == self.group
    }

    /// Returns this group's vnodes in a cross-group transaction.
    pub(super) fn share(&self, prepare: &Prepare) -> Option<VnodeSet> {
        let mut participants = prepare.participants.iter();
        let own = participants.find(|participant| participant.group == self.group)?;
        VnodeSet::from_packed(&own.vnodes).ok()
    }

    pub(super) fn prepare(
        &mut self,
        write: &Write,
        prepare: &Prepare,
        revision: u64,
    ) -> Result<WriteVerdict, WriteRejection> {
        self.routed(write, &VnodeSet::new())?;
        let share = self.share(prepare).ok_or(WriteRejection::Malformed)?;
        let tree = prepare.txn.as_ref().ok_or(WriteRejection::Malformed)?;
        self.routed(write, &share)?;
        let coordinates = self.coordinates(prepare);
        let attempt = if coordinates {
            revision
        } else {
            prepare.attempt
        };
        let priority = if prepare.priority == 0 {
            attempt
        } else {
            prepare.priority
        };
        let (granted, revision) = match revision {
            crate::NO_REVISION if !coordinates => (revision, self.highest + 1),
            _ => (revision, revision),
        };
        let stands = self.attempts.contains_key(&attempt);
        if !stands {
            let id = write.id.unwrap_or_default();
            if coordinates && let Some(verdict) = self.ids.seen(&id, write.fingerprint, self.fault)
            {
                return Ok(verdict);
            }
            self.rises(revision)?;
            self.unlocked(&all_touched(tree))?;
        }
        let world = self.world();
        let sight = ModelView {
            model: self,
            mine: &share,
            revision,
        };
        let compared = sight.look_all(tree, &world);
        let part = Part {
            compared: compared.unwrap_or_default(),
            problems: problems(&sight, tree, &world),
            responses: Vec::new(),
        };
        if !stands {
            let prepared = PreparedTxn {
                id: write.id,
                key: write.key.clone(),
                prepare: Some(prepare.clone()),
                attempt,
                priority,
                floor: self.highest,
                revision: 0,
                path: Vec::new(),
                fingerprint: write.fingerprint,
            };
            self.attempts.insert(attempt, prepared);
            self.highest = self.highest.max(granted);
        }
        Ok(WriteVerdict::Prepared { attempt, part })
    }

    pub(super) fn decide(
        &mut self,
        decide: &Decide,
        revision: u64,
    ) -> Result<WriteVerdict, WriteRejection> {
        let attempt = self.attempts.get(&decide.attempt).cloned();
        let attempt = attempt.ok_or(WriteRejection::Aborted)?;
        if attempt.revision > 0 {
            return Ok(committed(attempt.revision, &attempt.path, None));
        }
        let prepare = attempt.prepare.clone().unwrap_or_default();
        if !self.coordinates(&prepare) {
            return Err(WriteRejection::Malformed);
        }
        self.rises(revision)?;
        let id = attempt.id.unwrap_or_default();
        if self
            .ids
            .seen(&id, attempt.fingerprint, self.fault)
            .is_some()
        {
            // The same request was executed or abandoned since this attempt was prepared.
            self.attempts.remove(&decide.attempt);
            return Err(WriteRejection::Aborted);
        }
        let responses = self.finish(&prepare, &decide.path, revision);
        self.remember(attempt.id, attempt.fingerprint, revision);
        self.highest = self.highest.max(revision);
        if let Some(attempt) = self.attempts.get_mut(&decide.attempt) {
            attempt.revision = revision;
            attempt.path = decide.path.clone();
        }
        Ok(committed(revision, &decide.path, responses))
    }

    pub(super) fn commit(&mut self, commit: &Commit) -> Result<WriteVerdict, WriteRejection> {
        let Some(attempt) = self.attempts.get(&commit.attempt).cloned() else {
            return Ok(committed(commit.revision, &commit.path, None));
        };
        let prepare = attempt.prepare.unwrap_or_default();
        if self.coordinates(&prepare) {
            return Err(WriteRejection::Malformed);
        }
        let revision = match self.has(ModelFault::CommitsLate) {
            true => self.highest.max(commit.revision),
            false => commit.revision,
        };
        if commit.revision <= attempt.floor {
            // The attempt had already committed, and a delayed duplicate prepared it again.
            self.attempts.remove(&commit.attempt);
            return Ok(committed(commit.revision, &commit.path, None));
        }
        let responses = self.finish(&prepare, &commit.path, revision);
        self.attempts.remove(&commit.attempt);
        self.highest = self.highest.max(commit.revision);
        Ok(committed(commit.revision, &commit.path, responses))
    }

    /// Executes a decided transaction. An operation that fails is skipped, and the responses are then unavailable.
    fn finish(
        &mut self,
        prepare: &Prepare,
        path: &[bool],
        revision: u64,
    ) -> Option<Vec<OpResponse>> {
        let tree = prepare.txn.clone().unwrap_or_default();
        let mine = self.share(prepare).unwrap_or_default();
        let mut world = self.world();
        let mut way = path.iter();
        let mut holds = |_: &Txn| way.next().copied().unwrap_or(false);
        let chosen = walk(&tree, &mut holds).chosen;
        let sight = ModelView {
            model: self,
            mine: &mine,
            revision,
        };
        let mut responses = Some(Vec::new());
        for (_, op) in chosen {
            match (ops::execute(op, &sight, &mut world, false), &mut responses) {
                (Ok(response), Some(responses)) => responses.push(OpResponse { response }),
                (Ok(_), None) => {}
                (Err(_), _) => responses = None,
            }
        }
        self.install_state(world, revision);
        responses
    }

    pub(super) fn abort(&mut self, attempt: u64) -> WriteVerdict {
        match self.attempts.get(&attempt) {
            Some(decided) if decided.revision > 0 => {
                committed(decided.revision, &decided.path, None)
            }
            Some(_) if self.has(ModelFault::AbortKeepsLocks) => WriteVerdict::Stepped,
            Some(_) | None => {
                self.attempts.remove(&attempt);
                WriteVerdict::Stepped
            }
        }
    }

    pub(super) fn forget(&mut self, forget: &Forget) -> WriteVerdict {
        let names = |number: &u64| forget.attempt == *number || forget.others.contains(number);
        self.attempts
            .retain(|number, decided| !names(number) || decided.revision == 0);
        WriteVerdict::Stepped
    }
}

pub(super) fn committed(
    revision: u64,
    path: &[bool],
    responses: Option<Vec<OpResponse>>,
) -> WriteVerdict {
    WriteVerdict::Committed {
        revision,
        path: path.to_vec(),
        responses,
    }
}

/// Executes a transaction that involves only this group.
fn alone(
    sight: &ModelView<'_>,
    tree: &Txn,
    before: &ModelState,
    after: &mut ModelState,
) -> Result<TxnDone, Problem> {
    let turns = sight.model.has(ModelFault::TurnsNested);
    let mut outer = true;
    let mut holds = |tree: &Txn| {
        let turned = turns && !std::mem::take(&mut outer);
        let holds = |compare| sight.holds(compare, before).unwrap_or(false);
        tree.compares.iter().all(holds) != turned
    };
    let walk = walk(tree, &mut holds);
    let mut responses = Vec::new();
    for numbered in &walk.chosen {
        match ops::execute(numbered.1, sight, after, true) {
            Ok(response) => responses.push(OpResponse { response }),
            Err(kind) => {
                // Problems in the initial state are reported first, and among those, writes before reads.
                let mut wrong: Vec<_> = walk
                    .chosen
                    .iter()
                    .filter_map(|n| Some((n, ops::check(n.1, sight, before).err()?)))
                    .collect();
                wrong.sort_by_key(|(n, _)| reads_or_removes(n));
                return Err(match wrong.first() {
                    Some((n, kind)) => problem(**n, *kind),
                    None => problem(*numbered, kind),
                });
            }
        }
    }
    Ok(TxnDone {
        revision: sight.revision,
        path: walk.path,
        responses,
        ..TxnDone::default()
    })
}

/// Returns the problems of all operations on any path, trying each operation after its predecessors.
fn problems(sight: &ModelView<'_>, tree: &Txn, world: &ModelState) -> Vec<Problem> {
    let mut trial = Trial {
        sight,
        number: 0,
        found: Vec::new(),
    };
    trial.go(tree, &mut world.clone(), &mut Vec::new());
    trial.found
}

struct Trial<'s> {
    sight: &'s ModelView<'s>,
    number: u32,
    found: Vec<Problem>,
}

impl Trial<'_> {
    /// Tries a tree. `doubts` holds the writes that may or may not have happened, including the tree's own on return.
    fn go(&mut self, tree: &Txn, world: &mut ModelState, doubts: &mut Vec<KeyAccess>) {
        for (operations, taken) in [(&tree.then, true), (&tree.otherwise, false)] {
            let (mut here, mut open) = (world.clone(), doubts.clone());
            for operation in operations {
                self.one(operation.operation.as_ref(), &mut here, &mut open);
            }
            // Without compares, the `then` branch is always taken.
            if tree.compares.is_empty() && taken {
                (*world, *doubts) = (here, open);
            }
        }
        if !tree.compares.is_empty() {
            doubts.extend(all_touched(tree));
        }
    }

    fn one(&mut self, op: Option<&TxnOp>, world: &mut ModelState, doubts: &mut Vec<KeyAccess>) {
        if let Some(TxnOp::Txn(inner)) = op {
            return self.go(inner, world, doubts);
        }
        let numbered = (self.number, op);
        self.number += 1;
        let needed = match op {
            Some(TxnOp::Lease(_)) => return,
            Some(TxnOp::Change(change)) => Some(&change.key),
            Some(TxnOp::Sequence(sequence)) => Some(&sequence.counter),
            Some(TxnOp::Place(place)) if place.keep_value || place.keep_lease => Some(&place.key),
            _ => None,
        };
        let is_open = |key: &Bytes| doubts.iter().any(|doubt| doubt.is_write_of(key));
        if needed.is_some_and(is_open) {
            self.found
                .push(problem(numbered, ProblemKind::DependsOnWay));
        } else if let Err(kind) = ops::execute(op, self.sight, world, false) {
            self.found.push(problem(numbered, kind));
        }
    }
}
