//! Request rates, latencies and resource usage, derived from periodic samples of a node's counters.
//!
//! Samples use the monotonic clock, and queries name ages instead of times, so clock skew does not shift a node's history.

use std::collections::VecDeque;
use std::time::Duration;

use caucus_sync::atomic::{AtomicU64, Ordering};
use prost::Message;

use crate::ClientProtocol;

/// The interval between samples.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The time that nodes have to take the sample at the end of a step.
const SAMPLE_DELAY_MS: u64 = 250;
/// The length of the history, in seconds.
pub const WINDOW_S_MAX: usize = 3600;
/// The shortest step of a history, in seconds.
pub const STEP_S_MIN: usize = 10;
/// The upper bounds of the latency buckets, in seconds. Nodes exchange buckets by position, so the bounds must not change.
pub const LATENCY_BOUNDS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// The extra five minutes cover a history that ends at the last complete step.
const SAMPLES_MAX: usize = (WINDOW_S_MAX + 300) / SAMPLE_INTERVAL.as_secs() as usize;
/// The columns of a protocol: requests, errors, and the cumulative latency buckets, of which the last is unbounded.
const REQUESTS: usize = 0;
const ERRORS: usize = 1;
const BUCKETS: usize = 2;
const COLUMNS: usize = BUCKETS + LATENCY_BOUNDS.len() + 1;

/// The counts of all protocols since the start of the process.
type RequestCounts = [[u64; COLUMNS]; ClientProtocol::ALL.len()];

/// The requests of this process. Like the Prometheus metrics, they are global.
pub static REQUEST_COUNTERS: RequestCounters = RequestCounters::new();

/// Counts requests. Errors and latencies have the same definitions as in `deploy/prometheus/rules.yml`.
///
/// A request increments only one bucket, and a reading makes the buckets cumulative.
pub struct RequestCounters([[AtomicU64; COLUMNS]; ClientProtocol::ALL.len()]);

impl RequestCounters {
    const fn new() -> RequestCounters {
        RequestCounters(
            [const { [const { AtomicU64::new(0) }; COLUMNS] }; ClientProtocol::ALL.len()],
        )
    }

    /// Counts a completed request. `failed` marks a server-side failure, and `took` is `None` if the request may wait by
    /// design.
    pub fn count(&self, protocol: ClientProtocol, failed: bool, took: Option<Duration>) {
        let add = |column: usize| self.0[protocol as usize][column].fetch_add(1, Ordering::Relaxed);
        add(REQUESTS);
        if failed {
            add(ERRORS);
        }
        if let Some(seconds) = took.map(|took| took.as_secs_f64()) {
            add(BUCKETS + LATENCY_BOUNDS.partition_point(|bound| *bound < seconds));
        }
    }

    pub(crate) fn read(&self) -> RequestCounts {
        self.0.each_ref().map(|columns| {
            let mut counts = columns
                .each_ref()
                .map(|count| count.load(Ordering::Relaxed));
            for bucket in BUCKETS + 1..COLUMNS {
                counts[bucket] += counts[bucket - 1];
            }
            counts
        })
    }
}

/// The resource usage of a node's process.
#[derive(Debug, Clone, Copy, Default)]
pub struct ProcessUsage {
    /// The CPU time on all cores since the start of the process.
    pub cpu_ms: u64,
    /// The resident memory, if the operating system reports it.
    pub memory_bytes: Option<u64>,
}

/// The consecutive steps of a history.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct HistorySteps {
    /// The time since the end of the last step.
    #[prost(uint32, tag = "1")]
    pub age_ms: u32,
    /// The length of a step.
    #[prost(uint32, tag = "2")]
    pub step_ms: u32,
    /// The number of steps.
    #[prost(uint32, tag = "3")]
    pub count: u32,
}

impl HistorySteps {
    /// Returns the steps of a window with their end times. Steps end at multiples of their length, so a repeated query returns
    /// the same points.
    pub fn of_window(now_ms: u64, window_s: u64, step_s: u64) -> (HistorySteps, Vec<u64>) {
        let (step_ms, count) = (step_s * 1000, window_s.div_ceil(step_s));
        let end_ms = now_ms.saturating_sub(SAMPLE_DELAY_MS) / step_ms * step_ms;
        let times = (0..count)
            .rev()
            .map(|back| end_ms.saturating_sub(back * step_ms));
        let steps = HistorySteps {
            age_ms: (now_ms - end_ms) as u32,
            step_ms: step_ms as u32,
            count: count as u32,
        };
        (steps, times.collect())
    }
}

