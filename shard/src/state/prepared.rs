//! Transactions over groups that stand in the state: prepared ones with their locks, and in the
//! coordinator those that are decided and not yet confirmed by all.
//!
//! Readers see them through [`PreparedTxns`], which lags in the safe direction: a lock shows there before
//! the entry that takes it is in the engine, and goes when the entry that drops it is.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use caucus_api::shard::PreparedTxn;
use caucus_engine::keys;
use caucus_planted as planted;
use caucus_raft::{StateView, Txn};
use prost::Message;
use tokio::sync::watch;

use super::record::corrupt;
use super::txn::{self, Holder, Locks, ReadWriteSet};
use crate::write::job::WriteKeys;

/// Prepared transactions, as the state machine knows them.
#[derive(Default)]
pub(super) struct TxnTable {
    all: BTreeMap<u64, Arc<PreparedTxn>>,
    locks: Locks,
    /// News for readers with the next position.
    ended: Vec<(u64, Option<Arc<PreparedTxn>>)>,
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
            let attempt = PreparedTxn::decode(stored).map_err(|_| corrupt("a transaction"))?;
            if attempt.revision == 0 && planted::is(planted::PREPARED_FORGOTTEN_ON_RESTART) {
                continue;
            }
            attempts.take(Arc::new(attempt));
        }
        if planted::is(planted::LOCKS_FORGOTTEN_ON_RESTART) {
            attempts.locks = Locks::default();
        }
        prepared.replace(&attempts);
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
        self.locks
            .lock(attempt.attempt, attempt.priority, attempt.floor, set);
    }

    pub(super) fn get(&self, attempt: u64) -> Option<&Arc<PreparedTxn>> {
        self.all.get(&attempt)
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Those that may still commit.
    pub(super) fn undecided(&self) -> impl Iterator<Item = &PreparedTxn> {
        let all = self.all.values().map(|attempt| &**attempt);
        all.filter(|attempt| attempt.revision == 0)
    }

    /// No change at or below it follows: the highest revision applied, or what that was before the oldest
    /// Prepare that isn't decided.
    pub(super) fn resolved(&self, highest: u64) -> u64 {
        if planted::is(planted::EVENTS_BEFORE_RESOLVED) {
            return highest;
        }
        let undecided = self.all.values().filter(|attempt| attempt.revision == 0);
        let floors = undecided.map(|attempt| attempt.floor);
        floors.min().map_or(highest, |floor| floor.min(highest))
    }

    pub(super) fn in_the_way<S: Borrow<ReadWriteSet>>(
        &self,
        set: impl FnOnce() -> S,
    ) -> Option<Holder> {
        match self.locks.is_empty() {
            true => None,
            false => self.locks.in_the_way(set().borrow()),
        }
    }

    pub(super) fn in_the_way_of_key(&self, key: &[u8]) -> Option<Holder> {
        self.locks.in_the_way_of_key(key)
    }

    /// Prepares: locks what it touches, for readers at once.
    pub(super) fn prepare(
        &mut self,
        txn: &mut Txn,
        attempt: PreparedTxn,
        set: ReadWriteSet,
        prepared: &PreparedTxns,
    ) {
        let key = keys::attempt(txn.storage(), attempt.attempt);
        txn.create(key, attempt.encode_to_vec());
        let attempt = Arc::new(attempt);
        // It may have ended in this very round, and stand again by a late copy of its Prepare.
        self.ended.retain(|(ended, _)| *ended != attempt.attempt);
        let set = Arc::new(set);
        prepared.add(&attempt, set.clone());
        self.lock(&attempt, set);
        self.all.insert(attempt.attempt, attempt);
    }

    /// Records the decision, and unlocks.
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

    /// Records a decision, also of what wasn't prepared here.
    pub(super) fn record(&mut self, txn: &mut Txn, decided: PreparedTxn) {
        let attempt = decided.attempt;
        let key = keys::attempt(txn.storage(), attempt);
        let decided = Arc::new(decided);
        match self.all.insert(attempt, decided.clone()) {
            Some(_) => txn.put(key, decided.encode_to_vec()),
            None => txn.create(key, decided.encode_to_vec()),
        }
        self.ended.push((attempt, Some(decided)));
    }

    /// Removes, and unlocks.
    pub(super) fn remove(&mut self, txn: &mut Txn, attempt: u64) {
        if self.all.remove(&attempt).is_some() {
            txn.delete(keys::attempt(txn.storage(), attempt));
            self.locks.unlock(attempt);
            self.ended.push((attempt, None));
        }
    }

    /// The changes are in the engine: readers may go on.
    pub(super) fn publish(&mut self, prepared: &PreparedTxns) {
        if !self.ended.is_empty() {
            prepared.end(self.ended.drain(..));
        }
    }
}

