//! Tests against a fake store with a complete history.

mod buckets;
mod destinations;
mod generations;
mod keys;
mod leases;
mod metadata;
mod parts;
mod privacy;
mod pruning;
mod releases;
mod selection;
mod stalls;
mod throughput;
mod times;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use caucus_api::backup::{ClusterMetadata, Deleted, End, Entry, Kind as EntryKind, Lease};
use caucus_api::shard::{Item, Record};
use caucus_planted::NameProfile;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::*;
use crate::create::Contents;

type KeyContents = BTreeMap<Bytes, (Bytes, u64)>;

/// A fake cluster with a complete history. Each revision changes one key.
#[derive(Clone, Default)]
struct FakeStore {
    cluster: &'static str,
    changes: Vec<(Bytes, Option<Bytes>)>,
    compacted: u64,
    /// `None`: the store is of a release without generations.
    generation: Option<u64>,
    /// `None`: the store is of a release whose backups have no metadata.
    metadata: Option<ClusterMetadata>,
    /// The number of bytes after which the stream is truncated.
    cut: Option<usize>,
}

impl FakeStore {
    fn put(&mut self, key: u64, value: Vec<u8>) {
        let key = Bytes::from(format!("/{}/{key}", key % 3));
        self.changes.push((key, Some(value.into())));
    }

    fn delete(&mut self, key: u64) {
        let key = Bytes::from(format!("/{}/{key}", key % 3));
        self.changes.push((key, None));
    }

    fn revision(&self) -> u64 {
        self.changes.len() as u64
    }

    fn at(&self, revision: u64) -> KeyContents {
        let mut keys = KeyContents::new();
        for (at, (key, value)) in self.changes.iter().take(revision as usize).enumerate() {
            match value {
                Some(value) => _ = keys.insert(key.clone(), (value.clone(), at as u64 + 1)),
                None => _ = keys.remove(key),
            }
        }
        keys
    }
}

fn item(key: &Bytes, value: &Bytes, revision: u64) -> Entry {
    let record = Record {
        mod_revision: revision,
        // Some keys have a lease, and some of these leases are missing from the backup.
        lease: revision % 4,
        value: value.clone(),
        ..Record::default()
    };
    Entry::from(EntryKind::Key(Item {
        key: key.clone(),
        record: Some(record),
    }))
}

impl BackupSource for FakeStore {
    fn read(&self, request: SourceRequest) -> BoxFuture<'_, Result<Contents, SourceError>> {
        let revision = request.revision.unwrap_or(self.revision());
        if request.after.unwrap_or(revision) < self.compacted {
            return async { Err(SourceError::Compacted) }.boxed();
        }
        let mut entries = vec![Entry::from(EntryKind::Lease(Lease {
            id: 1,
            ttl_s: 10,
            owner: String::new(),
        }))];
        entries.splice(..0, self.metadata.iter().flat_map(ClusterMetadata::entries));
        match request.after {
            None => {
                let keys = self.at(revision);
                let keys = keys.range(request.from..);
                entries.extend(keys.map(|(key, (value, at))| item(key, value, *at)));
            }
            Some(after) => {
                let changes = self.changes.iter().zip(1..);
                for ((key, value), at) in
                    changes.filter(|(_, at)| (after + 1..=revision).contains(at))
                {
                    entries.push(match value {
                        Some(value) => item(key, value, at),
                        None => Entry::from(EntryKind::Deleted(Deleted {
                            key: key.clone(),
                            revision: at,
                        })),
                    });
                }
            }
        }
        entries.push(Entry::from(EntryKind::End(End { revision })));
        let mut all = BytesMut::new();
        for entry in entries {
            entry.append(&mut all);
        }
        let all = all.freeze();
        let length = self.cut.map_or(all.len(), |cut| cut.min(all.len()));
        let pieces = (0..length).step_by(100_001).map(move |from| {
            let to = (from + 100_001).min(length);
            Ok(all.slice(from..to))
        });
        let contents = Contents {
            cluster: format!("c{}", self.cluster),
            generation: self.generation,
            revision,
            entries: Box::pin(futures::stream::iter(pieces.collect::<Vec<_>>())),
        };
        async { Ok(contents) }.boxed()
    }
}

