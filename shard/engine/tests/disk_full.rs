//! Full-disk tests on a small dedicated file system. Mounting it requires privileges that not every machine grants;
//! without them, the tests print a notice and pass.

use caucus_engine::rocks::{Options, RocksEngine};
use caucus_engine::{Engine, Error, Reader, Space, SpaceState, WriteBatch};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::fs;
use std::io::Write;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const VALUE_BYTES: usize = 64 << 10;
const BALLAST_BYTES: usize = 8 << 20;

/// A 24 MiB tmpfs, a third of which is filled by a removable ballast file.
struct SmallDisk {
    directory: TempDir,
}

impl SmallDisk {
    fn mount() -> Option<Self> {
        let directory = tempfile::tempdir().expect("directory");
        let path = directory.path();
        if let Err(error) = mount("tmpfs", path, "tmpfs", MountFlags::empty(), c"size=24m") {
            // `print!` would be captured, and hidden when the test passes.
            let _ = writeln!(
                std::io::stderr(),
                "SKIPPED, a test of the engine: no small disk on this machine: {error}"
            );
            return None;
        }
        fs::create_dir(path.join("engine")).expect("create");
        fs::write(path.join("ballast"), vec![1; BALLAST_BYTES]).expect("write");
        Some(Self { directory })
    }

    fn open(&self, reserve_bytes: u64) -> Result<RocksEngine, Error> {
        let options = Options {
            write_buffer_bytes: 512 << 10,
            write_buffers_bytes: 1 << 20,
            wal_bytes_max: 1 << 20,
            reserve_bytes,
            ..Options::default()
        };
        RocksEngine::open(self.directory.path().join("engine"), options)
    }

    fn drop_ballast(&self) {
        fs::remove_file(self.directory.path().join("ballast")).expect("remove");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = unmount(self.directory.path(), UnmountFlags::DETACH);
    }
}

/// Returns incompressible bytes that differ for each number.
fn value(number: u32) -> Vec<u8> {
    let mut state = u64::from(number) + 1;
    std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    })
    .take(VALUE_BYTES)
    .collect()
}

fn put(engine: &dyn Engine, number: u32) -> Result<(), Error> {
    let mut batch = WriteBatch::new();
    batch.put(Space::State, number.to_be_bytes().to_vec(), value(number));
    engine.write(batch)
}

fn sync(engine: &dyn Engine) -> Result<(), Error> {
    let (sender, receiver) = mpsc::channel();
    engine.sync(Box::new(move |outcome| {
        let _ = sender.send(outcome);
    }));
    receiver.recv().expect("called")
}

/// Writes and syncs until an error occurs. Returns the number of synced writes and the error.
fn fill(engine: &dyn Engine) -> (u32, Error) {
    for number in 0..10_000 {
        if let Err(error) = put(engine, number).and_then(|()| sync(engine)) {
            return (number, error);
        }
    }
    panic!("the disk never filled up");
}

fn check(engine: &dyn Engine, numbers: std::ops::Range<u32>) {
    for number in numbers {
        let found = engine.get(Space::State, &number.to_be_bytes());
        assert!(found.expect("get").is_some_and(|v| v == value(number)));
    }
}

#[test]
fn space_guard_rejects_writes_early_and_lifts_automatically() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let engine = disk.open(u64::MAX).expect("open");
    assert!(
        engine.stats().reserve_bytes <= 6 << 20,
        "the reserve is at most a quarter of the disk"
    );
    let (count, error) = fill(&engine);
    assert!(error.is_no_space() && !error.needs_reopen(), "{error}");
    assert!(count > 20, "{count}");
    assert_eq!(engine.space(), SpaceState::Low);
    check(&engine, 0..count);

    let mut batch = WriteBatch::new();
    batch.put(Space::Log, "vote", "1");
    engine.write(batch.essential()).expect("a vote is accepted");
    let mut batch = WriteBatch::new();
    batch.delete_range(
        Space::State,
        0u32.to_be_bytes().to_vec()..10u32.to_be_bytes().to_vec(),
    );
    engine.write(batch).expect("deletes are accepted");
    sync(&engine).expect("sync");

    disk.drop_ballast();
    // Real time is needed, because the guard polls a real disk.
    #[allow(clippy::disallowed_methods)]
    let start = Instant::now();
    while engine.space() == SpaceState::Low {
        assert!(
            start.elapsed() < Duration::from_secs(30),
            "the guard did not lift"
        );
        std::thread::yield_now();
    }
    put(&engine, count).expect("user writes are accepted again");
    sync(&engine).expect("sync");
    drop(engine);
    let engine = disk.open(u64::MAX).expect("open");
    check(&engine, 10..count + 1);
    assert_eq!(engine.get(Space::State, &0u32.to_be_bytes()), Ok(None));
}

#[test]
fn completely_full_disk_loses_no_synced_data() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let engine = disk.open(0).expect("open");
    let (count, error) = fill(&engine);
    assert!(error.is_no_space(), "{error}");
    assert!(count > 20, "{count}");
    check(&engine, 0..count);
    drop(engine);
    disk.drop_ballast();
    let engine = disk.open(0).expect("open");
    check(&engine, 0..count);
    put(&engine, count).expect("write");
    sync(&engine).expect("sync");
}

#[test]
fn a_failed_sync_poisons_until_reopened() {
    let Some(disk) = SmallDisk::mount() else {
        return;
    };
    let engine = disk.open(0).expect("open");
    put(&engine, 0).expect("write");
    sync(&engine).expect("sync");
    // Fill the remaining space.
    let filler = disk.directory.path().join("filler");
    let mut left = 24 << 20;
    while left > 0 {
        let mut file = fs::OpenOptions::new();
        let mut file = file.append(true).create(true).open(&filler).expect("open");
        let chunk = vec![1; left];
        if file.write(&chunk).is_err() {
            left /= 2;
        }
    }
    // One write that exceeds the space preallocated for the WAL. Only a later write could trigger a flush, so only the
    // WAL can fail here.
    let mut batch = WriteBatch::new();
    let large: Vec<u8> = (1..16).flat_map(value).collect();
    batch.put(Space::State, "large", large);
    let failed = engine.write(batch).and_then(|()| sync(&engine));
    let error = failed.expect_err("a sync fails on a full disk");
    assert!(error.is_no_space() && error.needs_reopen(), "{error}");
    assert_eq!(put(&engine, 1), Err(error.clone()));
    disk.drop_ballast();
    assert_eq!(
        sync(&engine),
        Err(error.clone()),
        "a retried sync must fail too"
    );
    assert_eq!(engine.stats().poisoned, Some(error));
    check(&engine, 0..1);
    drop(engine);
    let engine = disk.open(0).expect("open");
    check(&engine, 0..1);
    put(&engine, 1).expect("write");
    sync(&engine).expect("sync");
}
