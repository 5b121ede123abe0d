//! The linearizable read of a whole queue. Concurrent requests share the read of a long queue.

use std::sync::Arc;

use bytes::Bytes;
use caucus_access::{Accessor, AuthAction};
use caucus_api::shard::{Item, RangeRead};
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::Revision;
use caucus_router::{Error, Outcome, ReadCoalescer, Reason};
use tokio::time::Instant;

use super::{QueueOrder, SAMPLE_ENTRIES, WaitQueue};

/// All entries of a queue, at a revision that was current during the call that returned them.
pub(crate) struct CurrentQueue {
    pub(super) order: QueueOrder,
    /// The revision of the read.
    pub(super) revision: Revision,
    /// The store's revision, at or above that of the read.
    pub(crate) store: Revision,
    items: Vec<Item>,
    /// The create revision of the last holder. The holders are a prefix of the queue.
    last_holder: Option<u64>,
}

impl CurrentQueue {
    /// Whether the key has this create revision, and is a holder.
    pub(crate) fn is_holder(&self, key: &Bytes, created: u64) -> bool {
        self.order.create_revision(key) == Some(created) && Some(created) <= self.last_holder
    }

    /// Returns the key and the create revision of the oldest entry that is attached to a lease.
    pub(crate) fn oldest_entry_of(&self, lease: u64) -> Option<(Bytes, u64)> {
        let attached = self.items.iter().filter_map(|item| {
            let record = item.record.as_ref().filter(|it| it.lease == lease)?;
            Some((item.key.clone(), record.create_revision))
        });
        attached.min_by_key(|(_, created)| *created)
    }
}

type QueueRead = Result<Arc<CurrentQueue>, Error>;

/// The reads of whole queues in flight, by prefix and decoder. An etcd lock can name the prefix of a native one.
#[derive(Default)]
struct QueueReads(ReadCoalescer<(Bytes, usize), QueueRead>);

/// Returns a read of a few entries, which requires the same permission as a read of the whole queue.
pub(crate) fn read_sample(queue: &WaitQueue) -> TxnBuilder {
    entry_reads(queue, SAMPLE_ENTRIES)
}

/// Reads a queue for a client's request, with that client's permissions and limits.
pub(crate) async fn read_current(
    accessor: &Accessor,
    queue: &WaitQueue,
    deadline: Instant,
) -> QueueRead {
    // The caller's own read authorizes the request, and counts toward the rate limit. A shared read would not count
    // toward a cost limit.
    let limit = match accessor.has_cost_limit() {
        true => 0,
        false => SAMPLE_ENTRIES,
    };
    let current = match read_if_within(accessor, queue, limit, deadline).await? {
        Some(current) => current,
        None => {
            let shared = read_shared(&accessor.as_system(), queue, deadline).await?;
            let read = read_sample(queue).build();
            accessor
                .check_result(AuthAction::Txn(&read), deadline)
                .await?;
            shared
        }
    };
    accessor.check_current(deadline).await?;
    Ok(current)
}

/// Reads a queue with a system handle, together with the router's other requests.
pub(super) async fn read_shared(
    system: &Accessor,
    queue: &WaitQueue,
    deadline: Instant,
) -> QueueRead {
    let failure = |reason| Error {
        reason,
        outcome: Outcome::Read,
    };
    let read = || async {
        let current = read_if_within(system, queue, 0, deadline).await?;
        let why = "the queue is too long to be read at once";
        current.ok_or_else(|| failure(Reason::Busy(why.to_owned())))
    };
    let QueueReads(reads) = system.extension();
    let key = (queue.prefix.clone(), queue.share as usize);
    let result = reads.read(key, deadline, QueueRead::is_ok, read).await;
    result.unwrap_or(Err(failure(Reason::Deadline)))
}

/// Reads up to `limit` entries (0 for all). Returns `None` if the queue has more.
async fn read_if_within(
    accessor: &Accessor,
    queue: &WaitQueue,
    limit: usize,
    deadline: Instant,
) -> Result<Option<Arc<CurrentQueue>>, Error> {
    let steps = entry_reads(queue, limit);
    let mut done = accessor.execute(steps, None, deadline).await?.possible()?;
    let entries = done.ranged(0);
    if entries.more {
        return Ok(None);
    }
    let order = QueueOrder::of(queue.share, &entries.items);
    let last_holder = order.holders().last();
    Ok(Some(Arc::new(CurrentQueue {
        order,
        revision: done.revision,
        store: done.store,
        items: entries.items,
        last_holder,
    })))
}

fn entry_reads(queue: &WaitQueue, limit: usize) -> TxnBuilder {
    TxnBuilder::new().range(RangeRead {
        span: Some(below(&queue.prefix)),
        limit: limit as u64,
        uncounted: true,
        ..RangeRead::default()
    })
}
