//! Applies transactions, either in a single group or in steps across groups (shard/protocols/transactions.md).
//!
//! A participant applies Prepare, and then Commit or Abort. The coordinator decides in one Settle entry (see `settle`),
//! and drops the decision with Forget. Aborts need no record (presumed abort).

use std::borrow::Borrow;
use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::shard::{
    self as api, Commit, CrossGroupCommit, Forget, OpResponse, Outcome, Part, Prepare, PreparedTxn,
    TxnDone, Write,
};
use caucus_api::{OutcomeKind, WriteAction};
use caucus_engine::Error;
use caucus_planted as planted;
use caucus_raft::Txn;
use caucus_ring::VnodeRanges;

use super::{GroupState, NO_REVISION};
use crate::leases::LeaseChanges;
use crate::scope::Routing;
use crate::txn::{self, ExecError, LocalStore, ReadWriteSet, View};
use crate::verdict::{WriteRejection, WriteVerdict};
use crate::versions::ReadAt;

/// The maximum number of cross-group transactions that a group holds at a time.
const ATTEMPTS_MAX: usize = 4096;

/// The buffered writes of a transaction.
pub(super) struct TxnWrites {
    keys: BTreeMap<Bytes, Option<api::Record>>,
    event_orders: BTreeMap<Bytes, u32>,
    /// The same writes by operation, if each operation has its own revision.
    layers: Option<Vec<BTreeMap<Bytes, Option<api::Record>>>>,
    leases: LeaseChanges,
    /// The results to store with the request's outcome.
    pub(super) results: Bytes,
}

impl GroupState {
    /// Executes a single-group transaction.
    pub(super) fn transact(
        &mut self,
        txn: &mut Txn,
        write: &Write,
        tree: &api::Txn,
        revision: u64,
    ) -> Result<WriteVerdict, Error> {
        let (routing, vnodes) = match self.place(write, tree) {
            Ok(place) => place,
            Err(refusal) => return self.unless_duplicate(txn, write, refusal),
        };
        let id = write.id.unwrap_or_default();
        if let Some(verdict) = self.seen(txn, &id, write.fingerprint)? {
            return Ok(verdict);
        }
        self.execute_alone(txn, &routing, &vnodes, (tree, Some(write)), revision)
    }

    /// Executes an internal transaction of the leader, without de-duplication.
    pub(super) fn own(
        &mut self,
        txn: &mut Txn,
        write: &Write,
        tree: &api::Txn,
        revision: u64,
    ) -> Result<WriteVerdict, Error> {
        match self.place(write, tree) {
            Ok((routing, vnodes)) => {
                self.execute_alone(txn, &routing, &vnodes, (tree, None), revision)
            }
            Err(refusal) => Ok(WriteVerdict::Refused(refusal)),
        }
    }

    /// Returns the vnodes of a transaction if this group owns all of them. The group must also own the write's key,
    /// which may serve only for routing.
    fn place(
        &self,
        write: &Write,
        tree: &api::Txn,
    ) -> Result<(Routing, VnodeRanges), WriteRejection> {
        let routing = self.routing.clone().ok_or(WriteRejection::Moved)?;
        if write.rules_version != routing.rules.version() {
            return Err(WriteRejection::Rules);
        }
        let owned = self.vnodes.owned();
        let vnodes = txn::vnodes(tree, &routing, owned).map_err(|_| WriteRejection::Malformed)?;
        let is_home = write.key.is_empty() || routing.has_home(owned, &write.key);
        if !vnodes.is_subset(owned) || !is_home {
            return Err(WriteRejection::Moved);
        }
        match self.lacks_leases(tree, &routing) {
            None => Ok((routing, vnodes)),
            Some(refusal) => Err(refusal),
        }
    }

