//! Finds the period in which a move has frozen its vnodes, from the metric of that period's duration.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};

use crate::cluster::elapsed_ms;

#[derive(Clone, Default)]
pub(crate) struct FreezeRecorder(Arc<Mutex<Option<RangeInclusive<u64>>>>);

impl FreezeRecorder {
    /// Returns the times of the last freeze's first and last tick.
    pub(crate) fn last_period_ms(&self) -> RangeInclusive<u64> {
        self.0.lock().unwrap().clone().expect("a move has finished")
    }
}

impl HistogramFn for FreezeRecorder {
    fn record(&self, seconds: f64) {
        // The tick that proposes the freeze also ends the previous pass. The freeze takes effect after a sync, in a later tick.
        let first = elapsed_ms() - (seconds * 1000.0).round() as u64 + 1;
        *self.0.lock().unwrap() = Some(first..=elapsed_ms());
    }
}

impl Recorder for FreezeRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        Counter::noop()
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        match key.name() {
            "caucus_shard_move_still_seconds" => Histogram::from_arc(Arc::new(self.clone())),
            _ => Histogram::noop(),
        }
    }
}
