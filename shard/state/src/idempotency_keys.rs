//! Client-supplied idempotency keys, retained for a time window.
//!
//! Unlike a router's request id, an idempotency key is never reported as finished. It is retained until a log entry
//! expires all keys before some time. Time comes from the log (`replica/idempotency_clock.rs`), so every replica expires
//! a key at the same entry. The leader enforces the size limit on admission: a full table rejects new keys and evicts
//! none early, because evicting a key within its window would let a retry execute twice.
//!
//! ```text
//!  IDEMPOTENT  time | session | sequence  ▶  home vnode, fingerprint, outcome, results
//! ```

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use caucus_api::shard::{MovedRequest, Outcome, RequestId};
use caucus_engine::{Error, keys};
use caucus_planted as planted;
use caucus_raft::{StateView, Txn};
use caucus_ring::Vnode;
use prost::Message;

use super::record::{IdempotentRecord, corrupt};

/// A summary of a replica's idempotency keys. Times are in the group's milliseconds, and are 0 without keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IdempotencyKeys {
    /// The number of retained keys.
    pub count: usize,
    /// The number of those keys that came with a key range or from another cluster. Their former group has admitted them,
    /// so they do not count toward the size limit.
    pub copies: usize,
    /// The timestamp of the oldest key.
    pub oldest: u64,
    /// The timestamp of the newest key.
    pub newest: u64,
}

/// The status of an idempotency key.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum IdempotencyStatus {
    /// The key is unknown or has expired.
    Fresh,
    /// A request with this key and the same body was executed, with this outcome.
    Done(Outcome),
    /// A request with this key and a different body was executed.
    Mismatch,
}

type IdempotencyId = (u64, u64);

/// The idempotency keys of one group.
#[derive(Debug, Default)]
pub(super) struct IdempotencyTable {
    names: HashMap<IdempotencyId, IdempotencyEntry>,
    by_time: BTreeSet<(u64, IdempotencyId)>,
    copies: usize,
}

#[derive(Debug, Clone, Copy)]
struct IdempotencyEntry {
    time: u64,
    fingerprint: u64,
    outcome: Outcome,
    is_copy: bool,
}

impl IdempotencyTable {
    /// Loads the table from the state.
    pub(super) fn load(state: &StateView) -> Result<IdempotencyTable, Error> {
        let mut table = IdempotencyTable::default();
        if planted::is(planted::NAMES_FORGOTTEN_ON_RESTART) {
            return Ok(table);
        }
        let range = keys::kind_range(state.storage(), keys::state_kind::IDEMPOTENT);
        let mut scan = state.scan(&range)?;
        while let Some((key, value)) = scan.next()? {
            let place = keys::parse_idempotent(state.storage(), &key);
            let (time, session, sequence) =
                place.ok_or_else(|| corrupt("the key of an idempotency record"))?;
            let record = IdempotentRecord::decode(value).map_err(|_| corrupt("a name"))?;
            table.insert(time, (session, sequence), &record);
        }
        Ok(table)
    }

    /// Returns the count and time range of the retained keys.
    pub(super) fn names(&self) -> IdempotencyKeys {
        let time = |place: Option<&(u64, IdempotencyId)>| place.map_or(0, |(time, _)| *time);
        IdempotencyKeys {
            count: self.names.len(),
            copies: self.copies,
            oldest: time(self.by_time.first()),
            newest: time(self.by_time.last()),
        }
    }

    pub(super) fn look_up(&self, id: &RequestId, fingerprint: u64) -> IdempotencyStatus {
        match self.names.get(&(id.session, id.sequence)) {
            None => IdempotencyStatus::Fresh,
            Some(stored) if stored.fingerprint == fingerprint => {
                IdempotencyStatus::Done(stored.outcome)
            }
            Some(_) => IdempotencyStatus::Mismatch,
        }
    }

    /// Reads the stored results of an executed request, which are not kept in memory.
    pub(super) fn results(&self, txn: &Txn, id: &RequestId) -> Result<Bytes, Error> {
        let Some(entry) = self.names.get(&(id.session, id.sequence)) else {
            return Ok(Bytes::new());
        };
        let key = keys::idempotent(txn.storage(), entry.time, id.session, id.sequence);
        let record = IdempotentRecord::decode(txn.get(&key)?.unwrap_or_default());
        Ok(record
            .map_err(|_| corrupt("an idempotency record"))?
            .results)
    }

    /// Records the key of an executed request.
    pub(super) fn record(
        &mut self,
        txn: &mut Txn,
        time: u64,
        id: &RequestId,
        fingerprint: u64,
        (home, outcome, results): (Vnode, Outcome, Bytes),
    ) {
        let record = IdempotentRecord {
            vnode: u32::from(home.0),
            fingerprint,
            outcome,
            is_copy: false,
            results,
        };
        self.store(txn, time, (id.session, id.sequence), &record);
    }

    /// Records the key of a request that another group executed. `is_copy` is set for the move of a key range.
    pub(super) fn import(
        &mut self,
        txn: &mut Txn,
        time: u64,
        request: &MovedRequest,
        is_copy: bool,
    ) {
        let id = (request.session, request.sequence);
        if !self.names.contains_key(&id) {
            let record = IdempotentRecord {
                vnode: request.vnode,
                fingerprint: request.fingerprint,
                outcome: request.outcome.unwrap_or_default(),
                is_copy: is_copy || request.vnode == caucus_api::standby::ANY_VNODE,
                results: request.results.clone(),
            };
            self.store(txn, time, id, &record);
        }
    }

    fn store(&mut self, txn: &mut Txn, time: u64, id: IdempotencyId, record: &IdempotentRecord) {
        let key = keys::idempotent(txn.storage(), time, id.0, id.1);
        txn.put(key, record.encode_to_vec());
        self.insert(time, id, record);
    }

    /// Expires all keys older than `before`.
    pub(super) fn forget(&mut self, txn: &mut Txn, before: u64) {
        while let Some(oldest) = self.by_time.first().copied()
            && oldest.0 < before
        {
            let (time, (session, sequence)) = oldest;
            self.by_time.remove(&oldest);
            let removed = self.names.remove(&(session, sequence));
            self.copies -= usize::from(removed.is_some_and(|entry| entry.is_copy));
            txn.delete(keys::idempotent(txn.storage(), time, session, sequence));
        }
    }

    fn insert(&mut self, time: u64, id: IdempotencyId, record: &IdempotentRecord) {
        let entry = IdempotencyEntry {
            time,
            fingerprint: record.fingerprint,
            outcome: record.outcome,
            is_copy: record.is_copy,
        };
        let replaced = self.names.insert(id, entry);
        self.copies += usize::from(entry.is_copy);
        self.copies -= usize::from(replaced.is_some_and(|entry| entry.is_copy));
        self.by_time.insert((time, id));
    }
}
