//! The queues at the cost limits, and the charge of an admitted step.

use std::sync::Arc;
use std::time::Duration;

use caucus_router::Error;
use tokio::time::{Instant, timeout, timeout_at};

use super::demand::{MeteredResult, StepCost};
use super::usage::{RESERVE_UNIT_BYTES, UsageState, UserLimit, UserUsage};
use crate::revocation::CheckedTxn;

/// The maximum number of steps in each queue of a user.
pub(super) const WAITING_MAX: usize = 1024;
/// The maximum size of a user's waiting steps. A single step may exceed it.
pub(super) const WAITING_BYTES_MAX: u64 = 32 << 20;
/// A waiter gives up with this fraction of its time left. Otherwise an overloaded queue would admit every step too late.
const MARGIN_DIVISOR: u32 = 8;
/// The assumed speed of a scan that reports no result.
const SCANNED_BYTES_PER_US: u64 = 256;

/// A FIFO queue. An expensive step passes both in this order, so cheap steps never wait for the scan limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CostQueue {
    Scans,
    Bytes,
}

impl CostQueue {
    /// Returns the limit that blocks the head of the queue, and the time after which the head looks again.
    fn obstacle(self, state: &mut UsageState) -> Option<(UserLimit, Duration)> {
        let is_full = (1..=state.expensive).contains(&state.limits.expensive_requests);
        let (limit, delay) = match self {
            CostQueue::Scans if is_full => (UserLimit::Expensive, Duration::from_secs(60)),
            CostQueue::Scans => (UserLimit::Scanned, state.scanned.delay()),
            CostQueue::Bytes => (UserLimit::Bytes, state.bytes.delay()),
        };
        (!delay.is_zero()).then_some((limit, delay))
    }

    /// Whether a new step passes without waiting.
    pub(super) fn is_open(self, state: &mut UsageState) -> bool {
        state.waiting[self as usize] == 0 && self.obstacle(state).is_none()
    }

    fn refuse(self, usage: &UserUsage, state: &mut UsageState, is_write: bool) -> Error {
        let limit = match (self.obstacle(state), self) {
            (Some((limit, _)), _) => limit,
            (None, CostQueue::Bytes) => UserLimit::Bytes,
            (None, CostQueue::Scans) if state.limits.expensive_requests > 0 => UserLimit::Expensive,
            (None, CostQueue::Scans) => UserLimit::Scanned,
        };
        usage.refuse(state, limit, is_write)
    }
}

/// A step's place in a queue.
struct CostQueueEntry<'a>(&'a UserUsage, CostQueue, u64);

impl Drop for CostQueueEntry<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.waiting[self.1 as usize] -= 1;
        state.waiting_bytes -= self.2;
    }
}

/// An admitted step. It prepays the user's average cost, and its drop charges the difference.
#[derive(Default)]
pub struct StepCharge {
    usage: Option<Arc<UserUsage>>,
    /// `cost.upkeep` names the reserve that pays for the step.
    cost: StepCost,
    /// The next queue to pass.
    queue: Option<CostQueue>,
    /// The estimates of the returned and the scanned bytes.
    prepaid: (u64, u64),
    /// The returned and the scanned bytes.
    result: Option<(u64, u64)>,
    /// The start of an expensive step.
    started: Option<Instant>,
    /// Whether the groups may continue the step without its caller.
    pub(super) may_continue: bool,
    /// Whether the step has been queued, which outdates its permission check.
    pub(crate) has_waited: bool,
    /// Set if the step is a transaction.
    pub(crate) txn: Option<CheckedTxn>,
}

impl StepCharge {
    /// Passes the open queues. The caller must release the user's lock before it drops the result.
    pub(super) fn new(
        usage: &Arc<UserUsage>,
        state: &mut UsageState,
        cost: StepCost,
    ) -> StepCharge {
        let mut charge = StepCharge {
            usage: Some(usage.clone()),
            cost,
            queue: Some(match cost.is_expensive {
                true => CostQueue::Scans,
                false => CostQueue::Bytes,
            }),
            prepaid: (0, 0),
            result: None,
            started: None,
            may_continue: false,
            has_waited: false,
            txn: None,
        };
        charge.pass_open_queues(state);
        charge
    }

    pub(super) fn must_wait(&self) -> bool {
        self.queue.is_some()
    }

    pub(super) fn is_expensive(&self) -> bool {
        self.cost.is_expensive
    }

    fn pass_open_queues(&mut self, state: &mut UsageState) {
        while let Some(queue) = self.queue
            && (!self.cost.may_wait || queue.is_open(state))
        {
            self.pass(queue, state);
        }
    }

    fn pass(&mut self, queue: CostQueue, state: &mut UsageState) {
        // Without an estimate, all waiters would start as soon as the bucket has room.
        let prepays = u64::from(self.cost.may_wait);
        match queue {
            CostQueue::Scans => {
                state.expensive += 1;
                self.prepaid.1 = prepays * state.mean_scanned;
                state.scanned.add(self.prepaid.1);
                self.queue = Some(CostQueue::Bytes);
            }
            CostQueue::Bytes => {
                self.prepaid.0 = prepays * state.mean_returned[usize::from(self.cost.is_expensive)];
                state.bytes.add(self.cost.bytes + self.prepaid.0);
                self.started = self.cost.is_expensive.then(Instant::now);
                self.queue = None;
            }
        }
    }

