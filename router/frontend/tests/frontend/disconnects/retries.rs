//! Clients repeat a lock's requests with their idempotency keys after a disconnect.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_cancellation::ResourceGauges;
use caucus_frontend::Frontend;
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

async fn acquire(frontend: &Frontend, name: &str) -> HeldEntry {
    let options = AcquireOptions {
        kind: LockKind::Mutex,
        ttl_s: 600,
        delay_s: 0,
        wait: 10 * SECOND,
        owner: String::new(),
        lease: None,
    };
    let name = Some(IdempotencyKey::new(&[], name.as_bytes(), &[]));
    let held = locks::acquire(frontend, LOCK, &options, name, deadline()).await;
    held.unwrap()
}

async fn release(frontend: &Frontend, held: &HeldEntry) -> Result<Revision, locks::Error> {
    let name = Some(IdempotencyKey::new(&[], &held.key, &[]));
    locks::release(frontend, LOCK, &held.key, held.token, name, deadline()).await
}

async fn tokens(frontend: &Frontend) -> Vec<u64> {
    let (attempts, _) = locks::show(frontend, LOCK, deadline()).await.unwrap();
    attempts.iter().map(|it| it.token).collect()
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_leaves_during_its_write_keeps_its_place_for_a_retry() {
    let node = InProcessNode::start(&ResourceGauges::default()).await;
    let frontend = &node.frontend;
    let first = acquire(frontend, "first").await;
    for name in ["retried", "abandoned"] {
        assert!(acquire(frontend, name).now_or_never().is_none());
        sleep(SECOND).await;
    }
    let queued = tokens(frontend).await;
    assert_eq!(queued.len(), 3);
    let retry = acquire(frontend, "retried");
    let (held, released) = tokio::join!(retry, release(frontend, &first));
    released.unwrap();
    assert_eq!(held.token, queued[1]);
    sleep(6 * SECOND).await;
    assert_eq!(tokens(frontend).await, [held.token]);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_release_succeeds_if_the_lease_had_other_keys() {
    let node = InProcessNode::start(&ResourceGauges::default()).await;
    let frontend = &node.frontend;
    let held = acquire(frontend, "first").await;
    let put = Put {
        lease: held.lease,
        ..Put::default()
    };
    let txn = TxnBuilder::new().put(&Bytes::from("other"), put);
    let done = frontend.execute(txn, None, deadline()).await.unwrap();
    assert_eq!(done.problem, None);
    release(frontend, &held).await.unwrap();
    assert!(frontend.leases(deadline()).await.unwrap().is_empty());
    let next = acquire(frontend, "next").await;
    release(frontend, &held).await.unwrap();
    assert_eq!(tokens(frontend).await, [next.token]);
}