    /// Applies [`lacks_lease`](Self::lacks_lease) to all puts of a transaction.
    pub(super) fn lacks_leases(
        &self,
        tree: &api::Txn,
        routing: &Routing,
    ) -> Option<WriteRejection> {
        txn::attaching_keys(tree).find_map(|(key, put)| {
            let refusal = self.lacks_lease(routing, put)?;
            // Another participant's put assumes that the lease has its home there, which only that group can check.
            let is_foreign = !self
                .vnodes
                .are_leases_frozen(routing.ring.lease_vnode(put.lease))
                && self.batch_rules.ignores_foreign_attaches()
                && !self.vnodes.owned().contains(routing.vnode(key), key);
            (!is_foreign).then_some(refusal)
        })
    }

    /// Executes a single-group transaction, and records the outcome of its request, if it has one.
    fn execute_alone(
        &mut self,
        txn: &mut Txn,
        routing: &Routing,
        vnodes: &VnodeRanges,
        (tree, request): (&api::Txn, Option<&Write>),
        revision: u64,
    ) -> Result<WriteVerdict, Error> {
        let set = || txn::read_write_set_with(tree, self.batch_rules.locks_root_children());
        if let Some(refusal) = self.check_conflicts(set, revision) {
            return Ok(WriteVerdict::Refused(refusal));
        }
        let evaluated = self.evaluate(txn, routing, vnodes, (tree, &[]), revision);
        let (path, responses, mut written) = match evaluated {
            Ok(evaluated) => evaluated,
            Err(ExecError::Problem(problem)) => {
                return Ok(WriteVerdict::Refused(WriteRejection::Problem(problem)));
            }
            Err(ExecError::Engine(error)) => return Err(error),
        };
        if let Some(write) = request {
            let results = std::mem::take(&mut written.results);
            let did = (routing.home_vnode(&write.key), outcome(revision), results);
            self.remember(txn, &write.id.unwrap_or_default(), write.fingerprint, did)?;
        }
        let count = written.layers.as_ref().map_or(1, Vec::len) as u64;
        self.install(txn, (routing, tree), written, revision)?;
        self.highest = revision + (count - 1);
        Ok(WriteVerdict::Txn(TxnDone {
            revision,
            responses: match self.needs_response {
                true => txn::merge_responses(tree, &path, vec![responses]),
                false => Vec::new(),
            },
            path,
            ..TxnDone::default()
        }))
    }

    /// Returns the reason why a transaction cannot execute at a revision, if any. `set` is not called while no locks
    /// are held.
    pub(super) fn check_conflicts<S: Borrow<ReadWriteSet>>(
        &self,
        set: impl FnOnce() -> S,
        revision: u64,
    ) -> Option<WriteRejection> {
        if revision <= self.highest {
            return Some(WriteRejection::Overtaken);
        }
        let holder = self.attempts.conflicting_holder(set);
        holder.map(WriteRejection::Locked)
    }

    pub(super) fn install(
        &mut self,
        txn: &mut Txn,
        (routing, tree): (&Routing, &api::Txn),
        written: TxnWrites,
        revision: u64,
    ) -> Result<(), Error> {
        caucus_sync::invariant!(
            revision > self.highest,
            "applied revisions must increase, except in a Commit (shard/protocols/sequencer.md)"
        );
        self.published
            .load()
            .transacted(routing, tree, &written.keys);
        let mut effects = self.effects(txn);
        let event_orders = &written.event_orders;
        match written.layers {
            None => effects.install_all(routing, written.keys, event_orders, revision)?,
            Some(layers) => {
                for (keys, revision) in layers.into_iter().zip(revision..=u64::MAX) {
                    effects.install_all(routing, keys, event_orders, revision)?;
                }
            }
        }
        effects.install_leases(routing, written.leases);
        Ok(())
    }

    /// Evaluates a transaction. Returns its path, this group's share of the responses, and its local writes. `others`
    /// holds the results of the other participants.
    pub(super) fn evaluate(
        &mut self,
        txn: &Txn,
        routing: &Routing,
        vnodes: &VnodeRanges,
        (tree, others): (&api::Txn, &[Part]),
        revision: u64,
    ) -> Result<(Vec<bool>, Vec<OpResponse>, TxnWrites), ExecError> {
        let store = self.store(txn, routing, vnodes);
        let mut view = View::new(store, ReadAt::Now, revision).within(self.room);
        let evaluated = self.evaluate_in(&mut view, tree, others);
        self.scanned_bytes = view.scanned_bytes.get();
        evaluated
    }

