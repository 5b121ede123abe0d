//! A user's limits, on a node with real groups.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::Watches;
use caucus_api::limits::TXN_BYTES_MAX;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_frontend::Accessor;
use caucus_ring::Revision;
use caucus_router::watch::{WatchSpec, WatchUpdate};
use caucus_router::{Listing, Reason, with_deletion_share};
use futures::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::disconnects::node::InProcessNode;
use crate::disconnects::requests::user_with_role;

const STEP: Duration = Duration::from_millis(10);

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

async fn start(limits: &str) -> (InProcessNode, Accessor) {
    let node = InProcessNode::start(&Default::default()).await;
    let permissions = r#"[{"prefix": "/", "access": "readwrite"}]"#;
    let role = format!(r#"{{"limits": {{{limits}}}, "permissions": {permissions}}}"#);
    let user = user_with_role(&node, &role).await;
    (node, user)
}

async fn put(node: &InProcessNode, key: &str, bytes: usize) {
    let put = Put {
        value: vec![1_u8; bytes].into(),
        ..Put::default()
    };
    let txn = TxnBuilder::new().put(&key.to_owned().into(), put);
    let system = node.accessor.as_system();
    system.execute(txn, None, deadline()).await.unwrap();
}

async fn can_read(user: &Accessor, key: &'static str) -> bool {
    let read = user.get(key.into(), false, Revision(0), deadline());
    read.await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn a_request_counts_once_and_upkeep_works_at_the_rate_limit() {
    let (_node, user) = start(r#""requests_per_s": 1"#).await;
    let request = user.clone().for_request();
    let lease = request.grant(None, 60, None, deadline()).await.unwrap().id;
    for _ in 0..5 {
        assert!(can_read(&request, "/a").await);
    }
    assert_eq!(user.user_counters()[0].1.requests, 1);
    while user.charge_request(None, false).is_ok() {}
    assert!(!can_read(&user, "/a").await);
    assert!(can_read(&user, "/@lock/a/1").await);
    user.keep_alive(lease, deadline()).await.unwrap();
    user.revoke(lease, deadline()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn concurrent_grants_respect_the_lease_limit() {
    let (_node, user) = start(r#""leases": 2"#).await;
    let grant = || user.grant(None, 60, None, deadline());
    let results = join_all((0..10).map(|_| grant())).await;
    let granted = Vec::from_iter(results.into_iter().flatten());
    assert_eq!(granted.len(), 2);
    user.revoke(granted[0].id, deadline()).await.unwrap();
    assert!(grant().await.is_ok());
    assert!(grant().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_listing_delays_the_next_scan_but_no_get() {
    let (node, user) = start(r#""scanned_bytes_per_s": 10000"#).await;
    put(&node, "/a", 40_000).await;
    let listing = Listing {
        start: "/a".into(),
        end: "/b".into(),
        limit: 10,
        ..Listing::default()
    };
    user.list(&listing, Revision(0), deadline()).await.unwrap();
    let started = Instant::now();
    assert!(can_read(&user, "/a").await);
    assert_eq!(started.elapsed().as_secs(), 0);
    user.list(&listing, Revision(0), deadline()).await.unwrap();
    assert!(started.elapsed().as_secs() >= 3);
}

#[tokio::test(start_paused = true)]
async fn single_key_transactions_delay_no_listing() {
    let (_node, user) = start(r#""scanned_bytes_per_s": 1"#).await;
    for _ in 0..40 {
        let txn = TxnBuilder::new().put(&"/a".into(), Put::default());
        user.execute(txn, None, deadline()).await.unwrap();
    }
    let listing = Listing {
        start: "/a".into(),
        end: "/b".into(),
        limit: 10,
        ..Listing::default()
    };
    user.list(&listing, Revision(0), deadline()).await.unwrap();
    assert_eq!(user.user_counters()[0].1.waits, 0);
}

#[tokio::test(start_paused = true)]
async fn watch_events_keep_the_byte_limit() {
    let (node, user) = start(r#""bytes_per_s": 1000"#).await;
    let (mut watches, started) = (user.watches(), Instant::now());
    let spec = WatchSpec {
        start: "/a".into(),
        ..WatchSpec::default()
    };
    watches.open(0, &spec, deadline()).await.unwrap();
    for total in [4000, 8000] {
        put(&node, "/a", 4000).await;
        while user.user_counters()[0].1.bytes < total {
            watches.next().await;
        }
    }
    assert!(started.elapsed().as_secs() >= 3);
}

#[tokio::test(start_paused = true)]
async fn a_user_has_only_a_share_of_the_latches() {
    let (node, user) = start("").await;
    let key = |number: usize| Bytes::from(format!("/k/{number}"));
    let _within = user.update_of_all((0..2048).map(key).collect(), Vec::new(), deadline());
    let _beyond = user.update_of(&key(2048), deadline());
    sleep(STEP).await;
    for (number, is_free) in [(2048, true), (0, false)] {
        let mut other = node
            .accessor
            .as_system()
            .update_of(&key(number), deadline());
        assert!(other.next_attempt().await);
        assert_eq!(other.may_write().await, is_free);
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_deletion_needs_a_permit_of_its_share() {
    let node = InProcessNode::start(&Default::default()).await;
    for number in 0..(TXN_BYTES_MAX >> 20) + 6 {
        put(&node, &format!("/k/{number}"), 1 << 20).await;
    }
    for permits in [0, 1] {
        let txn = TxnBuilder::new().remove_below(&"/k/".into());
        let work = node.accessor.execute(txn, None, deadline());
        match with_deletion_share(Arc::new(Semaphore::new(permits)), work).await {
            Ok(_) => assert_eq!(permits, 1),
            Err(error) => assert!(permits == 0 && matches!(error.reason, Reason::Busy(_))),
        }
    }
}

async fn watch_history(user: &Accessor) -> Watches {
    let spec = WatchSpec {
        start: "/a".into(),
        from: Some(Revision(1)),
        ..WatchSpec::default()
    };
    let mut watches = user.watches();
    watches.open(0, &spec, deadline()).await.unwrap();
    watches
}

async fn receive(watches: &mut Watches, mut count: usize) {
    while count > 0 {
        match watches.next().await.update {
            WatchUpdate::Events { events, .. } => count -= events.len(),
            WatchUpdate::Ended(end) => panic!("{end:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_replayed_events_count_as_scanned() {
    let (node, user) = start(r#""scanned_bytes_per_s": 1000"#).await;
    put(&node, "/a", 4000).await;
    let (mut watches, started) = (watch_history(&user).await, Instant::now());
    receive(&mut watches, 1).await;
    put(&node, "/a", 4000).await;
    receive(&mut watches, 1).await;
    assert_eq!(started.elapsed().as_secs(), 3);
    assert_eq!(user.user_counters()[0].1.scanned_bytes / 1000, 4);
}

#[tokio::test(start_paused = true)]
async fn a_watch_outlasts_a_long_pause_at_the_byte_limit() {
    let (node, user) = start(r#""bytes_per_s": 1000"#).await;
    put(&node, "/a", 40_000).await;
    let mut watches = watch_history(&user).await;
    receive(&mut watches, 1).await;
    for _ in 0..25 {
        put(&node, "/a", 1).await;
        sleep(10 * STEP).await;
    }
    receive(&mut watches, 25).await;
}
