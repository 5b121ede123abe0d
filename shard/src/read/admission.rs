//! Admits reads through the budget of their round and the node's scan budget.

use std::sync::Arc;

use caucus_api::{Failure, ReplyBody};
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_ring::VnodeRanges;
use caucus_state::ReplicaView;
use caucus_state::budget::Budget;
use caucus_sync::atomic::Ordering;
use tokio::time::Instant;

use super::{ReadJob, ReadRequest, Reads};
use crate::replica::inflight::InFlightWait;
use crate::scans::Class;

/// A read of more vnodes than this runs on a blocking thread.
const VNODES_INLINE_MAX: usize = 4;
/// After this many scanned bytes, a round defers all listings that are not cheap.
const ROUND_BYTES_MAX: u64 = 512 << 10;
/// A round yields after this many scans, however cheap they are.
const SCANS_PER_YIELD: usize = 64;

/// Returns the initial class of a read. A listing changes class when it exceeds the inline budget.
pub(super) fn class_of(request: &ReadRequest) -> Class {
    let by_vnodes =
        |packed: &[u8]| match VnodeRanges::packed_vnodes(packed).len() > 3 * VNODES_INLINE_MAX {
            true => Class::Short,
            false => Class::Inline,
        };
    match request {
        ReadRequest::Get(_) | ReadRequest::CheckTxn(_) => Class::Inline,
        ReadRequest::List(list) => by_vnodes(&list.vnodes),
        ReadRequest::Evaluate(evaluate, _) => by_vnodes(&evaluate.vnodes),
        ReadRequest::History(_) | ReadRequest::Replay(_) => Class::History,
    }
}

impl ReadJob {
    fn is_scan(&self) -> bool {
        matches!(self.what, ReadRequest::List(_) | ReadRequest::Evaluate(..))
    }

    /// Returns the reason why no caller waits for the read any more.
    pub(super) fn obsolete(&self, now: Instant) -> Option<ShedCause> {
        match self.caller.is_gone() {
            true => Some(ShedCause::Abandoned),
            false => (self.deadline <= now).then_some(ShedCause::Expired),
        }
    }

    /// The work that a scan may do in its current class.
    pub(super) fn budget(&self) -> Budget {
        match self.class {
            Class::Listing => Budget::until(self.deadline).unless(self.caller.gone.clone()),
            Class::Cheap => Budget::cheap(),
            Class::Inline | Class::Deferred | Class::Short | Class::History => Budget::inline(),
        }
    }

    /// Adds the response to the cost of a scan.
    pub(super) fn charge(&mut self, response: &ReplyBody) {
        if let Some(permit) = &mut self.permit {
            permit.bytes = response.encoded_len();
        }
    }
}

impl Reads {
    /// Serves the reads of a confirmed round, each after its wait. A follower has no `waits`.
    pub(super) async fn serve_round(
        self: &Arc<Self>,
        jobs: &mut Vec<ReadJob>,
        waits: Vec<InFlightWait>,
    ) {
        self.round_bytes.store(0, Ordering::Relaxed);
        let (mut now, mut scans, mut waits) = (Instant::now(), 0, waits.into_iter());
        for mut job in jobs.drain(..) {
            let wait = waits.next().unwrap_or_default();
            if let Some(cause) = job.obsolete(now) {
                self.shed(job, cause);
                continue;
            }
            job.caller.taken(now);
            scans += usize::from(job.is_scan());
            self.serve_when_settled(job, wait);
            if scans == SCANS_PER_YIELD {
                tokio::task::yield_now().await;
                (now, scans) = (Instant::now(), 0);
            }
        }
    }

    /// Drops a read that has not started.
    pub(super) fn shed(&self, job: ReadJob, cause: ShedCause) {
        RequestQueue::Read.count_shed(cause);
        self.fail(job, Failure::Deadline { unknown: false });
    }

    /// Executes a read, and charges its cost. Returns `None` after moving a read that exceeds its budget to the next class.
    pub(super) fn execute_within_budget(
        &self,
        job: &mut ReadJob,
        pinned: Option<u64>,
        view: &ReplicaView,
    ) -> Option<Result<(ReplyBody, u64), Failure>> {
        let is_inline_scan = job.class == Class::Inline && job.permit.is_none() && job.is_scan();
        if is_inline_scan
            && (self.round_bytes.load(Ordering::Relaxed) >= ROUND_BYTES_MAX
                || self.scans.deferred.waiting() > 0)
        {
            job.class = Class::Cheap;
        }
        let mut scanned = 0;
        let executed = self.execute(job, pinned, view, &mut scanned);
        if is_inline_scan {
            self.round_bytes.fetch_add(scanned, Ordering::Relaxed);
        }
        if executed.is_none() && job.class == Class::Cheap {
            // The load of other callers has wasted this attempt, so it is free.
            job.class = Class::Deferred;
            return None;
        }
        job.caller.scanned_bytes += scanned;
        if executed.is_none() {
            (job.class, job.permit) = (Class::Listing, None);
        }
        executed
    }

    /// Waits until a read may run on a blocking thread. Returns `None` after failing a read that was rejected or
    /// cancelled.
    pub(super) async fn admit(&self, mut job: ReadJob) -> Option<ReadJob> {
        let scans = &self.scans;
        let highest = self.replica.published.view().highest;
        self.replica.throttle.note_revision(highest);
        let gone = job.caller.gone.clone().unwrap_or_default();
        let admitted = tokio::select! {
            biased;
            () = gone.cancelled() => {
                RequestQueue::Scan.count_shed(ShedCause::Abandoned);
                Err(Failure::Deadline { unknown: false })
            }
            admitted = scans.admit(job.class, job.deadline) => admitted,
        };
        match admitted {
            Ok(permit) => {
                // Reads without a confirmation have no round that would renew the budget.
                if job.class == Class::Deferred {
                    self.round_bytes.store(0, Ordering::Relaxed);
                }
                match (self.replica.simulated_scan_time, &job.what) {
                    (Some(clock), ReadRequest::Replay(_)) => {
                        job.caller = job.caller.after_simulated_scan(clock, permit);
                    }
                    _ => job.permit = Some(permit),
                }
                Some(job)
            }
            Err(failure) => {
                self.fail(job, failure);
                None
            }
        }
    }
}
