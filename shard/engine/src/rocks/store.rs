//! The open database: writes, syncs and failure handling.

use super::blobs::BlobSettings;
use super::corruption::CorruptionRecord;
use super::levels::Levels;
use super::limits::Governor;
use super::options::Options;
use super::space::{SpaceAccount, file_system};
use super::{classify, failure, format, manifest, native, stall, wal};
use crate::error::{Error, Result};
use crate::live_keys::LiveKeyIndex;
use crate::{Op, Space, SpaceState, Stats, WriteBatch};
use bytes::Bytes;
use caucus_metrics::BackgroundTask;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use rocksdb::{
    BottommostLevelCompaction, Cache, ColumnFamily, CompactOptions, DB, ErrorKind, ReadOptions,
    ReadTier, WriteOptions, properties,
};
use std::ffi::CStr;
use std::path::{Path, PathBuf};
use std::sync::{OnceLock, PoisonError};
use std::time::Duration;

/// The column family names, which are part of the on-disk format.
const LOG: &str = "log";
const STATE: &str = "state";
/// RocksDB requires this column family. It stays empty.
const DEFAULT: &str = "default";
/// The maximum number of memtables in all column families, including those waiting to be flushed.
const MEMTABLES_MAX: u64 = 8;
/// A smaller batch never waits for a flush on a low disk.
const LARGE_BATCH_BYTES_MIN: u64 = 32 << 10;
/// The delay between attempts of a stalled write.
const STALL_RETRY_INTERVAL: Duration = Duration::from_millis(2);

/// The database and its account of disk space. The engine, snapshots and the sync thread share it, and the last owner closes
/// it.
pub(super) struct RocksStore {
    db: DB,
    cache: Cache,
    /// Shared options for point reads. Creating them per read would add a tenth to its cost.
    pub(super) reads: ReadOptions,
    path: PathBuf,
    directory: PathBuf,
    /// The length in the mark file, if the file has been written since the open.
    manifest: Mutex<Option<manifest::Length>>,
    /// Set once and never cleared: see [`Error::Poisoned`].
    poison: OnceLock<Error>,
    pub(super) account: SpaceAccount,
    pub(super) governor: Governor,
    /// Held during a series of compaction steps, so that only one step borrows space.
    pub(super) descent: Mutex<()>,
    /// The target size of a table.
    pub(super) table_bytes: u64,
    /// The bytes that flushes may have to write before writes are stalled.
    memtables_bytes: u64,
    /// The number of background errors after which a write has already succeeded.
    errors_recovered: AtomicU64,
    /// Whether RocksDB rejects all writes after a failure for lack of space; see `resume`.
    blocked: AtomicBool,
    /// The free space that RocksDB waits for before it resumes: the size of the largest memtable at the open.
    resume_bytes: u64,
    pub(super) corruption: CorruptionRecord,
    pub(super) blobs: BlobSettings,
    pub(super) live_keys: LiveKeyIndex,
}

/// The mode in which RocksDB opens a database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OpenMode {
    ReadWrite,
    ReadOnly,
}

impl RocksStore {
    pub(super) fn open(path: &Path, options: &Options) -> Result<Self> {
        Self::open_for(OpenMode::ReadWrite, path, options)
    }

