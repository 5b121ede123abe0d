//! The options of the RocksDB engine, and their translation to RocksDB's options.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, LogLevel,
    LruCacheOptions,
};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// The reserve is at most this fraction of the file system.
const RESERVE_DIVISOR: u64 = 4;

/// The options of a [`RocksEngine`](super::RocksEngine). With the defaults, an idle node uses far less than 100 MiB,
/// and a busy one about `block_cache_bytes` plus `write_buffers_bytes`. The limits of the memtables and of the WAL shrink
/// as the free disk space falls.
#[derive(Clone, Debug)]
pub struct Options {
    /// The size of the block cache, which includes indexes and filters.
    pub block_cache_bytes: usize,
    /// The size at which a memtable is flushed.
    pub write_buffer_bytes: usize,
    /// The memory limit for all memtables of both spaces. Above it, the oldest is flushed early.
    pub write_buffers_bytes: usize,
    /// The WAL size at which the memtables that pin it are flushed. It bounds the startup time.
    pub wal_bytes_max: u64,
    /// The maximum number of files kept open for reading. Reopening a table slows down reads, especially after range
    /// deletions, which are looked up in every table. With much data, set this as high as the process allows.
    pub open_files_max: i32,
    /// The number of threads for flushes and compactions.
    pub background_jobs: i32,
    /// The target size of a table file.
    pub table_bytes: u64,
    /// The size of the first level below level 0. Each further level is ten times larger.
    pub level_bytes: u64,
    /// The free space reserved for essential writes and compaction. It is capped at a quarter of the file system, so
    /// that small disks remain usable. Zero disables the guard.
    pub reserve_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            block_cache_bytes: 32 * MIB,
            write_buffer_bytes: 32 * MIB,
            write_buffers_bytes: 64 * MIB,
            wal_bytes_max: 128 * MIB as u64,
            open_files_max: 512,
            background_jobs: 2,
            table_bytes: 16 * MIB as u64,
            level_bytes: 64 * MIB as u64,
            reserve_bytes: 64 * MIB as u64,
        }
    }
}

/// The table format version. From version 6, checksums also detect misplaced blocks.
const TABLE_FORMAT: i32 = 7;
/// The minimum size of a cache shard, which fits a maximum-size value with its block, and a table's filter, many times
/// over.
const CACHE_PART_BYTES: usize = 8 * MIB;
/// The maximum number of cache shard bits, which is also RocksDB's own limit for its default.
const CACHE_PART_BITS_MAX: u32 = 6;

/// RocksDB starts a new manifest at this size, or at six times the initial size of the current one if that is larger.
const MANIFEST_BYTES: usize = MIB;

/// The largest write call of a flush or a compaction. A larger call needs contiguous free pages for the page cache. In a
/// virtual machine, the host has often reclaimed those, and their faults take more CPU time than the write itself.
const FILE_WRITE_BYTES_MAX: i64 = 64 << 10;

/// The smallest record in a blob file. Records with an inline value, which is below 1 KiB, stay in the tables.
const BLOB_BYTES_MIN: u64 = 1280;

/// RocksDB compacts the log at this many tables in level 0, or at `level_bytes`, times a factor.
const LOG_TABLES: u64 = 4;
/// The maximum of that factor.
const LOG_FACTOR_MAX: u64 = 6;
/// The factor grows only while level 0 of the log stays within this fraction of the file system.
const LOG_DISK_DIVISOR: u64 = 32;

/// The smallest useful size of a table or a level.
const TABLE_BYTES_MIN: u64 = 64 * KIB as u64;

impl Options {
    /// Limits the reserve, a table and the base level to fractions of a file system of `total` bytes. A table then takes at
    /// most a quarter of the default reserve, so that a compaction step fits into that reserve.
    pub(super) fn fitted(&self, total: u64) -> Options {
        let part = |divisor: u64| (total / divisor).max(TABLE_BYTES_MIN);
        Options {
            table_bytes: self.table_bytes.min(part(64)),
            level_bytes: self.level_bytes.min(part(16)),
            reserve_bytes: self.reserve_bytes.min(total / RESERVE_DIVISOR),
            ..self.clone()
        }
    }

    /// The largest target size of the log's base level.
    pub(super) fn log_level_bytes_max(&self) -> u64 {
        LOG_FACTOR_MAX * self.level_bytes
    }

