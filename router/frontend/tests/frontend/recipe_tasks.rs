//! The background tasks of recipes, on a node with real groups.

use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_recipes::Freshness;
use caucus_recipes::barriers;
use caucus_recipes::config::{ConfigWatch, Path};
use caucus_recipes::responses;
use caucus_recipes::services::{self, Health, Instance, Status};
use caucus_recipes::topics;
use caucus_ring::Revision;
use caucus_router::{Completion, Listing};
use tokio::time::{Instant, sleep, timeout};

use crate::assembly::CLOCK_SKEW_MS;
use crate::disconnects::node::InProcessNode;

const STEP: Duration = Duration::from_secs(1);

fn deadline() -> Instant {
    Instant::now() + 30 * STEP
}

/// The limit belongs to the process, so the test exhausts it in a child process.
#[tokio::test(start_paused = true)]
async fn barrier_cleanups_share_the_limit_of_cancelled_requests() {
    const NAME: &str = "recipe_tasks::barrier_cleanups_share_the_limit_of_cancelled_requests";
    const CHILD: &str = "RECIPE_TASKS_CHILD";
    if std::env::var_os(CHILD).is_some() {
        cancel_parties().await;
    } else {
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output = child
            .args(["--exact", NAME])
            .env(CHILD, "1")
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(report.contains(" 1 passed"), "{output:?}");
    }
}

async fn cancel_parties() {
    let node = InProcessNode::start(&Default::default()).await;
    for (other_cleanups, remaining_leases) in [(0, 0), (10_000, 1)] {
        for _ in 0..other_cleanups {
            drop(Completion::new(std::future::pending::<()>()));
        }
        let party = barriers::enter(&node.accessor, "b", (2, 600), None, deadline(), deadline());
        assert!(timeout(STEP, party).await.is_err());
        sleep(STEP).await;
        let leases = node.serving().router.leases(deadline()).await.unwrap();
        assert_eq!(leases.len(), remaining_leases);
    }
}

