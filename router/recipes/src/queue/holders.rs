//! The linearizable read of a queue's holders. Concurrent requests share the read of a long queue.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::shard::{Item, RangeRead};
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::Revision;
use caucus_router::{Error, Outcome, ReadCoalescer, Reason};
use tokio::time::Instant;

use super::{QueueOrder, SAMPLE_ENTRIES, WaitQueue, read_in_order};

/// The create revision of each holder's key.
type HolderTokens = Arc<HashMap<Bytes, u64>>;

/// The holders of a queue, with the revision of the read.
type HoldersRead = Result<(HolderTokens, Revision), Error>;

/// The reads of holders in flight, by prefix.
#[derive(Default)]
struct HoldersReads(ReadCoalescer<Bytes, HoldersRead>);

/// Returns a read of a few entries, which requires the same permission as a read of the whole queue.
pub(crate) fn read_sample(queue: &WaitQueue) -> TxnBuilder {
    TxnBuilder::new().range(RangeRead {
        span: Some(below(&queue.prefix)),
        limit: SAMPLE_ENTRIES as u64,
        uncounted: true,
        ..RangeRead::default()
    })
}

/// Returns the holders at a revision that was current during the call.
pub(crate) async fn current_holders(
    frontend: &Frontend,
    queue: &WaitQueue,
    deadline: Instant,
) -> HoldersRead {
    // A shared read would not count toward the user's limits.
    if frontend.has_cost_limit() {
        return read_holders(frontend, queue, deadline).await;
    }
    // The caller's own read authorizes the request, and counts toward the rate limit.
    let mut done = frontend.execute(read_sample(queue), None, deadline).await?;
    let sample = done.ranged(0);
    if !sample.more {
        frontend.check_current(deadline).await?;
        return Ok((holders_among(queue, sample.items), done.store));
    }
    let (HoldersReads(reads), system) = (frontend.extension(), frontend.as_system());
    let (prefix, read) = (queue.prefix.clone(), || {
        read_holders(&system, queue, deadline)
    });
    let result = reads.read(prefix, deadline, HoldersRead::is_ok, read).await;
    result.unwrap_or(Err(Error {
        reason: Reason::Deadline,
        outcome: Outcome::Read,
    }))
}

async fn read_holders(frontend: &Frontend, queue: &WaitQueue, deadline: Instant) -> HoldersRead {
    let (items, revision) = read_in_order(frontend, &queue.prefix, 0, deadline).await?;
    Ok((holders_among(queue, items), revision))
}

fn holders_among(queue: &WaitQueue, items: Vec<Item>) -> HolderTokens {
    // The holders are a prefix of the queue.
    let last_holder = QueueOrder::of(queue.share, &items).holders().last();
    let holders = items.into_iter().filter_map(|item| {
        let created = item.record?.create_revision;
        (Some(created) <= last_holder).then_some((item.key, created))
    });
    Arc::new(holders.collect())
}