#[derive(Default)]
struct Restoring(Mutex<KeyContents>);

impl RestoreTarget for Restoring {
    fn write(&self, entries: Bytes) -> BoxFuture<'_, Result<(), String>> {
        let mut entries = BytesMut::from(entries);
        let mut keys = self.0.lock().unwrap();
        while let Some(entry) = caucus_api::backup::take(&mut entries).unwrap() {
            match entry.kind {
                Some(EntryKind::Key(item)) => {
                    let record = item.record.unwrap();
                    assert_eq!(record.lease, (record.mod_revision % 4) * 10);
                    keys.insert(item.key, (record.value, record.mod_revision));
                }
                Some(EntryKind::Deleted(deleted)) => _ = keys.remove(&deleted.key),
                other => panic!("{other:?}"),
            }
        }
        async { Ok(()) }.boxed()
    }

    fn grant(&self, Lease { id, ttl_s, .. }: Lease) -> BoxFuture<'_, Result<u64, String>> {
        assert_eq!(ttl_s, if id == 1 { 10 } else { 60 });
        async move { Ok(id * 10) }.boxed()
    }

    fn keep_alive(&self, _: Vec<u64>) -> BoxFuture<'_, Result<Vec<u64>, String>> {
        async { Ok(Vec::new()) }.boxed()
    }
}

thread_local! {
    /// Each test has its own clock, because calls from other tests would expire its claims.
    static NOW_MS: Cell<u64> = const { Cell::new(1_000_000) };
}

/// A fake clock that advances by one second on each call.
fn now_ms() -> u64 {
    NOW_MS.replace(NOW_MS.get() + 1000)
}

fn backup_options(full: bool, key: Option<&Arc<Key>>) -> BackupOptions {
    BackupOptions {
        full,
        key: key.cloned(),
        unencrypted: true,
        release: "test".to_owned(),
        now_ms,
    }
}

fn key(letter: &str) -> Arc<Key> {
    Arc::new(Key::of(letter.repeat(40).as_bytes()).unwrap())
}

fn keyring(keys: &[&Arc<Key>]) -> Keyring {
    Keyring {
        keys: keys.iter().copied().cloned().collect(),
        allow_unencrypted: false,
    }
}

fn temporary() -> (tempfile::TempDir, Destination) {
    let folder = tempfile::tempdir().unwrap();
    let place = Destination::open(folder.path().to_str().unwrap()).unwrap();
    (folder, place)
}

/// Returns the new backups.
async fn create(
    place: &Destination,
    store: &FakeStore,
    backup_options: &BackupOptions,
) -> Result<Vec<Manifest>, Error> {
    Ok(crate::create(place, store, backup_options).await?.backups)
}

/// Changes a key and makes a backup; returns the last new one.
async fn advance(
    place: &Destination,
    store: &mut FakeStore,
    backup_options: &BackupOptions,
) -> Manifest {
    store.put(store.revision(), vec![7; 10]);
    create(place, store, backup_options)
        .await
        .unwrap()
        .pop()
        .unwrap()
}

async fn restored(
    place: &Destination,
    when: RestorePoint,
    key: Option<&Arc<Key>>,
) -> Result<KeyContents, Error> {
    let chain = place.list().await?.chain(None, when)?;
    restored_from(place, &chain, &keyring(key.as_slice())).await
}

async fn restored_from(
    place: &Destination,
    chain: &Chain,
    keys: &Keyring,
) -> Result<KeyContents, Error> {
    let (rehearsal, target) = (DryRun::default(), Restoring::default());
    let planned = restore((place, chain), keys, &KeySelection::default(), &rehearsal).await?;
    let done = restore((place, chain), keys, &KeySelection::default(), &target).await?;
    let restored = target.0.into_inner().unwrap();
    assert_eq!((planned, rehearsal.keys()), (done, restored.len() as u64));
    Ok(restored)
}

