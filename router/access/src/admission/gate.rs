//! The gate, its permits, and the granter task, which runs only under load.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_metrics::overload::count_received;
use caucus_sync::Mutex;
use caucus_sync::atomic::Ordering::Relaxed;
use caucus_sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::controller::{AdmissionController, AdmissionPolicy, LIMIT_MIN, LoadSample, TICK};
use super::queue::{AdmissionQueue, AdmissionTimeout, AdmissionWaiter};
use super::slots::{InFlightSlots, SlotGeneration};

/// The requests per round and worker thread that start without queueing. A worker's run queue holds this many tasks.
pub(super) const BURST: usize = 256;
/// The requests per round and worker thread that each queue starts.
pub(super) const GRANTS: usize = 64;
/// The ordinary requests per round while the run queues have overflowed. A yield does not wait for the overflow.
const GRANTS_MIN: usize = 8;
/// The time for which the granter outlasts the load.
const LINGER: Duration = Duration::from_millis(500);

/// How the gate treats a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdmissionClass {
    /// A keepalive, release, probe or administrative request, which passes the other classes.
    Priority,
    /// A stream, a sign-in or a call that may block. It waits for its turn, and is never refused.
    Blocking,
    /// A request that counts as load until its response. The gate may refuse it if it has a timeout.
    Ordinary(Option<AdmissionTimeout>),
}

/// The admission gate of a node. Clones share their state.
#[derive(Clone)]
pub struct AdmissionGate(Arc<GateState>);

/// Returns the mean time for which the worker threads have been busy.
type BusyClock = Box<dyn Fn() -> Duration + Send + Sync>;

struct GateState {
    busy_clock: BusyClock,
    /// The requests that may start before the next round.
    credit: AtomicUsize,
    slots: InFlightSlots,
    successes: AtomicU64,
    service_us: AtomicU64,
    misses: AtomicU64,
    /// A hint that the granter waits for a slot. Its tick covers a lost wakeup.
    needs_slot: AtomicBool,
    /// Whether a granter exists. The granter clears it under the lock, and only if both queues are empty.
    has_granter: AtomicBool,
    wakeup: Notify,
    queues: Mutex<GateQueues>,
}

#[derive(Default)]
struct GateQueues {
    priority: AdmissionQueue,
    ordinary: AdmissionQueue,
}

impl Default for AdmissionGate {
    fn default() -> AdmissionGate {
        AdmissionGate::new(Box::new(|| {
            let runtime = Handle::current().metrics();
            let busy = (0..runtime.num_workers()).map(|it| runtime.worker_total_busy_duration(it));
            busy.sum::<Duration>() / runtime.num_workers() as u32
        }))
    }
}

impl AdmissionGate {
    pub(super) fn new(busy_clock: BusyClock) -> AdmissionGate {
        AdmissionGate(Arc::new(GateState {
            busy_clock,
            credit: AtomicUsize::new(BURST),
            slots: InFlightSlots::default(),
            successes: AtomicU64::new(0),
            service_us: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            needs_slot: AtomicBool::new(false),
            has_granter: AtomicBool::new(false),
            wakeup: Notify::new(),
            queues: Mutex::default(),
        }))
    }

    /// Waits for a request's turn. Returns `None` if the request would miss its deadline.
    pub async fn admit(
        &self,
        class: AdmissionClass,
        arrived: Instant,
    ) -> Option<AdmissionPermit<'_>> {
        let mut permit = self.enter(class, arrived);
        if permit.grant.is_some() {
            permit.granted().await;
            if permit.slot.is_none() {
                permit.timeout = None;
                self.0.misses.fetch_add(1, Relaxed);
                return None;
            }
        }
        if !matches!(class, AdmissionClass::Ordinary(_)) {
            permit.release();
        }
        Some(permit)
    }

    /// Waits for the turn of an ordinary request that must not be refused.
    pub async fn wait(&self) -> AdmissionPermit<'_> {
        let mut permit = self.enter(AdmissionClass::Ordinary(None), Instant::now());
        permit.granted().await;
        permit
    }

    /// Whether a new request would have to wait.
    pub fn is_queueing(&self) -> bool {
        self.0.credit.load(Relaxed) == 0
    }

    /// Waits for the turn of a priority request.
    pub async fn wait_priority(&self) {
        self.admit(AdmissionClass::Priority, Instant::now()).await;
    }

    fn enter(&self, class: AdmissionClass, arrived: Instant) -> AdmissionPermit<'_> {
        count_received();
        let state = &*self.0;
        let timeout = match class {
            AdmissionClass::Ordinary(timeout) => timeout,
            AdmissionClass::Priority | AdmissionClass::Blocking => None,
        };
        let mut permit = AdmissionPermit {
            state,
            arrived,
            started: arrived,
            timeout,
            grant: None,
            slot: None,
        };
        if let Ok(credit) = state
            .credit
            .try_update(Relaxed, Relaxed, |it| it.checked_sub(1))
        {
            let (slot, others) = state.slots.acquire();
            permit.slot = Some(slot);
            let needs_refill = (credit - 1).is_multiple_of(BURST / 2);
            if needs_refill || (others >= LIMIT_MIN && !state.has_granter.load(Relaxed)) {
                self.wake_granter();
            }
            return permit;
        }
        let (grant, granted) = oneshot::channel();
        permit.grant = Some(granted);
        let mut queues = state.queues();
        let queue = match class == AdmissionClass::Priority {
            true => &mut queues.priority.0,
            false => &mut queues.ordinary.0,
        };
        queue.push_back(AdmissionWaiter {
            arrived,
            timeout,
            grant,
        });
        let is_first = queue.len() == 1;
        drop(queues);
        if is_first {
            self.wake_granter();
        }
        permit
    }

    fn wake_granter(&self) {
        if self.0.has_granter.swap(true, Relaxed) {
            self.0.wakeup.notify_one();
        } else {
            tokio::spawn(self.0.clone().run_granter(Instant::now()));
        }
    }
}

