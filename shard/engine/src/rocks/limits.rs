//! The limits that keep RocksDB's own flushes and compactions within the account.
//!
//! RocksDB starts both without regard to the free space. A failed flush blocks all writes, and a failed compaction makes it
//! refuse further ones. Its options therefore follow the balance:
//!
//! - Memtables, the WAL and compactions shrink with the headroom.
//! - Automatic compactions pause while the largest ones that can run together exceed the headroom. `reclaim` then compacts
//!   in steps of a known size.
//! - Automatic flushes pause, through raised limits, while the memtables do not fit. Large writes to a low disk wait for a
//!   flush before that point, so the usual cause is another program.

use super::levels::Levels;
use super::native;
use super::options::Options;
use super::space::Balance;
use super::store::RocksStore;
use crate::{Space, Stats};
use caucus_metrics::BackgroundTask;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, Ordering::Relaxed};
use rocksdb::{ColumnFamilyDescriptor, WriteBufferManager, properties};
use std::sync::PoisonError;

/// The memtables take at most this fraction of the headroom, and so do the size limits of all concurrent compactions.
const HEADROOM_DIVISOR: u64 = 8;
/// Without headroom, the memtables take this fraction of the reserve, and at least the minimum.
const RESERVE_DIVISOR: u64 = 16;
const BUFFERS_BYTES_MIN: u64 = 128 << 10;
/// RocksDB's default limit of a compaction, in tables.
const COMPACTION_TABLES_MAX: u64 = 25;
/// While space is ample, a list of the tables serves for this many adjustments.
const LISTING_USES_MAX: u32 = 50;

/// The options of RocksDB that depend on the free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    /// The size of a memtable of the state. The log's has twice the size.
    write_buffer_bytes: u64,
    write_buffers_bytes: u64,
    pub(super) wal_bytes_max: u64,
    compaction_bytes_max: u64,
    pauses_flushes: bool,
    pauses_compactions: bool,
}

impl Limits {
    /// `scale` is the headroom, rounded down.
    fn new(options: &Options, balance: Balance, scale: u64) -> Limits {
        let share = scale / HEADROOM_DIVISOR;
        let buffers = share.max(balance.reserve_bytes / RESERVE_DIVISOR);
        let buffers = buffers.max(BUFFERS_BYTES_MIN);
        let pauses_flushes = balance.unflushed_bytes > balance.flush_room_bytes();
        let limit = |configured: u64, fitting: u64| match pauses_flushes {
            true => configured + balance.reserve_bytes,
            // Halving preserves the differences between nodes, which keep them from flushing together.
            false => configured / configured.div_ceil(fitting).next_power_of_two(),
        };
        Limits {
            write_buffer_bytes: limit(options.write_buffer_bytes as u64, buffers / 2),
            write_buffers_bytes: limit(options.write_buffers_bytes as u64, buffers),
            wal_bytes_max: limit(options.wal_bytes_max, 2 * buffers),
            compaction_bytes_max: (share / options.background_jobs.max(1) as u64).clamp(
                options.table_bytes,
                COMPACTION_TABLES_MAX * options.table_bytes,
            ),
            pauses_flushes,
            pauses_compactions: false,
        }
    }

    pub(super) fn memtable_bytes(&self, space: Space) -> u64 {
        match space {
            Space::Log => 2 * self.write_buffer_bytes,
            Space::State => self.write_buffer_bytes,
        }
    }

    /// Adds the limits to the options with which a column family opens.
    pub(super) fn family(
        &self,
        name: &str,
        space: Space,
        mut options: rocksdb::Options,
    ) -> ColumnFamilyDescriptor {
        options.set_write_buffer_size(self.memtable_bytes(space) as usize);
        options.set_max_compaction_bytes(self.compaction_bytes_max);
        options.set_disable_auto_compactions(self.pauses_compactions);
        ColumnFamilyDescriptor::new(name, options)
    }

