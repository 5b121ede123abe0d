//! Backup selection and retention.

use super::*;

fn store(cluster: &'static str) -> FakeStore {
    FakeStore {
        cluster,
        ..FakeStore::default()
    }
}

fn at(full: bool, now_ms: fn() -> u64) -> BackupOptions {
    BackupOptions {
        now_ms,
        ..backup_options(full, None)
    }
}

#[tokio::test]
async fn clusters_never_hide_or_expire_each_other() {
    let (_folder, place) = temporary();
    let (mut lost, mut new) = (store("1"), store("2"));
    lost.put(9, vec![1]);
    let old = advance(&place, &mut lost, &backup_options(true, None)).await;
    let last = advance(&place, &mut lost, &backup_options(true, None)).await;
    let other = advance(&place, &mut new, &backup_options(false, None)).await;
    assert_eq!(other.kind, Kind::Full);

    let inventory = place.list().await.unwrap();
    for cluster in [None, Some("c")] {
        let refused = inventory.chain(cluster, RestorePoint::Latest).unwrap_err();
        let text = refused.to_string();
        assert!(text.contains("c1 (") && text.contains("c2 ("), "{text}");
    }
    let chosen = |cluster, when| inventory.chain(cluster, when).unwrap().last().clone();
    assert_eq!(chosen(Some("c1"), RestorePoint::Latest), last);
    // A state that only one cluster has does not select that cluster.
    for (when, backup) in [
        (RestorePoint::Revision(2), &old),
        (RestorePoint::Time(last.time_ms), &last),
    ] {
        assert_eq!(chosen(Some("c1"), when), *backup);
        let refused = inventory.chain(None, when);
        assert!(matches!(refused, Err(Error::SeveralClusters(_))));
    }
    assert_eq!(inventory.chain_to(&old.id).unwrap().until(), 2);

    let expired = expired(inventory.backups(), u64::MAX);
    assert!(expired.contains(&&old), "{expired:?}");
    assert!(!expired.contains(&&last) && !expired.contains(&&other));
    // Each cluster continues its own chain, although the other cluster created the last backup.
    lost.compacted = lost.revision();
    let next = advance(&place, &mut lost, &backup_options(false, None)).await;
    assert_eq!(next.after, Some(last.revision));
}

#[tokio::test]
async fn a_cluster_with_only_corrupt_manifests_still_shares_the_destination() {
    let ((_folder, place), options) = (temporary(), backup_options(true, None));
    let own = advance(&place, &mut store("1"), &options).await;
    advance(&place, &mut store("2"), &options).await;
    place.put(&own.path(manifest::FILE), vec![0]).await.unwrap();
    let refused = restored(&place, RestorePoint::Latest, None).await;
    assert!(refused.unwrap_err().to_string().contains("c1 (unreadable)"));
}

#[tokio::test]
async fn a_corrupt_manifest_selects_no_earlier_backup_of_the_same_revision() {
    let (folder, place) = temporary();
    let first = advance(&place, &mut store("1"), &backup_options(true, None)).await;
    let second = folder.path().join(format!("{}-2", first.id));
    std::fs::create_dir(&second).unwrap();
    std::fs::write(second.join(manifest::FILE), [0]).unwrap();
    let inventory = place.list().await.unwrap();
    let refused = inventory.chain(None, RestorePoint::Latest);
    assert!(matches!(refused, Err(Error::NewestUnreadable { .. })));
    assert_eq!(*inventory.chain_to(&first.id).unwrap().last(), first);
}

#[tokio::test]
async fn revisions_order_backups_when_the_clock_goes_back() {
    let (_folder, place) = temporary();
    let mut store = store("1");
    advance(&place, &mut store, &at(true, || 9_000_000)).await;
    let last = advance(&place, &mut store, &at(true, || 1_000_000)).await;
    assert!(restored(&place, RestorePoint::Latest, None).await.unwrap() == store.at(2));
    let inventory = place.list().await.unwrap();
    assert!(!expired(inventory.backups(), u64::MAX).contains(&&last));
}

#[tokio::test]
async fn a_cluster_behind_its_backups_is_an_error() {
    let (_folder, place) = temporary();
    let mut store = store("1");
    store.put(9, vec![1]);
    advance(&place, &mut store, &backup_options(true, None)).await;
    store.changes.pop();
    let refused = create(&place, &store, &backup_options(false, None)).await;
    assert!(refused.unwrap_err().to_string().contains("rolled back"));
}

#[tokio::test]
async fn a_stale_claim_does_not_delete_a_complete_backup() {
    let (folder, place) = temporary();
    let mut lost = store("1");
    let made = advance(&place, &mut lost, &backup_options(true, None)).await;
    let begun = serde_json::json!({ "manifest": made, "last": "" });
    // The clock of the lost writer was far ahead.
    let claim = serde_json::json!({ "writer": "lost", "alive_ms": 1_u64 << 50, "begun": begun });
    std::fs::write(folder.path().join(claim::FILE), claim.to_string()).unwrap();
    advance(&place, &mut store("2"), &backup_options(true, None)).await;
    let chain = place.list().await.unwrap().chain_to(&made.id).unwrap();
    let restored = restored_from(&place, &chain, &Keyring::default()).await;
    assert!(restored.unwrap() == lost.at(1));
}

#[tokio::test]
async fn only_the_last_version_of_a_key_must_fit_the_limits() {
    let mut store = FakeStore::default();
    store.put(1, vec![0; 2_000_000]);
    store.put(1, vec![0; 10]);
    let rehearse = async |until| {
        let changes = store.changes.iter().zip(1..);
        let entries = changes.map(|((key, value), at)| item(key, value.as_ref().unwrap(), at));
        let entries = futures::stream::iter([Ok(entries.collect::<Vec<_>>())]);
        write(
            (entries, until),
            &KeySelection::default(),
            &DryRun::default(),
        )
        .await
    };
    let refused = rehearse(1).await.unwrap_err().to_string();
    assert!(
        refused.contains("`/1/1`: the value has 2000000"),
        "{refused}"
    );
    assert_eq!(rehearse(2).await.unwrap().entries, 1);
}
