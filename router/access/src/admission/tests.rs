//! Tests of the gate on a paused clock, whose jumps imitate a CPU quota.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, advance, sleep, timeout};

use super::AdmissionClass::{Blocking, Ordinary, Priority};
use super::AdmissionTimeout::{Assumed, Declared};
use super::controller::{AdmissionController, LoadSample};
use super::gate::{BURST, GRANTS};
use super::slots::{GENERATIONS, InFlightSlots};
use super::{AdmissionClass, AdmissionGate};

const SECOND: Duration = Duration::from_secs(1);
const PERIOD: Duration = Duration::from_millis(100);
/// The requests that the node completes per period.
const CAPACITY: usize = 50;

/// The latency of a request, or `None` after a refusal or a timeout.
type ModelRequest = JoinHandle<Option<Duration>>;

/// A node that runs once per period, and completes admitted requests in order, even after their clients have left.
#[derive(Clone)]
struct ThrottledNode {
    gate: AdmissionGate,
    work: Arc<Semaphore>,
}

impl ThrottledNode {
    fn new() -> ThrottledNode {
        let start = Instant::now();
        ThrottledNode {
            gate: AdmissionGate::new(Box::new(move || start.elapsed())),
            work: Arc::new(Semaphore::new(0)),
        }
    }

    fn send(&self, class: AdmissionClass) -> ModelRequest {
        let (ThrottledNode { gate, work }, sent) = (self.clone(), Instant::now());
        let limit = match class {
            Ordinary(Some(Declared(limit))) => limit,
            Ordinary(_) | Priority | Blocking => 3600 * SECOND,
        };
        let request = async move {
            let permit = gate.admit(class, sent).await?;
            if let Ordinary(_) = class {
                let served = tokio::spawn(async move { work.acquire().await.unwrap().forget() });
                served.await.unwrap();
            }
            permit.finish(true);
            Some(sent.elapsed())
        };
        tokio::spawn(timeout(limit, request).map(|it| it.ok().flatten()))
    }

    /// Runs for some periods, each with `rate` new requests.
    async fn run(&self, periods: usize, rate: usize, class: AdmissionClass) -> Vec<ModelRequest> {
        let mut requests = Vec::new();
        for _ in 0..periods {
            requests.extend((0..rate).map(|_| self.send(class)));
            for _ in 0..100 {
                yield_now().await;
            }
            advance(PERIOD).await;
            self.work.add_permits(CAPACITY);
            self.work.forget_permits(CAPACITY);
        }
        requests
    }
}

fn within(seconds: u32) -> AdmissionClass {
    Ordinary(Some(Declared(seconds * SECOND)))
}

