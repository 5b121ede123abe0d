//! Cluster metadata in backups, and backups of format 1, which have none.

use caucus_api::backup::{SavedDirectory, SavedMode, SavedSplits};

use super::*;

/// Metadata with one user, whose name is the accounts version.
fn version(accounts_version: u64) -> ClusterMetadata {
    let mut metadata = ClusterMetadata {
        accounts_version,
        auth_enabled: true,
        users: vec![Default::default()],
        ..ClusterMetadata::default()
    };
    metadata.users[0].name = accounts_version.to_string();
    metadata
}

fn without_users(accounts_version: u64) -> ClusterMetadata {
    ClusterMetadata {
        users_omitted: true,
        users: Vec::new(),
        ..version(accounts_version)
    }
}

async fn latest(place: &Destination, keys: &Keyring) -> (Restored, u64) {
    let chain = place.list().await.unwrap();
    let chain = chain.chain(None, RestorePoint::Latest).unwrap();
    let (all, target) = (KeySelection::default(), DryRun::default());
    let restored = restore((place, &chain), keys, &all, &target).await;
    (restored.unwrap(), target.keys())
}

#[tokio::test]
async fn changed_metadata_is_saved_even_if_no_key_has_changed() {
    let ((_folder, place), key) = (temporary(), key("k"));
    let (options, keys) = (backup_options(false, Some(&key)), keyring(&[&key]));
    let mut store = FakeStore::default();
    advance(&place, &mut store, &options).await;
    assert_eq!(latest(&place, &keys).await.0.metadata, None);
    for metadata in [without_users(1), version(1), version(2)] {
        store.metadata = Some(metadata);
        assert_eq!(create(&place, &store, &options).await.unwrap().len(), 1);
        assert_eq!(create(&place, &store, &options).await.unwrap(), []);
        assert_eq!(latest(&place, &keys).await.0.metadata, store.metadata);
    }
    store.metadata = Some(without_users(2));
    assert_eq!(create(&place, &store, &options).await.unwrap(), []);
}

#[tokio::test]
async fn decisions_on_splits_require_a_backup_but_automatic_splits_do_not() {
    let ((_folder, place), mut store) = (temporary(), FakeStore::default());
    let options = backup_options(false, None);
    store.metadata = Some(version(1));
    advance(&place, &mut store, &options).await;
    for (is_auto, mode, point, backups) in [
        (true, SavedMode::Auto, "/a/h", 1),
        (true, SavedMode::Auto, "/a/m", 0),
        (true, SavedMode::Manual, "/a/m", 1),
        (true, SavedMode::Manual, "/a/m", 0),
        (true, SavedMode::Manual, "/a/q", 1),
        (true, SavedMode::Auto, "/a/q", 1),
        (false, SavedMode::Auto, "/a/q", 1),
    ] {
        let directories = vec![SavedDirectory {
            prefix: "/a/".into(),
            mode: mode.into(),
            points: vec![point.into()],
        }];
        store.metadata = Some(ClusterMetadata {
            splits: Some(SavedSplits {
                is_auto,
                directories,
            }),
            ..version(1)
        });
        let created = create(&place, &store, &options).await.unwrap();
        assert_eq!(created.len(), backups, "{is_auto} {mode:?} {point}");
    }
    let (restored, _) = latest(&place, &Keyring::default()).await;
    assert_eq!(restored.metadata, store.metadata);
}

#[tokio::test]
async fn only_a_backup_with_metadata_has_format_2() {
    let ((_folder, place), mut store) = (temporary(), FakeStore::default());
    for metadata in [None, Some(version(1))] {
        store.metadata = metadata;
        advance(&place, &mut store, &backup_options(false, None)).await;
    }
    let inventory = place.list().await.unwrap();
    let formats: Vec<u32> = inventory.backups().iter().map(|one| one.format).collect();
    assert_eq!(formats, [1, 2]);
}

#[tokio::test]
async fn incremental_backup_without_users_keeps_the_earlier_ones() {
    let (_folder, place) = temporary();
    let mut store = FakeStore::default();
    for (saved, users_of, is_outdated) in [
        (Some(version(1)), 1, false),
        (Some(version(2)), 2, false),
        (Some(without_users(2)), 2, false),
        (Some(without_users(3)), 2, true),
        (Some(version(4)), 4, false),
        (None, 4, true),
    ] {
        store.metadata = saved;
        advance(&place, &mut store, &backup_options(false, None)).await;
        let (restored, _) = latest(&place, &Keyring::default()).await;
        assert_eq!(restored.metadata.unwrap().users, version(users_of).users);
        assert_eq!(restored.has_outdated_users, is_outdated);
    }
}

/// A released version wrote these files.
#[tokio::test]
async fn encrypted_chain_of_format_1_is_restored() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/format-1");
    let place = Destination::open(folder).unwrap();
    let inventory = place.list().await.unwrap();
    let formats: Vec<u32> = inventory.backups().iter().map(|one| one.format).collect();
    assert_eq!(formats, [1, 1]);
    let key = Arc::new(Key::of("0123456789abcdef".repeat(4).as_bytes()).unwrap());
    let (restored, keys) = latest(&place, &keyring(&[&key])).await;
    assert!(keys > 100 && restored.leases > 0, "{keys} {restored:?}");
    assert_eq!(restored.metadata, None);
}
