//! Decides when a node counts the usage under a prefix, and which count may admit or refuse a write.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_accounts::Quota;
use caucus_router::Reason;
use caucus_sync::Mutex;
use futures::future::{BoxFuture, FutureExt as _, Shared};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The time for which the count of a small prefix is recent.
const RECENT: Duration = Duration::from_secs(1);
/// The age at which any write starts a count, to notice the writes through other nodes.
pub(super) const COUNT_AGE_MAX: Duration = Duration::from_secs(60);
/// On counts that are not recent, all nodes together admit `1 / ROOM_DIVISOR` of the remaining room.
const ROOM_DIVISOR: u64 = 8;
/// Writes with shorter gaps are a stream, which does not pause for its recounts.
const STREAM_GAP: Duration = Duration::from_millis(100);
/// The time after which a slow count no longer delays other counts, or writes that probably fit.
const SLOW_COUNT: Duration = Duration::from_secs(1);
/// One quota may use 100,000 keys or 10 counts per second.
const QUOTA_MICROS_PER_KEY: u64 = 10;
const QUOTA_COST_MIN: Duration = Duration::from_millis(100);
const QUOTA_BURST: Duration = Duration::from_secs(2);
/// All quotas of a node may use 500,000 keys or 1,000 counts per second.
const NODE_MICROS_PER_KEY: u64 = 2;
const NODE_COST_MIN: Duration = Duration::from_millis(1);
const NODE_BURST: Duration = Duration::from_secs(10);
pub(super) const CONCURRENT_COUNTS: usize = 4;

/// An amount of keys and bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct QuotaUsage {
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

