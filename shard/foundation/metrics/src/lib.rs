//! Declares the metrics of a crate as a table. The module [`text`] parses scraped metrics.
//!
//! ```
//! caucus_metrics::table! {
//!     /// Writes by result
//!     WRITES = describe_counter "example_writes_total" in Count by "result";
//! }
//!
//! let metrics = describe();
//! assert_eq!(metrics[0].labels, ["result"]);
//! metrics::counter!(WRITES, "result" => "done").increment(1);
//! ```

pub mod overload;
pub mod tasks;
pub mod text;

#[doc(hidden)]
pub use metrics;
pub use tasks::BackgroundTask;

/// The definition of a metric.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    /// The metric name.
    pub name: &'static str,
    /// The metric type.
    pub kind: MetricKind,
    /// The unit of measurement.
    pub unit: metrics::Unit,
    /// The label names.
    pub labels: &'static [&'static str],
    /// The help text.
    pub meaning: &'static str,
}

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only increases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// A distribution of values in buckets.
    Histogram,
}

impl MetricKind {
    /// Returns the type for the name of a `describe_*` macro of the `metrics` crate.
    #[doc(hidden)]
    pub const fn described_by(name: &str) -> MetricKind {
        match name.as_bytes() {
            b"describe_counter" => MetricKind::Counter,
            b"describe_gauge" => MetricKind::Gauge,
            b"describe_histogram" => MetricKind::Histogram,
            _ => panic!("unknown metric type"),
        }
    }

    /// Returns the Prometheus type of a metric with this name. By convention, only counters end in `_total`, and all
    /// counters do. Names taken from other systems that break the convention are untyped.
    pub fn under(self, name: &str) -> &'static str {
        match (self, name.ends_with("_total")) {
            (MetricKind::Counter, true) => "counter",
            (MetricKind::Gauge, false) => "gauge",
            (MetricKind::Histogram, false) => "histogram",
            (MetricKind::Counter | MetricKind::Gauge | MetricKind::Histogram, _) => "untyped",
        }
    }
}

/// Adds 1 to a gauge until it is dropped, so that the count stays correct after a cancellation or a panic.
#[derive(Debug)]
#[must_use]
pub struct GaugeGuard(metrics::Gauge);

impl GaugeGuard {
    /// Increments the gauge.
    pub fn new(gauge: &metrics::Gauge) -> GaugeGuard {
        gauge.increment(1.0);
        GaugeGuard(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

/// Defines a name constant for each metric, a `METRICS` table, and a `describe` function that registers units and help
/// texts.
#[macro_export]
macro_rules! table {
    ($(
        #[doc = $meaning:literal]
        $public:vis $constant:ident = $kind:ident $name:literal in $unit:ident $(by $($label:literal)+)?;
    )*) => {
        $(#[doc = $meaning] $public const $constant: &str = $name;)*

        /// All metrics of this table.
        const METRICS: &[$crate::Metric] = &[$($crate::Metric {
            name: $name,
            kind: $crate::MetricKind::described_by(stringify!($kind)),
            unit: $crate::metrics::Unit::$unit,
            labels: &[$($($label),+)?],
            meaning: $meaning.trim_ascii_start(),
        }),*];

        /// Registers the unit and help text of each metric, and returns all metrics.
        pub fn describe() -> &'static [$crate::Metric] {
            use $crate::metrics::{self, Unit};
            $(metrics::$kind!($constant, Unit::$unit, $meaning.trim_start());)*
            METRICS
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prometheus_type_matches_the_name_suffix() {
        for (kind, name, expected) in [
            (MetricKind::Counter, "a_total", "counter"),
            (MetricKind::Counter, "a_bytes", "untyped"),
            (MetricKind::Gauge, "a_bytes", "gauge"),
            (MetricKind::Gauge, "a_total", "untyped"),
            (MetricKind::Histogram, "a_seconds", "histogram"),
        ] {
            assert_eq!(kind.under(name), expected, "{name}");
        }
    }
}
