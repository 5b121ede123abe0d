//! A model of etcd: revisions, history, leases, compaction, and a claim and a fence for each attempt of a follower.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caucus_api::shard::{Item, Record, SourceChange};
use caucus_follow::{ChangeBatch, SourceError, SourceHead, SourceLease};

/// The number of keys in a page of a copy.
const PAGE_KEYS: usize = 6;
/// The maximum number of revisions in one response of the stream.
const STREAMED_MAX: usize = 20;
/// The `lease_grant` of all leases, because no lease ID is used twice.
const GRANT: u64 = 1;
const CLAIMS: &str = "/claim/";

pub(super) type ModelKeys = BTreeMap<Bytes, Record>;
/// A key with its new value and lease, or with `None` for its deletion.
pub(super) type ModelWrite = (Bytes, Option<(Bytes, u64)>);

/// Returns the TTL of a lease, in seconds.
pub(super) fn ttl_s(lease: u64) -> u64 {
    2 + lease % 4
}

#[derive(Default)]
struct ModelRevision {
    changes: Vec<SourceChange>,
    keys: ModelKeys,
}

pub(super) struct EtcdModel {
    /// All revisions from 1. Compacted ones remain for the checker.
    history: Vec<ModelRevision>,
    floor: u64,
    pub(super) leases: BTreeSet<u64>,
    fences: BTreeSet<u64>,
    /// The attempts whose fence the follower has asked to lift.
    withdrawn: BTreeSet<u64>,
    /// The number of fences that were raised after that request.
    pub(super) late_fences: u64,
    /// The number of streams that needed a compacted change above their first revision.
    pub(super) overtaken_streams: u64,
    /// A revision that is too large for a stream, or 0.
    pub(super) oversized: u64,
}

impl EtcdModel {
    pub(super) fn new() -> EtcdModel {
        EtcdModel {
            history: vec![ModelRevision::default()],
            floor: 0,
            leases: BTreeSet::new(),
            fences: BTreeSet::new(),
            withdrawn: BTreeSet::new(),
            late_fences: 0,
            overtaken_streams: 0,
            oversized: 0,
        }
    }

    pub(super) fn revision(&self) -> u64 {
        self.history.len() as u64
    }

    pub(super) fn is_fenced(&self) -> bool {
        !self.fences.is_empty()
    }

    /// Returns the keys at a revision, unless the store has not reached it.
    pub(super) fn keys_at(&self, revision: u64) -> Option<&ModelKeys> {
        let index = revision.checked_sub(1)? as usize;
        self.history.get(index).map(|at| &at.keys)
    }

    pub(super) fn keys(&self) -> &ModelKeys {
        &self.history[self.history.len() - 1].keys
    }

    /// Returns the changes above one revision and up to another.
    pub(super) fn changes_between(&self, after: u64, through: u64) -> Vec<SourceChange> {
        let revisions = self.history.iter().take(through as usize);
        let revisions = revisions.skip(after as usize);
        revisions.flat_map(|at| at.changes.clone()).collect()
    }

    /// Applies a transaction on distinct keys. Returns `false` if a fence rejects it.
    pub(super) fn write(&mut self, writes: Vec<ModelWrite>) -> bool {
        if self.is_fenced() {
            return false;
        }
        let (revision, mut keys) = (self.revision() + 1, self.keys().clone());
        let mut changes = Vec::new();
        for (key, put) in writes {
            let old = keys.remove(&key);
            let record = put.map(|(value, lease)| Record {
                create_revision: old.as_ref().map_or(revision, |old| old.create_revision),
                mod_revision: revision,
                version: old.as_ref().map_or(1, |old| old.version + 1),
                lease,
                lease_grant: if lease == 0 { 0 } else { GRANT },
                value,
                ..Record::default()
            });
            keys.extend(record.clone().map(|record| (key.clone(), record)));
            if old.is_some() || record.is_some() {
                let event_order = changes.len() as u32;
                changes.push(SourceChange {
                    revision,
                    key,
                    record,
                    event_order,
                });
            }
        }
        if !changes.is_empty() {
            self.history.push(ModelRevision { changes, keys });
        }
        true
    }