#[tokio::test(start_paused = true)]
async fn a_checked_instance_stays_healthy_during_a_checker_failover() {
    let node = InProcessNode::start(&Default::default()).await;
    let system = node.accessor.as_system();
    // No checker runs, so nothing is probed.
    let instance = r#"{"address": "127.0.0.1", "port": 1, "ttl": 6, "critical_after": 1,
        "check": {"tcp": 1, "interval": 1}}"#;
    let instance: Instance = serde_json::from_str(instance).unwrap();
    let [passing, critical] = [Status::Passing, Status::Critical].map(|status| Health {
        status,
        note: String::new(),
    });
    for (id, health) in [("new", Some(&passing)), ("recovered", Some(&critical))] {
        let stored = services::register(&system, "web", id, &instance, health, None, deadline());
        stored.await.unwrap();
    }
    let recovery = services::heartbeat(&system, "web", "recovered", &passing, None, deadline());
    recovery.await.unwrap();
    for expected in [2, 0] {
        sleep(20 * STEP).await;
        let (found, _) = services::show(&system, "web", Freshness::Latest, deadline())
            .await
            .unwrap();
        let healthy = found.iter().filter(|it| it.health == passing);
        assert_eq!(healthy.count(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_configuration_watch_skips_a_change_of_metadata_alone() {
    let node = InProcessNode::start(&Default::default()).await;
    let (system, path) = (node.accessor.as_system(), Path::parse("app/a").unwrap());
    let mut revisions = Vec::new();
    for suffix in ["", "\0", ""] {
        let key = format!("/@config/app/v/a{suffix}");
        let txn = TxnBuilder::new().put(&key.into(), Put::default());
        let done = system.execute(txn, None, deadline()).await.unwrap();
        revisions.push(done.revision);
    }
    let watch = ConfigWatch::open(&system, &path, revisions[0], deadline());
    let mut watch = watch.await.unwrap();
    let (changes, revision) = timeout(30 * STEP, watch.next()).await.unwrap().unwrap();
    assert!(changes[&path].record.is_some());
    assert_eq!(revision, revisions[2]);
}

#[tokio::test(start_paused = true)]
async fn expired_responses_are_removed_in_chunks_without_a_request() {
    let node = InProcessNode::start(&Default::default()).await;
    let system = node.accessor.as_system();
    let hour = (system.options().unix_ms)() / 3_600_000 + 1;
    let key =
        |digit: u8, hour: u64, id: u32| Bytes::from(format!("/@request/{digit:x}/{hour:08x}/{id}"));
    // No recent record confirms the clock in directory 7.
    let live = [
        key(0, hour - 1, 0),
        key(0, hour, 0),
        key(7, hour - 2, 0),
        key(15, hour + 1, 0),
    ];
    let mut keys = Vec::from_iter((0..1200).map(|id| key(0, hour - 2, id)));
    keys.push(key(15, 1, 0));
    keys.extend(live.clone());
    let mut filled = 0;
    for keys in keys.chunks(500) {
        let puts = keys
            .iter()
            .fold(TxnBuilder::new(), |txn, key| txn.put(key, Put::default()));
        filled = system
            .execute(puts, None, deadline())
            .await
            .unwrap()
            .revision
            .0;
    }
    tokio::spawn(responses::sweep_periodically(node.accessor.clone()));
    sleep(70 * STEP).await;
    let mut listing = Listing {
        start: "/@request/".into(),
        end: "/@request0".into(),
        limit: 2000,
        ..Listing::default()
    };
    let page = system
        .list(&listing, Revision(0), deadline())
        .await
        .unwrap();
    assert_eq!(
        Vec::from_iter(page.items.into_iter().map(|it| it.key)),
        live
    );
    let mut counts = Vec::new();
    for revision in filled..=system.highest().0 {
        listing.revision = Some(Revision(revision));
        let page = system.list(&listing, Revision(0), deadline()).await;
        counts.push(page.unwrap().items.len());
    }
    counts.dedup();
    assert_eq!(counts, [1205, 705, 205, 5, 4]);
}

#[tokio::test(start_paused = true)]
async fn the_sweep_applies_the_age_limits_of_idle_topics_page_by_page() {
    // One message, with the time 0 or a time in the future.
    const OLD: &[u8] = b"\x0a\x00";
    const NEW: &[u8] = b"\x0a\x00\x10\xff\xff\xff\xff\xff\xff\x7f";
    const LIMITED: &[u8] = br#"{"age_seconds_max": 60}"#;
    let node = InProcessNode::start(&Default::default()).await;
    let system = node.accessor.as_system();
    let put = |txn: TxnBuilder, key: String, value: &'static [u8]| {
        let put = Put {
            value: value.into(),
            ..Put::default()
        };
        txn.put(&format!("/@topic/{key}").into(), put)
    };
    let fillers = (0..500).fold(TxnBuilder::new(), |txn, n| {
        put(txn, format!("m{n}/p"), b"{}")
    });
    system.execute(fillers, None, deadline()).await.unwrap();
    let cases = [
        ("a-corrupt", &b"?"[..], [OLD, OLD, OLD]),
        ("b", LIMITED, [OLD, NEW, NEW]),
        ("c", b"{}", [OLD, OLD, OLD]),
        ("z", LIMITED, [OLD, OLD, OLD]),
    ];
    for (topic, policy, batches) in cases {
        let mut txn = put(TxnBuilder::new(), format!("{topic}/p"), policy);
        txn = put(txn, format!("{topic}/n"), b"3");
        for (offset, batch) in batches.into_iter().enumerate() {
            txn = put(txn, format!("{topic}/m/{offset:020}"), batch);
        }
        system.execute(txn, None, deadline()).await.unwrap();
    }
    // A sweep whose clock is ahead of the placement leader's never removes a message.
    let sweep = || topics::sweep_periodically(node.accessor.clone());
    tokio::spawn(CLOCK_SKEW_MS.scope(7_200_000, sweep()));
    sleep(200 * STEP).await;
    tokio::spawn(sweep());
    for (pause, expected) in [(30, [0, 0, 0]), (60, [1, 0, 0]), (60, [1, 0, 2])] {
        sleep(pause * STEP).await;
        for (topic, first) in ["b", "c", "z"].into_iter().zip(expected) {
            let status = topics::show(&system, topic, deadline()).await.unwrap();
            assert_eq!(status.first, first, "{topic} after {pause} s");
        }
    }
}
