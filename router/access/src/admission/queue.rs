//! A FIFO queue of waiting requests. The limits on connections and on their requests bound its length.

use std::collections::VecDeque;
use std::time::Duration;

use caucus_metrics::overload::{RequestQueue, ShedCause};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::controller::AdmissionPolicy;
use super::slots::{InFlightSlots, SlotGeneration};

/// The time that an admitted request needs on an overloaded node, including the unseen time in both sockets.
const SERVICE_MARGIN: Duration = Duration::from_secs(1);
/// The unseen time alone.
const TRANSIT_MARGIN: Duration = Duration::from_millis(250);
/// A request may always wait for its timeout divided by this number.
const WAIT_DIVISOR: u32 = 8;

/// The timeout of a request that the gate may refuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdmissionTimeout {
    /// The client's own timeout, which includes the wait.
    Declared(Duration),
    /// The node's default. The client may accept a longer wait, so it applies only while the node sheds load.
    Assumed(Duration),
}

impl AdmissionTimeout {
    pub(super) fn harmless_wait(self) -> Duration {
        self.duration() / WAIT_DIVISOR
    }

    /// Whether the queue has delayed a response so much that it will probably arrive after the client's deadline.
    pub(super) fn is_late(self, waited: Duration, service: Duration) -> bool {
        let Self::Declared(timeout) = self else {
            return false;
        };
        waited > self.harmless_wait()
            && waited + service + TRANSIT_MARGIN.min(timeout / 4) > timeout
    }

    pub(super) fn duration(self) -> Duration {
        let (Self::Declared(duration) | Self::Assumed(duration)) = self;
        duration
    }
}

pub(super) struct AdmissionWaiter {
    pub(super) arrived: Instant,
    pub(super) timeout: Option<AdmissionTimeout>,
    /// Dropping the sender refuses the request.
    pub(super) grant: oneshot::Sender<SlotGeneration>,
}

impl AdmissionWaiter {
    fn shed_cause(&self, now: Instant, is_shedding: bool) -> Option<ShedCause> {
        if self.grant.is_closed() {
            return Some(ShedCause::Abandoned);
        }
        let (timeout, waited) = (self.timeout?, now - self.arrived);
        if matches!(timeout, AdmissionTimeout::Declared(limit) if waited >= limit) {
            return Some(ShedCause::Expired);
        }
        let wait_max = timeout
            .duration()
            .saturating_sub(SERVICE_MARGIN)
            .max(timeout.harmless_wait());
        (is_shedding && waited >= wait_max).then_some(ShedCause::Delay)
    }
}

#[derive(Default)]
pub(super) struct AdmissionQueue(pub(super) VecDeque<AdmissionWaiter>);

impl AdmissionQueue {
    /// Starts up to `count` requests, and refuses late ones. Timeouts differ, so each interval has one complete scan.
    pub(super) fn serve(
        &mut self,
        mut count: usize,
        slots: &InFlightSlots,
        policy: AdmissionPolicy,
        now: Instant,
    ) {
        let Some(oldest) = self.0.front() else {
            return;
        };
        RequestQueue::Admission.record_delay(now - oldest.arrived);
        let may_stay = |waiter: &AdmissionWaiter| {
            let cause = waiter.shed_cause(now, policy.is_shedding);
            cause
                .inspect(|cause| RequestQueue::Admission.count_shed(*cause))
                .is_none()
        };
        if policy.ended_intervals > 0 {
            self.0.retain(may_stay);
        }
        while count > 0
            && let Some(waiter) = self.0.pop_front()
        {
            if may_stay(&waiter) {
                match waiter.grant.send(slots.acquire().0) {
                    Ok(()) => count -= 1,
                    Err(slot) => slots.release(slot),
                }
            }
        }
    }
}