/// Returns a deterministic pseudo-random number generator.
fn numbers(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut state = seed;
    move |below| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) % below
    }
}

#[tokio::test]
async fn any_revision_can_be_restored_from_full_and_incremental_backups() {
    for seed in 0..8 {
        let mut next = numbers(seed);
        let names = NameProfile::KEY.without_reserved().names(seed, 20);
        let folder = tempfile::tempdir().unwrap();
        let place = Destination::open(folder.path().to_str().unwrap()).unwrap();
        let key = (seed % 2 == 0).then(|| key("k"));
        let mut store = FakeStore::default();
        let mut first = 0;
        for round in 0..12 {
            for _ in 0..next(30) {
                let is_put = next(4) > 0;
                let name = Bytes::copy_from_slice(&names[next(20) as usize]);
                let value = is_put.then(|| vec![next(250) as u8; next(5000) as usize]);
                store.changes.push((name, value.map(Bytes::from)));
            }
            let made = create(&place, &store, &backup_options(next(4) == 0, key.as_ref()))
                .await
                .unwrap();
            if round == 0 {
                first = made[0].revision;
                assert_eq!(made[0].kind, Kind::Full);
            }
            store.compacted = store.revision();
        }
        for _ in 0..20 {
            let until = first + next(store.revision() - first + 1);
            let keys = restored(&place, RestorePoint::Revision(until), key.as_ref())
                .await
                .unwrap();
            assert!(keys == store.at(until), "seed {seed}, revision {until}");
        }
        let latest = restored(&place, RestorePoint::Latest, key.as_ref())
            .await
            .unwrap();
        assert!(latest == store.at(store.revision()));
        let early = restored(
            &place,
            RestorePoint::Revision(first.saturating_sub(1)),
            None,
        )
        .await;
        assert!(first == 0 || matches!(early, Err(Error::NoBackup(_))));
    }
}

fn large() -> FakeStore {
    let mut store = FakeStore::default();
    let mut next = numbers(1);
    for number in 0..30 {
        let value = (0..1 << 20).map(|_| next(256) as u8);
        store.put(number, value.collect());
    }
    store
}

#[tokio::test]
async fn interrupted_backup_is_resumed() {
    let folder = tempfile::tempdir().unwrap();
    let place = Destination::open(folder.path().to_str().unwrap()).unwrap();
    let mut store = large();
    store.cut = Some(20 << 20);
    let cut = create(&place, &store, &backup_options(true, None)).await;
    assert!(matches!(cut, Err(Error::Cluster(_))), "{cut:?}");
    assert_eq!(place.list().await.unwrap().backups(), []);

    store.cut = None;
    store.put(3, vec![1]);
    let made = create(&place, &store, &backup_options(false, None))
        .await
        .unwrap();
    let revisions: Vec<_> = made.iter().map(|made| (made.kind, made.revision)).collect();
    assert_eq!(revisions, [(Kind::Full, 30), (Kind::Changes, 31)]);
    // The parts that were already written were not read again.
    assert!(made[0].entries < 30 + 10, "{}", made[0].entries);
    assert!(restored(&place, RestorePoint::Latest, None).await.unwrap() == store.at(31));
    assert_eq!(
        create(&place, &store, &backup_options(false, None))
            .await
            .unwrap(),
        []
    );
}

#[tokio::test]
async fn concurrent_backup_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let place = Destination::open(folder.path().to_str().unwrap()).unwrap();
    let store = large();
    let backup_options = backup_options(true, None);
    let (one, other) = tokio::join!(
        create(&place, &store, &backup_options),
        create(&place, &store, &backup_options)
    );
    let made = u8::from(one.is_ok()) + u8::from(other.is_ok());
    assert_eq!(made, 1);
    let refused = one.err().or(other.err());
    assert!(
        matches!(refused, Some(Error::InProgress { .. })),
        "{refused:?}"
    );
}

