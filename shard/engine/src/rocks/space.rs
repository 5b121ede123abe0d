//! The account of disk space, from which all writes and all background work are admitted.
//!
//! Freeing space requires writes: a delete is a WAL record, and a compaction needs space for its output. User writes are
//! therefore rejected while the reserve is still free. The account counts the memtables as used, because their flush is
//! still to come. RocksDB's preallocation is off, so the WAL and the manifest take only what was written to them.

use caucus_metrics::BackgroundTask;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use crate::error::{AtPath, Result};
use crate::keys::state_kind;
use crate::{Op, Space, SpaceState, Stats, WriteBatch};
use std::path::{Path, PathBuf};
use std::sync::{MutexGuard, PoisonError};

/// The minimum number of written bytes after which a writer queries the file system itself.
const CHECK_BYTES_MIN: u64 = 64 << 10;
/// An essential batch up to this size is written however little space is free.
const SMALL_BATCH_BYTES_MAX: u64 = 4 << 10;
/// The bytes of deferrable batches that are accepted between two sweeps, however little space is free.
const UNSWEPT_BYTES_MIN: u64 = 256 << 10;

/// The result of one measurement, and the room that it leaves for each kind of work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Balance {
    pub(super) reserve_bytes: u64,
    /// The free space of the file system.
    pub(super) free_bytes: u64,
    /// The size of the memtables, which bounds the output of their flush.
    pub(super) unflushed_bytes: u64,
    /// The space that a running step has taken and will return.
    borrowed_bytes: u64,
    /// The space that a running step may still take.
    promised_bytes: u64,
}

impl Balance {
    /// The free space after all flushes, and after the end of a running step.
    fn available_bytes(&self) -> u64 {
        (self.free_bytes + self.borrowed_bytes).saturating_sub(self.unflushed_bytes)
    }

    /// The available space above the level at which a disk stops being low. Work within it never affects clients.
    pub(super) fn headroom_bytes(&self) -> u64 {
        let recovered = self.reserve_bytes + self.reserve_bytes / 4;
        self.available_bytes().saturating_sub(recovered)
    }

    /// The space that one step of a compaction may borrow.
    pub(super) fn step_room_bytes(&self) -> u64 {
        let reserve = self.available_bytes().min(self.reserve_bytes);
        let quarters = if self.is_full() { 1 } else { 3 };
        (self.headroom_bytes() / 2).max(reserve / 4 * quarters)
    }

    /// The largest flush that fits. Only a small one, of twice the memtables' lowest limit, may use the space that keeps
    /// deletes working, because deletes free nothing without a flush.
    pub(super) fn flush_room_bytes(&self) -> u64 {
        let (free, quarter) = (self.free_bytes, self.reserve_bytes / 4);
        let kept = (quarter + quarter / 4).max(free / 8);
        free.saturating_sub(kept).max(free.min(quarter) / 2)
    }

    /// The rate of a follower's large appends, or `None` if space is ample. On a low disk, the entries of the few seconds until
    /// a purge and a sweep take less than half of the available space.
    pub(super) fn append_bytes_per_second(&self) -> Option<u64> {
        let headroom = self.headroom_bytes();
        let base = (self.available_bytes() / 8).max(self.reserve_bytes / 32);
        (headroom / 8 < self.reserve_bytes).then_some(base + headroom)
    }

    /// The space for an incoming snapshot. It includes a part of the reserve, because the snapshot may replace a larger state.
    fn bulk_room_bytes(&self) -> u64 {
        let used = self.unflushed_bytes + self.promised_bytes;
        let above = |kept: u64| self.free_bytes.saturating_sub(used + kept);
        above(self.reserve_bytes / 2).max(above(self.reserve_bytes / 4) / 2)
    }

    /// The space that deletes may take on a low disk before a sweep has followed them. The rest remains for the sweep, whose
    /// steps become smaller and more numerous as the space falls.
    fn delete_room_bytes(&self) -> u64 {
        let room = (self.available_bytes() / 4).max(self.reserve_bytes / 16);
        room.max(UNSWEPT_BYTES_MIN)
    }

    /// Leaving the low state requires 25 % more space than entering it.
    fn is_low(&self, was_low: bool) -> bool {
        let margin = if was_low { self.reserve_bytes / 4 } else { 0 };
        self.available_bytes() < self.reserve_bytes + margin
    }

