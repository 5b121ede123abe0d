//! A chunked deletion finishes beside a gapless load of cross-group transactions on keys inside its range.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::limits::TXN_BYTES_MAX;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_cancellation::ResourceGauges;
use caucus_frontend::Accessor;
use caucus_ring::Revision;
use caucus_router::IdempotencyKey;
use tokio::task::JoinSet;
use tokio::time::{Instant, advance, sleep};

use crate::disconnects::node::InProcessNode;

const VALUE_BYTES: usize = 1 << 20;
const VALUES: usize = TXN_BYTES_MAX / VALUE_BYTES + 6;
/// The simulated time that each commit of the load adds. A busy runtime does not advance its clock by itself.
const TXN_TIME: Duration = Duration::from_millis(1);
/// The bound of the deletion, and of each transaction of the load.
const LIMIT: Duration = Duration::from_secs(5);

#[tokio::test(start_paused = true)]
async fn a_large_deletion_finishes_beside_transactions() {
    delete_beside_load(None).await;
}

#[tokio::test(start_paused = true)]
async fn a_large_deletion_with_an_idempotency_key_finishes_beside_transactions() {
    delete_beside_load(Some(IdempotencyKey::new(&[], b"deletion", &[]))).await;
}

async fn delete_beside_load(name: Option<IdempotencyKey>) {
    let gauges = ResourceGauges::default();
    let _recording = gauges.install();
    let node = InProcessNode::start(&gauges).await;
    let accessor = &node.accessor;
    for number in 0..VALUES {
        let put = Put {
            value: vec![1_u8; VALUE_BYTES].into(),
            ..Put::default()
        };
        let txn = TxnBuilder::new().put(&large_key(number), put);
        commit(accessor, txn, None).await;
    }
    let mut load = start_load(accessor);
    sleep(100 * TXN_TIME).await;

    let txn = TxnBuilder::new().remove_below(&Bytes::from("/k/"));
    let (mut deletion, mut is_chunked) = (Box::pin(commit(accessor, txn, name)), false);
    let observed = poll_fn(|context| {
        let polled = deletion.as_mut().poll(context);
        let raised = gauges.raised();
        is_chunked |= raised.iter().any(|it| it.contains("large_deletions"));
        polled
    });
    tokio::select! {
        biased;
        ended = load.join_next() => panic!("a client of the load has failed: {ended:?}"),
        () = sleep(LIMIT) => panic!("the deletion did not finish within {LIMIT:?}"),
        () = observed => {}
    }
    assert!(is_chunked, "the deletion fits in one transaction");
    load.shutdown().await;
    for number in 0..VALUES {
        let deadline = Instant::now() + LIMIT;
        let read = accessor.get(large_key(number), false, Revision(0), deadline);
        assert!(read.await.unwrap().record.is_none(), "key {number} remains");
    }
}

/// The large values share a directory, because the size limit applies to each group.
fn large_key(number: usize) -> Bytes {
    Bytes::from(format!("/k/0/{number:03}"))
}

/// Starts clients that each write a key between the large values and a key of the other group.
fn start_load(accessor: &Accessor) -> JoinSet<()> {
    let map = accessor.map().unwrap();
    let (_, group) = map.locate(&large_key(0));
    let others = (1..1000).map(|directory| Bytes::from(format!("/k/{directory}/load")));
    let mut others = others.filter(|key| map.locate(key).1 != group);
    let mut load = JoinSet::new();
    for number in (0..VALUES).step_by(12) {
        let between = Bytes::from(format!("/k/0/{number:03}-load"));
        let keys = [between, others.next().unwrap()];
        // One client waits for the locks while the other holds them.
        load.spawn(write_forever(accessor.clone(), keys.clone()));
        load.spawn(write_forever(accessor.clone(), keys));
    }
    load
}

async fn write_forever(accessor: Accessor, [one, other]: [Bytes; 2]) {
    loop {
        let txn = TxnBuilder::new().put(&one, Put::default());
        commit(&accessor, txn.put(&other, Put::default()), None).await;
        advance(TXN_TIME).await;
    }
}

async fn commit(accessor: &Accessor, txn: TxnBuilder, name: Option<IdempotencyKey>) {
    let done = accessor.execute(txn, name, Instant::now() + LIMIT).await;
    assert_eq!(done.unwrap().problem, None);
}