/// The increase of a node's counters between two samples.
#[derive(Clone, PartialEq, Message)]
pub struct TrafficInterval {
    #[prost(uint64, tag = "1")]
    duration_ms: u64,
    /// The columns of all protocols, without trailing zeros.
    #[prost(uint64, repeated, tag = "2")]
    counts: Vec<u64>,
    #[prost(uint64, required, tag = "3")]
    cpu_ms: u64,
    /// The resident memory at the end of the interval.
    #[prost(uint64, optional, tag = "4")]
    pub memory_bytes: Option<u64>,
}

impl TrafficInterval {
    /// Whether the node was running during the interval.
    pub fn has_data(&self) -> bool {
        self.duration_ms > 0
    }

    /// The mean number of cores that the process used.
    pub fn cpu_cores(&self) -> Option<f64> {
        self.has_data()
            .then(|| self.cpu_ms as f64 / self.duration_ms as f64)
    }
}

/// The traffic of one node.
#[derive(Clone, PartialEq, Message)]
pub struct NodeTraffic {
    /// The time since the node's start.
    #[prost(uint64, tag = "1")]
    pub uptime_ms: u64,
    /// The last five to ten seconds.
    #[prost(message, required, tag = "2")]
    pub current: TrafficInterval,
    /// One interval for each requested step, oldest first.
    #[prost(message, repeated, tag = "3")]
    pub history: Vec<TrafficInterval>,
}

/// A reading of a node's counters.
#[derive(Default)]
pub(crate) struct CounterSample {
    pub(crate) uptime_ms: u64,
    pub(crate) counters: RequestCounts,
    pub(crate) usage: ProcessUsage,
}

impl CounterSample {
    fn since(&self, earlier: &CounterSample) -> TrafficInterval {
        let (now, before) = (&self.counters, &earlier.counters);
        let pairs = now.as_flattened().iter().zip(before.as_flattened());
        let mut counts: Vec<u64> = pairs
            .map(|(now, before)| now.saturating_sub(*before))
            .collect();
        while counts.pop_if(|count| *count == 0).is_some() {}
        TrafficInterval {
            duration_ms: self.uptime_ms.saturating_sub(earlier.uptime_ms),
            counts,
            cpu_ms: self.usage.cpu_ms.saturating_sub(earlier.usage.cpu_ms),
            memory_bytes: self.usage.memory_bytes,
        }
    }
}

/// The samples of the last hour.
pub(crate) struct TrafficHistory {
    /// Never empty, and sorted by time.
    samples: VecDeque<CounterSample>,
}

impl TrafficHistory {
    pub(crate) fn new(usage: ProcessUsage) -> TrafficHistory {
        let first = CounterSample {
            usage,
            ..CounterSample::default()
        };
        TrafficHistory {
            samples: [first].into(),
        }
    }

    pub(crate) fn push(&mut self, sample: CounterSample) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }

    pub(crate) fn query(&self, latest: &CounterSample, steps: HistorySteps) -> NodeTraffic {
        let uptime_ms = latest.uptime_ms;
        let boundary = |steps_back: u32| {
            let age_ms = u64::from(steps.age_ms) + u64::from(steps_back) * u64::from(steps.step_ms);
            self.nearest(uptime_ms.saturating_sub(age_ms))
        };
        let count = steps.count.min((WINDOW_S_MAX / STEP_S_MIN) as u32);
        let history = (0..count)
            .rev()
            .map(|back| boundary(back).since(boundary(back + 1)));
        let start_ms = uptime_ms.saturating_sub(SAMPLE_INTERVAL.as_millis() as u64);
        NodeTraffic {
            uptime_ms,
            current: latest.since(&self.samples[self.index_at(start_ms)]),
            history: history.collect(),
        }
    }

    /// The index of the last sample up to a time, or of the first sample.
    fn index_at(&self, uptime_ms: u64) -> usize {
        let after = self
            .samples
            .partition_point(|sample| sample.uptime_ms <= uptime_ms);
        after.saturating_sub(1)
    }

    fn nearest(&self, uptime_ms: u64) -> &CounterSample {
        let candidates = self.samples.range(self.index_at(uptime_ms)..).take(2);
        let nearest = candidates.min_by_key(|sample| sample.uptime_ms.abs_diff(uptime_ms));
        nearest.expect("the history is never empty")
    }
}

/// Request rates and the latency distribution, summed over nodes and protocols.
#[derive(Debug, Default)]
pub struct TrafficRates([f64; COLUMNS]);

impl TrafficRates {
    /// Sums simultaneous intervals of different nodes.
    pub fn sum(intervals: &[&TrafficInterval], protocols: &[ClientProtocol]) -> TrafficRates {
        let mut rates = TrafficRates::default();
        for interval in intervals.iter().filter(|interval| interval.has_data()) {
            for protocol in protocols {
                let counts = interval.counts.iter().skip(*protocol as usize * COLUMNS);
                for (rate, count) in rates.0.iter_mut().zip(counts) {
                    *rate += *count as f64 * 1000.0 / interval.duration_ms as f64;
                }
            }
        }
        rates
    }