    /// Memtables do not count here: a flush that does not fit is deferred, and deletes need space only in the WAL.
    fn is_full(&self) -> bool {
        self.free_bytes + self.borrowed_bytes < self.reserve_bytes / 4
    }
}

/// The space that a running step may use temporarily.
#[derive(Clone, Copy)]
struct Loan {
    bytes: u64,
    /// The free space and the total of the charges at the start of the step.
    free_bytes: u64,
    charged_bytes: u64,
}

/// Ends a loan when it is dropped.
pub(super) struct Borrowed<'a>(&'a SpaceAccount);

/// The account of one store. Its atomics are independent hints, so relaxed ordering suffices.
pub(super) struct SpaceAccount {
    path: PathBuf,
    balance: Mutex<Balance>,
    loan: Mutex<Option<Loan>>,
    /// A copy of the balance's free space for the write path.
    free_bytes: AtomicU64,
    low: AtomicBool,
    full: AtomicBool,
    /// The total space that all writes take, and the total at which the balance is too old for further writes.
    charged_bytes: AtomicU64,
    stale_at_bytes: AtomicU64,
    /// The size of the deferrable batches whose tombstones no sweep has removed yet.
    unswept_bytes: AtomicU64,
    /// The bytes that deletes of keys have added to a low disk, and that no sweep has followed yet.
    delete_backlog_bytes: AtomicU64,
    deferrals: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code that can panic runs under these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The bytes that a batch adds if it deletes current keys, whose records it copies to the history.
fn bytes_added_by_deletes(batch: &WriteBatch) -> u64 {
    let (mut deletes_keys, mut bytes) = (false, 0);
    for op in batch.ops() {
        match op {
            Op::Put { key, value, .. } => bytes += (key.len() + value.len()) as u64,
            Op::Delete { space, key } => {
                deletes_keys |= *space == Space::State && key.get(4) == Some(&state_kind::CURRENT);
            }
            Op::DeleteRange { .. } => {}
        }
    }
    if deletes_keys { bytes } else { 0 }
}

impl SpaceAccount {
    pub(super) fn new(path: &Path, reserve_bytes: u64) -> Self {
        let account = Self {
            path: path.to_owned(),
            balance: Mutex::new(Balance {
                reserve_bytes,
                ..Balance::default()
            }),
            loan: Mutex::default(),
            free_bytes: AtomicU64::new(0),
            low: AtomicBool::new(false),
            full: AtomicBool::new(false),
            charged_bytes: AtomicU64::new(0),
            stale_at_bytes: AtomicU64::new(0),
            unswept_bytes: AtomicU64::new(0),
            delete_backlog_bytes: AtomicU64::new(0),
            deferrals: AtomicU64::new(0),
        };
        account.refresh(0);
        account
    }

    pub(super) fn balance(&self) -> Balance {
        *lock(&self.balance)
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Relaxed)
    }

    /// The state at the last measurement.
    pub(super) fn state(&self) -> SpaceState {
        match self.low.load(Relaxed) {
            true if self.full.load(Relaxed) => SpaceState::Full,
            true => SpaceState::Low,
            false => SpaceState::Ok,
        }
    }

    /// Whether so much was written since the last measurement that a fast writer could exhaust the reserve before the next.
    pub(super) fn is_stale(&self) -> bool {
        self.charged_bytes.load(Relaxed) > self.stale_at_bytes.load(Relaxed)
    }

    /// Counts a batch that is about to be written. A logged batch takes space in the WAL and in a table.
    pub(super) fn charge(&self, batch: &WriteBatch) {
        let bytes = batch.size_bytes() as u64 * (1 + u64::from(batch.is_logged()));
        self.charged_bytes.fetch_add(bytes, Relaxed);
        if self.low.load(Relaxed) {
            let added = bytes_added_by_deletes(batch);
            self.delete_backlog_bytes.fetch_add(added, Relaxed);
        }
    }

    pub(super) fn delete_backlog_bytes(&self) -> u64 {
        self.delete_backlog_bytes.load(Relaxed)
    }

    /// Whether further deletes of keys must wait for the end of a sweep.
    pub(super) fn delays_deletes(&self) -> bool {
        self.low.load(Relaxed) && self.delete_backlog_bytes() >= self.balance().delete_room_bytes()
    }