/// The name and the value of a limit.
type QuotaLimit = (&'static str, u64);

impl QuotaUsage {
    pub(super) const NONE: QuotaUsage = QuotaUsage { keys: 0, bytes: 0 };

    pub(super) fn combine(self, other: QuotaUsage, with: impl Fn(u64, u64) -> u64) -> QuotaUsage {
        QuotaUsage {
            keys: with(self.keys, other.keys),
            bytes: with(self.bytes, other.bytes),
        }
    }

    pub(super) fn plus(self, other: QuotaUsage) -> QuotaUsage {
        self.combine(other, u64::saturating_add)
    }

    pub(super) fn minus(self, other: QuotaUsage) -> QuotaUsage {
        self.combine(other, u64::saturating_sub)
    }

    fn times(self, factor: u64) -> QuotaUsage {
        self.combine(self, |amount, _| amount.saturating_mul(factor))
    }

    /// Whether this growth affects a limit of the quota.
    pub(super) fn is_limited_by(self, quota: &Quota) -> bool {
        (self.keys > 0 && quota.keys > 0) || (self.bytes > 0 && quota.bytes > 0)
    }

    /// Returns the limit that this growth would exceed on top of `used`.
    fn exceeded(self, quota: &Quota, used: QuotaUsage) -> Option<QuotaLimit> {
        let is_over =
            |most: u64, used: u64, more: u64| most > 0 && more > most.saturating_sub(used);
        if is_over(quota.keys, used.keys, self.keys) {
            return Some(("keys", quota.keys));
        }
        is_over(quota.bytes, used.bytes, self.bytes).then_some(("bytes", quota.bytes))
    }
}

pub(super) type CountResult = Result<QuotaUsage, Reason>;
pub(super) type SharedCount = Shared<BoxFuture<'static, CountResult>>;

/// The cluster, as a meter sees it.
pub(super) trait UsageSource: Sync {
    /// Scans the prefix of a quota.
    fn scan_usage(&self, quota: &Quota) -> BoxFuture<'static, CountResult>;
    /// Returns the number of nodes that admit writes.
    fn admitting_nodes(&self) -> u64;
}

/// The time at which past work would end at the allowed rate.
#[derive(Default)]
struct CountDebt(Option<Instant>);

impl CountDebt {
    fn left(&self) -> Duration {
        self.0.map_or(Duration::ZERO, |end| {
            end.saturating_duration_since(Instant::now())
        })
    }

    fn charge(&mut self, cost: Duration) {
        self.0 = Some(Instant::now() + self.left() + cost);
    }
}

/// Bounds the counting work of a node. Counts start in arrival order, and each meter queues at most one.
pub(super) struct CountBudget {
    slots: Semaphore,
    debt: Mutex<CountDebt>,
}

impl Default for CountBudget {
    fn default() -> CountBudget {
        CountBudget {
            slots: Semaphore::new(CONCURRENT_COUNTS),
            debt: Mutex::default(),
        }
    }
}

impl CountBudget {
    async fn run(&self, mut scan: BoxFuture<'static, CountResult>) -> CountResult {
        let slot = self.slots.acquire().await;
        let delay = lock(&self.debt).left().saturating_sub(NODE_BURST);
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let prompt = timeout(SLOW_COUNT, &mut scan).await;
        drop(slot);
        let result = match prompt {
            Ok(result) => result,
            Err(_) => scan.await,
        };
        let keys = result.as_ref().map_or(0, |used| used.keys);
        let cost = Duration::from_micros(keys * NODE_MICROS_PER_KEY);
        lock(&self.debt).charge(cost.max(NODE_COST_MIN));
        result
    }
}

/// The reason why a meter does not admit a write.
#[derive(Debug, PartialEq)]
pub(super) enum QuotaRefusal {
    Full(QuotaLimit),
    /// The write exceeds an outdated count, and no newer one is available yet.
    Unconfirmed(QuotaLimit),
    Failed(Reason),
}

/// Tracks the usage under one prefix.
pub(super) struct QuotaMeter {
    state: Mutex<MeterState>,
    budget: Arc<CountBudget>,
}

#[derive(Default)]
struct MeterState {
    used: QuotaUsage,
    counted_at: Option<Instant>,
    /// An upper bound of the growth that this node has admitted since it requested the count.
    admitted: QuotaUsage,
    admitted_at: Option<Instant>,
    /// The number of writes since that request that may have freed space.
    removals: u64,
    nodes: u64,
    /// The usage at which the quota was first found exceeded.
    first_excess: Option<QuotaUsage>,
    /// The next count, and the time of its request.
    pending: Option<(Instant, SharedCount)>,
    debt: CountDebt,
}

impl MeterState {
    fn cost(&self) -> Duration {
        Duration::from_micros(self.used.keys * QUOTA_MICROS_PER_KEY).max(QUOTA_COST_MIN)
    }

    fn interval(&self) -> Duration {
        self.cost().max(RECENT)
    }

    fn is_current(&self) -> bool {
        self.removals == 0 && age(self.counted_at, Instant::now()) < self.interval()
    }

    /// Whether the admitted growth and `growth` together stay within `1 / parts` of the counted room.
    fn is_within(&self, quota: &Quota, growth: QuotaUsage, parts: u64) -> bool {
        self.admitted
            .plus(growth)
            .times(parts)
            .exceeded(quota, self.used)
            .is_none()
    }

    fn shares(&self) -> u64 {
        ROOM_DIVISOR * self.nodes.max(1)
    }
}

impl QuotaMeter {
    pub(super) fn new(budget: Arc<CountBudget>) -> Arc<QuotaMeter> {
        let state = Mutex::default();
        Arc::new(QuotaMeter { state, budget })
    }

    /// Returns the time and the result of the last count.
    pub(super) fn last(&self) -> Option<(Instant, QuotaUsage)> {
        let state = lock(&self.state);
        Some((state.counted_at?, state.used))
    }

    pub(super) fn note_removal(&self) {
        lock(&self.state).removals += 1;
    }

    /// Records growth that needs no admission.
    pub(super) fn note_growth(
        self: &Arc<Self>,
        quota: &Quota,
        growth: QuotaUsage,
        source: &dyn UsageSource,
    ) {
        let mut state = lock(&self.state);
        self.count_if_due(&mut state, quota, growth, source, Instant::now());
        state.admitted = state.admitted.plus(growth);
    }

    /// Whether removals may pay for a transaction's writes. Concurrent transactions can claim the same removal, so the
    /// credit ends once the usage under an exceeded quota has doubled.
    pub(super) fn credits_removals(&self, quota: &Quota) -> bool {
        let mut state = lock(&self.state);
        let used = state.used;
        let excess = used.exceeded(quota, QuotaUsage::NONE);
        state.first_excess = excess.and(state.first_excess.or(Some(used)));
        state
            .first_excess
            .is_none_or(|first| used.minus(first.times(2)).exceeded(quota, used).is_none())
    }

    /// Admits growth if the last count suffices for that decision.
    pub(super) fn try_admit(
        self: &Arc<Self>,
        quota: &Quota,
        growth: QuotaUsage,
        source: &dyn UsageSource,
    ) -> bool {
        let now = Instant::now();
        let mut state = lock(&self.state);
        if state.counted_at.is_none() || growth.exceeded(quota, state.used).is_some() {
            return false;
        }
        self.count_if_due(&mut state, quota, growth, source, now);
        let intervals = 1 + u32::from(age(state.admitted_at, now) < STREAM_GAP);
        let is_admitted = age(state.counted_at, now) < state.interval() * intervals
            || state.is_within(quota, growth, state.shares());
        if is_admitted {
            state.admitted = state.admitted.plus(growth);
            state.admitted_at = Some(now);
        }
        is_admitted
    }

    /// Admits or refuses growth, after a count if the last one does not suffice.
    pub(super) async fn admit(
        self: &Arc<Self>,
        quota: &Quota,
        growth: QuotaUsage,
        source: &dyn UsageSource,
        deadline: Instant,
    ) -> Result<(), QuotaRefusal> {
        // The first count may have begun before the request. The second one has not.
        let mut counts = 0;
        while !self.try_admit(quota, growth, source) {
            let (exceeded, pending, probably_fits) = {
                let mut state = lock(&self.state);
                let exceeded = growth.exceeded(quota, state.used);
                if let Some(limit) = exceeded.filter(|_| counts >= 2 || state.is_current()) {
                    return Err(QuotaRefusal::Full(limit));
                }
                let pending = self.start_count(&mut state, quota, source);
                let parts = state.counted_at.map_or(state.shares(), |_| 1);
                (exceeded, pending, state.is_within(quota, growth, parts))
            };
            // The write may fit by now, so it waits until the quota's rate allows the next count.
            let delay = lock(&self.state).debt.left().saturating_sub(QUOTA_BURST);
            if pending.is_none() && exceeded.is_some() && Instant::now() + 2 * delay < deadline {
                sleep(delay).await;
                continue;
            }
            let until = match &pending {
                Some((since, _)) if probably_fits => deadline.min(*since + SLOW_COUNT),
                Some(_) | None => deadline,
            };
            match (wait(pending, until).await, exceeded) {
                (Ok(_), _) => counts += 1,
                (Err(_), Some(limit)) => return Err(QuotaRefusal::Unconfirmed(limit)),
                (Err(reason), None) if !probably_fits => return Err(QuotaRefusal::Failed(reason)),
                (Err(_), None) => {
                    self.note_growth(quota, growth, source);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Starts a count unless the last one is recent, and returns the count that is in progress.
    pub(super) fn refresh(
        self: &Arc<Self>,
        quota: &Quota,
        source: &dyn UsageSource,
    ) -> Option<SharedCount> {
        let mut state = lock(&self.state);
        if age(state.counted_at, Instant::now()) < state.interval() {
            return None;
        }
        self.start_count(&mut state, quota, source)
            .map(|(_, count)| count)
    }

    /// Counts at half of the node's share, so that the result usually arrives before a write must wait for it.
    fn count_if_due(
        self: &Arc<Self>,
        state: &mut MeterState,
        quota: &Quota,
        growth: QuotaUsage,
        source: &dyn UsageSource,
        now: Instant,
    ) {
        let age = age(state.counted_at, now);
        if age >= state.interval()
            && (age >= COUNT_AGE_MAX || !state.is_within(quota, growth, 2 * state.shares()))
        {
            self.start_count(state, quota, source);
        }
    }

    /// Returns the pending count, or `None` if the quota has used up its rate. A count outlives its requests.
    fn start_count(
        self: &Arc<Self>,
        state: &mut MeterState,
        quota: &Quota,
        source: &dyn UsageSource,
    ) -> Option<(Instant, SharedCount)> {
        if state.pending.is_none() && state.debt.left() <= QUOTA_BURST {
            let (meter, scan) = (self.clone(), source.scan_usage(quota));
            let (admitted, removals) = (state.admitted, state.removals);
            let task = tokio::spawn(async move {
                let result = meter.budget.run(scan).await;
                let mut state = lock(&meter.state);
                if let Ok(used) = &result {
                    state.used = *used;
                    state.counted_at = Some(Instant::now());
                    state.admitted = state.admitted.minus(admitted);
                    state.removals -= removals;
                }
                let cost = state.cost();
                state.debt.charge(cost);
                state.pending = None;
                result
            });
            let count = task.map(|joined| joined.unwrap_or_else(|_| Err(uncounted())));
            state.nodes = source.admitting_nodes();
            state.pending = Some((Instant::now(), count.boxed().shared()));
        }
        state.pending.clone()
    }
}

async fn wait(pending: Option<(Instant, SharedCount)>, until: Instant) -> CountResult {
    let (_, count) = pending.ok_or_else(uncounted)?;
    timeout_at(until, count)
        .await
        .unwrap_or(Err(Reason::Deadline))
}

pub(super) fn uncounted() -> Reason {
    Reason::Unavailable("the node cannot count the usage under a quota".to_owned())
}

fn age(since: Option<Instant>, now: Instant) -> Duration {
    since.map_or(Duration::MAX, |since| now.saturating_duration_since(since))
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}
