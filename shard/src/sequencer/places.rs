//! Assigns the places in a lock queue (shard/protocols/transactions.md; model `lock_places`).
//!
//! A write joins the end of the queue, with two exceptions. A retry returns to the place of its request, and a step that
//! ends a lease goes to the front.

use caucus_api::WriteAction;
use caucus_api::shard::Write;
use caucus_planted as planted;
use prost::Message;
use tokio::time::Instant;

use super::batch_order::ClaimedKeys;
use super::waiters::Waiters;
use crate::write::job::{QueuePlace, Step, WriteJob};
use crate::write::seniority::{RetryMemory, ended_grant};

/// The source of one queue's places.
#[derive(Default)]
pub(super) struct PlaceAssigner {
    last: u64,
    /// The end of a lease has arrived after all places below this one.
    overtaken_below: u64,
    requests: RetryMemory<u64>,
}

impl PlaceAssigner {
    /// Returns the place of a write that starts to wait, and whether it may precede other waiters.
    pub(super) fn assign(&mut self, job: &WriteJob, waiting: &Waiters) -> (QueuePlace, bool) {
        self.last += 1;
        // The write was validated on arrival.
        let write = Write::decode(job.encoded.clone()).unwrap_or_default();
        let (priority, ends_lease) = classify(&write);
        let mut number = self.last;
        if ends_lease {
            number = self.front(waiting);
        } else if let (Some(Step::Join { priority: 0, .. }), Some(id)) = (&job.step, write.id) {
            // The other steps that restart compete by age.
            number = self.requests.remove(id).unwrap_or(number);
            self.requests.insert(id, number);
        }
        if number < self.last {
            number = number.max(last_senior(job, priority, waiting));
        }
        let place = QueuePlace {
            number,
            since: Instant::now(),
            ends_lease,
        };
        (place, number < self.last)
    }

    /// Returns the number for the end of a lease. It follows the first waiter if another lease has overtaken that one.
    fn front(&mut self, waiting: &Waiters) -> u64 {
        let overtaken_below = std::mem::replace(&mut self.overtaken_below, self.last);
        let places = waiting.heads().filter_map(|job| job.queue_place);
        match places.filter(|place| !place.ends_lease).min() {
            Some(first) if first.number < overtaken_below => first.number,
            Some(first) => first.number.saturating_sub(1),
            None => self.last,
        }
    }
}

/// Returns a write's wait-die priority, which is 0 if it takes no lock, and whether the write ends a lease.
pub(super) fn classify(write: &Write) -> (u64, bool) {
    let (priority, tree) = match &write.action {
        Some(WriteAction::Prepare(prepare)) => (prepare.priority, prepare.txn.as_ref()),
        Some(WriteAction::Settle(settle)) => {
            (0, settle.prepare.as_ref().and_then(|it| it.txn.as_ref()))
        }
        Some(WriteAction::Txn(tree) | WriteAction::Own(tree)) => (0, Some(tree)),
        Some(_) | None => (0, None),
    };
    let ends_lease = tree.and_then(ended_grant).is_some();
    (
        priority,
        ends_lease && !planted::is(planted::LEASE_END_QUEUES_LAST),
    )
}

/// Returns the number of the last conflicting waiter that a write must not pass: the end of a lease, or a transaction whose
/// locks in another group could restart the write again and again.
fn last_senior(job: &WriteJob, own_priority: u64, waiting: &Waiters) -> u64 {
    let mut keys = ClaimedKeys::default();
    keys.add(job);
    let seniors = waiting.heads().filter_map(|other| {
        let is_older = match other.step {
            Some(Step::Join { priority, .. } | Step::Settle { priority, .. }) => {
                (1..=own_priority).contains(&priority)
            }
            Some(_) | None => false,
        };
        let place = other.queue_place?;
        ((is_older || place.ends_lease) && keys.blocks(other)).then_some(place.number)
    });
    seniors.max().unwrap_or(0)
}