impl GateState {
    fn queues(&self) -> MutexGuard<'_, GateQueues> {
        self.queues.lock().expect("the mutex is not poisoned")
    }

    /// `busy_before` is the reading of the busy clock at the previous sample.
    fn take_sample(&self, busy_before: &mut Duration) -> LoadSample {
        let busy = (self.busy_clock)();
        LoadSample {
            busy: busy.saturating_sub(std::mem::replace(busy_before, busy)),
            successes: self.successes.swap(0, Relaxed),
            service_us: self.service_us.swap(0, Relaxed),
            misses: self.misses.swap(0, Relaxed),
        }
    }

    async fn run_granter(self: Arc<Self>, spawned: Instant) {
        let mut controller = AdmissionController::new(spawned);
        let (mut needed_until, mut busy) = (spawned, Duration::ZERO);
        // The counts from before this task have an unknown age.
        self.take_sample(&mut busy);
        loop {
            // The tasks that are runnable now, and the I/O driver, run before the next grants.
            yield_now().await;
            let now = Instant::now();
            let policy = controller.observe(now, self.take_sample(&mut busy));
            let can_continue = {
                let mut queues = self.queues();
                let can_continue = self.grant_round(&mut queues, policy, now);
                if can_continue || !queues.ordinary.0.is_empty() || self.slots.count() >= LIMIT_MIN
                {
                    needed_until = now + LINGER;
                }
                if now >= needed_until {
                    *queues = GateQueues::default();
                    self.credit.store(BURST, Relaxed);
                    self.has_granter.store(false, Relaxed);
                    return;
                }
                can_continue
            };
            if !can_continue {
                _ = timeout(TICK, self.wakeup.notified()).await;
            }
        }
    }

    /// Serves both queues and renews the credit. Returns whether more requests could start at once.
    fn grant_round(&self, queues: &mut GateQueues, policy: AdmissionPolicy, now: Instant) -> bool {
        for _ in 0..policy.ended_intervals {
            self.slots.advance();
        }
        let runtime = Handle::current().metrics();
        let workers = runtime.num_workers();
        let (grants, burst) = match runtime.global_queue_depth() > BURST * workers {
            true => (GRANTS_MIN, GRANTS_MIN),
            false => (GRANTS * workers, BURST * workers),
        };
        let room = || {
            policy
                .limit
                .unwrap_or(usize::MAX)
                .saturating_sub(self.slots.count())
        };
        let grants = grants.min(room());
        queues
            .priority
            .serve(GRANTS * workers, &self.slots, policy, now);
        queues.ordinary.serve(grants, &self.slots, policy, now);
        let (has_priority, has_ordinary) =
            (!queues.priority.0.is_empty(), !queues.ordinary.0.is_empty());
        let room = room();
        let credit = if has_priority || has_ordinary {
            0
        } else {
            burst.min(room)
        };
        self.credit.store(credit, Relaxed);
        self.needs_slot.store(has_ordinary && room == 0, Relaxed);
        has_priority || (has_ordinary && room > 0)
    }
}

/// A request's place among the requests in flight. Dropping the permit frees the place.
pub struct AdmissionPermit<'a> {
    state: &'a GateState,
    arrived: Instant,
    started: Instant,
    timeout: Option<AdmissionTimeout>,
    /// Present until a queued request has received its slot.
    grant: Option<oneshot::Receiver<SlotGeneration>>,
    slot: Option<SlotGeneration>,
}

impl AdmissionPermit<'_> {
    async fn granted(&mut self) {
        if let Some(grant) = &mut self.grant
            && let Ok(slot) = grant.await
        {
            (self.grant, self.slot, self.started) = (None, Some(slot), Instant::now());
        }
    }

    /// Returns the time that the request spent in the queue.
    pub fn waited(&self) -> Duration {
        self.started - self.arrived
    }

    /// Stops counting the request as load, because it may wait for another reason.
    pub fn release(&mut self) {
        if let Some(slot) = self.slot.take() {
            self.state.slots.release(slot);
            if self.state.needs_slot.load(Relaxed) && self.state.needs_slot.swap(false, Relaxed) {
                self.state.wakeup.notify_one();
            }
        }
    }

    /// Ends the request. Only successes count as throughput.
    pub fn finish(mut self, has_succeeded: bool) {
        if has_succeeded && self.slot.is_some() {
            let service = self.started.elapsed();
            if self
                .timeout
                .is_some_and(|it| it.is_late(self.waited(), service))
            {
                self.state.misses.fetch_add(1, Relaxed);
            }
            let service_us = service.as_micros() as u64;
            self.state.service_us.fetch_add(service_us, Relaxed);
            self.state.successes.fetch_add(1, Relaxed);
            self.release();
        }
    }
}

impl Drop for AdmissionPermit<'_> {
    fn drop(&mut self) {
        if let Some(grant) = &mut self.grant {
            grant.close();
            self.slot = grant.try_recv().ok();
        }
        // An error or a cancellation is a miss only if it is late, and the queue has contributed to it.
        let has_missed = self.timeout.is_some_and(|timeout| {
            let was_delayed = self.grant.is_some()
                || (self.slot.is_some() && self.waited() > timeout.harmless_wait());
            was_delayed && self.arrived.elapsed() >= timeout.duration() / 2
        });
        if has_missed {
            self.state.misses.fetch_add(1, Relaxed);
        }
        self.release();
    }
}
