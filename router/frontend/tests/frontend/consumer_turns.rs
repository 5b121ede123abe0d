//! Tests of the turns that a router's updates of one consumer share.

use std::time::Duration;

use bytes::Bytes;
use caucus_frontend::Accessor;
use caucus_recipes::topics::{self, Error, Message, StartOffset, TopicGeneration};
use caucus_ring::Revision;
use caucus_router::Reason;
use futures::future::{join, join_all, join3};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::disconnects::node::InProcessNode;
use crate::disconnects::requests::{encode, exchange, server, user_with_role};

const KEY: &str = "/@topic/t/c/c";
const STEP: Duration = Duration::from_millis(50);

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(10)
}

async fn start() -> (InProcessNode, Accessor) {
    let node = InProcessNode::start(&Default::default()).await;
    let system = node.accessor.as_system();
    let messages = vec![Message::default(); 100];
    topics::publish(&system, "t", messages, None, deadline())
        .await
        .unwrap();
    topics::create_consumer(&system, "t", "c", StartOffset::First, true, deadline())
        .await
        .unwrap();
    (node, system)
}

async fn fetch(accessor: &Accessor) -> Result<u64, Error> {
    let stop = CancellationToken::new();
    let (waiting, timeout) = ((Instant::now(), &stop), accessor.options().timeout);
    let fetched = topics::fetch(accessor, "t", "c", ("m", 1, STEP), waiting, timeout).await?;
    Ok(fetched.messages[0].offset)
}

/// Returns the number of writes since the consumer's creation.
async fn writes(accessor: &Accessor) -> u64 {
    let read = accessor.get(Bytes::from(KEY), false, Revision(0), deadline());
    read.await.unwrap().record.unwrap().version - 1
}

#[tokio::test(start_paused = true)]
async fn concurrent_fetches_and_acknowledgements_share_one_write() {
    let (_node, system) = start().await;
    let fetches = || join_all((0..24).map(|_| fetch(&system)));
    assert!(fetches().await.into_iter().map(Result::unwrap).eq(0..24));
    assert_eq!(writes(&system).await, 1);
    let ack = |at: u64| {
        topics::ack(
            &system,
            "t",
            "c",
            (at, at + 1),
            TopicGeneration::ANY,
            deadline(),
        )
    };
    let (acks, invalid, fetched) = join3(join_all((0..24).map(ack)), ack(100), fetches()).await;
    assert!(acks.into_iter().map(|it| it.unwrap().acked).eq(1..25));
    assert!(matches!(invalid, Err(Error::Beyond { .. })));
    assert!(fetched.into_iter().map(Result::unwrap).eq(24..48));
    assert_eq!(writes(&system).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_turn_includes_late_requests_and_omits_cancelled_ones() {
    let (_node, system) = start().await;
    let holder = system.update_of(&Bytes::from(KEY), deadline());
    sleep(STEP).await;
    let cancel = async {
        assert!(timeout(STEP, fetch(&system)).await.is_err());
        drop(holder);
        fetch(&system).await
    };
    let (late, early) = join(cancel, fetch(&system)).await;
    assert_eq!((early.unwrap(), late.unwrap()), (0, 1));
    assert_eq!(writes(&system).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_request_does_not_gain_the_permission_of_a_concurrent_one() {
    let (node, system) = start().await;
    let role = r#"{"permissions": [{"prefix": "/@topic/t/", "access": "read"}]}"#;
    let user = user_with_role(&node, role).await;
    let (first, denied, last) = join3(fetch(&system), fetch(&user), fetch(&system)).await;
    assert!(matches!(denied, Err(Error::Store(it)) if matches!(it.reason, Reason::Denied(_))));
    assert_eq!((first.unwrap(), last.unwrap()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_waiting_fetch_notices_a_seek_and_a_deletion() {
    let (_node, system) = start().await;
    let any = TopicGeneration::ANY;
    topics::seek(&system, "t", "c", 100, any, deadline())
        .await
        .unwrap();
    let (stop, timeout) = (CancellationToken::new(), system.options().timeout);
    let wait = || {
        let waiting = (Instant::now() + 10 * STEP, &stop);
        topics::fetch(&system, "t", "c", ("m", 1, 100 * STEP), waiting, timeout)
    };
    let started = Instant::now();
    let (fetched, _) = tokio::join!(wait(), async {
        sleep(STEP).await;
        topics::seek(&system, "t", "c", 99, any, deadline())
            .await
            .unwrap()
    });
    assert_eq!(fetched.unwrap().messages[0].offset, 99);
    let (fetched, ()) = tokio::join!(wait(), async {
        sleep(STEP).await;
        topics::remove_consumer(&system, "t", "c", deadline())
            .await
            .unwrap();
    });
    assert!(matches!(fetched, Err(Error::NoConsumer)), "{fetched:?}");
    assert!(started.elapsed() < 10 * STEP);
}

#[tokio::test(start_paused = true)]
async fn the_timeout_of_a_fetch_limits_its_wait_for_a_turn() {
    let duration = async |query: &str, wait: u32| {
        let (node, system) = start().await;
        let _holder = system.update_of(&Bytes::from(KEY), deadline());
        sleep(STEP).await;
        let target = format!("/v1/topics/t/consumers/c/fetch{query}");
        let body = format!(r#"{{"member": "m", "wait": {wait}}}"#);
        let request = encode(&format!("POST {target} {body}"), "");
        let (server, started) = (server(&node.accessor), Instant::now());
        exchange(&server, &request, None).await.unwrap();
        started.elapsed()
    };
    let short = duration("?timeout=0.05", 0).await;
    let default = duration("", 0).await;
    assert!(short + 10 * STEP < default, "{short:?}, {default:?}");
    let waiting = duration("?timeout=0.05", 1).await;
    assert!(short + 10 * STEP < waiting, "{short:?}, {waiting:?}");
}
