//! Admits reads through the node's scan budget.

use caucus_api::{Failure, ReplyBody};
use caucus_ring::VnodeRanges;
use caucus_state::budget::Budget;

use super::{ReadJob, ReadRequest, Reads};
use crate::scans::Class;

/// A read of more vnodes than this runs on a blocking thread.
const VNODES_INLINE_MAX: usize = 4;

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
    /// Reclassifies a listing as long.
    pub(super) fn into_long(self) -> ReadJob {
        ReadJob {
            class: Class::Listing,
            permit: None,
            ..self
        }
    }

    /// The work that a scan may do in its current class.
    pub(super) fn budget(&self) -> Budget {
        match self.class {
            Class::Listing => Budget::until(self.deadline).unless(self.caller.gone.clone()),
            Class::Inline | Class::Short | Class::History => Budget::inline(),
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
    /// Waits until a read may run on a blocking thread. Returns `None` after failing a read that was rejected or
    /// cancelled.
    pub(super) async fn admit(&self, mut job: ReadJob) -> Option<ReadJob> {
        let scans = &self.scans;
        let highest = self.replica.published.view().highest;
        self.replica.throttle.note_revision(highest);
        let gone = job.caller.gone.clone().unwrap_or_default();
        let admitted = tokio::select! {
            biased;
            () = gone.cancelled() => Err(Failure::Deadline { unknown: false }),
            admitted = scans.admit(job.class, job.deadline) => admitted,
        };
        match admitted {
            Ok(permit) => {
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