    /// Creates the block cache. Each shard has its own lock, and entries larger than a shard are not cached.
    pub(super) fn cache(&self) -> Cache {
        let parts = (self.block_cache_bytes / CACHE_PART_BYTES).max(1);
        let mut options = LruCacheOptions::default();
        options.set_capacity(self.block_cache_bytes);
        options.set_num_shard_bits(parts.ilog2().min(CACHE_PART_BITS_MAX) as i32);
        Cache::new_lru_cache_opts(&options)
    }

    /// Returns options with the settings for which the binding has no setter.
    fn without_setters() -> rocksdb::Options {
        let settings = [
            // Each WAL file records the end of its predecessor. If the predecessor loses its unsynced tail, the newer
            // file is not replayed over the gap.
            "track_and_verify_wals=true",
            // A flush waits for its previous writeback. Otherwise it can queue a whole file ahead of a WAL fsync.
            "strict_bytes_per_sync=true",
            // RocksDB would reserve a memtable's size for each WAL file, 4 MiB for the manifest and a table's size for each
            // output. On ext4, even a failed reservation keeps the blocks that it has obtained.
            "allow_fallocate=false",
            // This is the default, which the rate limiter would replace with its own rate.
            "delayed_write_rate=16M",
        ];
        let options = rocksdb::Options::default().get_options_from_string(settings.join(";"));
        options.expect("RocksDB supports these options")
    }

    /// Returns the database-wide options, without those that follow the free space.
    pub(super) fn database(&self) -> rocksdb::Options {
        let mut db = Self::without_setters();
        db.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        // The manifest records which WAL files must exist, and the length of each when the next was started. Otherwise
        // a missing file, or one truncated at a record boundary, would leave a gap, and the next file would still be
        // replayed.
        db.set_track_and_verify_wals_in_manifest(true);
        db.set_max_manifest_file_size(MANIFEST_BYTES);
        // Corruption must not be hidden: RocksDB checks the files against the manifest on open, and stops writing when
        // it finds corruption. It verifies block checksums on every read regardless.
        db.set_paranoid_checks(true);
        // Writes only fill a buffer, which the sync thread writes and syncs (see `syncer`).
        db.set_manual_wal_flush(true);
        db.set_max_open_files(self.open_files_max);
        db.set_max_background_jobs(self.background_jobs);
        // SST files are synced incrementally, so that a flush does not delay a WAL fsync.
        db.set_bytes_per_sync(MIB as u64);
        // The limiter admits one piece per microsecond, so it only divides the writes. A smaller file buffer would also
        // apply to the WAL, which must be written by the sync thread.
        db.set_ratelimiter(FILE_WRITE_BYTES_MAX * 1_000_000, 1, 10);
        db.set_stats_dump_period_sec(0);
        db.set_stats_persist_period_sec(0);
        db.set_skip_stats_update_on_db_open(true);
        db.set_log_level(LogLevel::Warn);
        db.set_max_log_file_size(MIB);
        db.set_keep_log_file_num(4);
        db
    }

    /// Returns the options of the Raft log column family. Entries are written once in order, read at most once, and
    /// deleted in ranges. There is no Bloom filter, because every lookup is for an existing entry.
    ///
    /// Many entries never reach a table, because a flush omits entries deleted while the memtable was filling; this
    /// family therefore has larger memtables. Flushed entries are deleted soon, so they are not compressed. Every
    /// compaction rewrites all entries that the logs retain, so it waits until most tables are obsolete, as far as a
    /// file system of `total` bytes allows.
    pub(super) fn log(&self, cache: &Cache, total: u64) -> rocksdb::Options {
        let mut cf = self.family();
        let mut table = Self::table(cache);
        table.set_block_size(32 * KIB);
        cf.set_block_based_table_factory(&table);
        // Merging two memtables per flush would act like a larger memtable, but an awaited flush might then never start.
        cf.set_max_write_buffer_number(2);
        let factor = (total / LOG_DISK_DIVISOR / self.level_bytes).clamp(1, LOG_FACTOR_MAX);
        let tables = (LOG_TABLES * factor.max(2)) as i32;
        cf.set_max_bytes_for_level_base(factor * self.level_bytes);
        cf.set_level_zero_file_num_compaction_trigger(tables);
        // These limits grow with the trigger, from the defaults of 20 and 36.
        cf.set_level_zero_slowdown_writes_trigger(tables * 5 / 2);
        cf.set_level_zero_stop_writes_trigger(tables * 9 / 2);
        cf.set_compression_type(DBCompressionType::None);
        cf
    }

