//! Settings of the RocksDB engine, and how they become RocksDB's own.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, LogLevel,
    LruCacheOptions, WriteBufferManager,
};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// The reserve is at most this fraction of the file system.
const RESERVE_DIVISOR: u64 = 4;

/// Settings of a [`RocksEngine`](super::RocksEngine). The defaults keep an idle node far below
/// 100 MiB and a busy one near `block_cache_bytes` plus `write_buffers_bytes`.
#[derive(Clone, Debug)]
pub struct Options {
    /// Memory for blocks read from disk, indexes and filters included.
    pub block_cache_bytes: usize,
    /// Size at which one memtable is flushed to a file.
    pub write_buffer_bytes: usize,
    /// Memory for all memtables of both spaces; past it the oldest is flushed early.
    pub write_buffers_bytes: usize,
    /// Size of the write-ahead log at which the memtables that hold it back are flushed. Bounds
    /// the time a start takes.
    pub wal_bytes_max: u64,
    /// Open files kept for reading. A table that has to be opened anew slows a read down, most where ranges were deleted: that
    /// is looked up in every table. So: as many as the process can spare, if there is much data.
    pub open_files_max: i32,
    /// Threads for flush and compaction.
    pub background_jobs: i32,
    /// Size of one table file.
    pub table_bytes: u64,
    /// Size of the first level below the files that flushes make; each further one is ten times it.
    pub level_bytes: u64,
    /// Bytes that one compaction rewrites, if it can be so few; none: RocksDB's own choice.
    pub compaction_bytes_max: Option<u64>,
    /// Free space kept for essential writes and for compaction. It counts for at most a quarter of
    /// the file system, so that a small one is of use too. Zero turns the guard off.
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
            compaction_bytes_max: None,
            reserve_bytes: 64 * MIB as u64,
        }
    }
}

/// From 6 on a block that lies in the wrong place is found out.
const TABLE_FORMAT: i32 = 7;
/// A part of the cache holds a value of the largest size with its block, and the filter of a table, many times over.
const CACHE_PART_BYTES: usize = 8 * MIB;
/// RocksDB has no more parts than this by itself.
const CACHE_PART_BITS_MAX: u32 = 6;

/// The smallest record in a blob file. Records with an inline value, which is below 1 KiB, stay in the tables.
const BLOB_BYTES_MIN: u64 = 1280;

/// On a smaller one all sizes are cut.
const SMALL_DISK_BYTES: u64 = 1 << 30;
/// Smaller buffers than this serve nobody.
const BUFFER_BYTES_MIN: u64 = 64 * KIB as u64;

impl Options {
    /// The same for a file system of `total` bytes. What waits to be flushed or compacted must find
    /// room in the reserve, also at the next open; so on a small disk less may wait. From 1 GiB on
    /// the defaults stay as they are.
    pub(super) fn fitted(&self, total: u64) -> Options {
        let part = |divisor: u64| (total / divisor).max(BUFFER_BYTES_MIN);
        let buffer = |bytes: usize, divisor| {
            usize::try_from(part(divisor)).map_or(bytes, |part| part.min(bytes))
        };
        Options {
            write_buffer_bytes: buffer(self.write_buffer_bytes, 32),
            write_buffers_bytes: buffer(self.write_buffers_bytes, 16),
            wal_bytes_max: self.wal_bytes_max.min(part(8)),
            table_bytes: self.table_bytes.min(part(64)),
            level_bytes: self.level_bytes.min(part(16)),
            compaction_bytes_max: match total < SMALL_DISK_BYTES {
                true => Some(part(16)),
                false => self.compaction_bytes_max,
            },
            reserve_bytes: self.reserve_bytes.min(total / RESERVE_DIVISOR),
            ..self.clone()
        }
    }

    /// The cache for blocks. It is cut into parts, each with a lock of its own; what is larger than a part isn't kept.
    pub(super) fn cache(&self) -> Cache {
        let parts = (self.block_cache_bytes / CACHE_PART_BYTES).max(1);
        let mut options = LruCacheOptions::default();
        options.set_capacity(self.block_cache_bytes);
        options.set_num_shard_bits(parts.ilog2().min(CACHE_PART_BITS_MAX) as i32);
        Cache::new_lru_cache_opts(&options)
    }

    /// Each write-ahead log begins with what the one before it had last. If that one has lost its end, though none was
    /// told of it as synced, the newer one isn't replayed behind the hole. The binding has no call for this option.
    fn that_link_logs() -> rocksdb::Options {
        let linked =
            rocksdb::Options::default().get_options_from_string("track_and_verify_wals=true");
        linked.expect("RocksDB knows this option")
    }