    pub(super) fn open_for(mode: OpenMode, path: &Path, options: &Options) -> Result<Self> {
        let is_new = format::prepare(path)?;
        let (free, total) = file_system(path)?;
        let options = &options.fitted(total);
        let account = SpaceAccount::new(path, options.reserve_bytes);
        let used = if is_new { 0 } else { total - free.min(total) };
        let (governor, limits) = Governor::new(options, account.balance(), used);
        super::threads::start_background_pools(options.background_jobs);
        let cache = options.cache();
        let mut database = options.database();
        #[cfg(test)]
        database.enable_statistics();
        database.set_max_total_wal_size(limits.wal_bytes_max);
        database.set_write_buffer_manager(&governor.memtables);
        native::remove_compaction_buffer(&mut database).map_err(failure)?;
        database.create_if_missing(is_new);
        database.create_missing_column_families(is_new);
        let families = [
            limits.family(DEFAULT, Space::Log, options.log(&cache, total)),
            limits.family(LOG, Space::Log, options.log(&cache, total)),
            limits.family(STATE, Space::State, options.state(&cache)),
        ];
        let directory = format::database(path);
        if !is_new {
            manifest::check(path, &directory)?;
        }
        wal::repair(&directory)?;
        let db = match mode {
            OpenMode::ReadWrite => DB::open_cf_descriptors(&database, &directory, families),
            OpenMode::ReadOnly => {
                DB::open_cf_descriptors_read_only(&database, &directory, families, false)
            }
        };
        let db = db.map_err(failure)?;
        let store = Self {
            db,
            cache,
            reads: ReadOptions::default(),
            poison: OnceLock::new(),
            account,
            governor,
            descent: Mutex::default(),
            table_bytes: options.table_bytes,
            memtables_bytes: MEMTABLES_MAX * options.write_buffer_bytes as u64,
            errors_recovered: AtomicU64::new(0),
            blocked: AtomicBool::new(false),
            resume_bytes: limits.memtable_bytes(Space::Log),
            corruption: CorruptionRecord::open(path, &directory)?,
            blobs: BlobSettings::default(),
            live_keys: LiveKeyIndex::default(),
            path: path.to_owned(),
            directory,
            manifest: Mutex::default(),
        };
        if mode == OpenMode::ReadOnly {
            // A missing blob file fails only the reads that need it.
            return Ok(store);
        }
        store.adjust_limits();
        store.check_blob_files()?;
        store.corruption.forget_missing_file();
        if is_new {
            store.must_be_empty()?;
            format::seal(path)?;
        }
        Ok(store)
    }

    pub(super) fn db(&self) -> &DB {
        &self.db
    }

