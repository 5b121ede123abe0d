//! Admission under a user's limits, for all protocols. `limits/README.md` states the rules.
//!
//! ```text
//!  step ─▶ reserve, for upkeep ──────────────────────────────────────────────────┬─▶ router ─▶ actual cost
//!            └─▶ rate limit, once per request ─▶ scan queue ─▶ byte queue ───────┘
//! ```

mod admission;
mod demand;
mod held;
#[cfg(test)]
mod tests;
mod usage;

use std::pin::{Pin, pin};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

pub use caucus_activity::users::UserCounters;
use caucus_router::{Error, Outcome, Reason, Transacted, with_deletion_share};
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::time::{Instant, sleep};

pub use self::admission::StepCharge;
use self::demand::StepCost;
pub use self::demand::Upkeep;
pub(crate) use self::demand::{MeteredResult, StepDemand};
pub(crate) use self::held::{CountedUserConnection, LatchShare};
pub use self::held::{LeaseSlot, WatchPermit};
use self::usage::{RESERVE_UNIT_BYTES, UsageState, UserLimit};
pub(crate) use self::usage::{UsageTracker, UserUsage};
use crate::metrics::LIMITS_REFUSALS_TOTAL;
use crate::{Accessor, AuthAction};

/// The longest delay of a request that its client cannot retry.
const PACING_MAX: Duration = Duration::from_secs(1);

/// The state that the steps of one client request share. The flags change only under the user's lock.
#[derive(Default)]
pub(crate) struct RequestScope {
    /// The reserve for the whole request.
    upkeep: Option<Upkeep>,
    is_counted: AtomicBool,
    /// Whether the rate limit has admitted the request.
    is_paid: AtomicBool,
    /// Whether `upkeep` has admitted the request.
    is_reserved: AtomicBool,
    latches: AtomicUsize,
    /// A deadline that applies only to the waits at cost limits.
    wait_deadline: Mutex<Option<Instant>>,
}

impl RequestScope {
    fn wait_deadline(&self) -> MutexGuard<'_, Option<Instant>> {
        self.wait_deadline
            .lock()
            .expect("the mutex is not poisoned")
    }

    /// Charges a step to a reserve or to the rate limit, and returns its cost for the queues.
    fn pay(
        &self,
        usage: &UserUsage,
        state: &mut UsageState,
        mut cost: StepCost,
    ) -> Result<StepCost, Error> {
        state.counters.requests += u64::from(!self.is_counted.load(Ordering::Relaxed));
        self.is_counted.store(true, Ordering::Relaxed);
        let is_paid = self.is_paid.load(Ordering::Relaxed);
        // An admitted request renews leases and opens watches without a further charge.
        let is_free = self.is_reserved.load(Ordering::Relaxed)
            || (is_paid && self.upkeep.is_none() && !cost.may_wait);
        let upkeep = self.upkeep.or(cost.upkeep);
        cost.upkeep = upkeep.filter(|upkeep| is_free || state.take_reserve(*upkeep));
        if cost.upkeep.is_some() {
            // A step that only looks like upkeep does not pay for the rest of its request.
            self.is_reserved
                .store(self.upkeep.is_some(), Ordering::Relaxed);
        } else if !is_paid {
            spend(usage, state, cost.is_write, Duration::ZERO)?;
            self.is_paid.store(true, Ordering::Relaxed);
        }
        cost.may_wait &= cost.upkeep.is_none() && self.latches.load(Ordering::Relaxed) == 0;
        Ok(cost)
    }
}

/// Counts a request against the rate limit, and returns the delay after which the limit admits it.
fn spend(
    usage: &UserUsage,
    state: &mut UsageState,
    is_write: bool,
    delay_max: Duration,
) -> Result<Duration, Error> {
    let delay = state.requests.delay();
    if delay > delay_max {
        return Err(usage.refuse(state, UserLimit::Requests, is_write));
    }
    state.requests.add(1);
    state.counters.waits += u64::from(!delay.is_zero());
    Ok(delay)
}

