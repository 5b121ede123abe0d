//! Admission control for the background work of a node, which follows the measured latency of its foreground requests.
//!
//! ```text
//!  writes and point reads ─ latency ─▶ controller ─ share of time ─▶ listings, history reads and moves
//! ```
//!
//! Background work runs in steps. While the node serves foreground requests, a step that costs `c` occupies a period of
//! `c / share`, and the next step waits for the end of that period. An idle node does not throttle.

mod controller;
#[cfg(test)]
mod tests;

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_api::shard::{ReadMode, Request};
use caucus_api::{ReplyTo, RequestBody};
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

use self::controller::ShareController;
pub(crate) use self::controller::{BUSY_WINDOW, Foreground, Urgency};
use crate::metrics::Meters;

/// The throttle that all groups of a node share.
pub(crate) struct Throttle {
    controller: Mutex<ShareController>,
    /// Whether a request is being timed. One at a time suffices, and costs the other requests one atomic load.
    is_timing: AtomicBool,
    meters: Arc<Meters>,
}

impl Throttle {
    pub(crate) fn new(meters: Arc<Meters>) -> Arc<Throttle> {
        Arc::new(Throttle {
            controller: Mutex::default(),
            is_timing: AtomicBool::new(false),
            meters,
        })
    }

    /// Applies [`Self::timed`] to a write or a get.
    pub(crate) fn timed_if_foreground(
        self: &Arc<Self>,
        request: &Request,
        reply: ReplyTo,
    ) -> ReplyTo {
        match request.body {
            Some(RequestBody::Write(_)) => self.timed(Foreground::Write, reply),
            // A global get is timed later, and only if it joins a round.
            Some(RequestBody::Get(_)) if request.read_mode() == ReadMode::Global => reply,
            Some(RequestBody::Get(_)) => self.timed(Foreground::PointRead, reply),
            _ => reply,
        }
    }

    /// Notes the arrival of a foreground request. Returns its reply handle, which may also report the latency.
    pub(crate) fn timed(self: &Arc<Self>, kind: Foreground, reply: ReplyTo) -> ReplyTo {
        if self.is_timing.load(Ordering::Relaxed) || self.is_timing.swap(true, Ordering::Relaxed) {
            return reply;
        }
        let timer = RequestTimer {
            throttle: self.clone(),
            kind,
            arrival: Instant::now(),
        };
        Box::new(move |response| {
            drop(timer);
            reply(response);
        })
    }

    /// Whether a get must be queued and timed although it could be served at once, which would reveal no delay.
    pub(crate) fn needs_sample(&self, now: Instant) -> bool {
        !self.is_timing.load(Ordering::Relaxed) && self.lock().needs_sample(now)
    }

    /// Records the highest revision of a replica. An increase reveals writes that a follower applies.
    pub(crate) fn note_revision(&self, revision: u64) {
        self.lock().note_revision(revision, Instant::now());
    }

    /// Notes that background work is running, and returns its share of the time, or `None` if the node is idle.
    pub(crate) fn share(&self, urgency: Urgency) -> Option<f64> {
        let (now, mut controller) = (Instant::now(), self.lock());
        if self.is_timing.load(Ordering::Relaxed) {
            controller.note_request(now);
        }
        controller.note_background(now);
        let share = controller.share(urgency, now);
        controller.granted = share;
        share
    }

    /// Sets the gauge of the share from the current state.
    pub(crate) fn record_gauges(&self) {
        let share = self.lock().current_share(Instant::now());
        self.meters.background_share.set(share);
    }

    /// Returns the pause that must follow a background step of this duration.
    pub(crate) fn pause_after(&self, took: Duration, urgency: Urgency) -> Duration {
        let share = self.share(urgency);
        share.map_or(Duration::ZERO, |share| took.mul_f64(1.0 / share - 1.0))
    }

    fn lock(&self) -> MutexGuard<'_, ShareController> {
        self.controller.lock().expect("the mutex is not poisoned")
    }
}

/// Reports the latency of a request when it is dropped, so that a request without a reply does not end the sampling.
struct RequestTimer {
    throttle: Arc<Throttle>,
    kind: Foreground,
    arrival: Instant,
}

impl Drop for RequestTimer {
    fn drop(&mut self) {
        let (throttle, now) = (&self.throttle, Instant::now());
        let latency = now.saturating_duration_since(self.arrival);
        if throttle.lock().observe(self.kind, latency, now) {
            throttle.meters.background_backoffs.increment(1);
        }
        throttle.is_timing.store(false, Ordering::Relaxed);
    }
}