    /// Waits in the remaining queues.
    pub(super) async fn wait(mut self, deadline: Instant) -> Result<StepCharge, Error> {
        let left = deadline.saturating_duration_since(Instant::now());
        let until = deadline - left / MARGIN_DIVISOR;
        while let Some((queue, usage)) = self.queue.zip(self.usage.clone()) {
            let _entry = self.enqueue(&usage, queue)?;
            self.has_waited = true;
            let passed = timeout_at(until, self.pass_in_turn(&usage, queue)).await;
            passed.map_err(|_| queue.refuse(&usage, &mut usage.state(), self.cost.is_write))?;
        }
        Ok(self)
    }

    fn enqueue<'a>(
        &self,
        usage: &'a UserUsage,
        queue: CostQueue,
    ) -> Result<CostQueueEntry<'a>, Error> {
        let (mut state, bytes) = (usage.state(), self.cost.bytes);
        let is_too_large =
            state.waiting_bytes > 0 && state.waiting_bytes + bytes > WAITING_BYTES_MAX;
        if is_too_large || state.waiting[queue as usize] >= WAITING_MAX {
            return Err(queue.refuse(usage, &mut state, self.cost.is_write));
        }
        state.waiting[queue as usize] += 1;
        state.waiting_bytes += bytes;
        state.counters.waits += 1;
        Ok(CostQueueEntry(usage, queue, bytes))
    }

    async fn pass_in_turn(&mut self, usage: &UserUsage, queue: CostQueue) {
        let _head = usage.heads[queue as usize].lock().await;
        // Watch events bypass the byte queue, and can keep the bucket overfull. The head waits only for earlier bytes.
        let paid_at =
            (queue == CostQueue::Bytes).then(|| Instant::now() + usage.state().bytes.delay());
        loop {
            let changed = usage.changed.notified();
            let delay = {
                let mut state = usage.state();
                let left = paid_at.map_or(Duration::MAX, |at| {
                    at.saturating_duration_since(Instant::now())
                });
                let Some((_, delay)) = queue.obstacle(&mut state).filter(|_| !left.is_zero())
                else {
                    self.pass(queue, &mut state);
                    self.pass_open_queues(&mut state);
                    return;
                };
                delay.min(left)
            };
            // The head looks again after either event.
            _ = timeout(delay, changed).await;
        }
    }

    /// Ends a step that has returned this many bytes.
    pub fn finish(mut self, returned_bytes: usize) {
        self.result = Some((returned_bytes as u64, 0));
    }

    /// Ends a scan that has returned and scanned this many bytes.
    pub fn finish_scan(mut self, returned_bytes: usize, scanned_bytes: u64) {
        self.result = Some((returned_bytes as u64, scanned_bytes));
    }

    /// Ends a step, and passes its result on.
    #[inline]
    pub(crate) fn settle<T: MeteredResult, E>(mut self, result: Result<T, E>) -> Result<T, E> {
        if let (Some(_), Ok(done)) = (&self.usage, &result) {
            self.result = Some((done.returned_bytes() as u64, done.scanned_bytes()));
        }
        result
    }

    /// Estimates the scan of a step that failed or was abandoned. The cap keeps an outage from causing a long delay.
    fn unreported_scan(&self, allowance: u64) -> u64 {
        let Some(started) = self.started else {
            return 0;
        };
        let by_time = match self.may_continue {
            true => u64::MAX,
            false => started.elapsed().as_micros() as u64 * SCANNED_BYTES_PER_US,
        };
        by_time.clamp(allowance.min(self.prepaid.1), allowance.max(self.prepaid.1))
    }

    fn charge(&self, usage: &UserUsage) {
        let (mut state, is_expensive) = (usage.state(), self.cost.is_expensive);
        let (returned, scanned) = match self.result {
            Some((returned, scanned)) if is_expensive => (returned, scanned.max(returned)),
            Some(result) => result,
            None => (0, self.unreported_scan(state.limits.scanned_bytes_per_s)),
        };
        if self.result.is_some() {
            let mean = &mut state.mean_returned[usize::from(is_expensive)];
            *mean = (*mean).midpoint(returned);
            if is_expensive {
                state.mean_scanned = state.mean_scanned.midpoint(scanned);
            }
        }
        state.bytes.correct(self.prepaid.0, returned);
        // Cheap steps skip the scan queue, so their debt could grow without a bound and block all scans.
        if is_expensive {
            state.scanned.correct(self.prepaid.1, scanned);
        }
        state.expensive -= u32::from(is_expensive && self.queue != Some(CostQueue::Scans));
        if self.queue.is_none() {
            let bytes = self.cost.bytes + returned;
            state.counters.bytes += bytes;
            state.counters.scanned_bytes = state.counters.scanned_bytes.saturating_add(scanned);
            if let Some(upkeep) = self.cost.upkeep {
                state.reserves[upkeep as usize].add(bytes.max(scanned) / RESERVE_UNIT_BYTES);
            }
        }
        if state.waiting != [0; 2] {
            usage.changed.notify_waiters();
        }
    }
}

impl Drop for StepCharge {
    #[inline]
    fn drop(&mut self) {
        if let Some(usage) = &self.usage {
            self.charge(usage);
        }
    }
}