    /// Returns the options of the state column family. It serves random point reads, many for missing keys (request
    /// ids, locks), so it has a whole-key Bloom filter.
    pub(super) fn state(&self, cache: &Cache) -> rocksdb::Options {
        let mut cf = self.family();
        let mut table = Self::table(cache);
        table.set_block_size(8 * KIB);
        table.set_bloom_filter(10.0, false);
        table.set_whole_key_filtering(true);
        cf.set_block_based_table_factory(&table);
        cf.set_max_write_buffer_number(3);
        // These settings take effect when blob files are enabled; see `blobs`.
        cf.set_min_blob_size(BLOB_BYTES_MIN);
        cf.set_blob_file_size(2 * self.table_bytes);
        // Large values are compressed before they reach the log.
        cf.set_blob_compression_type(DBCompressionType::None);
        cf
    }

    /// The options that both column families share.
    fn family(&self) -> rocksdb::Options {
        // An insert starts its search at the previous key with the same storage ID and kind. Batches are sorted, and most
        // kinds grow only at their end.
        let hint = "memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.5";
        let cf = rocksdb::Options::default().get_options_from_string(hint);
        let mut cf = cf.expect("RocksDB supports this option");
        cf.set_compression_type(DBCompressionType::Lz4);
        cf.set_target_file_size_base(self.table_bytes);
        cf.set_max_bytes_for_level_base(self.level_bytes);
        cf
    }

