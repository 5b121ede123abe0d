//! The gauges that count the registrations and permits of requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, LocalRecorderGuard, Metadata, Recorder, SharedString,
    Unit,
};

const NAMES: [&str; 5] = [
    "caucus_router_large_deletions",
    "caucus_router_open_requests",
    "caucus_router_watches",
    "caucus_shard_scan_queue_requests",
    "caucus_zookeeper_watches",
];

/// Records the gauges that are 0 in an idle cluster. Clones share the values.
#[derive(Clone, Default)]
pub struct ResourceGauges([Arc<AtomicU64>; NAMES.len()]);

impl ResourceGauges {
    /// Records the gauges that this thread registers until the guard is dropped.
    pub fn install(&self) -> LocalRecorderGuard<'_> {
        metrics::set_default_local_recorder(self)
    }

    /// Describes the gauges that are not 0.
    pub fn raised(&self) -> Vec<String> {
        let values = self
            .0
            .iter()
            .map(|bits| f64::from_bits(bits.load(Ordering::Relaxed)));
        let raised = values.zip(NAMES).filter(|(value, _)| *value != 0.0);
        Vec::from_iter(raised.map(|(value, name)| format!("{name} at {value}")))
    }
}

impl Recorder for ResourceGauges {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        Counter::noop()
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        let at = NAMES.iter().position(|name| *name == key.name());
        at.map_or_else(Gauge::noop, |at| Gauge::from_arc(self.0[at].clone()))
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