/// Counts a refusal under the label `limit`, and returns its error.
pub(crate) fn limited(limit: &'static str, is_write: bool, why: String) -> Error {
    metrics::counter!(LIMITS_REFUSALS_TOTAL, "limit" => limit).increment(1);
    Error {
        reason: Reason::Limited(why),
        outcome: match is_write {
            true => Outcome::NotApplied,
            false => Outcome::Read,
        },
    }
}

impl Accessor {
    #[inline]
    fn user_state(&self) -> Option<(&Arc<UserUsage>, MutexGuard<'_, UsageState>)> {
        let usage = self.caller.usage.as_ref()?;
        Some((usage, usage.current(&self.shared)))
    }

    fn with_scope(mut self, scope: RequestScope) -> Accessor {
        self.request = self.caller.usage.is_some().then(|| Arc::new(scope));
        self
    }

    /// Returns a handle whose operations together count as one request. Otherwise each of them counts.
    #[must_use]
    pub fn for_request(self) -> Accessor {
        self.with_scope(RequestScope::default())
    }

    /// Returns a handle for a caller that charges each request itself, with [`charge_request`](Self::charge_request).
    /// The cost limits still apply.
    #[must_use]
    pub fn prepaid(self) -> Accessor {
        self.with_scope(RequestScope {
            is_counted: true.into(),
            is_paid: true.into(),
            ..RequestScope::default()
        })
    }

    /// Returns a handle for one request, all of whose operations use a reserve.
    #[must_use]
    pub fn for_upkeep(&self, upkeep: Upkeep) -> Accessor {
        self.clone().with_scope(RequestScope {
            upkeep: Some(upkeep),
            ..RequestScope::default()
        })
    }

    /// Makes all waits of a [`prepaid`](Self::prepaid) handle at cost limits end within `total` from now.
    pub fn bound_waits(&self, total: Duration) {
        if let Some(request) = &self.request {
            *request.wait_deadline() = Some(Instant::now() + total);
        }
    }

    /// Counts one request of a batch, a pipeline or a stream against the rate limit.
    #[inline]
    pub fn charge_request(&self, upkeep: Option<Upkeep>, is_write: bool) -> Result<(), Error> {
        self.charge_within(upkeep.map(|it| (it, 0)), is_write, Duration::ZERO)
            .map(drop)
    }

    /// Like [`charge_request`](Self::charge_request), but delays a request that its client cannot retry. Fails if other
    /// delayed requests have used up the next second too. `upkeep` includes the size of the request.
    pub async fn wait_for_rate_limit(&self, upkeep: Option<(Upkeep, usize)>) -> Result<(), Error> {
        let delay = self.charge_within(upkeep, false, PACING_MAX)?;
        if !delay.is_zero() {
            sleep(delay).await;
        }
        Ok(())
    }

    fn charge_within(
        &self,
        upkeep: Option<(Upkeep, usize)>,
        is_write: bool,
        delay_max: Duration,
    ) -> Result<Duration, Error> {
        let Some((usage, mut state)) = self.user_state() else {
            return Ok(Duration::ZERO);
        };
        state.counters.requests += 1;
        if let Some((upkeep, bytes)) = upkeep
            && state.take_reserve(upkeep)
        {
            state.reserves[upkeep as usize].add(bytes as u64 / RESERVE_UNIT_BYTES);
            return Ok(Duration::ZERO);
        }
        spend(usage, &mut state, is_write, delay_max)
    }

    /// Charges bytes that cannot wait, such as watch events. Returns the time until the byte limit admits more.
    pub fn charge_bytes(&self, bytes: impl FnOnce() -> usize) -> Duration {
        let bytes = self.caller.usage.as_ref().map_or(0, |_| bytes() as u64);
        let Some((_, mut state)) = self.user_state() else {
            return Duration::ZERO;
        };
        state.counters.bytes += bytes;
        state.bytes.add(bytes);
        state.bytes.delay()
    }

