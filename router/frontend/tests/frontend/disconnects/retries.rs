//! Clients repeat a lock's requests with their idempotency keys after a disconnect.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_cancellation::ResourceGauges;
use caucus_frontend::Accessor;
use caucus_recipes::locks::{self, AcquireOptions, HeldEntry, LockKind};
use caucus_ring::Revision;
use caucus_router::IdempotencyKey;
use futures::FutureExt as _;
use tokio::time::{Instant, sleep};

use super::node::InProcessNode;

const LOCK: &str = "lock";
const SECOND: Duration = Duration::from_secs(1);

fn deadline() -> Instant {
    Instant::now() + 10 * SECOND
}

async fn acquire(accessor: &Accessor, name: &str) -> HeldEntry {
    let options = AcquireOptions {
        kind: LockKind::Mutex,
        ttl_s: 600,
        delay_s: 0,
        wait: 10 * SECOND,
        owner: String::new(),
        lease: None,
    };
    let name = Some(IdempotencyKey::new(&[], name.as_bytes(), &[]));
    let held = locks::acquire(accessor, LOCK, &options, name, deadline()).await;
    held.unwrap()
}

async fn release(accessor: &Accessor, held: &HeldEntry) -> Result<Revision, locks::Error> {
    let name = Some(IdempotencyKey::new(&[], &held.key, &[]));
    locks::release(accessor, LOCK, &held.key, held.token, name, deadline()).await
}

async fn tokens(accessor: &Accessor) -> Vec<u64> {
    let (attempts, _) = locks::show(accessor, LOCK, deadline()).await.unwrap();
    attempts.iter().map(|it| it.token).collect()
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_leaves_during_its_write_keeps_its_place_for_a_retry() {
    let node = InProcessNode::start(&ResourceGauges::default()).await;
    let accessor = &node.accessor;
    let first = acquire(accessor, "first").await;
    for name in ["retried", "abandoned"] {
        assert!(acquire(accessor, name).now_or_never().is_none());
        sleep(SECOND).await;
    }
    let queued = tokens(accessor).await;
    assert_eq!(queued.len(), 3);
    let retry = acquire(accessor, "retried");
    let (held, released) = tokio::join!(retry, release(accessor, &first));
    released.unwrap();
    assert_eq!(held.token, queued[1]);
    sleep(6 * SECOND).await;
    assert_eq!(tokens(accessor).await, [held.token]);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_release_succeeds_if_the_lease_had_other_keys() {
    let node = InProcessNode::start(&ResourceGauges::default()).await;
    let accessor = &node.accessor;
    let held = acquire(accessor, "first").await;
    let put = Put {
        lease: held.lease,
        ..Put::default()
    };
    let txn = TxnBuilder::new().put(&Bytes::from("other"), put);
    let done = accessor.execute(txn, None, deadline()).await.unwrap();
    assert_eq!(done.problem, None);
    release(accessor, &held).await.unwrap();
    assert!(accessor.leases(deadline()).await.unwrap().is_empty());
    let next = acquire(accessor, "next").await;
    release(accessor, &held).await.unwrap();
    assert_eq!(tokens(accessor).await, [next.token]);
}
