//! A reference model of a group: a map of keys, a map of their history, and a list of executed requests. It follows the
//! protocol, not the implementation, and shares only the messages and key routing with the product.

mod ids;
mod locks;
mod ops;
mod results;
mod settle;
mod sight;
mod steps;

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::shard::{
    Batch, Condition, Lease, Outcome, PreparedTxn, Problem, Record, RequestId, Write,
};
use caucus_api::{ConditionKind, OutcomeKind, WriteAction};
use caucus_ring::{Ring, Rules, Vnode, VnodeSet, parse_lease_key};
use prost::Message;

use super::super::{WriteRejection, WriteVerdict};
use ids::Ids;
pub(super) use locks::reads_wait;
use ops::ModelState;

/// A fault that can be injected into the model. The comparison with the model must detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ModelFault {
    /// A deleted key stays.
    ForgetsDelete,
    /// A request id executes every time it arrives.
    ExecutesTwice,
    /// Idempotency keys never expire.
    NeverForgetsNames,
    /// An idempotency key gets the timestamp of a leader whose clock lags.
    TimeGoesBack,
    /// The request floor does not rise.
    NoFloor,
    /// Writes ignore locks.
    IgnoresLocks,
    /// Shared locks block nothing.
    NoSharedLocks,
    /// A commit uses the highest revision instead of its own.
    CommitsLate,
    /// An abort keeps its locks.
    AbortKeepsLocks,
    /// A revision at or below the highest is accepted.
    TakesOldRevisions,
    /// Historical reads return the current state.
    NoPast,
    /// Keys can attach to a lease that is ending.
    AttachesToEnding,
    /// A lease can be dropped while it has keys.
    DropsWithKeys,
    /// A failed transaction keeps its partial writes.
    HalfDone,
    /// A nested transaction takes the wrong branch.
    TurnsNested,
    /// Reads below the compacted revision succeed.
    NeverCompacted,
}

impl ModelFault {
    pub(super) const ALL: [ModelFault; 16] = [
        ModelFault::ForgetsDelete,
        ModelFault::ExecutesTwice,
        ModelFault::NeverForgetsNames,
        ModelFault::TimeGoesBack,
        ModelFault::NoFloor,
        ModelFault::IgnoresLocks,
        ModelFault::NoSharedLocks,
        ModelFault::CommitsLate,
        ModelFault::AbortKeepsLocks,
        ModelFault::TakesOldRevisions,
        ModelFault::NoPast,
        ModelFault::AttachesToEnding,
        ModelFault::DropsWithKeys,
        ModelFault::HalfDone,
        ModelFault::TurnsNested,
        ModelFault::NeverCompacted,
    ];
}

/// One change of a key, as a watcher receives it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ModelChange {
    pub(super) revision: u64,
    pub(super) key: Bytes,
    pub(super) record: Option<Record>,
    pub(super) previous: Option<Record>,
}

pub(super) struct GroupModel {
    pub(super) ring: Ring,
    pub(super) rules: Rules,
    pub(super) group: u32,
    pub(super) owned: VnodeSet,
    pub(super) keys: BTreeMap<Bytes, Record>,
    /// The versions of each key, by the revision at which they were written.
    pub(super) past: BTreeMap<Bytes, BTreeMap<u64, Option<Record>>>,
    pub(super) leases: BTreeMap<u64, Lease>,
    pub(super) open: BTreeMap<u64, u64>,
    pub(super) attempts: BTreeMap<u64, PreparedTxn>,
    /// All changes, in log order.
    pub(super) changes: Vec<ModelChange>,
    pub(super) highest: u64,
    pub(super) compacted: u64,
    /// The resolved revision, at or below which no change follows.
    pub(super) resolved: u64,
    pub(super) ids: Ids,
    /// The transactions that were executed from format level 13, by revision.
    responses: BTreeMap<u64, results::ModelResponse>,
    pub(super) fault: Option<ModelFault>,
}

impl GroupModel {
    pub(super) fn new(
        ring: Ring,
        rules: Rules,
        (group, owned): (u32, VnodeSet),
        items_max: usize,
    ) -> GroupModel {
        GroupModel {
            ring,
            rules,
            group,
            owned,
            keys: BTreeMap::new(),
            past: BTreeMap::new(),
            leases: BTreeMap::new(),
            open: BTreeMap::new(),
            attempts: BTreeMap::new(),
            changes: Vec::new(),
            highest: 0,
            compacted: 0,
            resolved: 0,
            ids: Ids::new(items_max),
            responses: BTreeMap::new(),
            fault: None,
        }
    }

