//! The cross-group transactions in the state: prepared ones with their locks and, in the coordinator, decided ones that
//! not all participants have confirmed.
//!
//! The leader's tasks see them through [`PreparedTxns`], which errs on the safe side: a lock appears before the view that
//! has it, and disappears after it. Reads use the locks of their view.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use caucus_api::shard::{CrossGroupCommit, PreparedTxn};
use caucus_engine::keys;
use caucus_planted as planted;
use caucus_raft::{StateView, Txn};
use caucus_sync::{Mutex, watch};
use foldhash::HashMap;
use prost::Message;

use super::record::corrupt;
use super::txn::{self, Holder, Locks, ReadBlocker, ReadWriteSet};

/// The keys that a write accesses, for reads that arrive while it is in flight.
pub enum WriteKeys {
    /// The write accesses one key.
    Key(Bytes),
    /// The write is a transaction.
    Many(ReadWriteSet),
    /// The write changes no keys, or only keys that it has already locked.
    Nothing,
}

/// The state machine's table of prepared transactions.
#[derive(Default)]
pub(super) struct TxnTable {
    all: BTreeMap<u64, Arc<PreparedTxn>>,
    /// The floor of each undecided attempt. Every round needs their minimum, and each record would be a CPU cache miss.
    floors: HashMap<u64, u64>,
    locks: Locks,
    /// The attempts that await [`flush`](Self::flush), each with its locks if it was prepared here.
    unflushed: HashMap<u64, Option<Arc<ReadWriteSet>>>,
    /// Ended attempts, to be reported after the next view.
    ended: Vec<(u64, Option<Arc<PreparedTxn>>)>,
    /// The transactions that the current entry has committed, for the change index.
    pub(super) commits: Vec<CrossGroupCommit>,
}

impl TxnTable {
    pub(super) fn load(
        state: &StateView,
        prepared: &PreparedTxns,
    ) -> Result<TxnTable, caucus_engine::Error> {
        let mut attempts = TxnTable::default();
        let range = keys::kind_range(state.storage(), keys::state_kind::TXN);
        let mut scan = state.scan(&range)?;
        while let Some((_, stored)) = scan.next()? {
            // A slice would pin the scan's buffer.
            let attempt = PreparedTxn::decode(&stored[..]).map_err(|_| corrupt("a transaction"))?;
            if attempt.revision == 0 && planted::is(planted::PREPARED_FORGOTTEN_ON_RESTART) {
                continue;
            }
            attempts.take(Arc::new(attempt));
        }
        if planted::is(planted::LOCKS_FORGOTTEN_ON_RESTART) {
            attempts.locks = Locks::default();
        }
        prepared.replace(&attempts);
        let highest = crate::highest(&**state.engine(), state.storage())?;
        prepared.recent.skip_to(highest);
        Ok(attempts)
    }

    fn take(&mut self, attempt: Arc<PreparedTxn>) {
        if attempt.revision == 0 {
            let set = Arc::new(read_write_set(&attempt));
            self.lock(&attempt, set);
        }
        self.all.insert(attempt.attempt, attempt);
    }

    fn lock(&mut self, attempt: &PreparedTxn, set: Arc<ReadWriteSet>) {
        self.floors.insert(attempt.attempt, attempt.floor);
        self.locks
            .lock(attempt.attempt, attempt.priority, attempt.floor, set);
    }

    pub(super) fn get(&self, attempt: u64) -> Option<&Arc<PreparedTxn>> {
        self.all.get(&attempt)
    }

    pub(super) fn blockers(&self) -> impl Iterator<Item = ReadBlocker> {
        self.locks.blockers()
    }

