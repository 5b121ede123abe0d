//! Long queues of locks and barriers, whose requests share their reads, on a node with real groups.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_frontend::Accessor;
use caucus_recipes::barriers;
use caucus_recipes::locks::{self, AcquireOptions, Error, HeldEntry, LockKind};
use caucus_ring::Revision;
use caucus_router::Listing;
use futures::future::{join, join_all};
use tokio::time::{Instant, sleep};

use crate::disconnects::node::InProcessNode;

const CROWD: usize = 20;
const SECOND: Duration = Duration::from_secs(1);

fn deadline() -> Instant {
    Instant::now() + 30 * SECOND
}

async fn acquire(accessor: &Accessor, kind: LockKind, wait_s: u32) -> Result<HeldEntry, Error> {
    let options = AcquireOptions {
        kind,
        ttl_s: 600,
        delay_s: 0,
        wait: wait_s * SECOND,
        owner: String::new(),
        lease: None,
    };
    locks::acquire(accessor, "job", &options, None, deadline()).await
}

async fn queue_length(accessor: &Accessor) -> usize {
    locks::show(accessor, "job", deadline())
        .await
        .unwrap()
        .0
        .len()
}

#[tokio::test(start_paused = true)]
async fn all_waiters_of_a_held_lock_time_out_and_leave_its_queue() {
    let node = InProcessNode::start(&Default::default()).await;
    let accessor = &node.accessor;
    acquire(accessor, LockKind::Mutex, 0).await.unwrap();
    for wait_s in [0, 3] {
        let waiters = (0..CROWD).map(|_| acquire(accessor, LockKind::Mutex, wait_s));
        for result in join_all(waiters).await {
            assert!(
                matches!(result, Err(Error::NotAcquired { ahead: 1..=CROWD })),
                "{result:?}"
            );
        }
        assert_eq!(queue_length(accessor).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_queue_grants_exactly_its_free_permits() {
    let node = InProcessNode::start(&Default::default()).await;
    let (accessor, kind) = (
        &node.accessor,
        LockKind::Semaphore {
            permits: CROWD as u32,
        },
    );
    let holders = join_all((0..CROWD).map(|_| acquire(accessor, kind, 0))).await;
    for held in holders.into_iter().map(Result::unwrap) {
        let full = acquire(accessor, kind, 0).await;
        assert!(
            matches!(full, Err(Error::NotAcquired { ahead: CROWD })),
            "{full:?}"
        );
        let released = locks::release(accessor, "job", &held.key, held.token, None, deadline());
        released.await.unwrap();
        acquire(accessor, kind, 0).await.unwrap();
    }
    let other = acquire(accessor, LockKind::Mutex, 0).await;
    assert!(matches!(other, Err(Error::OtherKind { .. })), "{other:?}");
    assert_eq!(queue_length(accessor).await, CROWD);
}

#[tokio::test(start_paused = true)]
async fn a_whole_burst_of_a_conflicting_kind_is_refused() {
    let node = InProcessNode::start(&Default::default()).await;
    let accessor = &node.accessor;
    let semaphore = |permits| LockKind::Semaphore { permits };
    for (used, requested, wait_s) in [
        (LockKind::Mutex, LockKind::Write, 0),
        (LockKind::Write, LockKind::Mutex, 3),
        (semaphore(100), semaphore(200), 0),
    ] {
        let held = acquire(accessor, used, 0).await.unwrap();
        let burst = (0..3 * CROWD).map(|_| acquire(accessor, requested, wait_s));
        for result in join_all(burst).await {
            assert!(matches!(result, Err(Error::OtherKind { .. })), "{result:?}");
        }
        assert_eq!(queue_length(accessor).await, 1);
        let released = locks::release(accessor, "job", &held.key, held.token, None, deadline());
        released.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_conflicting_entry_beyond_the_sample_causes_a_refusal() {
    let node = InProcessNode::start(&Default::default()).await;
    let accessor = &node.accessor.as_system();
    for _ in 0..CROWD {
        acquire(accessor, LockKind::Read, 0).await.unwrap();
    }
    let mutex = Put {
        value: r#"{"kind": "mutex", "ttl": 600}"#.into(),
        ..Put::default()
    };
    let last = TxnBuilder::new().put(&Bytes::from("/@lock/job/ffffffffffffffff"), mutex);
    accessor.execute(last, None, deadline()).await.unwrap();
    for wait_s in [0, 3] {
        let result = acquire(accessor, LockKind::Read, wait_s).await;
        assert!(
            matches!(&result, Err(Error::OtherKind { used }) if used == "mutex"),
            "{result:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_does_not_overtake_a_writer_behind_many_readers() {
    let node = InProcessNode::start(&Default::default()).await;
    let accessor = &node.accessor;
    for _ in 0..CROWD {
        acquire(accessor, LockKind::Read, 1).await.unwrap();
    }
    let readers = async {
        sleep(SECOND).await;
        let blocked = acquire(accessor, LockKind::Read, 0).await;
        assert!(
            matches!(blocked, Err(Error::NotAcquired { .. })),
            "{blocked:?}"
        );
        acquire(accessor, LockKind::Read, 10).await.unwrap();
    };
    let (writer, ()) = join(acquire(accessor, LockKind::Write, 5), readers).await;
    assert!(
        matches!(writer, Err(Error::NotAcquired { ahead: CROWD })),
        "{writer:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_large_round_starts_with_its_last_party_and_without_a_deleted_one() {
    let node = InProcessNode::start(&Default::default()).await;
    let accessor = &node.accessor.as_system();
    let enter = || barriers::enter(accessor, "b", (CROWD, 600), None, deadline(), deadline());
    let last = async {
        sleep(5 * SECOND).await;
        let listing = Listing {
            start: "/@barrier/b/in/".into(),
            end: "/@barrier/b/in0".into(),
            limit: 1,
            ..Listing::default()
        };
        let page = accessor.list(&listing, Revision(0), deadline()).await;
        let removal = TxnBuilder::new().remove(&page.unwrap().items[0].key);
        accessor.execute(removal, None, deadline()).await.unwrap();
        let (status, _) = barriers::show(accessor, "b", deadline()).await.unwrap();
        assert_eq!((status.ready, status.parties), (false, CROWD - 2));
        join_all([enter(), enter()]).await
    };
    let (first, last) = join(join_all((1..CROWD).map(|_| enter())), last).await;
    let errors = Vec::from_iter(first.into_iter().chain(last).filter_map(Result::err));
    assert!(matches!(errors[..], [barriers::Error::Lost]), "{errors:?}");
}