    pub(super) fn family_name(space: Space) -> &'static str {
        match space {
            Space::Log => LOG,
            Space::State => STATE,
        }
    }

    pub(super) fn family(&self, space: Space) -> Result<&ColumnFamily> {
        let name = Self::family_name(space);
        // `open` creates both families and nothing drops them, so this never fails.
        self.db.cf_handle(name).ok_or(Error::Closed)
    }

    /// Checks that a database without a format file is empty, as after an interrupted first open. Any data means that
    /// the file was lost, and the format version is then unknown.
    fn must_be_empty(&self) -> Result<()> {
        for space in Space::ALL {
            let mut scan = self.db.raw_iterator_cf(self.family(space)?);
            scan.seek_to_first();
            scan.status().map_err(failure)?;
            if scan.valid() {
                return Err(Error::Format {
                    context: "the database has data but no format file".to_owned(),
                });
            }
        }
        Ok(())
    }

    pub(super) fn write(&self, batch: &WriteBatch) -> Result<()> {
        self.check_poison()?;
        self.admit(batch)?;
        self.keep_memtables_flushable(batch.size_bytes() as u64);
        let _indexed_write = self.live_keys.begin_write(batch);
        // A synced write would block RocksDB's write queue, and with it all other groups' applies, for an fsync.
        let mut options = WriteOptions::default();
        options.disable_wal(!batch.is_logged());
        let written = if self.account.free_bytes() < self.memtables_bytes {
            crate::run_in_place(|| self.write_or_refuse(batch, options))
        } else {
            stall::write(&self.db, options, || self.encode(batch))
        };
        written.map_err(|error| match self.write_failed(error) {
            // RocksDB resumes only after a lack of space. Any other I/O error fails all writes until the next open.
            error @ Error::Io { .. } if !self.is_blocked() => self.poison(error),
            error => error,
        })
    }

    fn admit(&self, batch: &WriteBatch) -> Result<()> {
        let state = self.measured_space();
        if state != SpaceState::Ok && !batch.is_essential() {
            return Err(self.no_space("free disk space is too low"));
        }
        if state == SpaceState::Full && self.account.endangers_wal(batch) {
            return Err(self.no_space("the disk is full"));
        }
        if batch.is_deferrable()
            && self.governor.pauses_compactions()
            && !self.account.admit_deferrable(batch)
        {
            return Err(self.no_space("earlier deletes must be compacted first"));
        }
        self.account.charge(batch);
        Ok(())
    }

    /// Flushes the memtables of a low disk before a large batch makes them exceed the room for a flush. Beyond that room,
    /// automatic flushes pause, and the log cannot be purged.
    fn keep_memtables_flushable(&self, batch_bytes: u64) {
        if batch_bytes < LARGE_BATCH_BYTES_MIN || !self.is_low() {
            return;
        }
        crate::run_in_place(|| {
            self.refresh_space();
            let balance = self.account.balance();
            if balance.unflushed_bytes + batch_bytes > balance.flush_room_bytes() {
                // The state comes first, because a purge depends on it.
                for space in [Space::State, Space::Log] {
                    // A failed flush also fails the write that follows, which reports the error.
                    _ = self.flush_if_it_fits(space);
                }
            }
        });
    }

    /// Converts an error of RocksDB, and records it if it is corruption.
    pub(super) fn failure(&self, error: rocksdb::Error) -> Error {
        self.corruption.observe(failure(error))
    }

    fn write_failed(&self, error: Error) -> Error {
        if error.is_no_space() && !self.blocked.swap(true, Relaxed) {
            tracing::warn!(%error, "storage rejects all writes until disk space is freed");
        }
        self.corruption.observe(error)
    }

    /// Tests whether RocksDB accepts writes. The test writes nothing.
    pub(super) fn probe(&self) -> Result<()> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        options.set_no_slowdown(true);
        let probed = self.db.write_opt(rocksdb::WriteBatch::default(), &options);
        probed.map_err(|error| self.write_failed(failure(error)))?;
        self.errors_recovered
            .store(self.background_errors(), Relaxed);
        if self.blocked.swap(false, Relaxed) {
            tracing::info!("storage accepts writes again");
        }
        Ok(())
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.blocked.load(Relaxed)
    }

    pub(super) fn has_room_to_resume(&self) -> bool {
        !self.is_low() && self.account.free_bytes() >= self.resume_bytes
    }

    /// Makes all later writes and syncs fail. Returns their error, which names the first cause.
    pub(super) fn poison(&self, cause: Error) -> Error {
        self.poison.get_or_init(|| Error::poisoned(cause)).clone()
    }

    /// Writes on a disk where the next flush may fail for lack of space. RocksDB would then stall the caller until
    /// space is freed, so this waits only while no flush has failed.
    fn write_or_refuse(&self, batch: &WriteBatch, mut options: WriteOptions) -> Result<()> {
        options.set_no_slowdown(true);
        loop {
            match self.db.write_opt(self.encode(batch)?, &options) {
                Ok(()) => {
                    self.errors_recovered
                        .store(self.background_errors(), Relaxed);
                    return Ok(());
                }
                Err(error) if error.kind() != ErrorKind::Incomplete => return Err(failure(error)),
                Err(_) if self.background_errors() > self.errors_recovered.load(Relaxed) => {
                    return Err(self.no_space("a flush has failed"));
                }
                // Real time is intentional: a flush is running on a real disk, and RocksDB has no call that waits for
                // the flush without also waiting for space.
                #[allow(clippy::disallowed_methods)]
                Err(_) => std::thread::sleep(STALL_RETRY_INTERVAL),
            }
        }
    }

    pub(super) fn no_space(&self, why: &str) -> Error {
        let balance = self.account.balance();
        Error::NoSpace {
            context: format!(
                "{why}: {} bytes free, {} kept in reserve",
                balance.free_bytes, balance.reserve_bytes
            ),
        }
    }

    pub(super) fn background_errors(&self) -> u64 {
        let number = self.db.property_int_value(properties::BACKGROUND_ERRORS);
        number.ok().flatten().unwrap_or(0)
    }

    fn encode(&self, batch: &WriteBatch) -> Result<rocksdb::WriteBatch> {
        let mut writes = rocksdb::WriteBatch::with_capacity_bytes(
            // The record header, plus a tag, a column family and two lengths per operation.
            batch.size_bytes() + 16 * batch.len() + 16,
        );
        let (log, state) = (self.family(Space::Log)?, self.family(Space::State)?);
        let family = |space: &Space| match space {
            Space::Log => log,
            Space::State => state,
        };
        for op in batch.ops() {
            match op {
                Op::Put { space, key, value } => writes.put_cf(&family(space), key, value),
                Op::Delete { space, key } => writes.delete_cf(&family(space), key),
                // RocksDB rejects an inverted range, which this engine treats as empty.
                Op::DeleteRange { start, end, .. } if start >= end => {}
                Op::DeleteRange { space, start, end } => {
                    writes.delete_range_cf(&family(space), start, end);
                }
            }
        }
        Ok(writes)
    }

    /// Writes out and syncs the WAL. This is the only place that makes logged data durable.
    ///
    /// RocksDB preserves the order of log and state: it flushes a memtable only after syncing the WAL files that hold
    /// its writes, for both column families.
    pub(super) fn sync(&self) -> Result<()> {
        self.check_poison()?;
        let synced = self.db.flush_wal(true);
        synced.map_err(|error| self.poison(failure(error)))
    }

    /// Flushes a space's memtables to tables and waits until they are durable.
    pub(super) fn flush(&self, space: Space) -> Result<()> {
        match self.flush_if_it_fits(space)? {
            true => Ok(()),
            false => Err(self.no_space("the flush does not fit")),
        }
    }

    /// Like `flush`, but returns whether the flush fits.
    pub(super) fn flush_if_it_fits(&self, space: Space) -> Result<bool> {
        self.apply_blob_request();
        // Writes that the WAL has lost in a failed sync must not reach a table.
        self.check_poison()?;
        self.refresh_space();
        if self.unflushed_bytes(space) > self.account.balance().flush_room_bytes() {
            self.account.count_deferral();
            return Ok(false);
        }
        let flushed = self.db.flush_cf(self.family(space)?);
        flushed.map_err(|error| self.write_failed(failure(error)))?;
        Ok(true)
    }

    /// Returns the value in the tables. Before the first unlogged write, memtables are read too, because all their data
    /// is logged.
    pub(super) fn flushed(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Persisted);
        self.owned(
            self.db
                .get_pinned_cf_opt(self.family(space)?, key, &options),
        )
    }

    /// Records the length of the manifest. On failure, the previous mark remains valid.
    pub(super) fn note_manifest(&self) {
        // No code that can panic runs under this lock.
        let mut known = self.manifest.lock().unwrap_or_else(PoisonError::into_inner);
        if let Err(error) = manifest::note(&self.path, &self.directory, &mut known) {
            BackgroundTask::Storage.failed(format_args!(
                "failed to record the length of the manifest: {error}"
            ));
        }
    }

    fn check_poison(&self) -> Result<()> {
        self.poison.get().cloned().map_or(Ok(()), Err)
    }

    /// Whether the engine must be reopened.
    pub(super) fn is_poisoned(&self) -> bool {
        self.poison.get().is_some()
    }

    pub(super) fn space(&self) -> SpaceState {
        match self.is_blocked() {
            true => SpaceState::Full,
            false => self.measured_space(),
        }
    }

    fn measured_space(&self) -> SpaceState {
        if self.account.is_stale() {
            self.refresh_space();
        }
        self.account.state()
    }

    pub(super) fn is_low(&self) -> bool {
        self.account.state() != SpaceState::Ok
    }

    /// The smallest amount of dead data that justifies forced work: 8 MiB by default, and less on a small disk.
    pub(super) fn reclaim_bytes_min(&self) -> u64 {
        self.table_bytes / 2
    }

    /// Compacts the tables between two keys, beside RocksDB's own compactions. `last_level` forces a rewrite of that level.
    pub(super) fn compact(
        &self,
        space: Space,
        (first, last): (&[u8], Option<&[u8]>),
        last_level: Option<BottommostLevelCompaction>,
    ) -> Result<()> {
        let (family, mut options) = (self.family(space)?, CompactOptions::default());
        options.set_exclusive_manual_compaction(false);
        if let Some(last_level) = last_level {
            options.set_bottommost_level_compaction(last_level);
        }
        let errors = self.background_errors();
        self.db
            .compact_range_cf_opt(family, Some(first), last, &options);
        // RocksDB's C API discards the result of a compaction.
        self.check_background_errors(errors)
    }

    /// Compacts tables, with those that they overlap down to `level`, into tables of about `table_bytes`. Returns `false` if
    /// RocksDB refuses that, which it does only after a compaction has run out of space.
    pub(super) fn compact_tables(
        &self,
        space: Space,
        names: &[String],
        level: usize,
        table_bytes: u64,
    ) -> Result<bool> {
        let (family, names) = (self.family(space)?, names.iter().map(String::as_str));
        let Err(message) = native::compact_files((&self.db, family), names, level, table_bytes)
        else {
            return Ok(true);
        };
        let kind = match message.split(':').next() {
            Some("Compaction too large") => return Ok(false),
            Some("Corruption") => ErrorKind::Corruption,
            Some("Shutdown in progress") => ErrorKind::ShutdownInProgress,
            _ => ErrorKind::IOError,
        };
        Err(self.corruption.observe(classify(kind, message)))
    }

    pub(super) fn levels(&self, space: Space) -> Result<Levels> {
        let files = self.db.live_files().map_err(failure)?;
        Ok(Levels::new(&files, Self::family_name(space)))
    }

    /// Changes options of a space. Blocks while RocksDB writes its options file.
    pub(super) fn set_options(&self, space: Space, options: &[(&str, &str)]) -> Result<()> {
        let family = self.family(space)?;
        self.db.set_options_cf(family, options).map_err(failure)
    }

    /// Fails if the number of background errors has risen above `before`.
    pub(super) fn check_background_errors(&self, before: u64) -> Result<()> {
        if self.background_errors() == before {
            return Ok(());
        }
        self.probe()?;
        let context = "a flush or a compaction has failed".to_owned();
        Err(Error::Io { context })
    }

    /// A numeric property of a space; zero if RocksDB does not report it.
    pub(super) fn number(&self, space: Space, property: &CStr) -> u64 {
        self.family(space)
            .ok()
            .and_then(|cf| self.db.property_int_value_cf(cf, property).ok().flatten())
            .unwrap_or(0)
    }

    /// The sequence number of the oldest open snapshot; zero if there is none.
    pub(super) fn oldest_snapshot(&self) -> u64 {
        self.number(Space::State, c"rocksdb.oldest-snapshot-sequence")
    }

    fn unflushed_bytes(&self, space: Space) -> u64 {
        self.number(space, properties::CUR_SIZE_ALL_MEM_TABLES.as_c_str())
    }

    pub(super) fn refresh_space(&self) {
        let unflushed = Space::ALL.map(|space| self.unflushed_bytes(space));
        self.account.refresh(unflushed.iter().sum());
    }

    /// Lists the WAL files, which may block.
    pub(super) fn wal_bytes(&self) -> u64 {
        wal::size_bytes(&self.directory)
    }

    pub(super) fn stats(&self, stats: &mut Stats) {
        let level0 = properties::num_files_at_level(0);
        stats.level0_files = self.number(Space::State, level0.as_c_str());
        for space in Space::ALL {
            let number = |property: &CStr| self.number(space, property);
            stats.memtable_bytes += number(properties::CUR_SIZE_ALL_MEM_TABLES.as_c_str());
            stats.pending_compaction_bytes +=
                number(properties::ESTIMATE_PENDING_COMPACTION_BYTES.as_c_str());
            stats.table_readers_bytes += number(properties::ESTIMATE_TABLE_READERS_MEM.as_c_str());
            stats.disk_bytes += number(properties::TOTAL_SST_FILES_SIZE.as_c_str());
            // These properties are database-wide, whichever family is queried.
            stats.background_jobs = number(properties::NUM_RUNNING_FLUSHES.as_c_str())
                + number(properties::NUM_RUNNING_COMPACTIONS.as_c_str());
            stats.snapshots = number(properties::NUM_SNAPSHOTS.as_c_str());
            stats.writes_stopped = number(properties::IS_WRITE_STOPPED.as_c_str()) > 0;
            stats.delayed_write_bytes = number(properties::ACTUAL_DELAYED_WRITE_RATE.as_c_str());
        }
        stats.background_errors = self.background_errors();
        stats.blob_bytes = self
            .blob_file_bytes()
            .saturating_sub(self.blob_garbage_bytes());
        stats.disk_bytes += self.blob_disk_bytes();
        stats.block_cache_bytes = self.cache.get_usage() as u64;
        stats.live_key_index_bytes = self.live_keys.memory_bytes() as u64;
        self.account.stats(stats);
        self.governor.stats(stats);
        stats.poisoned = self.poison.get().cloned();
        stats.low_space = self.space() != SpaceState::Ok;
        stats.corruption = self.corruption.known();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_after_a_failed_flush_poisons_the_store() {
        let directory = tempfile::tempdir().expect("directory");
        let store = RocksStore::open(directory.path(), &Options::default()).expect("open");
        let mut batch = WriteBatch::new();
        batch.put(Space::State, vec![1], vec![1]);
        store.write(&batch).expect("write");
        for number in 1..100 {
            let table = store.directory.join(format!("{number:06}.sst"));
            std::fs::create_dir(table).expect("a directory in place of the table");
        }
        store.flush(Space::State).expect_err("flush");
        let error = store.write(&batch).expect_err("write");
        assert!(error.needs_reopen() && store.is_poisoned(), "{error}");
    }
}
