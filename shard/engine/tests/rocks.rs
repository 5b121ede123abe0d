//! Tests specific to the RocksDB engine: files, corruption and group commit.

use caucus_engine::rocks::{Options, RocksEngine};
use caucus_engine::{Engine, Error, Space, WriteBatch};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Barrier, mpsc};

fn open(path: &Path) -> Result<RocksEngine, Error> {
    RocksEngine::open(path, Options::default())
}

fn put(engine: &dyn Engine, number: u32) {
    let mut batch = WriteBatch::new();
    let key = number.to_be_bytes();
    batch.put(Space::Log, key.to_vec(), vec![7; 100]);
    batch.put(Space::State, key.to_vec(), vec![8; 100]);
    engine.write(batch).expect("write");
}

fn request(engine: &dyn Engine) -> mpsc::Receiver<Result<(), Error>> {
    let (sender, receiver) = mpsc::channel();
    engine.sync(Box::new(move |outcome| {
        let _ = sender.send(outcome);
    }));
    receiver
}

fn sync(engine: &dyn Engine) {
    request(engine).recv().expect("called").expect("sync");
}

/// Returns the number of consecutive keys from 0. Asserts that no key follows a gap and that both spaces agree.
fn prefix(engine: &dyn Engine) -> u32 {
    let has = |space, number: u32| {
        let value = engine.get(space, &number.to_be_bytes());
        value.expect("get").is_some()
    };
    let count = (0..1000)
        .take_while(|number| has(Space::Log, *number))
        .count() as u32;
    for number in 0..1000 {
        assert_eq!(has(Space::Log, number), number < count, "{number}");
        assert_eq!(has(Space::State, number), number < count, "{number}");
    }
    count
}

fn newest_wal(path: &Path) -> PathBuf {
    let mut logs: Vec<PathBuf> = fs::read_dir(path.join("db"))
        .expect("list")
        .map(|entry| entry.expect("entry").path())
        .filter(|path| path.extension().is_some_and(|e| e == "log"))
        .collect();
    logs.sort();
    logs.pop().expect("a WAL file exists")
}

#[test]
fn unflushed_sizes_count_only_memtables_up_to_a_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let engine = open(dir.path()).expect("open");
    let key = |number: u32| bytes::Bytes::copy_from_slice(&number.to_be_bytes());
    let ranges = [key(0)..key(10), key(10)..key(30), key(90)..key(99)];
    let sizes = |bytes_max| engine.unflushed_sizes(Space::State, &ranges, bytes_max);
    (0..40).for_each(|number| put(&engine, number));
    assert_eq!(sizes(u64::MAX), [1040, 2080, 0]);
    assert_eq!(sizes(1100), [1040, 104, 0]);
    engine.flush().expect("flush");
    put(&engine, 95);
    assert_eq!(sizes(u64::MAX), [0, 0, 104]);
}

#[test]
fn reopen_after_drop_keeps_all_data() {
    let directory = tempfile::tempdir().expect("directory");
    for round in 0..3 {
        let engine = open(directory.path()).expect("open");
        assert_eq!(prefix(&engine), round * 10);
        for number in round * 10..round * 10 + 10 {
            put(&engine, number);
        }
        // A clean shutdown loses nothing, even without a sync.
    }
    assert_eq!(prefix(&open(directory.path()).expect("open")), 30);
}

#[test]
fn many_requests_share_a_sync() {
    let directory = tempfile::tempdir().expect("directory");
    let engine = open(directory.path()).expect("open");
    // The first callback blocks the sync thread until all other requests are queued.
    let gate = Arc::new(Barrier::new(2));
    let inside = Arc::clone(&gate);
    engine.sync(Box::new(move |_| {
        inside.wait();
        inside.wait();
    }));
    gate.wait();
    let waiting: Vec<_> = (0..999)
        .map(|number| {
            put(&engine, number);
            request(&engine)
        })
        .collect();
    gate.wait();
    for receiver in waiting {
        receiver.recv().expect("called").expect("sync");
    }
    let stats = engine.stats();
    assert_eq!((stats.sync_requests, stats.syncs), (1000, 2));
    assert!(stats.wal_bytes > 0 && stats.memtable_bytes > 0 && stats.free_bytes > 0);
    assert!(stats.sync_total >= stats.sync_last);
}

