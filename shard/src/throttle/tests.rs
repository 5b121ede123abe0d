//! Tests the controller with computed times, and the throttle on a paused clock.

use caucus_api::shard::Reply;
use tokio::time::advance;

use super::controller::BACKGROUND_WINDOW;
use super::*;

const MS: Duration = Duration::from_millis(1);

/// A node that completes one request every 10 ms.
struct ModelledNode {
    controller: ShareController,
    now: Instant,
    backoffs: u32,
}

impl ModelledNode {
    /// Creates a node that has served writes of this latency for ten seconds, without background work.
    fn with_usual_ms(latency_ms: u32) -> ModelledNode {
        let mut node = ModelledNode {
            controller: ShareController::default(),
            now: Instant::now(),
            backoffs: 0,
        };
        (0..1000).for_each(|_| node.serve(Foreground::Write, latency_ms * MS));
        node
    }

    fn serve(&mut self, kind: Foreground, latency: Duration) {
        self.now += 10 * MS;
        self.backoffs += u32::from(self.controller.observe(kind, latency, self.now));
    }

    /// Serves requests beside background work, and returns the final share. The latency is a function of the share.
    fn run(&mut self, kind: Foreground, requests: u32, latency_ms: impl Fn(f64) -> f64) -> f64 {
        for _ in 0..requests {
            self.controller.note_background(self.now);
            self.serve(kind, MS.mul_f64(latency_ms(self.share(Urgency::Low))));
        }
        self.share(Urgency::Low)
    }

    fn share(&self, urgency: Urgency) -> f64 {
        self.controller.share(urgency, self.now).unwrap()
    }
}

#[test]
fn work_that_adds_no_delay_reaches_full_speed_at_any_usual_latency() {
    for usual_ms in [1, 20, 500] {
        let mut node = ModelledNode::with_usual_ms(usual_ms);
        let share = node.run(Foreground::Write, 300, |_| f64::from(usual_ms));
        assert_eq!((share, node.backoffs), (1.0, 0), "{usual_ms} ms");
    }
}

#[test]
fn delayed_requests_cut_the_share_to_its_floor_until_they_recover() {
    let mut node = ModelledNode::with_usual_ms(2);
    assert_eq!(node.run(Foreground::Write, 11, |_| 50.0), 0.25);
    // Lasting delays neither starve the work nor become the usual latency.
    assert_eq!(node.run(Foreground::Write, 60_000, |_| 50.0), 0.25);
    assert_eq!(node.share(Urgency::High), 2.0 / 3.0);
    assert_eq!(node.run(Foreground::Write, 400, |_| 2.0), 1.0);
}

#[test]
fn the_share_settles_below_the_point_at_which_delays_start() {
    let mut node = ModelledNode::with_usual_ms(2);
    let latency_ms = |share| if share > 0.6 { 40.0 } else { 3.0 };
    for _ in 0..10_000 {
        let share = node.run(Foreground::Write, 1, latency_ms);
        assert!((0.41..0.61).contains(&share), "{share}");
    }
    // About one request in a hundred is delayed.
    assert!((80..140).contains(&node.backoffs), "{}", node.backoffs);
}

#[test]
fn work_that_never_pauses_is_judged_by_the_first_request() {
    let mut node = ModelledNode::with_usual_ms(1);
    assert_eq!(node.run(Foreground::PointRead, 300, |_| 50.0), 1.0);
}

#[test]
fn one_stall_causes_one_backoff() {
    let mut node = ModelledNode::with_usual_ms(2);
    assert_eq!(node.run(Foreground::Write, 10, |_| 100.0), 0.35);
    assert_eq!(node.backoffs, 1);
}

#[test]
fn slow_writes_do_not_hide_delayed_reads() {
    let mut node = ModelledNode::with_usual_ms(100);
    (0..1000).for_each(|_| node.serve(Foreground::PointRead, MS));
    assert_eq!(node.run(Foreground::PointRead, 100, |_| 30.0), 0.25);
}

#[test]
fn later_work_starts_with_the_initial_share_and_a_new_usual_latency() {
    let mut node = ModelledNode::with_usual_ms(2);
    assert_eq!(node.run(Foreground::Write, 100, |_| 50.0), 0.25);
    node.now += BACKGROUND_WINDOW;
    (0..1000).for_each(|_| node.serve(Foreground::Write, 50 * MS));
    node.controller.note_background(node.now);
    assert_eq!(node.share(Urgency::Low), 0.5);
    assert_eq!(node.run(Foreground::Write, 300, |_| 50.0), 1.0);
}

#[test]
fn one_slow_read_hides_no_later_delay_but_lasting_slowness_becomes_usual() {
    for (slow_reads, share) in [(1, 0.25), (100, 1.0)] {
        let mut node = ModelledNode::with_usual_ms(2);
        (0..100).for_each(|_| node.serve(Foreground::PointRead, MS));
        (0..slow_reads).for_each(|_| node.serve(Foreground::PointRead, 1000 * MS));
        assert_eq!(node.run(Foreground::PointRead, 300, |_| 20.0), share);
    }
}

#[test]
fn samples_are_rare_except_during_background_work() {
    let mut node = ModelledNode::with_usual_ms(2);
    assert!(!node.controller.needs_sample(node.now + 99 * MS));
    assert!(node.controller.needs_sample(node.now + 100 * MS));
    node.controller.note_background(node.now);
    assert!(node.controller.needs_sample(node.now));
}

fn request(throttle: &Arc<Throttle>) -> ReplyTo {
    throttle.timed(Foreground::Write, Box::new(drop))
}

#[tokio::test(start_paused = true)]
async fn only_a_busy_node_pauses_background_work() {
    let throttle = Throttle::new(Arc::new(Meters::new()));
    let pause = || throttle.pause_after(10 * MS, Urgency::High);
    assert_eq!(pause(), Duration::ZERO);
    let stalled = request(&throttle);
    advance(4 * BUSY_WINDOW).await;
    assert_eq!(pause(), 5 * MS, "an open request keeps the node busy");
    stalled(Reply::default());
    advance(BUSY_WINDOW).await;
    assert_eq!(pause(), Duration::ZERO);
    throttle.note_revision(7);
    assert_eq!(pause(), 5 * MS, "a follower applies writes");
    advance(BUSY_WINDOW).await;
    throttle.note_revision(7);
    assert_eq!(pause(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_request_without_a_reply_does_not_end_the_sampling() {
    let throttle = Throttle::new(Arc::new(Meters::new()));
    assert_eq!(throttle.share(Urgency::Low), None);
    drop(request(&throttle));
    for expected in [0.35, 0.25] {
        let abandoned = request(&throttle);
        advance(200 * MS).await;
        drop(abandoned);
        assert_eq!(throttle.share(Urgency::Low), Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn the_exported_share_returns_to_full_speed_after_background_work() {
    let throttle = Throttle::new(Arc::new(Meters::new()));
    let exported = || Some(throttle.lock().current_share(Instant::now()));
    throttle.note_revision(7);
    assert_eq!(throttle.share(Urgency::Low), Some(0.5));
    assert_eq!(exported(), Some(0.5));
    advance(BACKGROUND_WINDOW).await;
    assert_eq!(exported(), Some(1.0));
}