#[tokio::test]
async fn corrupt_file_is_reported_and_fails_the_restore() {
    let folder = tempfile::tempdir().unwrap();
    let place = Destination::open(folder.path().to_str().unwrap()).unwrap();
    let mut store = FakeStore::default();
    for number in 0..20 {
        store.put(number, vec![number as u8; 100]);
    }
    let (right, wrong) = (key("a"), key("b"));
    let made = create(&place, &store, &backup_options(true, Some(&right)))
        .await
        .unwrap();
    let backup = folder.path().join(&made[0].id);
    let restore_error = async |key: Option<&Arc<Key>>| {
        let failed = restored(&place, RestorePoint::Latest, key).await;
        failed.expect_err("the restore should fail").to_string()
    };
    assert!(restore_error(None).await.contains("--key-file"));
    assert!(restore_error(Some(&wrong)).await.contains("wrong key"));

    let files = std::fs::read_dir(&backup).unwrap();
    for file in files.map(|file| file.unwrap().path()) {
        let whole = std::fs::read(&file).unwrap();
        let name = file.file_name().unwrap().to_str().unwrap().to_owned();
        for at in (0..whole.len()).step_by(whole.len() / 20) {
            let mut flipped = whole.clone();
            flipped[at] ^= 1 << (at % 8);
            std::fs::write(&file, flipped).unwrap();
            let restore_error = restore_error(Some(&right)).await;
            assert!(
                restore_error.contains("corrupt") && restore_error.contains(&name),
                "{name}, byte {at}: {restore_error}"
            );
        }
        std::fs::write(&file, &whole[..whole.len() / 2]).unwrap();
        assert!(restore_error(Some(&right)).await.contains(&name));
        std::fs::remove_file(&file).unwrap();
        let restore_error = restore_error(Some(&right)).await;
        let is_manifest = name == "manifest.json";
        assert!(
            restore_error.contains(if is_manifest { "no backup" } else { "missing" }),
            "{restore_error}"
        );
        std::fs::write(&file, &whole).unwrap();
    }
    assert!(
        restored(&place, RestorePoint::Latest, Some(&right))
            .await
            .is_ok()
    );

    let mut newer = Manifest {
        format: manifest::FORMAT + 1,
        ..made[0].clone()
    };
    std::fs::write(backup.join("manifest.json"), newer.finish(None).unwrap()).unwrap();
    assert!(restore_error(Some(&right)).await.contains("later"));
    assert!(matches!(Key::of(b"short\n"), Err(Error::WeakKey)));
}

#[tokio::test]
async fn unpacked_archive_is_a_valid_destination() {
    let mut store = FakeStore::default();
    store.put(1, vec![7; 1000]);
    let mut archive = Vec::new();
    let made = write_tar(&mut archive, &store, &backup_options(true, None))
        .await
        .unwrap();
    let folder = tempfile::tempdir().unwrap();
    tar::Archive::new(&archive[..])
        .unpack(folder.path())
        .unwrap();
    let place = Destination::open(folder.path().to_str().unwrap()).unwrap();
    assert_eq!(place.list().await.unwrap().backups(), [made]);
    assert!(restored(&place, RestorePoint::Latest, None).await.unwrap() == store.at(1));
}

#[tokio::test]
async fn deleting_a_backup_keeps_the_others() {
    let folder = tempfile::tempdir().unwrap();
    let place = Destination::open(folder.path().to_str().unwrap()).unwrap();
    let mut store = FakeStore::default();
    store.put(1, vec![7; 1000]);
    let first = create(&place, &store, &backup_options(true, None))
        .await
        .unwrap();
    store.put(2, vec![7; 1000]);
    let second = create(&place, &store, &backup_options(true, None))
        .await
        .unwrap();
    place.remove(&first[0].id).await.unwrap();
    assert_eq!(place.list().await.unwrap().backups(), second);
    for wrong in [&*first[0].id, "", "../x", "x"] {
        assert!(
            matches!(place.remove(wrong).await, Err(Error::NoBackup(_))),
            "{wrong}"
        );
    }
}