    /// Completed requests per second.
    pub fn requests(&self) -> f64 {
        self.0[REQUESTS]
    }

    /// Server-side failures per second.
    pub fn errors(&self) -> f64 {
        self.0[ERRORS]
    }

    /// A latency quantile in seconds, interpolated within its bucket and capped at the highest bound. Returns `None` if no
    /// request was timed.
    pub fn quantile(&self, quantile: f64) -> Option<f64> {
        let rank = Some(self.0[COLUMNS - 1] * quantile).filter(|rank| *rank > 0.0)?;
        let (mut lower, mut below) = (0.0, 0.0);
        for (&upper, &within) in LATENCY_BOUNDS.iter().zip(&self.0[BUCKETS..]) {
            if within >= rank {
                return Some(lower + (upper - lower) * (rank - below) / (within - below));
            }
            (lower, below) = (upper, within);
        }
        Some(lower)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientProtocol::{Etcd, Http};

    const HOUR: HistorySteps = HistorySteps {
        age_ms: 0,
        step_ms: 60_000,
        count: 60,
    };

    /// Returns the sample of a process that uses a quarter of a core, and grows by a kilobyte per second.
    fn sample(second: u64, counters: &RequestCounters) -> CounterSample {
        CounterSample {
            uptime_ms: second * 1000,
            counters: counters.read(),
            usage: ProcessUsage {
                cpu_ms: 700 + second * 250,
                memory_bytes: Some(second * 1000),
            },
        }
    }

    /// Returns the traffic of a node that has served a constant rate with a constant latency.
    fn steady(protocol: ClientProtocol, per_s: u64, latency: f64, uptime_s: u64) -> NodeTraffic {
        let counters = RequestCounters::new();
        let mut history = TrafficHistory::new(sample(0, &counters).usage);
        let took = Some(Duration::from_secs_f64(latency));
        for second in 1..=uptime_s {
            (0..per_s).for_each(|_| counters.count(protocol, protocol == Etcd, took));
            if second.is_multiple_of(5) {
                history.push(sample(second, &counters));
            }
        }
        assert!(history.samples.len() <= SAMPLES_MAX);
        history.query(&sample(uptime_s, &counters), HOUR)
    }

    #[test]
    fn cpu_is_a_rate_and_memory_is_the_latest_reading() {
        for uptime_s in [3, 62] {
            let current = steady(Http, 0, 0.0, uptime_s).current;
            assert_eq!(current.cpu_cores(), Some(0.25));
            assert_eq!(current.memory_bytes, Some(uptime_s * 1000));
        }
        assert_eq!(steady(Http, 0, 0.0, 0).current.cpu_cores(), None);
    }

    #[test]
    fn intentional_waits_count_without_a_latency() {
        let counters = RequestCounters::new();
        counters.count(Http, true, None);
        let traffic =
            TrafficHistory::new(ProcessUsage::default()).query(&sample(1, &counters), HOUR);
        let rates = TrafficRates::sum(&[&traffic.current], &[Http]);
        assert_eq!((rates.requests(), rates.errors()), (1.0, 1.0));
        assert_eq!(rates.quantile(0.5), None);
    }

    #[test]
    fn percentiles_come_from_the_merged_histograms() {
        let (fast, slow) = (steady(Http, 80, 0.001, 62), steady(Etcd, 20, 1.0, 9));
        let both = [&fast.current, &slow.current];
        let total = TrafficRates::sum(&both, &ClientProtocol::ALL);
        assert_eq!((total.requests(), total.errors()), (100.0, 20.0));
        assert_eq!(total.quantile(0.4), Some(0.00075));
        assert_eq!(total.quantile(0.9), Some(0.75));
        let unused = TrafficRates::sum(&both, &[ClientProtocol::ZooKeeper]);
        assert_eq!((unused.requests(), unused.quantile(0.5)), (0.0, None));
        let stuck = steady(Http, 1, 60.0, 10).current;
        assert_eq!(
            TrafficRates::sum(&[&stuck], &[Http]).quantile(0.5),
            Some(10.0)
        );
    }

    #[test]
    fn history_covers_the_uptime_up_to_one_hour() {
        for (uptime_s, steps) in [(0, 0), (150, 3), (86_402, 60)] {
            let history = steady(Http, 7, 0.001, uptime_s).history;
            let (before, running) = history.split_at(60 - steps);
            assert!(!before.iter().any(TrafficInterval::has_data));
            for interval in running {
                assert_eq!(TrafficRates::sum(&[interval], &[Http]).requests(), 7.0);
            }
        }
    }
}
