//! Derives the concurrency limit, and the decision to shed load, from the last half second.

use std::time::Duration;

use tokio::time::Instant;

use super::slots::GENERATIONS;

/// The longest sleep of the granter. It is short enough to reveal a CPU quota with a period of 10 ms.
pub(super) const TICK: Duration = Duration::from_millis(3);
/// The resolution of the history, and Linux's default period for CPU quotas.
const INTERVAL: Duration = Duration::from_millis(100);
/// The current interval and the complete ones before it.
const INTERVALS: usize = 5;
/// The limit equals the successes of this many intervals. By Little's law, an admitted request then takes about that long.
const LIMIT_INTERVALS: usize = 3;
/// The addition to the limit, which lets throughput grow from zero.
pub(super) const LIMIT_MIN: usize = 8;
/// The scheduling delay that counts as a stall. Its cause is a long run queue, a CPU quota or another process.
const STALL_MIN: Duration = Duration::from_millis(3);
/// The same while no request succeeds, so that an outage on a busy machine does not pass for overload.
const OUTAGE_STALL_MIN: Duration = Duration::from_millis(25);
/// The sum of recent stalls at which the node is short of CPU.
const STALLS_MAX: Duration = Duration::from_millis(100);
/// Workers with less recent busy time have a cause outside the node for their stalls. A limit would then only multiply the
/// effect of a slow disk or an unavailable group.
const BUSY_MIN: Duration = Duration::from_millis(100);
/// Below this mean service time no backlog exists, so any other requests in flight are blocked.
const SERVICE_FAST: Duration = Duration::from_millis(50);
/// Above this mean service time, the requests that fill the limit are making progress.
const SERVICE_SLOW: Duration = Duration::from_millis(150);
/// Shedding can relieve this node while its peers stay saturated, so the limit may outlast the stalls by this time.
const LIMIT_HOLD: Duration = Duration::from_secs(5);
/// Shedding requires this many recent misses, and one for every [`SUCCESSES_PER_MISS`] successes.
const MISSES_MIN: u64 = 4;
const SUCCESSES_PER_MISS: u64 = 16;
/// The time for which shedding outlasts the misses.
const SHEDDING_HOLD: Duration = Duration::from_secs(1);
/// Refusals count as misses, so clients that retry at once could sustain shedding. It therefore pauses after this time.
const SHEDDING_MAX: Duration = Duration::from_secs(20);
/// The pause outlasts the history, so that only new misses resume shedding.
const SHEDDING_PAUSE: Duration = Duration::from_millis(500);

/// The requests that ended in a period, and the work of that period.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LoadSample {
    pub(super) successes: u64,
    /// The total service time of the successes.
    pub(super) service_us: u64,
    /// The requests that ran out of time, or were refused.
    pub(super) misses: u64,
    /// The mean time that a worker thread spent running tasks, including the time for which it was preempted.
    pub(super) busy: Duration,
}

impl LoadSample {
    fn include(&mut self, other: LoadSample) {
        self.successes += other.successes;
        self.service_us += other.service_us;
        self.misses += other.misses;
        self.busy += other.busy;
    }
}

/// The rules for one round of the granter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AdmissionPolicy {
    /// The maximum number of requests in flight.
    pub(super) limit: Option<usize>,
    /// Whether a request needs a margin for its service time.
    pub(super) is_shedding: bool,
    /// The number of intervals that have ended since the previous round.
    pub(super) ended_intervals: usize,
}

pub(super) struct AdmissionController {
    /// The requests and the stalls of each interval, newest first.
    history: [(LoadSample, Duration); INTERVALS],
    interval_end: Instant,
    previous_round: Instant,
    may_limit_until: Instant,
    shedding_since: Instant,
    shedding_until: Instant,
}

impl AdmissionController {
    pub(super) fn new(now: Instant) -> AdmissionController {
        AdmissionController {
            history: Default::default(),
            interval_end: now + INTERVAL,
            previous_round: now,
            may_limit_until: now,
            shedding_since: now,
            shedding_until: now,
        }
    }

    /// Starts a round. `sample` covers the time since the previous one.
    pub(super) fn observe(&mut self, now: Instant, sample: LoadSample) -> AdmissionPolicy {
        let ended_intervals = self.rotate(now);
        let delay = (now - self.previous_round).saturating_sub(TICK);
        self.previous_round = now;
        self.history[0].0.include(sample);
        let mut recent = LoadSample::default();
        for (sample, _) in &self.history[..LIMIT_INTERVALS] {
            recent.include(*sample);
        }
        let stall_min = match recent.successes {
            0 => OUTAGE_STALL_MIN,
            _ => STALL_MIN,
        };
        if delay >= stall_min {
            self.history[0].1 += delay;
        }
        let is_shedding = self.update_shedding(now, recent);
        let service = recent
            .service_us
            .checked_div(recent.successes)
            .map(Duration::from_micros);
        let stalls: Duration = self.history.iter().map(|(_, stalls)| *stalls).sum();
        let busy: Duration = self.history.iter().map(|(sample, _)| sample.busy).sum();
        let is_limited = if stalls >= STALLS_MAX && busy >= BUSY_MIN {
            self.may_limit_until = now + LIMIT_HOLD;
            service.is_none_or(|mean| mean >= SERVICE_FAST)
        } else {
            is_shedding
                && now < self.may_limit_until
                && service.is_some_and(|mean| mean >= SERVICE_SLOW)
        };
        AdmissionPolicy {
            limit: is_limited.then_some(LIMIT_MIN + recent.successes as usize),
            is_shedding,
            ended_intervals,
        }
    }

    fn update_shedding(&mut self, now: Instant, recent: LoadSample) -> bool {
        if now >= self.shedding_until {
            self.shedding_since = now;
        }
        if recent.misses >= MISSES_MIN.max(recent.successes / SUCCESSES_PER_MISS) {
            self.shedding_until =
                (now + SHEDDING_HOLD).min(self.shedding_since + SHEDDING_MAX + SHEDDING_PAUSE);
        }
        now < self.shedding_until.min(self.shedding_since + SHEDDING_MAX)
    }

    fn rotate(&mut self, now: Instant) -> usize {
        for ended in 0..GENERATIONS {
            if now < self.interval_end {
                return ended;
            }
            self.history.rotate_right(1);
            self.history[0] = Default::default();
            self.interval_end += INTERVAL;
        }
        self.interval_end = now + INTERVAL;
        GENERATIONS
    }
}