    pub(super) fn take_commits(&mut self) -> Vec<CrossGroupCommit> {
        std::mem::take(&mut self.commits)
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns the attempts that may still commit.
    pub(super) fn undecided(&self) -> impl Iterator<Item = &PreparedTxn> {
        let all = self.all.values().map(|attempt| &**attempt);
        all.filter(|attempt| attempt.revision == 0)
    }

    /// Returns the resolved revision, at or below which no change follows: the highest applied revision, or its value
    /// before the oldest undecided Prepare.
    pub(super) fn resolved(&self, highest: u64) -> u64 {
        if planted::is(planted::EVENTS_BEFORE_RESOLVED) {
            return highest;
        }
        self.floors.values().copied().fold(highest, u64::min)
    }

    pub(super) fn conflicting_holder<S: Borrow<ReadWriteSet>>(
        &self,
        set: impl FnOnce() -> S,
    ) -> Option<Holder> {
        match self.locks.is_empty() {
            true => None,
            false => self.locks.conflicting_holder(set().borrow()),
        }
    }

    pub(super) fn conflicting_holder_of_key(&self, key: &[u8]) -> Option<Holder> {
        self.locks.conflicting_holder_of_key(key)
    }

    /// Prepares an attempt and takes its locks.
    pub(super) fn prepare(&mut self, txn: &mut Txn, attempt: PreparedTxn, set: ReadWriteSet) {
        caucus_sync::invariant!(
            !self.all.contains_key(&attempt.attempt),
            "a Prepare must not replace the record of an attempt (shard/protocols/transactions.md)"
        );
        txn.holds(attempt.encoded_len());
        let attempt = Arc::new(attempt);
        // The attempt may have ended in this round and been prepared again by a delayed duplicate.
        self.ended.retain(|(ended, _)| *ended != attempt.attempt);
        let set = Arc::new(set);
        self.unflushed.insert(attempt.attempt, Some(set.clone()));
        self.lock(&attempt, set);
        self.all.insert(attempt.attempt, attempt);
    }

    /// Records the decision and releases the locks.
    pub(super) fn decide(&mut self, txn: &mut Txn, attempt: u64, revision: u64, path: Vec<bool>) {
        if let Some(prepared) = self.all.get(&attempt) {
            let decided = PreparedTxn {
                revision,
                path,
                ..PreparedTxn::clone(prepared)
            };
            self.locks.unlock(attempt);
            self.record(txn, decided);
        }
    }

    /// Records a decision, even for an attempt that was not prepared here.
    pub(super) fn record(&mut self, txn: &mut Txn, decided: PreparedTxn) {
        caucus_sync::invariant!(
            decided.revision > 0,
            "a decision must record its commit revision (shard/protocols/transactions.md)"
        );
        let attempt = decided.attempt;
        self.floors.remove(&attempt);
        let decided = Arc::new(decided);
        let is_new = self.all.insert(attempt, decided.clone()).is_none();
        if is_new || self.unflushed.contains_key(&attempt) {
            txn.holds(decided.encoded_len());
            self.unflushed.entry(attempt).or_default();
        } else {
            let key = keys::attempt(txn.storage(), attempt);
            txn.put(key, decided.encode_to_vec());
        }
        self.ended.push((attempt, Some(decided)));
    }

    /// Removes an attempt and releases its locks.
    pub(super) fn remove(&mut self, txn: &mut Txn, attempt: u64) {
        if self.all.remove(&attempt).is_some() {
            self.floors.remove(&attempt);
            if self.unflushed.remove(&attempt).is_none() {
                txn.delete(keys::attempt(txn.storage(), attempt));
            }
            self.locks.unlock(attempt);
            self.ended.push((attempt, None));
        }
    }

    /// Writes the records of the new attempts, and shows their locks to the leader's tasks. Each round calls this before
    /// its view is published. An attempt that has ended within its round, as is common on a follower, needs neither step.
    pub(super) fn flush(&mut self, txn: &mut Txn, prepared: &PreparedTxns) {
        if self.unflushed.is_empty() {
            return;
        }
        let mut locked = Vec::with_capacity(self.unflushed.len());
        for (attempt, set) in self.unflushed.drain() {
            let (key, record) = (keys::attempt(txn.storage(), attempt), &self.all[&attempt]);
            txn.create(key, record.encode_to_vec());
            locked.extend(set.map(|set| (record.clone(), set)));
        }
        if !locked.is_empty() {
            prepared.add(locked);
        }
    }

    /// Reports the ended attempts to the leader's tasks, once their changes are published.
    pub(super) fn publish(&mut self, prepared: &PreparedTxns) {
        if !self.ended.is_empty() {
            caucus_sync::invariant!(
                !self.all.is_empty() || self.locks.is_empty(),
                "locks must be released with their attempt (shard/protocols/transactions.md)"
            );
            planted::check_invariant!(
                planted::any() || self.undecided().all(|one| self.locks.holds(one.attempt)),
                "an undecided attempt must hold its locks (shard/protocols/transactions.md)"
            );
            prepared.end(self.ended.drain(..));
        }
    }
}

/// Returns an attempt's read-write set. Keys of other groups in it are harmless, because no request accesses them here.
fn read_write_set(attempt: &PreparedTxn) -> ReadWriteSet {
    let prepare = attempt.prepare.as_ref();
    let tree = prepare.and_then(|prepare| prepare.txn.as_ref());
    tree.map_or_else(ReadWriteSet::default, txn::read_write_set)
}

/// The prepared transactions, for the leader's tasks.
#[derive(Debug)]
pub struct PreparedTxns {
    table: Mutex<PreparedTxnsInner>,
    changed: watch::Sender<u64>,
    recent: crate::RecentCommits,
}

#[derive(Debug, Default)]
struct PreparedTxnsInner {
    all: BTreeMap<u64, Arc<PreparedTxn>>,
    locks: Locks,
}

impl Default for PreparedTxns {
    fn default() -> PreparedTxns {
        PreparedTxns {
            table: Mutex::default(),
            changed: watch::channel(0).0,
            recent: crate::RecentCommits::default(),
        }
    }
}

impl PreparedTxns {
    fn lock(&self) -> MutexGuard<'_, PreparedTxnsInner> {
        self.table.lock().expect("the mutex is not poisoned")
    }

