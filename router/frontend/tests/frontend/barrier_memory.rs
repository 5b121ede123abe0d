//! The memory of a double barrier's waiting parties, on a node with real groups.

use std::hint::black_box;
use std::time::Duration;

use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_frontend::Accessor;
use caucus_fuzz::LiveHeap;
use caucus_recipes::barriers::{self, PARTIES_MAX};
use tokio::time::{Instant, sleep, timeout};

use crate::disconnects::node::InProcessNode;

const STEP: Duration = Duration::from_secs(1);

fn deadline() -> Instant {
    Instant::now() + 30 * STEP
}

/// Returns the bytes that the cancellation of a waiting request frees. No other task runs during the measurement.
async fn retained_bytes(request: impl Future) -> usize {
    let mut request = Box::pin(request);
    let is_waiting = timeout(STEP, &mut request).await.is_err();
    assert!(is_waiting, "the request did not wait");
    let heap = LiveHeap::start();
    // `LiveHeap` reports only growth, so the ballast keeps the heap above its starting size.
    let ballast = black_box(vec![0_u8; 4 << 20]);
    drop(request);
    ballast.len().saturating_sub(heap.growth_bytes())
}

/// Returns the bytes that a party retains while it waits to enter, and to leave, beside `others` parties.
async fn party_bytes(accessor: &Accessor, name: &str, others: usize) -> [usize; 2] {
    let mut txn = TxnBuilder::new();
    for party in 0..others {
        let key = format!("/@barrier/{name}/in/{party:016x}");
        txn = txn.put(&key.into(), Put::default());
    }
    accessor.execute(txn, None, deadline()).await.unwrap();
    let enter =
        |parties| barriers::enter(accessor, name, (parties, 600), None, deadline(), deadline());
    let entering = retained_bytes(enter(PARTIES_MAX)).await;
    // The cancelled party leaves meanwhile.
    sleep(STEP).await;
    let last = enter(others + 1).await.unwrap();
    let leave = barriers::leave(
        accessor,
        name,
        (&last.key, last.token),
        deadline(),
        deadline(),
    );
    [entering, retained_bytes(leave).await]
}

#[tokio::test(start_paused = true)]
async fn a_waiting_party_retains_no_keys_of_other_parties() {
    const OTHERS: usize = 1_000;
    let node = InProcessNode::start(&Default::default()).await;
    let system = node.accessor.as_system();
    let small = party_bytes(&system, "small", 1).await;
    let large = party_bytes(&system, "large", OTHERS).await;
    for (step, (small, large)) in ["enter", "leave"].iter().zip(small.into_iter().zip(large)) {
        // The tolerance per party is less than half of a key.
        assert!(
            large < small + 16 * OTHERS,
            "{step} retains {large} bytes beside {OTHERS} parties, and {small} bytes beside one"
        );
    }
}
