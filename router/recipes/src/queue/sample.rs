//! The first entries of a queue, which a new request reads. A burst of requests shares that read.

use std::collections::HashMap;
use std::sync::MutexGuard;

use bytes::Bytes;
use caucus_access::{Accessor, AuthAction};
use caucus_api::shard::{Item, RangeRead};
use caucus_api::txn::{TxnBuilder, below, only};
use caucus_metrics::BackgroundTask;
use caucus_ring::Revision;
use caucus_router::Listing;
use caucus_sync::Mutex;
use tokio::time::Instant;

use super::SAMPLE_ENTRIES;
use crate::mirror::prefix_range;

/// The number of concurrent requests that read their sample together with their write, which saves a round trip.
const UNSHARED_MAX: usize = 4;

/// The number of requests that are entering each queue through this router.
#[derive(Default)]
struct EnteringRequests(Mutex<HashMap<Bytes, usize>>);

fn entering(accessor: &Accessor) -> MutexGuard<'_, HashMap<Bytes, usize>> {
    let EnteringRequests(counts) = accessor.extension();
    counts.lock().expect("the mutex is not poisoned")
}

/// Counts a request as entering a queue, until it is dropped.
pub(super) struct QueueSampler<'a> {
    accessor: &'a Accessor,
    prefix: &'a Bytes,
    is_shared: bool,
}

impl<'a> QueueSampler<'a> {
    pub(super) fn new(accessor: &'a Accessor, prefix: &'a Bytes) -> QueueSampler<'a> {
        let count = *entering(accessor)
            .entry(prefix.clone())
            .and_modify(|it| *it += 1)
            .or_insert(1);
        let mut sampler = QueueSampler {
            accessor,
            prefix,
            is_shared: false,
        };
        if count > UNSHARED_MAX && !accessor.has_cost_limit() {
            let read = TxnBuilder::new().range(sampler.own_read()).build();
            // Without the permission, only the request's own read reports and audits the denial.
            sampler.is_shared = matches!(accessor.judge(&AuthAction::Txn(&read)), Some(Ok(())));
        }
        sampler
    }

    /// Returns the read for the request's transaction. With a shared sample, it returns no items, and only gives the
    /// transaction the same structure as its retries.
    pub(super) fn own_read(&self) -> RangeRead {
        RangeRead {
            span: Some(if self.is_shared {
                only(self.prefix)
            } else {
                below(self.prefix)
            }),
            count_only: self.is_shared,
            limit: SAMPLE_ENTRIES as u64,
            uncounted: true,
            // Only the responding replica reads the queue.
            aside: true,
            ..RangeRead::default()
        }
    }

    /// Returns the shared sample, or `None` if the request has read its own. A failed read also returns `None`:
    /// the request then relies on the queue's follower, which retries.
    pub(super) async fn shared_read(&self, deadline: Instant) -> Option<Vec<Item>> {
        if !self.is_shared {
            return None;
        }
        let (start, end) = prefix_range(self.prefix);
        let listing = Listing {
            start,
            end,
            limit: SAMPLE_ENTRIES,
            ..Listing::default()
        };
        let system = self.accessor.as_system();
        let page = Box::pin(system.list(&listing, Revision(0), deadline)).await;
        let page = page.inspect_err(|error| BackgroundTask::LockQueue.retries(error));
        page.ok().map(|page| page.items)
    }
}

impl Drop for QueueSampler<'_> {
    fn drop(&mut self) {
        let mut counts = entering(self.accessor);
        match counts.get_mut(self.prefix) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => _ = counts.remove(self.prefix),
        }
    }
}