    fn evaluate_in(
        &self,
        view: &mut View<'_>,
        tree: &api::Txn,
        others: &[Part],
    ) -> Result<(Vec<bool>, Vec<OpResponse>, TxnWrites), ExecError> {
        let (store, revision) = (view.store, view.revision);
        let own = Part {
            compared: txn::survey(tree, view)?,
            ..Part::default()
        };
        let found = txn::merge_parts(others.iter().chain([&own]));
        let path = txn::path(tree, &txn::holds(tree, &found));
        let theirs = || others.iter().flat_map(|part| &part.problems);
        let responses = match txn::respond(tree, &path, view) {
            Err(ExecError::Problem(problem)) => {
                let before = View::new(store, ReadAt::Now, revision).within(self.room);
                let problems = txn::problems(tree, &before)?;
                *view.scanned_bytes.get_mut() += before.scanned_bytes.get();
                let first = txn::first_problem(tree, &path, problems.iter().chain(theirs()));
                return Err(ExecError::Problem(first.unwrap_or(problem)));
            }
            answered => answered?,
        };
        if let Some(problem) = txn::first_problem(tree, &path, theirs()) {
            return Err(ExecError::Problem(problem));
        }
        let results = if self.batch_rules.keeps_results() {
            let own = view.is_response_replicated().then_some(&responses[..]);
            txn::stored_results(tree, &path, revision, own, others)
        } else {
            Bytes::new()
        };
        let written = TxnWrites {
            results,
            keys: std::mem::take(&mut view.written),
            event_orders: std::mem::take(&mut view.event_orders),
            layers: view.layers.take(),
            leases: std::mem::take(&mut view.leases),
        };
        Ok((path, responses, written))
    }