/// Keys of other groups do no harm in it: nobody asks for them here.
fn read_write_set(attempt: &PreparedTxn) -> ReadWriteSet {
    let prepare = attempt.prepare.as_ref();
    let tree = prepare.and_then(|prepare| prepare.txn.as_ref());
    tree.map_or_else(ReadWriteSet::default, txn::read_write_set)
}

/// Prepared transactions, as readers and the leader's tasks know them.
#[derive(Debug)]
pub(crate) struct PreparedTxns {
    table: Mutex<Table>,
    changed: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Table {
    all: BTreeMap<u64, Arc<PreparedTxn>>,
    locks: Locks,
}

impl Default for PreparedTxns {
    fn default() -> PreparedTxns {
        PreparedTxns {
            table: Mutex::default(),
            changed: watch::channel(0).0,
        }
    }
}

impl PreparedTxns {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().expect("no panic under this lock")
    }

    fn tell(&self) {
        self.changed.send_modify(|turn| *turn += 1);
    }

    fn replace(&self, attempts: &TxnTable) {
        let mut table = self.lock();
        table.all = attempts.all.clone();
        table.locks = attempts.locks.clone();
        drop(table);
        self.tell();
    }

    fn add(&self, attempt: &Arc<PreparedTxn>, set: Arc<ReadWriteSet>) {
        let mut table = self.lock();
        table
            .locks
            .lock(attempt.attempt, attempt.priority, attempt.floor, set);
        table.all.insert(attempt.attempt, attempt.clone());
        drop(table);
        self.tell();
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
        self.tell();
    }

    /// All attempts that stand.
    pub(crate) fn all(&self) -> Vec<Arc<PreparedTxn>> {
        self.lock().all.values().cloned().collect()
    }

    /// One of them.
    pub(crate) fn get(&self, attempt: u64) -> Option<Arc<PreparedTxn>> {
        self.lock().all.get(&attempt).cloned()
    }

    /// Changes with each attempt that comes or goes.
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Whether an attempt still locks anything here.
    #[cfg(test)]
    pub(crate) fn locks(&self, attempt: u64) -> bool {
        self.lock().locks.holds(attempt)
    }

    /// The attempt that a read has to wait for, as of a revision or of now.
    pub(crate) fn stops_key(&self, key: &[u8], at: Option<u64>) -> Option<u64> {
        self.lock().locks.stops_key(key, at)
    }

    /// As [`stops_key`](Self::stops_key) for a range.
    pub(crate) fn stops_range(&self, start: &[u8], end: &[u8], at: Option<u64>) -> Option<u64> {
        self.lock().locks.stops_range(start, end, at)
    }

    /// As [`stops_key`](Self::stops_key) for what a transaction reads.
    pub(crate) fn stops(&self, set: &ReadWriteSet, at: Option<u64>) -> Option<u64> {
        self.lock().locks.stops_all(set, at)
    }

    /// Whether no transaction over groups stands here.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().all.is_empty()
    }

    /// The lock that keeps a write of a key from executing, or a transaction.
    pub(crate) fn in_the_way(&self, what: &WriteKeys) -> Option<Holder> {
        let table = self.lock();
        match what {
            WriteKeys::Key(key) => table.locks.in_the_way_of_key(key),
            WriteKeys::Many(set) => table.locks.in_the_way(set),
            WriteKeys::Nothing => None,
        }
    }

    /// An attempt that locks a key, until it is applied that it has ended.
    pub(crate) fn holds_key(&self, key: &[u8]) -> Option<u64> {
        self.lock().locks.holds_key(key)
    }

    /// Waits until an attempt locks nothing here any more.
    pub(crate) async fn unlocked(&self, attempt: u64) {
        self.over(|locks| !locks.holds(attempt)).await;
    }

    /// Waits until a write may follow an attempt into the log.
    pub(crate) async fn unlocked_for_writes(&self, attempt: u64) {
        self.over(|locks| !locks.stops_writes(attempt)).await;
    }

    async fn over(&self, is_over: impl Fn(&Locks) -> bool) {
        let mut changed = self.watch();
        while !is_over(&self.lock().locks) {
            if changed.changed().await.is_err() {
                return;
            }
        }
    }

    /// See [`Locks::ends`]; a hint of the leader to itself, as the log decides.
    pub(crate) fn ends(&self, attempt: u64, is_ending: bool) {
        self.lock().locks.ends(attempt, is_ending);
        if is_ending {
            self.tell();
        }
    }
}