    fn has(&self, fault: ModelFault) -> bool {
        self.fault == Some(fault)
    }

    pub(super) fn vnode(&self, key: &[u8]) -> Vnode {
        self.ring.vnode(self.rules.routing_key(key))
    }

    /// Returns the home vnode of a request with this key.
    fn home(&self, key: &[u8]) -> Vnode {
        match parse_lease_key(key) {
            Some(lease) => self.ring.lease_vnode(lease),
            None => self.vnode(key),
        }
    }

    /// Returns the record of a key at a revision.
    pub(super) fn at(&self, key: &[u8], revision: u64) -> Option<Record> {
        let was = self.past.get(key)?.range(..=revision).next_back();
        was.and_then(|(_, record)| record.clone())
    }

    pub(super) fn compact(&mut self, revision: u64) {
        self.compacted = self.compacted.max(revision);
    }

    /// Applies a batch and returns its verdicts.
    pub(super) fn batch(&mut self, index: u64, batch: &Batch) -> Vec<WriteVerdict> {
        let fault = self.fault;
        self.ids.begin(batch, fault);
        let mut verdicts = Vec::new();
        for (offset, bytes) in batch.writes.iter().enumerate() {
            let revision = match batch.first_revision {
                crate::NO_REVISION => crate::NO_REVISION,
                first => first.saturating_add(offset as u64),
            };
            verdicts.push(match Write::decode(bytes.clone()) {
                Ok(write) => {
                    let verdict = self.write(&write, revision);
                    if batch.level > 0 {
                        self.note_response(&write, &verdict);
                    }
                    verdict
                }
                Err(_) => WriteVerdict::Refused(WriteRejection::Malformed),
            });
        }
        self.ids.end(index, fault);
        let prepared = self.attempts.values().filter(|a| a.revision == 0);
        let oldest = prepared.map(|attempt| attempt.floor).min();
        let resolved = oldest.map_or(self.highest, |floor| floor.min(self.highest));
        self.resolved = self.resolved.max(resolved);
        verdicts
    }

    fn write(&mut self, write: &Write, revision: u64) -> WriteVerdict {
        let verdict = match &write.action {
            Some(WriteAction::Txn(tree)) => self.transact(write, tree, revision, true),
            Some(WriteAction::Own(tree)) => self.transact(write, tree, revision, false),
            Some(WriteAction::Prepare(prepare)) => self.prepare(write, prepare, revision),
            Some(WriteAction::Decide(decide)) => self.decide(decide, revision),
            Some(WriteAction::Settle(settle)) => self.settle(write, settle, revision),
            Some(WriteAction::Commit(commit)) => self.commit(commit),
            Some(WriteAction::Abort(abort)) => Ok(self.abort(abort.attempt)),
            Some(WriteAction::Forget(forget)) => Ok(self.forget(forget)),
            // Moves are not modelled.
            Some(WriteAction::Take(_)) => Err(WriteRejection::Aborted),
            Some(WriteAction::Put(_) | WriteAction::Delete(_)) | None => {
                self.single(write, revision)
            }
        };
        verdict.unwrap_or_else(WriteVerdict::Refused)
    }

    /// Checks the request's rules version and that the group owns its vnodes.
    fn routed(&self, write: &Write, vnodes: &VnodeSet) -> Result<(), WriteRejection> {
        if write.rules_version != self.rules.version() {
            return Err(WriteRejection::Rules);
        }
        match vnodes.iter().all(|vnode| self.owned.contains(vnode)) {
            true => Ok(()),
            false => Err(WriteRejection::Moved),
        }
    }

    fn rises(&self, revision: u64) -> Result<(), WriteRejection> {
        match revision > self.highest || self.has(ModelFault::TakesOldRevisions) {
            true => Ok(()),
            false => Err(WriteRejection::Overtaken),
        }
    }