    /// Ends a lease and deletes its keys in one revision. Returns `false` if a fence prevents that.
    pub(super) fn revoke(&mut self, lease: u64) -> bool {
        let attached = self.keys().iter().filter(|(_, it)| it.lease == lease);
        let deletions = attached.map(|(key, _)| (key.clone(), None)).collect();
        self.write(deletions) && self.leases.remove(&lease)
    }

    /// Compacts all but the last `kept` revisions before the current one.
    pub(super) fn compact(&mut self, kept: u64) {
        self.floor = self.floor.max(self.revision().saturating_sub(kept));
    }

    pub(super) fn head(&self) -> SourceHead {
        let claimed = self.keys().keys().filter_map(|key| {
            let attempt = std::str::from_utf8(key).ok()?.strip_prefix(CLAIMS)?;
            attempt.parse::<u64>().ok()
        });
        let attempts: BTreeSet<u64> = claimed.chain(self.fences.iter().copied()).collect();
        SourceHead {
            id: "model".to_owned(),
            revision: self.revision(),
            floor: self.floor,
            promotions: 0,
            standing: Default::default(),
            fences: attempts.into_iter().collect(),
        }
    }

    /// Returns a page of keys from `start`, which is empty after the last key.
    pub(super) fn page(&self, revision: u64, start: Bytes) -> Result<Vec<Item>, SourceError> {
        if revision < self.floor {
            return Err(SourceError::Compacted);
        }
        let keys = self.keys_at(revision);
        let keys = keys.expect("the follower copies a revision that the source has reported");
        let item = |(key, record): (&Bytes, &Record)| Item {
            key: key.clone(),
            record: Some(record.clone()),
        };
        Ok(keys.range(start..).take(PAGE_KEYS).map(item).collect())
    }

    /// Returns the next revisions of a stream, each as a batch.
    pub(super) fn stream(&mut self, after: u64) -> Result<Vec<ChangeBatch>, SourceError> {
        if after + 1 < self.floor {
            // A follower opens its stream one revision early, and does not need that revision.
            self.overtaken_streams += u64::from(after + 2 < self.floor);
            return Err(SourceError::Compacted);
        }
        if (after + 1..=self.revision()).contains(&self.oversized) {
            return Err(SourceError::OversizedRevision(self.oversized));
        }
        let batch = |through: u64| ChangeBatch {
            changes: self.changes_between(through - 1, through),
            through,
            gaps: Vec::new(),
        };
        let revisions = (after + 1..=self.revision()).take(STREAMED_MAX);
        Ok(revisions.map(batch).collect())
    }

    pub(super) fn list_leases(&self) -> Vec<SourceLease> {
        let listed = |id: &u64| SourceLease {
            id: *id,
            grant: GRANT,
            ttl_s: ttl_s(*id),
            owner: String::new(),
        };
        self.leases.iter().map(listed).collect()
    }

    /// Writes the claim of an attempt, unless it exists.
    pub(super) fn claim(&mut self, attempt: u64) -> Result<(), SourceError> {
        let key = claim_key(attempt);
        match self.keys().contains_key(&key) || self.write(vec![(key, Some((Bytes::new(), 0)))]) {
            true => Ok(()),
            false => Err(SourceError::Refused("the source has an alarm".to_owned())),
        }
    }

    /// Raises a fence. Like etcd's alarm, this has no precondition.
    pub(super) fn fence(&mut self, attempt: u64) {
        self.late_fences += u64::from(self.withdrawn.contains(&attempt));
        self.fences.insert(attempt);
    }

    pub(super) fn has_fence(&self, attempt: u64) -> bool {
        self.fences.contains(&attempt)
    }

    pub(super) fn unfence(&mut self, attempt: u64) {
        self.withdrawn.insert(attempt);
        self.fences.remove(&attempt);
    }

    /// Deletes the claim of an attempt, unless another attempt fences the store.
    pub(super) fn unclaim(&mut self, attempt: u64) {
        self.write(vec![(claim_key(attempt), None)]);
    }
}

fn claim_key(attempt: u64) -> Bytes {
    format!("{CLAIMS}{attempt}").into()
}