#[test]
fn panicking_callback_does_not_affect_other_syncs() {
    let directory = tempfile::tempdir().expect("directory");
    let engine = open(directory.path()).expect("open");
    engine.sync(Box::new(|_| panic!("planned")));
    put(&engine, 0);
    sync(&engine);
}

#[test]
fn crash_loses_unsynced_writes_and_keeps_synced_ones() {
    let directory = tempfile::tempdir().expect("directory");
    let engine = open(directory.path()).expect("open");
    put(&engine, 0);
    sync(&engine);
    put(&engine, 1);
    let copy = tempfile::tempdir().expect("directory");
    fs::create_dir(copy.path().join("db")).expect("create");
    fs::copy(directory.path().join("FORMAT"), copy.path().join("FORMAT")).expect("copy");
    for entry in fs::read_dir(directory.path().join("db")).expect("list") {
        let entry = entry.expect("entry");
        fs::copy(entry.path(), copy.path().join("db").join(entry.file_name())).expect("copy");
    }
    assert_eq!(prefix(&engine), 2);
    assert_eq!(prefix(&open(copy.path()).expect("open")), 1);
}

#[test]
fn flipped_byte_in_the_wal_leaves_a_prefix() {
    for part in [1, 5, 9] {
        let directory = tempfile::tempdir().expect("directory");
        let engine = open(directory.path()).expect("open");
        for number in 0..100 {
            put(&engine, number);
        }
        sync(&engine);
        drop(engine);
        let wal = newest_wal(directory.path());
        let mut content = fs::read(&wal).expect("read");
        let at = content.len() * part / 10;
        content[at] ^= 0x10;
        fs::write(&wal, content).expect("write");
        let engine = open(directory.path()).expect("open");
        let kept = prefix(&engine);
        let bound = 100 * part as u32 / 10;
        assert!((bound - 3..=bound).contains(&kept), "{kept} of {bound}");
        // The engine accepts writes after the recovered prefix.
        for number in kept..200 {
            put(&engine, number);
        }
        drop(engine);
        assert_eq!(prefix(&open(directory.path()).expect("open")), 200);
    }
}

#[test]
fn a_torn_tail_leaves_a_prefix() {
    let directory = tempfile::tempdir().expect("directory");
    let engine = open(directory.path()).expect("open");
    for number in 0..100 {
        put(&engine, number);
    }
    drop(engine);
    let wal = newest_wal(directory.path());
    let file = fs::OpenOptions::new().write(true).open(&wal).expect("open");
    let length = file.metadata().expect("metadata").len();
    file.set_len(length - 5).expect("truncate");
    assert_eq!(prefix(&open(directory.path()).expect("open")), 99);
}

