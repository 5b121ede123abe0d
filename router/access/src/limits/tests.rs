//! The queues and the reserves, on a paused clock.

use caucus_accounts::UserLimits;
use futures::FutureExt as _;
use futures::future::join_all;

use super::admission::{WAITING_BYTES_MAX, WAITING_MAX};
use super::*;

const TIMEOUT: Duration = Duration::from_secs(10);

fn user(set: impl FnOnce(&mut UserLimits)) -> Arc<UserUsage> {
    let (usage, mut limits) = (UserUsage::new("ann".into()), UserLimits::default());
    set(&mut limits);
    usage.state().set_limits(limits);
    usage
}

async fn admit(usage: &Arc<UserUsage>, demand: StepDemand<'_>) -> Result<StepCharge, Error> {
    let cost = RequestScope::default().pay(usage, &mut usage.state(), demand.cost(true))?;
    let charge = StepCharge::new(usage, &mut usage.state(), cost);
    charge.wait(Instant::now() + TIMEOUT).await
}

#[tokio::test(start_paused = true)]
async fn steps_wait_in_order_until_their_deadline() {
    let (usage, start) = (&user(|it| it.bytes_per_s = 1000), Instant::now());
    let steps = [3000, 4000, 1, 9000, 1].map(|bytes| async move {
        let refusal = admit(usage, StepDemand::Batch(1, bytes)).await.err();
        (start.elapsed().as_secs(), refusal.map(|it| it.outcome))
    });
    let last = (8, Some(Outcome::NotApplied));
    assert_eq!(
        join_all(steps).await,
        [(0, None), (2, None), (6, None), (6, None), last]
    );
    let counters = usage.state().counters;
    assert_eq!(
        (counters.bytes, counters.waits, counters.refusals),
        (16_001, 4, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn a_queue_is_bounded_and_cancellation_empties_it() {
    for (bytes, room) in [(1, WAITING_MAX), (WAITING_BYTES_MAX as usize / 2, 2)] {
        let usage = user(|it| it.bytes_per_s = 1);
        usage.state().bytes.add(100);
        let step = || Box::pin(admit(&usage, StepDemand::Batch(1, bytes)));
        let mut waiting = Vec::from_iter((0..room).map(|_| step()));
        assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
        assert!(matches!(step().now_or_never(), Some(Err(_))));
        drop(waiting);
        let state = usage.state();
        assert_eq!((state.waiting, state.waiting_bytes), ([0; 2], 0));
    }
}

#[tokio::test(start_paused = true)]
async fn only_expensive_steps_wait_for_a_slot() {
    let usage = user(|it| it.expensive_requests = 1);
    let first = admit(&usage, StepDemand::Scan).await.unwrap();
    assert!(admit(&usage, StepDemand::Scan).await.is_err());
    let mut second = Box::pin(admit(&usage, StepDemand::Scan));
    assert!(second.as_mut().now_or_never().is_none());
    assert!(admit(&usage, StepDemand::Get(b"key")).await.is_ok());
    drop(first);
    assert!(second.await.is_ok());
    assert_eq!(usage.state().expensive, 0);
}

#[tokio::test(start_paused = true)]
async fn abandoned_scans_are_charged() {
    let (usage, start) = (user(|it| it.scanned_bytes_per_s = 1000), Instant::now());
    for _ in 0..5 {
        let _abandoned = admit(&usage, StepDemand::Scan).await.unwrap();
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(start.elapsed().as_secs(), 3);
}

#[tokio::test(start_paused = true)]
async fn each_reserve_is_separate_and_bounded() {
    let usage = user(|it| it.requests = 1);
    usage.state().requests.add(2);
    let keepalive = StepDemand::Control(Some(Upkeep::Keepalive));
    for (demand, returned, expected) in [
        (StepDemand::Get(b"/app/a"), 0, 0),
        (StepDemand::Get(b"/@lock/a"), 1 << 20, 1),
        (StepDemand::Control(Some(Upkeep::Release)), 0, 101),
        (keepalive, 0, 101),
    ] {
        for _ in 0..expected {
            admit(&usage, demand).await.unwrap().finish(returned);
        }
        assert!(admit(&usage, demand).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_health_check_passes_the_byte_queue_within_its_reserve() {
    let usage = user(|it| it.bytes_per_s = 1000);
    usage.state().bytes.add(5000);
    let check = || admit(&usage, StepDemand::Get(b"/blue/health")).now_or_never();
    check().expect("the check waits").unwrap().finish(1 << 20);
    assert!(check().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_holder_check_does_not_pay_for_later_steps() {
    let (usage, request) = (user(|it| it.requests = 1), RequestScope::default());
    usage.state().requests.add(2);
    let steps = [StepDemand::Get(b"/@lock/a"), StepDemand::Scan];
    let paid = steps.map(|it| {
        request
            .pay(&usage, &mut usage.state(), it.cost(false))
            .is_ok()
    });
    assert_eq!(paid, [true, false]);
}

#[tokio::test(start_paused = true)]
async fn later_watch_events_do_not_starve_a_step() {
    let usage = user(|it| it.bytes_per_s = 1000);
    usage.state().bytes.add(2000);
    let events = async {
        for _ in 0..20 {
            usage.state().bytes.add(1000);
            sleep(Duration::from_secs(1)).await;
        }
    };
    let (admitted, ()) = tokio::join!(admit(&usage, StepDemand::Get(b"key")), events);
    assert!(admitted.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_prompt_failure_does_not_repeat_the_debt_of_a_large_scan() {
    let usage = user(|it| it.scanned_bytes_per_s = 1000);
    usage.state().mean_scanned = 300_000;
    for _ in 0..3 {
        assert!(admit(&usage, StepDemand::Scan).await.is_ok());
    }
}