    fn notify(&self) {
        self.changed.send_modify(|turn| *turn += 1);
    }

    fn replace(&self, attempts: &TxnTable) {
        let mut table = self.lock();
        table.all = attempts.all.clone();
        table.locks = attempts.locks.clone();
        drop(table);
        self.notify();
    }

    fn add(&self, attempts: Vec<(Arc<PreparedTxn>, Arc<ReadWriteSet>)>) {
        let mut table = self.lock();
        for (attempt, set) in attempts {
            table
                .locks
                .lock(attempt.attempt, attempt.priority, attempt.floor, set);
            table.all.insert(attempt.attempt, attempt);
        }
        drop(table);
        self.notify();
    }

    fn end(&self, ended: impl Iterator<Item = (u64, Option<Arc<PreparedTxn>>)>) {
        let mut table = self.lock();
        for (attempt, after) in ended {
            table.locks.unlock(attempt);
            match after {
                Some(after) => _ = table.all.insert(attempt, after),
                None => _ = table.all.remove(&attempt),
            }
        }
        drop(table);
        self.notify();
    }

    /// Returns all prepared or decided attempts, in ascending order.
    pub fn all(&self) -> Vec<Arc<PreparedTxn>> {
        self.lock().all.values().cloned().collect()
    }

    /// Returns the transactions that have committed recently.
    pub fn recent(&self) -> &crate::RecentCommits {
        &self.recent
    }

    /// Returns one attempt.
    pub fn get(&self, attempt: u64) -> Option<Arc<PreparedTxn>> {
        self.lock().all.get(&attempt).cloned()
    }

    /// Subscribes to additions and removals of attempts.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Whether the group has no prepared or decided cross-group transactions.
    pub fn is_empty(&self) -> bool {
        self.lock().all.is_empty()
    }

    /// Returns the holder of a lock that blocks a write or a transaction.
    pub fn conflicting_holder(&self, what: &WriteKeys) -> Option<Holder> {
        let table = self.lock();
        match what {
            WriteKeys::Key(key) => table.locks.conflicting_holder_of_key(key),
            WriteKeys::Many(set) => table.locks.conflicting_holder(set),
            WriteKeys::Nothing => None,
        }
    }

    /// Calls `Locks::ends`. This is only a hint for the leader; the log decides.
    pub fn ends(&self, attempt: u64, is_ending: bool) {
        self.lock().locks.ends(attempt, is_ending);
        if is_ending {
            self.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use caucus_engine::memory::MemoryEngine;

    use super::*;

    #[test]
    fn a_round_encodes_only_its_remaining_attempts_and_notifies_once() {
        const KEY_BYTES: usize = 1 << 20;
        let mut txn = Txn::new(StateView::new(Arc::new(MemoryEngine::new()), 1));
        let (mut table, prepared) = (TxnTable::default(), PreparedTxns::default());
        let key = Bytes::from(vec![7_u8; KEY_BYTES]);
        let record = |attempt, revision| PreparedTxn {
            key: key.clone(),
            attempt,
            revision,
            ..PreparedTxn::default()
        };
        let bytes = caucus_fuzz::allocated_bytes(|| {
            for attempt in 1..=3 {
                table.prepare(&mut txn, record(attempt, 0), ReadWriteSet::default());
            }
            table.record(&mut txn, record(4, 9));
            table.remove(&mut txn, 2);
            table.remove(&mut txn, 4);
            table.flush(&mut txn, &prepared);
        });
        assert_eq!((bytes / KEY_BYTES, txn.into_batch().len()), (2, 2));
        assert!(prepared.all().iter().map(|it| it.attempt).eq([1, 3]));
        let mut notifications = prepared.watch();
        assert_eq!(*notifications.borrow_and_update(), 1);
    }
}
