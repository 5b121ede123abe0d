//! Full-disk tests with the default options, on an ext4 file system of 10 GiB that an unwritten file mostly occupies. Mounting
//! it requires privileges that not every machine grants; without them, the tests print a notice and pass.

use bytes::Bytes;
use caucus_engine::rocks::{Options, RocksEngine};
use caucus_engine::{Engine, Reader, Space, SpaceState, WriteBatch, keys};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::mount::{UnmountFlags, unmount};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{LazyLock, mpsc};
use std::time::Duration;
use tempfile::TempDir;

const MIB: u64 = 1 << 20;
const GROUPS: u64 = 3;
/// The bytes of the values in one batch.
const BATCH_BYTES: usize = 256 << 10;

struct Disk {
    directory: TempDir,
}

impl Disk {
    fn mount(free_mib: u64) -> Option<Disk> {
        let directory = tempfile::tempdir().expect("directory");
        let script = "PATH=$PATH:/usr/sbin; truncate -s 10G image; mkdir disk
            mkfs.ext4 -q -m 0 -N 8192 -J size=16 image; mount -o loop image disk";
        let mut command = Command::new("sh");
        let command = command.args(["-ec", script]).current_dir(directory.path());
        let output = command.output().expect("a shell");
        if !output.status.success() {
            // `print!` would be captured, and hidden when the test passes.
            let _ = writeln!(
                std::io::stderr(),
                "SKIPPED, a test of the engine: no loop device on this machine: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            );
            return None;
        }
        let disk = Disk { directory };
        disk.leave_free(free_mib);
        Some(disk)
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("disk")
    }

    fn free_bytes(&self) -> u64 {
        let disk = statvfs(self.path()).expect("statvfs");
        disk.f_bavail * disk.f_frsize
    }

    /// Resizes the file of another program.
    fn leave_free(&self, mib: u64) {
        let mut options = std::fs::OpenOptions::new();
        let options = options.create(true).append(true);
        let file = options.open(self.path().join("other")).expect("open");
        let bytes = file.metadata().expect("size").len() + self.free_bytes() - mib * MIB;
        fallocate(&file, FallocateFlags::empty(), 0, bytes).expect("allocate");
        file.set_len(bytes).expect("truncate");
        file.sync_all().expect("sync");
    }

    fn open(&self) -> RocksEngine {
        let options = Options {
            background_jobs: 4,
            ..Options::default()
        };
        let engine = RocksEngine::open(self.path().join("engine"), options).expect("open");
        engine.enable_blob_files();
        engine
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = unmount(self.path(), UnmountFlags::DETACH);
    }
}

/// Returns incompressible bytes that differ for each number.
fn value(number: u64, bytes: usize) -> Bytes {
    static POOL: LazyLock<Bytes> = LazyLock::new(|| {
        let word = |at: u64| xxhash_rust::xxh3::xxh3_64(&at.to_be_bytes()).to_be_bytes();
        (0..MIB / 4).flat_map(word).collect()
    });
    let start = (number * 104_729 % MIB) as usize;
    POOL.slice(start..start + bytes)
}

/// The key of a version. Successive versions belong to different groups and keys.
fn version(number: u64) -> Bytes {
    let key = number * 7919 % 5000;
    let storage = 1 + (number % GROUPS) as u32;
    keys::history(storage, (key % 30) as u16, &key.to_be_bytes(), number)
}

fn entry(index: u64) -> Bytes {
    keys::entry(1 + (index % GROUPS) as u32, index)
}

fn sync(engine: &RocksEngine) {
    let (sender, receiver) = mpsc::channel();
    engine.sync(Box::new(move |outcome| _ = sender.send(outcome)));
    receiver.recv().expect("called").expect("sync");
}

/// Polls a condition for up to ten minutes. The engine pauses for a multiple of each step's duration, which grows on a busy machine.
fn until(engine: &RocksEngine, what: &str, mut condition: impl FnMut() -> bool) {
    let (_sender, never) = mpsc::channel::<()>();
    let pause = || never.recv_timeout(Duration::from_millis(20)).is_ok();
    let holds = (0..30_000).any(|_| condition() || pause());
    assert!(holds, "{what}: {:?}", engine.stats());
}

fn purge(engine: &RocksEngine, before: u64) {
    let mut batch = WriteBatch::new();
    for storage in 1..=GROUPS as u32 {
        batch.delete_range(Space::Log, keys::entry_range(storage, 0..before));
        batch.put(Space::Log, keys::meta(storage, 1), "purged");
    }
    engine.write(batch.essential()).expect("purge");
}

/// Appends log entries, and applies each as versions of `value_bytes`, until the engine refuses an entry or `entries_max` are
/// written. The logs keep about `entries_kept` entries. Returns the numbers of the entries and of the versions.
fn fill(
    engine: &RocksEngine,
    value_bytes: usize,
    entries_kept: u64,
    entries_max: u64,
) -> (u64, u64) {
    let per_entry = BATCH_BYTES.checked_div(value_bytes).unwrap_or(0) as u64;
    for index in 0..entries_max {
        let mut batch = WriteBatch::new();
        batch.put(Space::Log, entry(index), value(index, BATCH_BYTES));
        if let Err(error) = engine.write(batch) {
            assert!(error.is_no_space() && !error.needs_reopen(), "{error}");
            return (index, index * per_entry);
        }
        sync(engine);
        let mut batch = WriteBatch::new();
        for number in index * per_entry..(index + 1) * per_entry {
            batch.put(Space::State, version(number), value(number, value_bytes));
        }
        engine.write(batch.essential().unlogged()).expect("apply");
        if index > entries_kept && index % 64 == 0 {
            purge(engine, index - entries_kept);
        }
    }
    (entries_max, entries_max * per_entry)
}

/// Deletes versions in the order of their writes, as the removal of compacted history does.
fn remove(engine: &RocksEngine, numbers: impl Iterator<Item = u64>, value_bytes: usize) {
    for numbers in Vec::from_iter(numbers).chunks(1000) {
        let mut batch = WriteBatch::new();
        numbers
            .iter()
            .for_each(|it| batch.delete(Space::State, version(*it)));
        batch.frees((numbers.len() * value_bytes) as u64);
        let batch = batch.unlogged().deferrable();
        until(engine, "the deletes are accepted", || {
            engine.write(batch.clone()).is_ok()
        });
    }
}

fn check(engine: &RocksEngine, numbers: impl Iterator<Item = u64>, value_bytes: usize) {
    for number in numbers {
        let found = engine.get(Space::State, &version(number)).expect("get");
        assert!(found == Some(value(number, value_bytes)), "{number}");
    }
}

/// Waits until writes are accepted and `mib` are free. No flush or compaction may have failed.
fn await_free(disk: &Disk, engine: &RocksEngine, mib: u64) {
    until(engine, "the space returns", || {
        engine.space() == SpaceState::Ok && disk.free_bytes() >= mib * MIB
    });
    assert_eq!(engine.stats().background_errors, 0);
    let log = std::fs::read_to_string(disk.path().join("engine/db/LOG")).expect("RocksDB's log");
    assert!(!log.contains("No space left"), "{log}");
}

#[test]
fn removed_history_frees_a_disk_that_small_values_have_filled() {
    let Some(disk) = Disk::mount(500) else { return };
    let engine = disk.open();
    let (_, versions) = fill(&engine, 900, 128, u64::from(u32::MAX));
    assert!(versions > 200_000, "{versions}");
    disk.leave_free(60);
    remove(&engine, (0..versions).filter(|it| it % 10 != 0), 900);
    await_free(&disk, &engine, 60 + (versions * 900 / 2) / MIB);
    check(&engine, (0..versions).step_by(170), 900);
    assert_eq!(engine.get(Space::State, &version(1)), Ok(None));
}

#[test]
fn removed_history_frees_a_disk_that_large_values_have_filled() {
    let Some(disk) = Disk::mount(700) else { return };
    let engine = disk.open();
    let (_, versions) = fill(&engine, 16_000, 128, u64::from(u32::MAX));
    disk.leave_free(60);
    // The oldest blob files stay live, and every other one keeps some live records.
    let is_kept = |number: &u64| *number < 4000 || number.is_multiple_of(8);
    remove(&engine, (0..versions).filter(|it| !is_kept(it)), 16_000);
    await_free(&disk, &engine, 200);
    check(&engine, (0..versions).filter(is_kept).step_by(7), 16_000);
}

#[test]
fn a_purge_frees_a_disk_that_the_logs_have_filled_even_after_a_restart() {
    let Some(disk) = Disk::mount(500) else { return };
    let (entries, _) = fill(&disk.open(), 0, u64::MAX, u64::from(u32::MAX));
    let engine = disk.open();
    disk.leave_free(60);
    purge(&engine, entries - 300);
    await_free(&disk, &engine, 300);
    for index in entries - 300..entries {
        let found = engine.get(Space::Log, &entry(index)).expect("get");
        assert!(found == Some(value(index, BATCH_BYTES)), "{index}");
    }
}

#[test]
fn a_disk_that_another_program_has_filled_compacts_within_the_reserve() {
    let Some(disk) = Disk::mount(4000) else {
        return;
    };
    let engine = disk.open();
    let (_, versions) = fill(&engine, 900, 128, 1000);
    engine.compact().expect("a defragmentation");
    let snapshot = engine.snapshot();
    disk.leave_free(70);
    until(&engine, "compactions pause", || {
        engine.stats().compactions_paused
    });
    let mut batch = WriteBatch::new();
    batch.delete_range(Space::State, keys::prefix_range(2));
    engine.write(batch).expect("a removal of a replica");
    // The snapshot keeps the replica, so a step that drops it does not fit.
    let deferrals = engine.stats().deferrals;
    until(&engine, "a step is deferred", || {
        engine.stats().deferrals > deferrals
    });
    let pinned = snapshot.get(Space::State, &version(1)).expect("get");
    assert!(pinned == Some(value(1, 900)));
    drop(snapshot);
    await_free(&disk, &engine, 120);

    disk.leave_free(60);
    engine.compact().expect("a defragmentation");
    check(&engine, (0..versions).step_by(171), 900);
    assert_eq!(engine.stats().background_errors, 0);
}

#[test]
fn a_removed_replica_that_a_snapshot_has_kept_in_the_last_level_is_dropped() {
    let Some(disk) = Disk::mount(4000) else {
        return;
    };
    let engine = disk.open();
    let (_, versions) = fill(&engine, 900, 128, 1000);
    let snapshot = engine.snapshot();
    let mut batch = WriteBatch::new();
    batch.delete_range(Space::State, keys::prefix_range(2));
    engine.write(batch).expect("a removal of a replica");
    // The tombstone joins the replica's tables into one run, which exceeds the room for a step.
    engine.compact().expect("a defragmentation");
    disk.leave_free(60);
    until(&engine, "compactions pause", || {
        engine.stats().compactions_paused
    });
    drop(snapshot);
    await_free(&disk, &engine, 120);
    check(&engine, (0..versions).step_by(171), 900);
    assert_eq!(engine.get(Space::State, &version(1)), Ok(None));
}

#[test]
fn memtables_that_do_not_fit_stay_in_memory_until_space_returns() {
    let Some(disk) = Disk::mount(4000) else {
        return;
    };
    let engine = disk.open();
    // A few more megabytes would start a flush.
    let (_, versions) = fill(&engine, 16_000, u64::MAX, 100);
    disk.leave_free(22);
    until(&engine, "flushes pause", || engine.stats().flushes_paused);
    let error = engine.flush().expect_err("the flush does not fit");
    assert!(error.is_no_space() && !error.needs_reopen(), "{error}");
    for number in versions..versions + 800 {
        let mut batch = WriteBatch::new();
        batch.put(Space::State, version(number), value(number, 16_000));
        engine.write(batch.essential().unlogged()).expect("apply");
    }
    remove(&engine, 0..10, 16_000);
    sync(&engine);
    assert_eq!(engine.space(), SpaceState::Low);

    // Sweeps without a flush remove no tombstone, so they admit no further ones.
    let mut batch = WriteBatch::new();
    (1_000_000..1_020_000).for_each(|it| batch.delete(Space::State, version(it)));
    let batch = batch.unlogged().deferrable();
    engine.write(batch.clone()).expect("the first deletes");
    // A sweep of either space defers three flushes.
    let deferrals = engine.stats().deferrals + 12;
    until(&engine, "sweeps end", || {
        engine.stats().deferrals > deferrals
    });
    assert!(engine.write(batch).is_err_and(|error| error.is_no_space()));

    disk.leave_free(400);
    await_free(&disk, &engine, 200);
    engine.flush().expect("flush");
    check(&engine, 10..versions + 800, 16_000);
}

#[test]
fn essential_appends_end_before_the_wal_fails() {
    let Some(disk) = Disk::mount(100) else { return };
    let engine = disk.open();
    let append = |index: u64, bytes| {
        let mut batch = WriteBatch::new();
        batch.put(Space::Log, entry(index), value(index, bytes));
        engine.write(batch.essential()).map(|()| sync(&engine))
    };
    let error = (0..1000).find_map(|index| append(index, BATCH_BYTES).err());
    let error = error.expect("the disk fills up");
    assert!(error.is_no_space() && !error.needs_reopen(), "{error}");
    append(1000, 100).expect("a small batch");
    disk.leave_free(400);
    await_free(&disk, &engine, 200);
    append(1001, BATCH_BYTES).expect("a large batch");
}
