//! Expiry with incorrect clocks and read errors.

use std::time::Duration;

use tokio::time::Instant;

use super::*;

const DAY_MS: u64 = 86_400_000;

/// Returns a full backup for each day. The revisions count from 0.
async fn taken_on(days: impl IntoIterator<Item = u64>) -> Vec<Manifest> {
    let (store, options) = (FakeStore::default(), backup_options(true, None));
    let template = write_tar(std::io::sink(), &store, &options).await.unwrap();
    let backup = |(day, revision): (u64, u64)| Manifest {
        id: revision.to_string(),
        revision,
        time_ms: day * DAY_MS,
        ..template.clone()
    };
    days.into_iter().zip(0..).map(backup).collect()
}

fn revisions(backups: &[&Manifest]) -> Vec<u64> {
    backups.iter().map(|backup| backup.revision).collect()
}

#[tokio::test]
async fn a_clock_jump_counts_as_one_interval_of_the_schedule() {
    let options = ExpiryOptions {
        interval_ms: DAY_MS,
        keep_ms: 7 * DAY_MS,
    };
    let (mut expiry, start) = (ScheduledExpiry::default(), Instant::now());
    let mut prune = |backups: &[Manifest], elapsed_days: u64, day: u64| {
        let now = start + Duration::from_millis(elapsed_days * DAY_MS);
        revisions(&expiry.expired(backups, options, (now, day * DAY_MS)))
    };
    let backups = taken_on((0..8).chain([38])).await;
    assert_eq!(prune(&backups[..8], 0, 8), [0]);
    assert_eq!(prune(&backups[..8], 0, 38), [0]);
    assert_eq!(prune(&backups, 1, 39), [1, 0]);
    // An idle cluster takes no backups, so only the monotonic clock confirms their age.
    assert_eq!(prune(&backups, 8, 46).len(), 8);
}

#[tokio::test]
async fn a_slow_clock_does_not_expire_recent_backups() {
    let backups = taken_on([80, 90, 99, 69, 70, 100]).await;
    assert_eq!(revisions(&expired(&backups, 93 * DAY_MS)), [0]);
}

#[tokio::test]
async fn a_backup_from_the_future_keeps_only_its_own_chain() {
    let mut backups = taken_on([1, 2, 900, 4, 5, 6]).await;
    backups[2].kind = Kind::Changes;
    assert_eq!(revisions(&expired(&backups, 5 * DAY_MS)), [3, 0]);
}

#[tokio::test]
async fn a_new_leader_prunes_a_cluster_that_rarely_changes() {
    let options = ExpiryOptions {
        interval_ms: 900_000,
        keep_ms: 7 * DAY_MS,
    };
    let backups = taken_on(0..10).await;
    let now = (Instant::now(), 9 * DAY_MS);
    let selected = ScheduledExpiry::default().expired(&backups, options, now);
    assert_eq!(revisions(&selected), [1, 0]);
}

#[tokio::test]
async fn a_deletion_by_age_counts_a_clock_jump_as_a_usual_gap() {
    let prune = |backups: &[Manifest], keep_days: u64, day: u64| {
        revisions(&expired_by_age(backups, keep_days * DAY_MS, day * DAY_MS))
    };
    let daily = taken_on((0..8).chain([38])).await;
    assert_eq!(prune(&daily[..8], 7, 8), [0]);
    assert_eq!(prune(&daily[..8], 7, 38), [0]);
    assert_eq!(prune(&daily, 7, 38), [0]);
    assert_eq!(prune(&daily, 0, 38).len(), 8);
    let weekly = taken_on([0, 7, 14, 21]).await;
    assert_eq!(prune(&weekly, 7, 21), [1, 0]);
}

#[tokio::test]
async fn a_read_error_keeps_only_the_chain_of_its_backup() {
    let ((_folder, place), mut store) = (temporary(), FakeStore::default());
    let template = advance(&place, &mut store, &backup_options(true, None)).await;
    let (full, changes) = (Kind::Full, Kind::Changes);
    let kinds = [full, full, changes, changes, changes, full];
    let found = kinds.into_iter().zip(0..).map(|(kind, revision)| {
        let name = BackupName::new(kind, revision, &template.cluster);
        let id = name.to_string();
        let (file, why) = (id.clone(), "connection reset".to_owned());
        let error = Error::File { file, why };
        let read = match revision {
            3 => Err(Unreadable { name: id, error }),
            _ => Ok(Manifest {
                id,
                revision,
                ..template.clone()
            }),
        };
        (name, Some(read))
    });
    let inventory = Inventory::new(found);
    let mut kept = Vec::from_iter(inventory.backups());
    kept.retain(|backup| inventory.is_base_of_unreadable(backup));
    assert_eq!(revisions(&kept), [1, 2]);
}