async fn successes(requests: Vec<ModelRequest>) -> Vec<Duration> {
    join_all(requests)
        .await
        .into_iter()
        .filter_map(Result::unwrap)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn an_open_loop_keeps_its_goodput_and_recovers() {
    for factor in [2, 4] {
        let node = ThrottledNode::new();
        node.run(20, factor * CAPACITY, within(1)).await;
        let overload = node.run(30, factor * CAPACITY, within(1)).await;
        node.run(15, CAPACITY / 2, within(1)).await;
        let after = node.run(10, CAPACITY / 2, within(1)).await;
        let served = successes(overload).await;
        let early = served.iter().filter(|it| **it <= 7 * PERIOD).count();
        assert!(early >= 27 * CAPACITY, "{factor}: {early}");
        assert_eq!(successes(after).await, [PERIOD; 5 * CAPACITY]);
    }
}

#[tokio::test(start_paused = true)]
async fn overload_refuses_only_requests_with_short_deadlines() {
    let node = ThrottledNode::new();
    node.run(30, 4 * CAPACITY, within(1)).await;
    let keepalive = node.send(Priority);
    let others = [Blocking, Ordinary(None), within(3)].map(|class| node.send(class));
    let crowd = node.run(10, 4 * CAPACITY, within(1)).await;
    assert_eq!(keepalive.await.unwrap(), Some(Duration::ZERO));
    assert_eq!(successes(others.into()).await.len(), 3);
    assert!(successes(crowd).await.len() <= 10 * CAPACITY);
}

#[tokio::test(start_paused = true)]
async fn a_burst_that_needs_almost_its_whole_timeout_succeeds() {
    for class in [within(5), Ordinary(Some(Assumed(SECOND)))] {
        let node = ThrottledNode::new();
        node.run(10, CAPACITY, class).await;
        let burst = node.run(1, 47 * CAPACITY, class).await;
        node.run(50, 0, class).await;
        assert_eq!(successes(burst).await.len(), 47 * CAPACITY);
    }
}

#[tokio::test(start_paused = true)]
async fn early_cancellations_cause_no_refusals() {
    let node = ThrottledNode::new();
    node.run(10, CAPACITY, within(1)).await;
    let burst = node.run(1, 5 * CAPACITY, within(1)).await;
    let departed = node.run(1, CAPACITY, within(1)).await;
    departed.iter().for_each(JoinHandle::abort);
    node.run(10, 0, within(1)).await;
    assert_eq!(successes(burst).await.len(), 5 * CAPACITY);
}

#[tokio::test(start_paused = true)]
async fn blocked_requests_delay_no_others_and_leave_no_task() {
    let gate = AdmissionGate::default();
    for _ in 0..20 {
        for _ in 0..2 * BURST {
            let gate = gate.clone();
            tokio::spawn(timeout(SECOND, async move {
                let _permit = gate.admit(within(1), Instant::now()).await;
                pending::<()>().await;
            }));
        }
        sleep(PERIOD).await;
        let permit = gate.admit(within(1), Instant::now()).await.unwrap();
        assert_eq!(permit.waited(), Duration::ZERO);
    }
    sleep(2 * SECOND).await;
    assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
}

#[tokio::test(start_paused = true)]
async fn neither_queue_starves_the_other() {
    for (crowd, single) in [(Priority, Blocking), (Blocking, Priority)] {
        let (gate, now) = (AdmissionGate::default(), Instant::now());
        let mut waiting = Vec::from_iter((0..10 * BURST).map(|_| gate.admit(crowd, now).boxed()));
        let mut count_waiting = || {
            waiting.retain_mut(|it| tokio::task::unconstrained(it).now_or_never().is_none());
            waiting.len()
        };
        assert_eq!(count_waiting(), 9 * BURST);
        assert!(gate.admit(single, now).await.is_some());
        let started = 9 * BURST - count_waiting();
        assert!((GRANTS..=2 * GRANTS).contains(&started), "{started}");
    }
}

#[test]
fn short_stalls_limit_concurrency_only_if_a_busy_node_serves_requests_slowly() {
    for (round_ms, busy_ms, successes, service_us, is_limited) in [
        (10, 8, 1, 300_000, true),
        (10, 1, 1, 300_000, false),
        (4, 4, 1, 300_000, false),
        (10, 8, 1, 1000, false),
        (10, 8, 0, 0, false),
    ] {
        let mut now = Instant::now();
        let mut controller = AdmissionController::new(now);
        let sample = LoadSample {
            successes,
            service_us,
            misses: 0,
            busy: Duration::from_millis(busy_ms),
        };
        let has_limited = (0..200).any(|_| {
            now += Duration::from_millis(round_ms);
            controller.observe(now, sample).limit.is_some()
        });
        assert_eq!(has_limited, is_limited, "{round_ms} ms, {sample:?}");
    }
}

#[test]
fn a_success_is_late_only_after_a_wait_and_close_to_a_declared_deadline() {
    assert!(Declared(SECOND).is_late(4 * PERIOD, 4 * PERIOD));
    assert!(!Declared(SECOND).is_late(Duration::ZERO, SECOND));
    assert!(!Declared(5 * SECOND).is_late(4 * SECOND, 7 * PERIOD));
    assert!(!Assumed(SECOND).is_late(SECOND, SECOND));
}

#[test]
fn refusals_alone_do_not_sustain_shedding() {
    let start = Instant::now();
    let mut controller = AdmissionController::new(start);
    let mut is_shedding = true;
    for period in 0..300 {
        let sample = LoadSample {
            misses: 100 * u64::from(is_shedding),
            ..LoadSample::default()
        };
        is_shedding = controller
            .observe(start + period * PERIOD, sample)
            .is_shedding;
        assert_eq!(is_shedding, period < 200, "{period}");
    }
}

#[test]
fn an_expired_slot_does_not_free_a_newer_one() {
    let slots = InFlightSlots::default();
    let (old, _) = slots.acquire();
    (0..GENERATIONS).for_each(|_| slots.advance());
    let (new, _) = slots.acquire();
    slots.release(old);
    assert_eq!(slots.count(), 1);
    slots.release(new);
    assert_eq!(slots.count(), 0);
}