    /// The same limits as changes to an open column family.
    fn family_options(&self, space: Space) -> [(&'static str, String); 4] {
        let memtable_bytes = self.memtable_bytes(space);
        // RocksDB derives the block size in this way, but only when it opens.
        let block_bytes = (memtable_bytes / 8).min(1 << 20).next_multiple_of(4096);
        [
            ("write_buffer_size", memtable_bytes.to_string()),
            ("arena_block_size", block_bytes.to_string()),
            (
                "max_compaction_bytes",
                self.compaction_bytes_max.to_string(),
            ),
            (
                "disable_auto_compactions",
                self.pauses_compactions.to_string(),
            ),
        ]
    }
}

/// The sizes of the compactions that RocksDB could start.
#[derive(Debug, Default)]
struct Inputs {
    /// The size of all tables when they were listed, and the number of adjustments since then.
    table_bytes: u64,
    uses: u32,
    level0_bytes: u64,
    /// The largest inputs below level 0, one for each background job.
    largest: Vec<u64>,
}

impl Inputs {
    fn new(log: &Levels, state: &Levels, options: &Options, table_bytes: u64) -> Inputs {
        let mut largest = Vec::from_iter(log.input_bytes().chain(state.input_bytes()));
        largest.sort_unstable_by(|a, b| b.cmp(a));
        largest.truncate(options.background_jobs.max(1) as usize);
        Inputs {
            table_bytes,
            uses: 0,
            level0_bytes: log.level0_input_bytes(options.log_level_bytes_max())
                + state.level0_input_bytes(options.level_bytes),
            largest,
        }
    }

    /// The space that all concurrent compactions can need. RocksDB widens an input up to twice its limit.
    fn needed_bytes(&self, limits: &Limits) -> u64 {
        let widened = |bytes: &u64| (2 * limits.compaction_bytes_max).max(*bytes);
        self.level0_bytes + self.largest.iter().map(widened).sum::<u64>()
    }
}

/// The limits of an open store.
pub(super) struct Governor {
    options: Options,
    pub(super) memtables: WriteBufferManager,
    state: Mutex<GovernorState>,
    /// Copies of the applied limits, for readers that must not wait for an adjustment.
    pauses_flushes: AtomicBool,
    pauses_compactions: AtomicBool,
}

struct GovernorState {
    scale: u64,
    applied: Limits,
    inputs: Inputs,
}

fn round_down(bytes: u64) -> u64 {
    bytes.checked_ilog2().map_or(0, |bits| 1 << bits)
}

impl Governor {
    /// Returns the governor, and the limits with which RocksDB must open. `used_bytes` bounds the size of the tables.
    pub(super) fn new(options: &Options, balance: Balance, used_bytes: u64) -> (Governor, Limits) {
        let scale = round_down(balance.headroom_bytes());
        let applied = Limits {
            pauses_compactions: used_bytes >= balance.headroom_bytes(),
            ..Limits::new(options, balance, scale)
        };
        let buffers = applied.write_buffers_bytes as usize;
        let governor = Governor {
            options: options.clone(),
            memtables: WriteBufferManager::new_write_buffer_manager(buffers, false),
            pauses_flushes: AtomicBool::new(applied.pauses_flushes),
            pauses_compactions: AtomicBool::new(applied.pauses_compactions),
            state: Mutex::new(GovernorState {
                scale,
                applied,
                inputs: Inputs::default(),
            }),
        };
        (governor, applied)
    }

    /// Whether RocksDB's automatic compactions are off.
    pub(super) fn pauses_compactions(&self) -> bool {
        self.pauses_compactions.load(Relaxed)
    }

    pub(super) fn stats(&self, stats: &mut Stats) {
        stats.flushes_paused = self.pauses_flushes.load(Relaxed);
        stats.compactions_paused = self.pauses_compactions();
    }
}

impl RocksStore {
    /// Measures the free space, and adjusts RocksDB's options to it. Blocks while RocksDB writes its options file.
    pub(super) fn adjust_limits(&self) {
        let governor = &self.governor;
        // A panic leaves at most an outdated scale, which the next call corrects.
        let mut state = governor
            .state
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        self.refresh_space();
        let balance = self.account.balance();
        let headroom = balance.headroom_bytes();
        // Limits grow, and compactions resume, only with a margin, because each change writes a file.
        let certain = headroom / 4 * 3;
        state.scale = state.scale.clamp(round_down(certain), round_down(headroom));
        let mut limits = Limits::new(&governor.options, balance, state.scale);
        let room = match state.applied.pauses_compactions {
            true => certain,
            false => headroom,
        };
        limits.pauses_compactions = !self.compactions_fit(&mut state.inputs, &limits, room);
        let previous = std::mem::replace(&mut state.applied, limits);
        if previous != limits {
            self.apply_limits(&previous, &limits);
        }
    }