    /// Charges the history that a watch has replayed. Returns the time until the scan limit admits more of it.
    pub(crate) fn charge_replay(&self, scanned_bytes: u64) -> Duration {
        let Some((_, mut state)) = self.user_state() else {
            return Duration::ZERO;
        };
        state.counters.scanned_bytes = state.counters.scanned_bytes.saturating_add(scanned_bytes);
        state.replayed.add(scanned_bytes);
        state.replayed.delay()
    }

    fn begin_step(&self, usage: &Arc<UserUsage>, cost: StepCost) -> Result<StepCharge, Error> {
        let mut state = usage.current(&self.shared);
        let cost = match &self.request {
            Some(request) => request.pay(usage, &mut state, cost)?,
            None => RequestScope::default().pay(usage, &mut state, cost)?,
        };
        Ok(StepCharge::new(usage, &mut state, cost))
    }

    /// Counts a denied request against the rate limit, unless an earlier step has paid for it.
    pub(crate) fn charge_denial(&self, is_write: bool) -> Result<(), Error> {
        let Some(usage) = &self.caller.usage else {
            return Ok(());
        };
        self.begin_step(usage, StepDemand::Control(None).cost(is_write))
            .map(drop)
    }

    /// Pays for a write of a [`for_request`](Self::for_request) handle before its first step, which is then free.
    pub fn prepay_write(&self) -> Result<(), Error> {
        self.charge_denial(true)
    }

    /// Admits an authorized step under the user's limits.
    pub(crate) async fn admit_step(
        &self,
        demand: StepDemand<'_>,
        is_write: bool,
        deadline: Instant,
    ) -> Result<StepCharge, Error> {
        let Some(usage) = &self.caller.usage else {
            return Ok(StepCharge::default());
        };
        let waiting = match self.begin_step(usage, demand.cost(is_write))? {
            charge if charge.must_wait() => {
                let bound = self.request.as_ref().and_then(|it| *it.wait_deadline());
                Box::pin(charge.wait(bound.map_or(deadline, |it| it.min(deadline))))
            }
            charge => return Ok(charge),
        };
        waiting.await
    }

    /// Whether the user has a limit at which requests wait.
    pub fn has_cost_limit(&self) -> bool {
        let limits = self.user_state().map(|(_, state)| state.limits);
        limits.is_some_and(|it| {
            it.bytes_per_s > 0 || it.scanned_bytes_per_s > 0 || it.expensive_requests > 0
        })
    }

    /// Authorizes and charges a scan that the node shares between requests. Returns `None` if the user has a cost limit:
    /// the request must then read with its own handle, whose pages are measured and can wait without delaying others.
    /// The same applies if the ACLs of znodes can restrict the result.
    pub async fn admit_shared_scan(
        &self,
        action: AuthAction<'_>,
        deadline: Instant,
    ) -> Result<Option<StepCharge>, Error> {
        self.allow(action, deadline).await?;
        if self.has_cost_limit() || self.is_subject_to_acls(action) {
            return Ok(None);
        }
        self.admit_step(StepDemand::Scan, false, deadline)
            .await
            .map(Some)
    }

    /// Runs an admitted transaction, and charges its result. The caller pins the work, so this future is small.
    pub(crate) async fn metered_txn<F>(
        &self,
        mut charge: StepCharge,
        mut work: F,
    ) -> Result<Transacted, Error>
    where
        F: Future<Output = Result<Transacted, Error>> + Unpin,
    {
        let checked = charge
            .txn
            .take()
            .expect("`enter_txn` has admitted the transaction");
        let work = pin!(self.authorized_txn_work(checked, Pin::new(&mut work)));
        let usage = self.caller.usage.as_ref();
        let Some(usage) = usage.filter(|it| charge.is_expensive() && it.state().has_shares) else {
            let done = work.await;
            return charge.settle(done);
        };
        charge.may_continue = true;
        let done = with_deletion_share(usage.large_deletions.clone(), work).await;
        charge.may_continue = matches!(&done, Err(error) if error.outcome == Outcome::Unknown);
        charge.settle(done)
    }

    /// Returns the counters of the users that this node has authenticated, in no order. The caller checks the privilege.
    pub fn user_counters(&self) -> Vec<(Arc<str>, UserCounters)> {
        self.shared.account.counters()
    }
}
