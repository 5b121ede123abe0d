//! Data directories that are written by hand: fuzzy, truncated, corrupt and incomplete. The compatibility tests read
//! those of a real server.

use std::io::Write as _;

use bytes::Bytes;
use caucus_fuzz::Fuzzer;
use caucus_zookeeper_wire::Acl;
use caucus_zookeeper_wire::jute::Jute;
use caucus_zookeeper_wire::operation::{CREATE, DELETE, ERROR, SET_DATA};
use tempfile::TempDir;

use super::transaction::{CLOSE_SESSION, DIGEST_VERSION, MULTI};
use super::{LoadedDataDir, load};

const SESSION: i64 = 77;
const EPOCH: i64 = 1 << 32;

/// A transaction's type and body.
type Body = (i32, Vec<u8>);
/// A znode of a snapshot: its path, `czxid`, `pzxid`, count of created children and ACL ID.
type Saved<'a> = (&'a str, i64, i64, i32, i64);

const ROOT: Saved<'_> = ("", 0, 0, 0, -1);

macro_rules! jute {
    ($($value:expr),*) => {{
        let mut out = Vec::new();
        $(Jute::write(&$value, &mut out);)*
        out
    }};
}

fn text(text: &str) -> String {
    text.to_owned()
}

fn create(path: &str, parent_created: i32, is_ephemeral: bool) -> Body {
    let acl = vec![Acl {
        permissions: 1,
        scheme: text("ip"),
        id: text("::1"),
    }];
    let body = jute!(text(path), text("new"), acl, is_ephemeral, parent_created);
    (CREATE, body)
}

fn delete(path: &str) -> Body {
    (DELETE, jute!(text(path)))
}

fn multi(steps: &[Body]) -> Body {
    let mut body = jute!(steps.len() as i32);
    for (kind, step) in steps {
        body.extend(jute!(*kind, Some(Bytes::from(step.clone()))));
    }
    (MULTI, body)
}

fn record(zxid: i64, (kind, body): &Body) -> Vec<u8> {
    let txn = [jute!(SESSION, 1i32, zxid, 1000i64, *kind), body.clone()].concat();
    let checksum = i64::from(adler2::adler32_slice(&txn));
    [jute!(checksum, Some(Bytes::from(txn))), b"B".to_vec()].concat()
}

fn log(first: i64, bodies: &[Body]) -> Vec<u8> {
    let mut log = [b"ZKLG".to_vec(), jute!(2i32, 0i64)].concat();
    for (zxid, body) in (first..).zip(bodies) {
        log.extend(record(zxid, body));
    }
    log
}

/// Returns a log that creates `/a`, `/b` and `/c` in records of equal size, and that size.
fn three_creates() -> (Vec<u8>, usize) {
    let bodies = [("/a", 1), ("/b", 2), ("/c", 3)].map(|(path, count)| create(path, count, false));
    (log(1, &bodies), record(1, &bodies[0]).len())
}