    fn compactions_fit(&self, inputs: &mut Inputs, limits: &Limits, room: u64) -> bool {
        let size = |space| self.number(space, properties::LIVE_SST_FILES_SIZE.as_c_str());
        let table_bytes: u64 = Space::ALL.into_iter().map(size).sum();
        // The next flush can add its table to an input before the next adjustment.
        let Some(room) = room.checked_sub(self.account.balance().unflushed_bytes) else {
            return false;
        };
        if table_bytes < room {
            return true;
        }
        inputs.uses = inputs.uses.saturating_add(1);
        let growth = table_bytes.abs_diff(inputs.table_bytes);
        let is_ample = 4 * (inputs.needed_bytes(limits) + growth) < room;
        if growth > 0 && (!is_ample || inputs.uses > LISTING_USES_MAX) {
            let Ok(files) = self.db().live_files() else {
                return false;
            };
            let levels = |space| Levels::new(&files, Self::family_name(space));
            let (log, state) = (levels(Space::Log), levels(Space::State));
            *inputs = Inputs::new(&log, &state, &self.governor.options, table_bytes);
        }
        inputs.needed_bytes(limits) < room
    }

    fn apply_limits(&self, previous: &Limits, limits: &Limits) {
        let governor = &self.governor;
        let buffers = limits.write_buffers_bytes as usize;
        governor.memtables.set_buffer_size(buffers);
        let mut outcome = Ok(());
        for space in Space::ALL {
            let options = limits.family_options(space);
            let options = options.each_ref().map(|(name, value)| (*name, &value[..]));
            let applied = self.set_options(space, &options);
            outcome = outcome.and(applied.map_err(|error| error.to_string()));
        }
        if previous.wal_bytes_max != limits.wal_bytes_max {
            outcome = outcome.and(native::set_wal_bytes_max(self.db(), limits.wal_bytes_max));
        }
        // RocksDB applies an option even if it cannot write its options file.
        if let Err(error) = outcome {
            BackgroundTask::Storage.retries(format_args!("cannot save the options: {error}"));
        }
        let (flushes, compactions) = (limits.pauses_flushes, limits.pauses_compactions);
        governor.pauses_flushes.store(flushes, Relaxed);
        governor.pauses_compactions.store(compactions, Relaxed);
        tracing::debug!(
            ?limits,
            "adjusted the storage limits to the free disk space"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocks::levels::{LAST_LEVEL, TableRun};

    /// The limits of a memtable, of all memtables, of the WAL and of a compaction, in MiB.
    fn limits_mib(free: u64, unflushed: u64) -> [u64; 4] {
        let (_, it) = Governor::new(&Options::default(), Balance::of_mib(free, unflushed), 0);
        let (memtable, all) = (it.write_buffer_bytes, it.write_buffers_bytes);
        [memtable, all, it.wal_bytes_max, it.compaction_bytes_max].map(|bytes| bytes >> 20)
    }

    #[test]
    fn limits_shrink_with_the_headroom() {
        assert_eq!(limits_mib(10_000, 0), [32, 64, 128, 400]);
        assert_eq!(limits_mib(600, 0), [32, 64, 128, 32]);
        assert_eq!(limits_mib(300, 0), [8, 16, 32, 16]);
        assert_eq!(limits_mib(60, 0), [2, 4, 8, 16]);
    }

    #[test]
    fn memtables_within_their_limit_fit_until_the_disk_is_full() {
        let room = |free| Balance::of_mib(free, 0).flush_room_bytes();
        for free in 16..2000 {
            let [_, memtables, ..] = limits_mib(free, 0);
            assert!(room(free) >= (2 * memtables) << 20, "{free}");
        }
        assert!((0..2000).map(room).is_sorted());
    }

    #[test]
    fn each_family_has_its_own_base_level() {
        let mut levels = Levels::default();
        levels.0[LAST_LEVEL].push(TableRun {
            bytes: 100 << 20,
            ..TableRun::default()
        });
        let inputs = Inputs::new(&levels, &levels, &Options::default(), 0);
        assert_eq!(inputs.level0_bytes, 100 << 20);
    }

    #[test]
    fn limits_rise_above_memtables_that_do_not_fit() {
        assert_eq!(limits_mib(80, 60), [2, 4, 8, 16]);
        assert_eq!(limits_mib(79, 60), [96, 128, 192, 16]);
    }
}