    /// Removes up to `bytes` from the backlog of deletes. Only the reclaiming thread may call this.
    pub(super) fn release_deletes(&self, bytes: u64) {
        let released = bytes.min(self.delete_backlog_bytes());
        self.delete_backlog_bytes.fetch_sub(released, Relaxed);
    }

    /// Whether a batch must leave the last free space to votes and purges. A refusal stops only the writing replica, but a
    /// failed write of the WAL poisons the engine.
    pub(super) fn endangers_wal(&self, batch: &WriteBatch) -> bool {
        let (balance, bytes) = (self.balance(), batch.size_bytes() as u64);
        let flush = balance.unflushed_bytes.min(balance.flush_room_bytes());
        let kept = flush + balance.promised_bytes + balance.reserve_bytes / 16;
        let fits = bytes + kept <= balance.free_bytes;
        batch.is_logged() && bytes > SMALL_BATCH_BYTES_MAX && !fits
    }

    /// Counts a deferrable batch, unless the tombstones of earlier ones need a sweep first.
    pub(super) fn admit_deferrable(&self, batch: &WriteBatch) -> bool {
        if self.awaits_sweep() {
            self.count_deferral();
            return false;
        }
        let bytes = batch.size_bytes() as u64;
        self.unswept_bytes.fetch_add(bytes, Relaxed);
        true
    }

    /// Whether deferrable batches are refused until the end of a sweep.
    pub(super) fn awaits_sweep(&self) -> bool {
        let allowance = (self.balance().step_room_bytes() / 4).max(UNSWEPT_BYTES_MIN);
        self.unswept_bytes.load(Relaxed) >= allowance
    }

    pub(super) fn record_sweep(&self) {
        self.unswept_bytes.store(0, Relaxed);
    }

    /// Counts work that did not start for lack of space.
    pub(super) fn count_deferral(&self) {
        self.deferrals.fetch_add(1, Relaxed);
    }

    /// Lends space to the only running step. The step's output does not make the disk low, because its inputs are deleted.
    pub(super) fn lend(&self, bytes: u64) -> Borrowed<'_> {
        *lock(&self.loan) = Some(Loan {
            bytes,
            free_bytes: self.free_bytes(),
            charged_bytes: self.charged_bytes.load(Relaxed),
        });
        Borrowed(self)
    }

    /// Queries the file system, which may block.
    pub(super) fn refresh(&self, unflushed_bytes: u64) {
        let (earlier_loan, charged) = (*lock(&self.loan), self.charged_bytes.load(Relaxed));
        let mut balance = Balance {
            reserve_bytes: self.balance().reserve_bytes,
            unflushed_bytes,
            ..Balance::default()
        };
        let measured = file_system(&self.path);
        balance.free_bytes = measured.as_ref().map_or(0, |(free, _)| *free);
        let mut is_overdrawn = false;
        if let Some(loan) = earlier_loan.or(*lock(&self.loan)) {
            let written = charged.saturating_sub(loan.charged_bytes);
            let taken = loan.free_bytes.saturating_sub(balance.free_bytes + written);
            balance.borrowed_bytes = taken.min(loan.bytes);
            balance.promised_bytes = loan.bytes - balance.borrowed_bytes;
            // Replication must pause before it takes the space that the step still needs.
            is_overdrawn = written > loan.free_bytes.saturating_sub(loan.bytes) / 4 * 3;
        }
        let interval = (balance.headroom_bytes() / 4).max(balance.reserve_bytes / 16);
        let stale_at = charged + interval.max(CHECK_BYTES_MIN);
        self.stale_at_bytes.store(stale_at, Relaxed);
        match measured {
            Ok(_) => self.publish(balance, is_overdrawn),
            Err(error) => BackgroundTask::Storage.failed(format_args!(
                "failed to determine the free disk space: {error}"
            )),
        }
    }

    fn publish(&self, balance: Balance, is_overdrawn: bool) {
        *lock(&self.balance) = balance;
        self.free_bytes.store(balance.free_bytes, Relaxed);
        self.full.store(balance.is_full() || is_overdrawn, Relaxed);
        let low = balance.is_low(self.low.load(Relaxed));
        if self.low.swap(low, Relaxed) != low {
            tracing::warn!(
                low,
                free_bytes = balance.free_bytes,
                unflushed_bytes = balance.unflushed_bytes,
                "storage space state changed"
            );
        }
    }

    pub(super) fn stats(&self, stats: &mut Stats) {
        let balance = self.balance();
        stats.free_bytes = balance.free_bytes;
        stats.reserve_bytes = balance.reserve_bytes;
        stats.bulk_room_bytes = Some(balance.bulk_room_bytes());
        stats.deferrals = self.deferrals.load(Relaxed);
    }
}

