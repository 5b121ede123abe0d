//! Backups. The checksums are computed after the mutation, so that it reaches the parsers behind them.

use std::fs;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::BytesMut;
use caucus_api::backup::{self, ClusterMetadata, Deleted, Entry, Kind, Lease};
use caucus_api::shard::{Item, Record};
use caucus_backup::{Destination, DryRun, Error, KeySelection, Keyring, RestorePoint, restore};
use caucus_fuzz::Fuzzer;
use data_encoding::HEXLOWER;

const NAME: &str = "00000000000000000152-full-925f5c11";

fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, bytes).as_ref())
}

fn entries() -> Vec<u8> {
    let key = |key: &'static str, lease| {
        let record = Record {
            create_revision: 3,
            mod_revision: 5,
            version: 2,
            lease,
            value: "value".into(),
            ..Record::default()
        };
        Kind::Key(Item {
            key: key.into(),
            record: Some(record),
        })
    };
    let lease = Lease {
        id: 7,
        ttl_s: 60,
        owner: "ann".to_owned(),
    };
    let deleted = Deleted {
        key: "/a/b".into(),
        revision: 9,
    };
    let mut stream = BytesMut::new();
    ClusterMetadata::new(&Default::default(), &Default::default()).append(&mut stream);
    for kind in [
        Kind::Lease(lease),
        key("/a/b", 0),
        key("/@zk/t/a", 7),
        Kind::Deleted(deleted),
    ] {
        Entry::from(kind).append(&mut stream);
    }
    stream.to_vec()
}

fn compressed(entries: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(entries, 1).unwrap()
}

fn manifest(entries: &[u8], part: &[u8]) -> String {
    let mut rest = BytesMut::from(entries);
    let count = std::iter::from_fn(|| backup::take(&mut rest).ok()?).count();
    format!(
        r#"{{"id":"{NAME}","format":2,"cluster":"925f5c11882715baed72065737fe34ee","kind":"full","revision":152,
        "time_ms":1798238907602,"release":"0.1.0","entries":{count},"bytes":{},"times":"5,1798238900,9 12 1,5",
        "parts":[{{"file":"000001.zst","bytes":{},"sha256":"{}"}}]}}"#,
        entries.len(),
        part.len(),
        sha256(part)
    )
}

/// Writes a backup, and restores it to several points.
async fn restored(folder: &Path, manifest: &str, part: &[u8]) -> Result<(), Error> {
    let checksum = sha256(manifest.as_bytes());
    let file = format!(r#"{{"manifest":{manifest},"sha256":"{checksum}"}}"#);
    fs::create_dir_all(folder.join(NAME)).unwrap();
    fs::write(folder.join(NAME).join("manifest.json"), file).unwrap();
    fs::write(folder.join(NAME).join("000001.zst"), part).unwrap();
    let destination = Destination::open(folder.to_str().unwrap())?;
    let inventory = destination.list().await?;
    for point in [
        RestorePoint::Revision(152),
        RestorePoint::Time(1_798_238_908_000),
    ] {
        _ = inventory
            .chain(None, point)
            .map(|chain| chain.point_in_time());
    }
    let chain = inventory.chain(None, RestorePoint::Latest)?;
    _ = (chain.last().time(), chain.highest());
    let (keys, all) = (Keyring::default(), KeySelection::default());
    restore((&destination, &chain), &keys, &all, &DryRun::default()).await?;
    Ok(())
}

/// Runs a fuzzer whose input `build` converts to a manifest and a part.
fn run(valid: &[u8], build: impl Fn(&[u8]) -> (String, Vec<u8>)) {
    let folder = tempfile::tempdir().unwrap();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().build().unwrap();
    Fuzzer::new([valid]).cases(200).run(|bytes| {
        let (manifest, part) = build(bytes);
        let restoring = restored(folder.path(), &manifest, &part);
        runtime.block_on(restoring).is_ok()
    });
}

#[test]
fn fuzz_backup_manifests() {
    let part = compressed(&entries());
    run(manifest(&entries(), &part).as_bytes(), |bytes| {
        (String::from_utf8_lossy(bytes).into(), part.clone())
    });
}

/// `manifest` decodes the entries on this thread, where the limits apply; a restore does so on another.
#[test]
fn fuzz_backup_entries() {
    run(&entries(), |bytes| {
        _ = ClusterMetadata::from_stream(bytes.to_vec().into());
        let part = compressed(bytes);
        (manifest(bytes, &part), part)
    });
}

#[test]
fn fuzz_backup_compression() {
    run(&compressed(&entries()), |part| {
        (manifest(&entries(), part), part.to_vec())
    });
}