    fn store<'a>(
        &'a self,
        txn: &'a Txn,
        routing: &'a Routing,
        vnodes: &'a VnodeRanges,
    ) -> LocalStore<'a> {
        let rules = self.batch_rules;
        LocalStore {
            reader: txn,
            storage: txn.storage(),
            routing,
            vnodes,
            occupied: &self.occupied,
            compacted: self.history_floor,
            cache: Some(&self.cache),
            records: None,
            needs_response: self.needs_response,
            charges_unused_values: rules.charges_unused_values(),
            charges_metadata: rules.charges_metadata(),
            unix_ms: self.unix_ms,
            clears_content_type: rules.clears_content_type(),
            leases: Some(self.published.leases()),
            ownership: rules.ends_leases_despite_copies().then_some(&self.vnodes),
        }
    }

    /// Returns this group's share of a cross-group transaction, if the group owns all vnodes of that share.
    pub(super) fn part_of<'p>(
        &self,
        write: &Write,
        prepare: &'p Prepare,
    ) -> Result<(Routing, &'p api::Txn, VnodeRanges), WriteRejection> {
        let routing = self.routing.clone().ok_or(WriteRejection::Moved)?;
        if write.rules_version != routing.rules.version() {
            return Err(WriteRejection::Rules);
        }
        let tree = prepare.txn.as_ref().ok_or(WriteRejection::Malformed)?;
        let vnodes = txn::share(prepare, self.group).ok_or(WriteRejection::Malformed)?;
        match vnodes.is_subset(self.vnodes.owned()) {
            true => Ok((routing, tree, vnodes)),
            false => Err(WriteRejection::Moved),
        }
    }

    /// Locks this group's share of a cross-group transaction and returns the results of its compares. The record of a
    /// new attempt takes the Prepare out of the write.
    pub(super) fn prepare(
        &mut self,
        txn: &mut Txn,
        write: &mut Write,
        revision: u64,
    ) -> Result<WriteVerdict, Error> {
        let Some(WriteAction::Prepare(prepare)) = &write.action else {
            return Ok(WriteVerdict::Refused(WriteRejection::Malformed));
        };
        let (routing, tree, vnodes) = match self.part_of(write, prepare) {
            Ok(part) => part,
            Err(refusal) => return Ok(WriteVerdict::Refused(refusal)),
        };
        if let Some(refusal) = self.lacks_leases(tree, &routing) {
            return Ok(WriteVerdict::Refused(refusal));
        }
        let attempt = match self.prepares_first(prepare) {
            true => revision,
            false => prepare.attempt,
        };
        let priority = match prepare.priority {
            0 => attempt,
            priority => priority,
        };
        // A participant's Prepare changes no key, so it only needs a position after the applied writes.
        let position = match revision == NO_REVISION && !self.prepares_first(prepare) {
            true => self.highest.saturating_add(1),
            false => revision,
        };
        let is_new = self.attempts.get(attempt).is_none();
        let set = txn::read_write_set(tree);
        if is_new
            && let Some(verdict) = self.prepare_blocker(txn, write, prepare, &set, position)?
        {
            return Ok(verdict);
        }
        let part = match self.look(txn, &routing, &vnodes, tree, position) {
            Ok(part) => part,
            Err(ExecError::Engine(error)) => return Err(error),
            Err(ExecError::Problem(problem)) => {
                return Ok(WriteVerdict::Refused(WriteRejection::Problem(problem)));
            }
        };
        if is_new && let Some(WriteAction::Prepare(prepare)) = &mut write.action {
            let record = PreparedTxn {
                id: write.id,
                key: write.key.clone(),
                prepare: Some(std::mem::take(prepare)),
                attempt,
                priority,
                floor: planted::unless(planted::PREPARE_WITHOUT_FLOOR, self.highest, revision),
                revision: 0,
                path: Vec::new(),
                fingerprint: write.fingerprint,
            };
            self.attempts.prepare(txn, record, set);
            self.highest = self.highest.max(revision);
        }
        Ok(WriteVerdict::Prepared { attempt, part })
    }

    /// Returns the verdict that prevents a new attempt from being prepared, if any.
    fn prepare_blocker(
        &self,
        txn: &Txn,
        write: &Write,
        prepare: &Prepare,
        set: &ReadWriteSet,
        revision: u64,
    ) -> Result<Option<WriteVerdict>, Error> {
        let id = write.id.unwrap_or_default();
        if self.prepares_first(prepare)
            && let Some(verdict) = self.seen(txn, &id, write.fingerprint)?
        {
            return Ok(Some(verdict));
        }
        let refusal = self.check_conflicts(|| set, revision);
        let refusal = refusal.or_else(|| self.is_full());
        Ok(refusal.map(WriteVerdict::Refused))
    }

    pub(super) fn is_full(&self) -> Option<WriteRejection> {
        (self.attempts.len() >= ATTEMPTS_MAX).then_some(WriteRejection::Full)
    }

    fn look(
        &mut self,
        txn: &Txn,
        routing: &Routing,
        vnodes: &VnodeRanges,
        tree: &api::Txn,
        revision: u64,
    ) -> Result<Part, ExecError> {
        let store = self.store(txn, routing, vnodes);
        let mut view = View::new(store, ReadAt::Now, revision).within(self.room);
        let compared = txn::survey(tree, &view);
        let tried = match self.needs_response && compared.is_ok() {
            true => txn::try_all_paths(tree, &mut view, self.batch_rules.keeps_results())?,
            // Only the deciding coordinator needs the problems and the results.
            false => Part::default(),
        };
        self.scanned_bytes = view.scanned_bytes.get();
        let compared = compared?;
        Ok(Part { compared, ..tried })
    }

    pub(super) fn coordinates(&self, attempt: &PreparedTxn) -> bool {
        let prepare = attempt.prepare.as_ref();
        prepare.is_some_and(|prepare| prepare.coordinator == self.group)
    }

    /// Commits this group's share of a transaction that another group decided. Its keys are locked, so its revision may
    /// be below revisions applied in the meantime.
    pub(super) fn commit(&mut self, txn: &mut Txn, commit: &Commit) -> Result<WriteVerdict, Error> {
        let Some(attempt) = self.attempts.get(commit.attempt).cloned() else {
            return Ok(WriteVerdict::Committed {
                revision: commit.revision,
                path: commit.path.clone(),
                responses: None,
            });
        };
        if self.coordinates(&attempt) {
            return Ok(WriteVerdict::Refused(WriteRejection::Malformed));
        }
        // A commit revision is granted after the last Prepare was applied, so it is above everything this group had
        // applied by then. Otherwise this Prepare is a delayed duplicate that arrived after the commit.
        if commit.revision <= attempt.floor {
            self.attempts.remove(txn, commit.attempt);
            return Ok(WriteVerdict::Committed {
                revision: commit.revision,
                path: commit.path.clone(),
                responses: None,
            });
        }
        let responses = self.execute(txn, &attempt, &commit.path, commit.revision)?;
        self.attempts.remove(txn, commit.attempt);
        self.highest = self.highest.max(planted::unless(
            planted::COMMIT_LEAVES_HIGHEST,
            commit.revision,
            0,
        ));
        if let Some(prepare) = &attempt.prepare {
            let recent = self.published.prepared().recent();
            recent.note(self.group, prepare, commit.revision, &commit.path);
        }
        Ok(WriteVerdict::Committed {
            revision: commit.revision,
            path: commit.path.clone(),
            responses,
        })
    }

    /// Executes this group's share. Returns its responses, or `None` if one is no longer available.
    pub(super) fn execute(
        &mut self,
        txn: &mut Txn,
        attempt: &PreparedTxn,
        path: &[bool],
        revision: u64,
    ) -> Result<Option<Vec<OpResponse>>, Error> {
        caucus_sync::invariant!(
            planted::any() || revision > attempt.floor,
            "a commit revision must exceed the floor of its Prepare (shard/protocols/transactions.md)"
        );
        let prepare = attempt.prepare.as_ref();
        let parts = prepare
            .and_then(|prepare| Some((prepare.txn.as_ref()?, txn::share(prepare, self.group)?)));
        let (Some((tree, vnodes)), Some(routing)) = (parts, self.routing.clone()) else {
            return Ok(Some(Vec::new()));
        };
        let store = self.store(txn, &routing, &vnodes);
        let mut view = View::decided(store, revision);
        view.leases.keeps_prepared_attaches =
            self.arrivals.taken > 0 && self.batch_rules.keeps_prepared_attaches();
        let responses = txn::respond_decided(tree, path, &mut view)?;
        let (written, event_orders, leases) = (view.written, view.event_orders, view.leases);
        self.scanned_bytes = view.scanned_bytes.get();
        self.published.load().transacted(&routing, tree, &written);
        let mut effects = self.effects(txn);
        effects.install_all(&routing, written, &event_orders, revision)?;
        effects.install_leases(&routing, leases);
        let commit = |prepare| CrossGroupCommit::new(prepare, attempt.attempt, revision, path);
        self.attempts.commits.extend(prepare.map(commit));
        Ok(responses)
    }

    /// Aborts an undecided attempt.
    pub(super) fn abort(&mut self, txn: &mut Txn, attempt: u64) -> WriteVerdict {
        match self.attempts.get(attempt) {
            Some(decided) if decided.revision > 0 => WriteVerdict::Committed {
                revision: decided.revision,
                path: decided.path.clone(),
                responses: None,
            },
            Some(_) => {
                self.attempts.remove(txn, attempt);
                WriteVerdict::Stepped
            }
            None => WriteVerdict::Stepped,
        }
    }

    /// Drops decisions that all participants have confirmed.
    pub(super) fn forget(&mut self, txn: &mut Txn, forget: &Forget) -> WriteVerdict {
        for attempt in forget.others.iter().chain([&forget.attempt]) {
            let decided = self.attempts.get(*attempt);
            if decided.is_some_and(|decided| decided.revision > 0) {
                self.attempts.remove(txn, *attempt);
            }
        }
        WriteVerdict::Stepped
    }
}

pub(super) fn outcome(revision: u64) -> Outcome {
    Outcome {
        kind: OutcomeKind::Txn as i32,
        revision,
        ..Outcome::default()
    }
}