    fn single(&mut self, write: &Write, revision: u64) -> Result<WriteVerdict, WriteRejection> {
        self.routed(write, &VnodeSet::single(self.vnode(&write.key)))?;
        let id = write.id.unwrap_or_default();
        if let Some(verdict) = self.ids.seen(&id, write.fingerprint, self.fault) {
            return Ok(verdict);
        }
        self.rises(revision)?;
        self.unlocked(&locks::of_key(&write.key))?;
        let world = self.world();
        let mut put = match &write.action {
            Some(WriteAction::Put(put)) => Some(put.clone()),
            _ => None,
        };
        if let Some(put) = &mut put {
            put.lease_grant = world.may_attach(put, self.fault).map_err(|kind| {
                let kind = kind as i32;
                WriteRejection::Problem(Problem { operation: 0, kind })
            })?;
        }
        let mut after = world.clone();
        let old = world.keys.get(&write.key);
        let outcome = match (holds(write.condition.as_ref(), old), put, old) {
            (false, _, _) => Outcome {
                kind: OutcomeKind::ConditionFailed as i32,
                ..found(old)
            },
            (true, Some(put), _) => {
                let record = after.put(&write.key, put, revision);
                Outcome {
                    kind: OutcomeKind::Put as i32,
                    create_revision: record.create_revision,
                    version: record.version,
                    ..found(old)
                }
            }
            (true, None, Some(old)) if matches!(write.action, Some(WriteAction::Delete(_))) => {
                after.keys.remove(&write.key);
                Outcome {
                    kind: OutcomeKind::Deleted as i32,
                    create_revision: old.create_revision,
                    version: old.version,
                    ..found(Some(old))
                }
            }
            (true, None, _) => Outcome {
                kind: OutcomeKind::Absent as i32,
                ..Outcome::default()
            },
        };
        let outcome = Outcome {
            revision,
            ..outcome
        };
        self.install_state(after, revision);
        self.highest = self.highest.max(revision);
        self.ids.executed(&id, write.fingerprint, outcome);
        Ok(WriteVerdict::Done(outcome))
    }

    /// Returns a copy of all state that a transaction may change.
    fn world(&self) -> ModelState {
        ModelState {
            keys: self.keys.clone(),
            leases: self.leases.clone(),
            open: self.open.clone(),
        }
    }

    /// Commits a modified copy of the state at a revision.
    fn install_state(&mut self, after: ModelState, revision: u64) {
        let mut touched: Vec<Bytes> = self.keys.keys().chain(after.keys.keys()).cloned().collect();
        touched.sort();
        touched.dedup();
        for key in touched {
            let (old, new) = (self.keys.get(&key).cloned(), after.keys.get(&key).cloned());
            if old == new {
                continue;
            }
            if new.is_none() && self.has(ModelFault::ForgetsDelete) {
                continue;
            }
            let past = self.past.entry(key.clone()).or_default();
            past.insert(revision, new.clone());
            match &new {
                Some(record) => _ = self.keys.insert(key.clone(), record.clone()),
                None => _ = self.keys.remove(&key),
            }
            self.changes.push(ModelChange {
                revision,
                key,
                record: new,
                previous: old,
            });
        }
        self.leases = after.leases;
        self.open = after.open;
    }

    /// Records the outcome of the request with this id.
    fn remember(&mut self, id: Option<RequestId>, fingerprint: u64, revision: u64) {
        let outcome = Outcome {
            kind: OutcomeKind::Txn as i32,
            revision,
            ..Outcome::default()
        };
        self.ids
            .executed(&id.unwrap_or_default(), fingerprint, outcome);
    }
}

fn found(old: Option<&Record>) -> Outcome {
    Outcome {
        found_revision: old.map_or(0, |old| old.mod_revision),
        ..Outcome::default()
    }
}

fn holds(must: Option<&Condition>, old: Option<&Record>) -> bool {
    match must.and_then(|must| must.kind.as_ref()) {
        None => true,
        Some(ConditionKind::Absent(_)) => old.is_none(),
        Some(ConditionKind::Present(_)) => old.is_some(),
        Some(ConditionKind::RevisionIs(of)) => {
            old.is_some_and(|old| of.revisions.contains(&old.mod_revision))
        }
        Some(ConditionKind::RevisionIsNot(of)) => {
            old.is_none_or(|old| !of.revisions.contains(&old.mod_revision))
        }
    }
}
