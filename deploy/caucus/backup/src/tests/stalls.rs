//! Runs that stall before each of their requests in turn, while another run uses the destination.

use std::pin::pin;
use std::time::Duration;

use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use tokio::time::timeout;

use super::*;

const REQUEST: Duration = Duration::from_secs(1);

/// Returns a destination in which each request takes the same time on the paused clock.
fn slow_destination() -> Destination {
    let config = ThrottleConfig {
        wait_delete_per_call: REQUEST,
        wait_get_per_call: REQUEST,
        wait_list_with_delimiter_per_call: REQUEST,
        wait_put_per_call: REQUEST,
        ..ThrottleConfig::default()
    };
    let store = ThrottledStore::new(InMemory::new(), config);
    Destination::in_bucket(Arc::new(store), "saved", "s3://bucket/saved")
}

/// Runs `other` while `first` stalls after some requests. Returns `None` if `first` ends earlier.
async fn overlap<A, B>(
    requests: u32,
    first: impl Future<Output = A>,
    other: impl Future<Output = B>,
) -> Option<(A, B)> {
    let mut first = pin!(first);
    timeout(REQUEST * requests + REQUEST / 2, &mut first)
        .await
        .err()?;
    NOW_MS.set(NOW_MS.get() + 61_000);
    let other = other.await;
    Some((first.await, other))
}

fn cluster(cluster: &'static str) -> FakeStore {
    let mut store = FakeStore {
        cluster,
        ..FakeStore::default()
    };
    store.put(1, vec![1]);
    store
}

/// Leaves an interrupted backup of cluster 1, whose only key is written.
async fn interrupt(place: &Destination) -> Manifest {
    let made = leave_claim(place).await;
    place.delete(&made.path(manifest::FILE)).await.unwrap();
    made
}

/// Leaves a complete backup of cluster 1, whose writer has not released the claim.
async fn leave_claim(place: &Destination) -> Manifest {
    let made = create(place, &cluster("1"), &backup_options(false, None)).await;
    let made = made.unwrap().remove(0);
    let begun = serde_json::json!({ "manifest": made, "last": "/w==" });
    let state = serde_json::json!({ "writer": "lost", "alive_ms": 0, "begun": begun });
    place
        .put(claim::FILE, state.to_string().into())
        .await
        .unwrap();
    made
}

/// Checks that the reported backups are unchanged, and that every backup in the destination is intact.
async fn assert_intact(place: &Destination, reported: &[Manifest], requests: u32) {
    let inventory = place.list().await.unwrap();
    for backup in reported {
        assert!(
            inventory.backups().contains(backup),
            "{requests}: {backup:?}"
        );
    }
    let verified = verify(place, inventory.backups(), &Keyring::default()).await;
    assert!(verified.is_ok(), "{requests}: {verified:?}");
}