#[test]
fn open_rejects_foreign_or_corrupt_directories() {
    let directory = tempfile::tempdir().expect("directory");
    let path = directory.path();
    let kind = |result: Result<RocksEngine, Error>| match result {
        Ok(_) => "open",
        Err(Error::Format { .. }) => "format",
        Err(Error::Corruption { .. }) => "corruption",
        Err(_) => "other",
    };
    fs::write(path.join("photo.jpg"), b"...").expect("write");
    assert_eq!(kind(open(path)), "format", "unrelated files");
    fs::remove_file(path.join("photo.jpg")).expect("remove");

    let engine = open(path).expect("open");
    assert_eq!(kind(open(path)), "other", "in use");
    put(&engine, 0);
    drop(engine);

    let format = fs::read(path.join("FORMAT")).expect("read");
    assert_eq!(format, b"caucus-engine 1\n");
    fs::write(path.join("FORMAT"), b"caucus-engine 2\n").expect("write");
    assert_eq!(kind(open(path)), "format", "another version");
    fs::remove_file(path.join("FORMAT")).expect("remove");
    assert_eq!(kind(open(path)), "format", "data of unknown version");
    fs::write(path.join("FORMAT"), format).expect("write");
    assert_eq!(kind(open(path)), "open");

    let manifest = fs::read_dir(path.join("db"))
        .expect("list")
        .map(|entry| entry.expect("entry").path())
        .find(|path| path.to_string_lossy().contains("MANIFEST"))
        .expect("a manifest");
    let whole = fs::read(&manifest).expect("read");
    let mut broken = whole.clone();
    broken[20] ^= 1;
    fs::write(&manifest, broken).expect("write");
    let error = open(path).map(drop).expect_err("corrupt");
    assert!(error.is_corruption(), "{error}");
    fs::write(&manifest, whole).expect("write");

    fs::rename(path.join("db"), path.join("gone")).expect("rename");
    assert_eq!(
        kind(open(path)),
        "corruption",
        "a missing database is not a fresh start"
    );
}

#[test]
fn interrupted_first_open_is_restarted() {
    let directory = tempfile::tempdir().expect("directory");
    drop(open(directory.path()).expect("open"));
    // The manifest mark is written after the format file.
    for file in ["FORMAT", "MANIFEST-MARK"] {
        fs::remove_file(directory.path().join(file)).expect("remove");
    }
    fs::write(directory.path().join("FORMAT.part"), b"cau").expect("write");
    drop(open(directory.path()).expect("open"));
    drop(open(directory.path()).expect("open"));
}

/// RocksDB alone would take the record for a torn tail, and delete the tables that later records list.
#[test]
fn corrupt_record_length_in_the_manifest_deletes_no_table() {
    let directory = tempfile::tempdir().expect("directory");
    let (path, database) = (directory.path(), directory.path().join("db"));
    let engine = open(path).expect("open");
    let mut batch = WriteBatch::new();
    batch.put(Space::State, b"key".to_vec(), b"value".to_vec());
    engine.write(batch).expect("write");
    engine.compact().expect("compact");
    drop(engine);
    let files = || {
        let entries = fs::read_dir(&database).expect("list");
        let mut names = Vec::from_iter(entries.map(|entry| entry.expect("entry").file_name()));
        names.sort();
        names
    };
    let current = fs::read_to_string(database.join("CURRENT")).expect("read");
    let manifest = database.join(current.trim_end());
    let (whole, before) = (fs::read(&manifest).expect("read"), files());
    let mut at = 0;
    while at < whole.len() {
        let mut flipped = whole.clone();
        flipped[at + 5] ^= 0x40;
        fs::write(&manifest, flipped).expect("write");
        let error = open(path).map(drop).expect_err("corrupt");
        assert!(error.is_corruption(), "{at}: {error}");
        assert_eq!(files(), before, "{at}");
        at += 7 + usize::from(u16::from_le_bytes([whole[at + 4], whole[at + 5]]));
    }
    fs::write(&manifest, whole).expect("write");
    drop(open(path).expect("the repaired store opens"));
}

#[test]
fn an_unreadable_file_is_named() {
    for name in ["FORMAT", "MANIFEST-MARK", "db/CURRENT", "db/999999.log"] {
        let directory = tempfile::tempdir().expect("directory");
        drop(open(directory.path()).expect("open"));
        // Unlike missing permissions, a directory also fails the reads of root.
        let file = directory.path().join(name);
        if file.exists() {
            std::fs::remove_file(&file).expect("remove");
        }
        std::fs::create_dir(&file).expect("create");
        let error = open(directory.path())
            .map(drop)
            .expect_err(name)
            .to_string();
        assert!(error.contains(&format!("{}: ", file.display())), "{error}");
    }
}