    /// Returns the table options of both column families. They use the newest format, whose checksums also cover a
    /// block's offset; tables of older formats remain readable. Indexes and filters are kept in the block cache, which
    /// bounds memory as the data grows.
    fn table(cache: &Cache) -> BlockBasedOptions {
        let mut table = BlockBasedOptions::default();
        table.set_format_version(TABLE_FORMAT);
        table.set_block_cache(cache);
        table.set_index_type(BlockBasedIndexType::BinarySearch);
        table.set_cache_index_and_filter_blocks(true);
        table.set_pin_l0_filter_and_index_blocks_in_cache(true);
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rocksdb::DB;
    use std::fs;

    #[test]
    fn the_reserve_and_the_tables_are_limited_by_the_disk_size() {
        let small = Options::default().fitted(32 * MIB as u64);
        assert_eq!(small.reserve_bytes, 8 * MIB as u64);
        assert_eq!(small.table_bytes, 512 * KIB as u64);
        assert_eq!(small.level_bytes, 2 * MIB as u64);
        let all = Options::default();
        let large = all.fitted(1 << 30);
        assert_eq!(format!("{large:?}"), format!("{all:?}"));
        let none = Options {
            reserve_bytes: 0,
            ..Options::default()
        };
        assert_eq!(none.fitted(0).reserve_bytes, 0);
    }

    /// Returns the number of flushes of half of `level_bytes` after which the log is due for a compaction.
    fn flushes_until_log_compaction(total: u64) -> usize {
        let options = Options {
            level_bytes: 128 * KIB as u64,
            ..Options::default()
        };
        let mut log = options.log(&options.cache(), total);
        log.create_if_missing(true);
        log.set_disable_auto_compactions(true);
        let directory = tempfile::tempdir().expect("directory");
        let db = DB::open(&log, directory.path()).expect("open");
        let is_due = |number: &usize| {
            db.put(number.to_be_bytes(), vec![7; 64 * KIB])
                .expect("put");
            db.flush().expect("flush");
            let pending = db.property_int_value(rocksdb::properties::COMPACTION_PENDING);
            pending.expect("a number") == Some(1)
        };
        (1..100).find(is_due).expect("a compaction is due")
    }

    #[test]
    fn the_log_is_compacted_less_often_on_a_large_disk() {
        assert_eq!(flushes_until_log_compaction(4 * MIB as u64), 2);
        assert_eq!(flushes_until_log_compaction(1 << 40), 12);
    }

    /// Returns the bytes and the number of this thread's write calls.
    fn thread_writes() -> [i64; 2] {
        let text = fs::read_to_string("/proc/thread-self/io").expect("I/O accounting");
        ["wchar: ", "syscw: "].map(|name| {
            let value = text.lines().find_map(|line| line.strip_prefix(name));
            value.expect(name).parse().expect("a number")
        })
    }

    #[test]
    fn tables_are_written_in_small_pieces_and_stalls_keep_their_rate() {
        let mut options = Options::default().database();
        options.create_if_missing(true);
        let directory = tempfile::tempdir().expect("directory");
        let db = DB::open_cf(&options, directory.path(), ["default"]).expect("open");
        let uncompressed = [("compression", "kNoCompression")];
        db.set_options(&uncompressed).expect("a valid option");
        db.put("key", vec![7; 4 * MIB]).expect("put");
        db.flush().expect("flush");
        let tables = db.live_files().expect("list");
        let names = tables.iter().map(|table| table.name.as_str());
        let family = db.cf_handle("default").expect("the default family");
        let before = thread_writes();
        super::super::native::compact_files((&db, family), names, 1, u64::MAX).expect("compact");
        let after = thread_writes();
        let (bytes, calls) = (after[0] - before[0], after[1] - before[1]);
        assert!(bytes >= 4 * MIB as i64, "{bytes}");
        assert!(bytes <= calls * FILE_WRITE_BYTES_MAX, "{calls} calls");

        let files = fs::read_dir(directory.path()).expect("list").flatten();
        let mut texts = files.filter_map(|file| fs::read_to_string(file.path()).ok());
        assert!(texts.any(|text| text.contains("delayed_write_rate=16777216\n")));
    }

    /// Returns the end offset of batch `number` in a WAL file. Each fragment has a header with its length and type,
    /// followed by the data, and a batch may span several fragments.
    fn end_of_batch(log: &[u8], number: usize) -> usize {
        const BLOCK: usize = 32 * KIB;
        const LAST_PARTS: [u8; 2] = [1, 4];
        let (mut at, mut ended) = (0, 0);
        while ended < number {
            if BLOCK - at % BLOCK < 7 {
                at = at.next_multiple_of(BLOCK);
            }
            ended += usize::from(LAST_PARTS.contains(&log[at + 6]));
            at += 7 + usize::from(u16::from_le_bytes([log[at + 4], log[at + 5]]));
        }
        at
    }

    /// Simulates a power loss between a WAL switch and the next sync, in which the new file's pages reached the disk
    /// first.
    #[test]
    fn newer_wal_is_not_replayed_after_a_gap_in_an_older_one() {
        let directory = tempfile::tempdir().expect("directory");
        let (path, copy) = (directory.path().join("db"), directory.path().join("copy"));
        let mut options = Options::default().database();
        options.create_if_missing(true);
        options.set_write_buffer_size(4 * MIB);
        // A flush would sync the older WAL file.
        options.set_max_write_buffer_number(9);
        options.set_min_write_buffer_number_to_merge(8);
        let db = DB::open(&options, &path).expect("open");
        // Enough data to switch to a second memtable and then overflow RocksDB's WAL buffer.
        let written = 6 * MIB / (16 * KIB);
        for number in 0..written {
            db.put(number.to_be_bytes(), vec![7; 16 * KIB])
                .expect("put");
        }
        fs::create_dir(&copy).expect("create");
        let mut logs = Vec::new();
        for entry in fs::read_dir(&path).expect("list") {
            let entry = entry.expect("entry");
            let to = copy.join(entry.file_name());
            fs::copy(entry.path(), &to).expect("copy");
            logs.extend(to.extension().is_some_and(|end| end == "log").then_some(to));
        }
        logs.sort();
        let [older, newer] = &logs[..] else {
            panic!("{logs:?}")
        };
        assert!(
            fs::metadata(newer)
                .expect("the newer WAL file exists")
                .len()
                > 0
        );
        let whole = fs::read(older).expect("read");
        fs::write(older, &whole[..end_of_batch(&whole, 9)]).expect("write");

        let db = DB::open(&options, &copy).expect("open");
        let has = |number: &usize| db.get(number.to_be_bytes()).expect("get").is_some();
        let found: Vec<usize> = (0..written).filter(has).collect();
        assert_eq!(found, (0..9).collect::<Vec<_>>());
    }
}