impl Drop for Borrowed<'_> {
    fn drop(&mut self) {
        *lock(&self.0.loan) = None;
    }
}

/// Returns the available and total bytes of the file system that holds `path`.
pub(super) fn file_system(path: &Path) -> Result<(u64, u64)> {
    let fs = rustix::fs::statvfs(path)
        .map_err(std::io::Error::from)
        .at(path)?;
    // The limit keeps sums from overflowing on file systems that report a fictitious size.
    let bytes = |blocks: u64| blocks.saturating_mul(fs.f_frsize).min(1 << 60);
    Ok((bytes(fs.f_bavail), bytes(fs.f_blocks)))
}

#[cfg(test)]
impl Balance {
    /// A balance with the default reserve, from sizes in MiB.
    pub(super) fn of_mib(free: u64, unflushed: u64) -> Balance {
        Balance {
            reserve_bytes: 64 << 20,
            free_bytes: free << 20,
            unflushed_bytes: unflushed << 20,
            ..Balance::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_room_for_work_follows_the_free_space() {
        // Free and unflushed MiB; low and full; the room for a step, a flush and a snapshot.
        let cases = [
            ((1104, 0), (false, false), [512, 966, 1072]),
            ((64, 0), (false, false), [48, 44, 32]),
            ((100, 40), (true, false), [45, 80, 28]),
            ((20, 42), (true, false), [0, 8, 0]),
            ((32, 0), (true, false), [24, 12, 8]),
            ((12, 0), (true, true), [3, 6, 0]),
        ];
        for ((free, unflushed), states, rooms) in cases {
            let it = Balance::of_mib(free, unflushed);
            let found = [
                it.step_room_bytes(),
                it.flush_room_bytes(),
                it.bulk_room_bytes(),
            ];
            assert_eq!((it.is_low(false), it.is_full()), states, "{it:?}");
            assert_eq!(found.map(|bytes| bytes >> 20), rooms, "{it:?}");
        }
        assert!(Balance::of_mib(79, 0).is_low(true) && !Balance::of_mib(80, 0).is_low(true));
    }

    #[test]
    fn the_rate_of_appends_follows_the_available_space() {
        let rate = |free| Balance::of_mib(free, 8).append_bytes_per_second();
        let rates = [600, 168, 72, 12].map(|free| rate(free).map(|bytes| bytes >> 20));
        assert_eq!(rates, [None, Some(100), Some(8), Some(2)]);
    }

    #[test]
    fn deletes_on_a_low_disk_wait_for_a_sweep_after_a_quarter_of_the_space() {
        let directory = tempfile::tempdir().expect("directory");
        let account = SpaceAccount::new(directory.path(), 64 << 20);
        account.publish(Balance::of_mib(48, 0), false);
        let mut batch = WriteBatch::new();
        batch.put(Space::State, vec![1], vec![0; 4 << 20]);
        account.charge(&batch);
        assert_eq!(account.delete_backlog_bytes(), 0);

        batch.delete(Space::State, crate::keys::current(2, 7, b"key"));
        let delays = [(); 3].map(|()| {
            account.charge(&batch);
            account.delays_deletes()
        });
        assert_eq!(delays, [false, false, true]);
        account.release_deletes(4 << 20);
        assert!(!account.delays_deletes());
        account.release_deletes(u64::MAX);
        assert_eq!(account.delete_backlog_bytes(), 0);
    }

    #[test]
    fn borrowed_space_counts_as_free_for_clients_but_not_for_a_snapshot() {
        let balance = Balance {
            borrowed_bytes: 40 << 20,
            promised_bytes: 8 << 20,
            ..Balance::of_mib(24, 0)
        };
        assert!(!balance.is_low(false));
        assert_eq!(balance.bulk_room_bytes(), 0);
    }
}
