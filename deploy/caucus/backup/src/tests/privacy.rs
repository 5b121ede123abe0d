//! The modes of files, and the refusal of backups without a key.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use object_store::memory::InMemory;

use super::*;

fn without_consent() -> BackupOptions {
    BackupOptions {
        unencrypted: false,
        ..backup_options(false, None)
    }
}

async fn assert_refused(place: &Destination, store: &FakeStore, reason: &str) {
    let before = place.names("").await.unwrap();
    let error = create(place, store, &without_consent()).await.unwrap_err();
    assert!(
        matches!(error, Error::PlaintextRefused(why) if why.contains(reason)),
        "{error}"
    );
    assert_eq!(place.names("").await.unwrap(), before);
}

#[tokio::test]
async fn an_encrypted_chain_gets_no_plaintext_member() {
    let (_folder, place) = temporary();
    let mut store = FakeStore::default();
    advance(&place, &mut store, &without_consent()).await;
    advance(&place, &mut store, &backup_options(false, Some(&key("a")))).await;
    assert_refused(&place, &store, "previous backup").await;
    let successor = crate::check_plaintext(&place, "another cluster").await;
    assert!(matches!(successor, Err(Error::PlaintextRefused(_))));
    advance(&place, &mut store, &backup_options(false, None)).await;
    let next = advance(&place, &mut store, &without_consent()).await;
    assert_eq!(next.kind, Kind::Changes);
}

#[tokio::test]
async fn an_interrupted_encrypted_backup_is_not_replaced_with_plaintext() {
    let (_folder, place) = temporary();
    let mut store = large();
    store.cut = Some(20 << 20);
    let encrypted = backup_options(false, Some(&key("a")));
    create(&place, &store, &encrypted).await.unwrap_err();
    assert_refused(&place, &store, "unfinished backup").await;
}

#[tokio::test]
async fn only_a_new_bucket_needs_a_key_or_consent() {
    let place = Destination::in_bucket(Arc::new(InMemory::new()), "saved", "s3://bucket/saved");
    let mut store = FakeStore::default();
    assert_refused(&place, &store, "new S3 destination").await;
    advance(&place, &mut store, &backup_options(false, None)).await;
    let next = advance(&place, &mut store, &without_consent()).await;
    assert_eq!(next.kind, Kind::Changes);
}

/// Returns the number of files.
fn assert_private(path: &Path) -> usize {
    let mode = path.metadata().unwrap().mode() & 0o777;
    assert_eq!(mode, if path.is_dir() { 0o700 } else { 0o600 }, "{path:?}");
    path.read_dir().map_or(1, |entries| {
        entries
            .map(|entry| assert_private(&entry.unwrap().path()))
            .sum()
    })
}

#[tokio::test]
async fn folders_and_files_are_private() {
    let parent = tempfile::tempdir().unwrap();
    let place = Destination::open(parent.path().join("a/b").to_str().unwrap()).unwrap();
    let mut store = FakeStore::default();
    for _ in 0..2 {
        advance(&place, &mut store, &without_consent()).await;
    }
    assert_eq!(assert_private(&parent.path().join("a")), 4);
}