fn snapshot(znodes: &[Saved<'_>]) -> Vec<u8> {
    let header = jute!(2i32, 0i64, 1i32, SESSION, 4000i32, 0i32);
    let mut out = [b"ZKSN".to_vec(), header].concat();
    for &(path, czxid, pzxid, created, acl) in znodes {
        out.extend(jute!(text(path), text("old"), acl, czxid, czxid));
        out.extend(jute!(0i64, 0i64, 0i32, created, 0i32, 0i64, pzxid));
    }
    out.extend(jute!(text("/")));
    out.extend(jute!(i64::from(adler2::adler32_slice(&out)), text("/")));
    out
}

/// A data directory that starts with the snapshot of an empty tree.
struct DataDirFixture(TempDir);

impl DataDirFixture {
    fn new() -> DataDirFixture {
        let dir = DataDirFixture(tempfile::tempdir().unwrap());
        dir.put("snapshot.0", &snapshot(&[ROOT]));
        dir
    }

    fn put(&self, name: &str, bytes: &[u8]) -> &DataDirFixture {
        std::fs::write(self.0.path().join(name), bytes).unwrap();
        self
    }

    fn load(&self) -> Result<(LoadedDataDir, Vec<String>), String> {
        let mut warnings = Vec::new();
        let loaded = load(self.0.path(), None, &mut |warning| warnings.push(warning))?;
        Ok((loaded, warnings))
    }

    /// Returns the paths, separated by spaces, and the warnings.
    #[track_caller]
    fn paths(&self) -> (String, Vec<String>) {
        let (loaded, warnings) = self.load().unwrap();
        let paths: Vec<&str> = loaded.tree.znodes.iter().map(|node| &*node.path).collect();
        (paths.join(" "), warnings)
    }

    #[track_caller]
    fn fails(&self, expected: &[&str]) {
        let error = self.load().unwrap_err();
        assert!(expected.iter().all(|part| error.contains(part)), "{error}");
    }
}

#[test]
fn every_fuzzy_snapshot_converges_to_the_same_tree() {
    let history = [
        create("/a", 1, false),
        create("/a/x", 1, false),
        multi(&[delete("/a/x"), delete("/a")]),
        create("/a", 2, false),
        create("/a/y", 1, false),
        (SET_DATA, jute!(text("/a"), text("set"), 1i32)),
    ];
    let dir = DataDirFixture::new();
    let (expected, _) = dir.put("log.1", &log(1, &history)).load().unwrap();
    assert_eq!(dir.paths(), (text("/ /a /a/y"), vec![]));
    let stat = &expected.tree.znodes[1].stat;
    assert_eq!((stat.czxid, stat.pzxid, stat.mzxid), (4, 5, 6));
    // The ACL with the ID 9 is newer than the snapshot's table.
    let fuzzy: [&[Saved<'_>]; 3] = [
        &[("", 0, 1, 1, -1), ("/a", 1, 2, 1, 9), ("/a/x", 2, 2, 0, 9)],
        &[("", 0, 1, 1, -1), ("/a", 4, 5, 1, 9), ("/a/y", 5, 5, 0, 9)],
        &[("", 0, 4, 2, -1), ("/a", 4, 4, 0, 9)],
    ];
    for znodes in fuzzy {
        let (found, _) = dir.put("snapshot.0", &snapshot(znodes)).load().unwrap();
        assert_eq!(format!("{:?}", found.tree), format!("{:?}", expected.tree));
    }
    dir.put("log.1", &log(1, &history[..3]))
        .fails(&["end at zxid 0x3", "includes zxid 0x4"]);
}

#[test]
fn failed_transactions_and_ephemeral_znodes_leave_no_znodes() {
    let history = [
        create("/closed", 1, true),
        // A server before ZooKeeper 3.6 does not log the paths.
        (CLOSE_SESSION, Vec::new()),
        (ERROR, jute!(-101i32)),
        multi(&[create("/failed", 2, false), (ERROR, jute!(-101i32))]),
        create("/open", 2, true),
    ];
    let dir = DataDirFixture::new();
    let (loaded, _) = dir.put("log.1", &log(1, &history)).load().unwrap();
    let tree = loaded.tree;
    assert_eq!((tree.znodes.len(), tree.ephemeral, tree.zxid), (1, 1, 5));
    assert_eq!(tree.znodes[0].created, 2);
}

#[test]
fn torn_last_record_is_ignored_with_a_warning() {
    let (whole, size) = three_creates();
    let last = whole.len() - size;
    let dir = DataDirFixture::new();
    for padding in [0, 1, 1000] {
        let padded = |bytes: &[u8]| [bytes, &vec![0; padding]].concat();
        let complete = dir.put("log.1", &padded(&whole)).paths();
        assert_eq!(complete, (text("/ /a /b /c"), vec![]));
        // The first four bytes of a record are zeros, like the padding.
        for end in last + 5..whole.len() {
            let (paths, warnings) = dir.put("log.1", &padded(&whole[..end])).paths();
            assert_eq!(paths, "/ /a /b");
            assert!(warnings[0].contains(&format!("log.1, offset {last}")));
        }
    }
    // After a restart, the server continues in a new log. It may also stop before it writes a header.
    dir.put("log.3", &log(3, &[create("/d", 3, false)]));
    let (paths, warnings) = dir.put("log.4", b"").paths();
    assert_eq!((&*paths, warnings.len()), ("/ /a /b /d", 2));
}

#[test]
fn corruption_before_the_last_record_is_refused_with_its_offset() {
    let (whole, size) = three_creates();
    let second = whole.len() - 2 * size;
    let place = format!("log.1, offset {second}:");
    let dir = DataDirFixture::new();
    for padding in [0, 1000] {
        let whole = [&whole[..], &vec![0; padding]].concat();
        for at in second..second + size {
            for bit in [0x01, 0x80] {
                let mut changed = whole.clone();
                changed[at] ^= bit;
                dir.put("log.1", &changed).fails(&[&place, "corrupt"]);
            }
        }
        let mut zeroed = whole.clone();
        zeroed[second..second + size].fill(0);
        dir.put("log.1", &zeroed).fails(&[&place, "padding"]);
    }
    dir.put("log.1", &[b'x'; 100])
        .fails(&["offset 0", "header"]);
    dir.put("log.1", &log(1, &[(99, Vec::new())]))
        .fails(&["offset 16", "unsupported type 99"]);
    dir.put("log.1", &log(1, &[(DELETE, jute!(i32::MAX))]))
        .fails(&["offset 16", "malformed"]);
}

#[test]
fn missing_logs_are_refused() {
    let dir = DataDirFixture::new();
    dir.fails(&["no transaction logs", "--data-log-dir"]);
    let (path, mut warnings) = (dir.0.path(), Vec::new());
    load(path, Some(path), &mut |warning| warnings.push(warning)).unwrap();
    assert!(warnings[0].contains("after the snapshot are missing"));
    dir.put("log.5", &log(5, &[delete("/b")]));
    dir.fails(&["log.5, offset 0", "0x5 follows zxid 0x0"]);
    dir.put("log.1", &three_creates().0);
    dir.fails(&["log.5, offset 0", "0x5 follows zxid 0x3"]);
    dir.put("log.4", &log(4, &[delete("/a")]));
    dir.put("log.100000001", &log(EPOCH + 1, &[create("/d", 4, false)]));
    assert_eq!(dir.paths(), (text("/ /c /d"), vec![]));
    dir.put("log.200000002", &log(2 * EPOCH + 2, &[delete("/c")]));
    dir.fails(&["log.200000002", "missing"]);
}

#[test]
fn digest_mismatch_is_refused_only_across_epochs() {
    let (kind, body) = create("/d", 4, false);
    let mismatch = [(kind, [body, jute!(DIGEST_VERSION, 5i64)].concat())];
    let dir = DataDirFixture::new();
    let (_, warnings) = dir.put("log.1", &log(1, &mismatch)).paths();
    assert!(warnings[0].contains("digest at zxid 0x1"));
    dir.put("log.100000001", &log(EPOCH + 1, &mismatch))
        .fails(&["digest", "may be missing"]);
}

#[test]
fn invalid_snapshot_falls_back_to_an_older_one() {
    let whole = snapshot(&[("", 0, 1, 1, -1), ("/a", 1, 1, 0, -1)]);
    let dir = DataDirFixture::new();
    dir.put("log.1", &three_creates().0);
    assert_eq!(dir.put("snapshot.1", &whole).paths().1, [""; 0]);
    for at in 0..whole.len() {
        let mut changed = whole.clone();
        changed[at] ^= 0x40;
        for invalid in [&whole[..at], &changed] {
            let (paths, warnings) = dir.put("snapshot.1", invalid).paths();
            assert_eq!(paths, "/ /a /b /c");
            assert!(warnings[0].contains("snapshot.1, offset"), "{warnings:?}");
        }
    }
    // The older snapshot is not enough if the logs end before the newer one.
    dir.put("snapshot.9", b"").fails(&["includes zxid 0x9"]);
    dir.put("snapshot.0", b"")
        .fails(&["no snapshot is valid", "snapshot.9", "truncated"]);
}

#[test]
fn truncated_and_oversized_compressed_snapshots_are_skipped() {
    let plain = snapshot(&[ROOT]);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&plain).unwrap();
    let header = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
    let mut snappy = header.to_vec();
    for block in plain.chunks(50) {
        let block = snap::raw::Encoder::new().compress_vec(block).unwrap();
        snappy.extend(jute!(Some(Bytes::from(block))));
    }
    for (extension, whole) in [("gz", gzip.finish().unwrap()), ("snappy", snappy)] {
        let (dir, name) = (DataDirFixture::new(), format!("snapshot.1.{extension}"));
        dir.put("log.1", &three_creates().0);
        assert_eq!(dir.put(&name, &whole).paths(), (text("/ /b /c"), vec![]));
        let (paths, warnings) = dir.put(&name, &whole[..whole.len() / 2]).paths();
        assert!(paths == "/ /a /b /c" && warnings[0].contains(&name));
    }
    // Each block claims 4 GiB: the first before decompression, and the second after it.
    for block in [&b"\xff\xff\xff\xff"[..], b"\0\0\0\x05\xff\xff\xff\xff\x0f"] {
        let dir = DataDirFixture::new();
        dir.put("log.1", &three_creates().0);
        dir.put("snapshot.1.snappy", &[header, block].concat());
        assert!(dir.paths().1[0].contains("the length 4294967295"));
    }
}

#[test]
fn inconsistent_trees_are_refused() {
    for (znode, why) in [
        (("/x/y", 0, 0, 0, -1), "/x/y has a missing"),
        (("/x", 0, 0, 0, 9), "/x refers to an unknown ACL"),
        (("x", 0, 0, 0, -1), "x has an invalid path"),
    ] {
        let dir = DataDirFixture::new();
        dir.put("log.1", &three_creates().0);
        dir.put("snapshot.0", &snapshot(&[ROOT, znode]))
            .fails(&[why]);
    }
}

/// The input is tried as a whole log, and as a transaction with a valid checksum.
#[test]
fn fuzz_zookeeper_logs() {
    let bodies = [
        create("/a", 1, true),
        multi(&[create("/a", 1, false), delete("/a")]),
        (
            SET_DATA,
            jute!(text("/"), text("set"), 1i32, DIGEST_VERSION, 5i64),
        ),
        (CLOSE_SESSION, jute!(vec![text("/a")])),
    ];
    let transaction =
        |(kind, body): &Body| [jute!(SESSION, 1i32, 1i64, 1000i64, *kind), body.clone()].concat();
    let corpus = bodies.iter().map(transaction).chain([log(1, &bodies[1..])]);
    let dir = DataDirFixture::new();
    Fuzzer::new(corpus).cases(1000).run(|bytes| {
        let checksum = i64::from(adler2::adler32_slice(bytes));
        let record = jute!(checksum, Some(Bytes::copy_from_slice(bytes)));
        let framed = [log(1, &[]), record, b"B".to_vec()].concat();
        dir.put("log.1", bytes).load().is_ok() | dir.put("log.1", &framed).load().is_ok()
    });
}

/// The input receives a valid checksum.
#[test]
fn fuzz_zookeeper_snapshots() {
    let trailer_bytes = jute!(0i64, text("/")).len();
    let valid = snapshot(&[("", 0, 0, 1, -1), ("/x", 0, 0, 0, -1)]);
    let dir = DataDirFixture::new();
    dir.put("log.1", &three_creates().0);
    Fuzzer::new([&valid[..valid.len() - trailer_bytes]]).run(|bytes| {
        let trailer = jute!(i64::from(adler2::adler32_slice(bytes)), text("/"));
        dir.put("snapshot.0", &[bytes, &trailer].concat())
            .load()
            .is_ok()
    });
}

#[test]
fn fuzz_snappy_streams() {
    let block = snap::raw::Encoder::new()
        .compress_vec(&snapshot(&[ROOT]))
        .unwrap();
    let blocks = jute!(Some(Bytes::from(block))).repeat(2);
    let valid = [&b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01"[..], &blocks].concat();
    Fuzzer::new([valid]).run(|bytes| {
        let reader = super::snappy::SnappyReader::new(bytes);
        reader
            .and_then(|mut reader| std::io::copy(&mut reader, &mut std::io::sink()))
            .is_ok()
    });
}