    /// Database-wide options.
    pub(super) fn database(&self) -> rocksdb::Options {
        let mut db = Self::that_link_logs();
        db.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        // The manifest says which write-ahead logs there must be, and how long each was when the next one was
        // begun. Else one that is gone or cut at a record leaves a hole: the next one is replayed all the same.
        db.set_track_and_verify_wals_in_manifest(true);
        // Reads must not hide damage: RocksDB checks the files against their manifest on open, and stops writing when it
        // finds some. It checks each block against its checksum on read in any case.
        db.set_paranoid_checks(true);
        // Writes only fill a buffer; the sync thread writes and syncs it (see `syncer`).
        db.set_manual_wal_flush(true);
        db.set_max_total_wal_size(self.wal_bytes_max);
        db.set_write_buffer_manager(&WriteBufferManager::new_write_buffer_manager(
            self.write_buffers_bytes,
            false,
        ));
        db.set_max_open_files(self.open_files_max);
        db.set_max_background_jobs(self.background_jobs);
        // SST files reach the disk in small steps, so that a flush doesn't delay an fsync.
        db.set_bytes_per_sync(MIB as u64);
        db.set_stats_dump_period_sec(0);
        db.set_stats_persist_period_sec(0);
        db.set_skip_stats_update_on_db_open(true);
        db.set_log_level(LogLevel::Warn);
        db.set_max_log_file_size(MIB);
        db.set_keep_log_file_num(4);
        db
    }

    /// Options of the column family for Raft logs: entries are written once in order, read once or never, and dropped in
    /// ranges. No filter: every lookup is for an entry that exists.
    ///
    /// Many of them never get into a table: a memtable is flushed without what was deleted while it was filled, so it is
    /// larger than others. What does get there is deleted soon, so it isn't compressed, and it waits until a compaction finds
    /// many files whose entries are gone.
    pub(super) fn log(&self, cache: &Cache) -> rocksdb::Options {
        let mut cf = self.family();
        let mut table = Self::table(cache);
        table.set_block_size(32 * KIB);
        cf.set_block_based_table_factory(&table);
        // Two that are flushed at once would do the same, but then a flush that somebody waits for may never begin.
        cf.set_write_buffer_size(2 * self.write_buffer_bytes);
        cf.set_max_write_buffer_number(2);
        cf.set_level_zero_file_num_compaction_trigger(8);
        cf.set_compression_type(DBCompressionType::None);
        cf
    }

    /// Options of the column family for state: point reads all over, many of keys that don't
    /// exist (request ids, locks), hence a filter over whole keys.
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
        cf.set_blob_compression_type(DBCompressionType::Lz4);
        cf
    }

    /// The options that both column families share.
    fn family(&self) -> rocksdb::Options {
        let mut cf = rocksdb::Options::default();
        cf.set_compression_type(DBCompressionType::Lz4);
        cf.set_write_buffer_size(self.write_buffer_bytes);
        cf.set_target_file_size_base(self.table_bytes);
        cf.set_max_bytes_for_level_base(self.level_bytes);
        if let Some(bytes) = self.compaction_bytes_max {
            cf.set_max_compaction_bytes(bytes);
        }
        cf
    }

    /// Table format of both column families: the newest, whose checksums also cover where a block stands. Tables of older
    /// formats are read as before. Indexes and filters live in the cache: that is what bounds memory when data grows.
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
    fn little_waits_on_a_small_disk() {
        let small = Options::default().fitted(32 * MIB as u64);
        assert_eq!(small.reserve_bytes, 8 * MIB as u64);
        assert_eq!(small.wal_bytes_max, 4 * MIB as u64);
        assert_eq!(small.write_buffers_bytes, 2 * MIB);
        assert_eq!(small.write_buffer_bytes, MIB);
        let all = Options::default();
        let large = all.fitted(1 << 30);
        assert_eq!(format!("{large:?}"), format!("{all:?}"));
        let none = Options {
            reserve_bytes: 0,
            ..Options::default()
        };
        assert_eq!(none.fitted(0).reserve_bytes, 0);
    }
    /// The end of the batch with this number in a write-ahead log: what stands there is a header with a length and a
    /// kind, and the data; a batch may have several such parts.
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

    /// Power fails between the change to a new log and the next sync, and the new log's pages were written first.
    #[test]
    fn a_newer_log_is_not_replayed_behind_what_an_older_one_has_lost() {
        let directory = tempfile::tempdir().expect("directory");
        let (path, copy) = (directory.path().join("db"), directory.path().join("copy"));
        let mut options = Options::default().database();
        options.create_if_missing(true);
        options.set_write_buffer_size(4 * MIB);
        // A flush would sync the older log.
        options.set_max_write_buffer_number(9);
        options.set_min_write_buffer_number_to_merge(8);
        let db = DB::open(&options, &path).expect("open");
        // Two memtables, and then more than RocksDB keeps in its buffer for the log.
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
        assert!(fs::metadata(newer).expect("it is there").len() > 0);
        let whole = fs::read(older).expect("read");
        fs::write(older, &whole[..end_of_batch(&whole, 9)]).expect("write");

        let db = DB::open(&options, &copy).expect("open");
        let has = |number: &usize| db.get(number.to_be_bytes()).expect("get").is_some();
        let found: Vec<usize> = (0..written).filter(has).collect();
        assert_eq!(found, (0..9).collect::<Vec<_>>());
    }
}