#[tokio::test(start_paused = true)]
async fn a_stalled_run_never_damages_a_complete_backup() {
    let options = backup_options(false, None);
    // Cluster 1 resumes the interrupted backup, and cluster 2 discards it.
    for (stalled, successor) in [("1", "1"), ("1", "2"), ("2", "1"), ("2", "2")] {
        let (stalled, mut successor) = (cluster(stalled), cluster(successor));
        // The parts of the two runs differ.
        successor.metadata = Some(ClusterMetadata::default());
        for requests in 0.. {
            let place = slow_destination();
            interrupt(&place).await;
            let first = create(&place, &stalled, &options);
            let second = create(&place, &successor, &options);
            let Some((first, second)) = overlap(requests, first, second).await else {
                assert!(requests > 10);
                break;
            };
            let reported = [first.unwrap_or_default(), second.unwrap()].concat();
            assert_intact(&place, &reported, requests).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_deletion_spares_a_new_backup() {
    let (store, options) = (cluster("1"), backup_options(false, None));
    for requests in 0.. {
        let place = slow_destination();
        let old = create(&place, &store, &options).await.unwrap().remove(0);
        let second = create(&place, &store, &options);
        let Some((removed, made)) = overlap(requests, place.remove(&old.id), second).await else {
            break;
        };
        removed.unwrap();
        assert_intact(&place, &made.unwrap(), requests).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_whose_base_is_deleted_meanwhile_becomes_a_full_one() {
    let (place, mut store) = (slow_destination(), cluster("1"));
    let options = backup_options(false, None);
    let base = advance(&place, &mut store, &options).await;
    // The first four requests take the claim, and find the base and its parts.
    let next = advance(&place, &mut store, &options);
    let (made, removed) = overlap(4, next, place.remove(&base.id)).await.unwrap();
    removed.unwrap();
    assert_eq!(made.kind, Kind::Full);
}

#[tokio::test(start_paused = true)]
async fn a_superseded_run_leaves_the_claim_of_its_successor() {
    let place = slow_destination();
    let take = |now_ms: u64| claim::Claim::take((&place, None), now_ms.to_string(), now_ms);
    let (first, second) = (take(100_000).await.unwrap(), take(200_000).await.unwrap());
    let third = take(300_000).await.unwrap();
    first.end().await.unwrap();
    second.abandon(None).await.unwrap_err();
    third.check().await.unwrap();
}

#[tokio::test]
async fn a_chain_with_a_missing_part_is_not_extended() {
    for damaged in 0..2 {
        let ((_folder, place), mut store) = (temporary(), cluster("1"));
        let options = backup_options(false, None);
        let full = advance(&place, &mut store, &options).await;
        let links = [full, advance(&place, &mut store, &options).await];
        assert_eq!(links[1].kind, Kind::Changes);
        let part = links[damaged].path(&links[damaged].parts[0].file);
        place.delete(&part).await.unwrap();
        assert_eq!(advance(&place, &mut store, &options).await.kind, Kind::Full);
        restored(&place, RestorePoint::Latest, None).await.unwrap();
    }
}

#[tokio::test]
async fn a_corrupt_full_backup_of_an_idle_cluster_is_repeated() {
    let ((_folder, place), mut store) = (temporary(), cluster("1"));
    let options = backup_options(true, None);
    let full = advance(&place, &mut store, &options).await;
    let made = create(&place, &store, &options).await.unwrap();
    assert!(made.is_empty());
    let part = full.path(&full.parts[0].file);
    place.put(&part, b"corrupt".to_vec()).await.unwrap();
    create(&place, &store, &options).await.unwrap();
    restored(&place, RestorePoint::Latest, None).await.unwrap();
}

#[tokio::test]
async fn a_backup_with_a_missing_part_is_not_resumed() {
    let (_folder, place) = temporary();
    let begun = interrupt(&place).await;
    place
        .delete(&begun.path(&begun.parts[0].file))
        .await
        .unwrap();
    let made = create(&place, &cluster("1"), &backup_options(false, None)).await;
    assert_intact(&place, &made.unwrap(), 0).await;
}

#[tokio::test]
async fn pruning_discards_only_earlier_unfinished_backups_of_the_cluster() {
    let (folder, place) = temporary();
    let pruned = advance(&place, &mut cluster("1"), &backup_options(false, None)).await;
    let names = [(1, "c1"), (3, "c1"), (1, "c2")];
    let names = names.map(|(revision, id)| BackupName::new(Kind::Full, revision, id).to_string());
    for name in &names {
        place
            .put(&format!("{name}/000001.zst"), vec![1])
            .await
            .unwrap();
    }
    let inventory = place.list().await.unwrap();
    place.prune(&inventory, &pruned).await.unwrap();
    assert_eq!(
        names.map(|name| folder.path().join(name).exists()),
        [false, true, true]
    );
    // Another process may prune the same backup.
    place.prune(&inventory, &pruned).await.unwrap();
}

#[tokio::test]
async fn a_manifest_is_never_replaced() {
    let (_folder, local) = temporary();
    let bucket = Destination::in_bucket(Arc::new(InMemory::new()), "saved", "s3://bucket/saved");
    for place in [local, bucket] {
        for (byte, is_stored) in [(1, true), (2, false), (1, true)] {
            assert_eq!(place.put_once("a/b", vec![byte]).await.unwrap(), is_stored);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_is_not_resumed_during_its_deletion() {
    let (store, options) = (cluster("1"), backup_options(false, None));
    for requests in 0.. {
        let place = slow_destination();
        let old = leave_claim(&place).await;
        let second = create(&place, &store, &options);
        let Some((removed, made)) = overlap(requests, place.remove(&old.id), second).await else {
            break;
        };
        removed.unwrap();
        assert_intact(&place, &made.unwrap(), requests).await;
    }
}

#[tokio::test]
async fn a_failed_cleanup_does_not_fail_the_next_backup() {
    let (folder, place) = temporary();
    let begun = interrupt(&place).await;
    // A directory cannot be deleted as a part.
    std::fs::create_dir(folder.path().join(begun.path("000001.zst"))).unwrap();
    let made = crate::create(&place, &cluster("2"), &backup_options(false, None)).await;
    let made = made.unwrap();
    assert_eq!(made.backups.len(), 1);
    assert!(made.warnings[0].contains("cannot delete"), "{made:?}");
}
