//! Meters over a store that counts its scans.

use std::time::Duration;

use caucus_accounts::Change;
use futures::future::{BoxFuture, pending};
use tokio::time::sleep;

use super::meter::{CountResult, UsageSource};
use super::*;

const SECOND: Duration = Duration::from_secs(1);
const ONE_KEY: QuotaUsage = QuotaUsage { keys: 1, bytes: 0 };

/// A cluster of three nodes in which every prefix has the same number of keys.
#[derive(Clone, Default)]
struct ScannedStore {
    keys: Arc<Mutex<u64>>,
    scans: Arc<Mutex<u64>>,
    is_down: bool,
}

impl UsageSource for ScannedStore {
    fn scan_usage(&self, _: &Quota) -> BoxFuture<'static, CountResult> {
        let store = self.clone();
        Box::pin(async move {
            if store.is_down {
                pending::<()>().await;
            }
            *lock(&store.scans) += 1;
            let keys = *lock(&store.keys);
            Ok(QuotaUsage { keys, bytes: 0 })
        })
    }

    fn admitting_nodes(&self) -> u64 {
        3
    }
}

impl ScannedStore {
    fn with(keys: u64) -> ScannedStore {
        ScannedStore {
            keys: Arc::new(keys.into()),
            ..ScannedStore::default()
        }
    }

    async fn create(&self, meter: &Arc<QuotaMeter>, limit: u64) -> Result<(), QuotaRefusal> {
        meter
            .admit(&quota(0, limit), ONE_KEY, self, Instant::now() + 5 * SECOND)
            .await?;
        *lock(&self.keys) += 1;
        Ok(())
    }
}

fn quota(number: u64, keys: u64) -> Quota {
    Quota {
        prefix: format!("/{number:05}/").into(),
        keys,
        bytes: 0,
    }
}

fn new_meter() -> Arc<QuotaMeter> {
    QuotaMeter::new(Arc::default())
}

#[tokio::test(start_paused = true)]
async fn a_quota_with_room_is_counted_once_per_minute() {
    let (store, meter) = (ScannedStore::with(0), new_meter());
    for _ in 0..150 {
        store.create(&meter, 10_000).await.unwrap();
        sleep(SECOND).await;
    }
    assert_eq!(*lock(&store.scans), 3);
}

#[tokio::test(start_paused = true)]
async fn refusals_share_a_current_count() {
    let (store, meter) = (ScannedStore::with(10), new_meter());
    for _ in 0..300 {
        assert_eq!(
            store.create(&meter, 10).await,
            Err(QuotaRefusal::Full(("keys", 10)))
        );
        sleep(SECOND / 100).await;
    }
    assert_eq!(*lock(&store.scans), 3);
    // Another node deletes a key.
    *lock(&store.keys) = 9;
    assert_eq!(store.create(&meter, 10).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn deletions_cause_a_bounded_number_of_counts() {
    for (keys, scans) in [(10, 100), (1_000_000, 1)] {
        let started = Instant::now();
        let (store, meter) = (ScannedStore::with(keys), new_meter());
        for attempt in 0..100 {
            meter.note_removal();
            let refusal = store.create(&meter, 10).await.unwrap_err();
            assert_eq!(matches!(refusal, QuotaRefusal::Full(_)), attempt < scans);
        }
        assert_eq!(*lock(&store.scans), scans);
        assert!(scans <= 21 + started.elapsed().as_millis() as u64 / 100);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_always_gets_the_room_of_a_deletion() {
    let (store, meter) = (ScannedStore::with(10), new_meter());
    for _ in 0..50 {
        meter.note_removal();
        let two = ONE_KEY.plus(ONE_KEY);
        let deadline = Instant::now() + 5 * SECOND;
        assert!(
            meter
                .admit(&quota(0, 10), two, &store, deadline)
                .await
                .is_err()
        );
        *lock(&store.keys) -= 1;
        meter.note_removal();
        assert_eq!(store.create(&meter, 10).await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_with_old_counts_admit_only_their_shares() {
    let (store, meters) = (ScannedStore::with(0), [(); 3].map(|()| new_meter()));
    for meter in &meters {
        store.create(meter, 800).await.unwrap();
    }
    *lock(&store.keys) = 800;
    sleep(3 * SECOND).await;
    for meter in &meters {
        while store.create(meter, 800).await.is_ok() {
            assert!(*lock(&store.keys) <= 900);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_count_admits_only_the_known_room() {
    let (mut store, meter) = (ScannedStore::with(0), new_meter());
    store.create(&meter, 10).await.unwrap();
    store.is_down = true;
    sleep(3 * SECOND).await;
    for keys in 1..12 {
        assert_eq!(store.create(&meter, 10).await.is_ok(), keys < 10);
    }
}

#[tokio::test(start_paused = true)]
async fn removals_stop_paying_once_an_excess_has_doubled() {
    let (meter, quota) = (new_meter(), quota(0, 10));
    for (keys, credits) in [(50, true), (100, true), (101, false), (10, true)] {
        meter
            .refresh(&quota, &ScannedStore::with(keys))
            .unwrap()
            .await
            .unwrap();
        assert_eq!(meter.credits_removals(&quota), credits, "{keys}");
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_quotas_share_the_budget_of_the_node() {
    let (store, budget) = (ScannedStore::with(50_000), Arc::<CountBudget>::default());
    for number in 0..10_000 {
        QuotaMeter::new(budget.clone()).refresh(&quota(number, 1), &store);
    }
    sleep(10 * SECOND).await;
    // The burst and ten seconds allow 10 million keys.
    let scans = *lock(&store.scans);
    assert!((190..=210).contains(&scans), "{scans}");
}

#[tokio::test(start_paused = true)]
async fn listings_scrapes_and_meters_are_bounded() {
    let (store, meters) = (ScannedStore::with(50_000), QuotaMeters::default());
    let mut accounts = Accounts::default();
    for number in 0..150 {
        accounts
            .apply(Change::SetQuota(quota(number, 1000 - number)))
            .unwrap();
    }
    for is_complete in [false, true, true] {
        let deadline = Instant::now() + 5 * SECOND;
        let usage = meters
            .list(&accounts, accounts.quotas(), &store, deadline)
            .await;
        assert_eq!(usage.unwrap().iter().all(Option::is_some), is_complete);
        sleep(10 * SECOND).await;
    }
    assert_eq!(*lock(&store.scans), 150);
    let observed = meters.fullest(accounts.quotas(), &store);
    assert_eq!((observed.len(), &observed[0].0[..]), (100, &b"/00149/"[..]));
    for removed in 150..1000 {
        meters.meter(&quota(removed, 1), &accounts);
    }
    assert!(lock(&meters.meters).len() <= 300);
}
