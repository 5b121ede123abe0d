//! Histograms with power-of-two buckets, for openraft's internal statistics.
//!
//! This crate replaces the library of the same name (`[patch]` in the workspace's `Cargo.toml`). That library has finer
//! buckets, and computes tables for all sixteen bucket widths when a process creates its first histogram. Those 25 MiB
//! are never read, and would be half of an idle node's memory. This crate provides only what openraft calls; Caucus has
//! its own metrics.

use std::fmt;
use std::marker::PhantomData;

/// One bucket for 0, and one for each bit length.
const BUCKETS: usize = 1 + u64::BITS as usize;

/// Counts of values by magnitude. `T` is the original library's metadata parameter, which openraft does not use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: [u64; BUCKETS],
    of: PhantomData<T>,
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Histogram {
            counts: [0; BUCKETS],
            of: PhantomData,
        }
    }
}

impl<T> Histogram<T> {
    /// Creates an empty histogram.
    pub fn new() -> Self {
        Self::default()
    }

    /// Counts a value.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Counts a value `count` times.
    pub fn record_n(&mut self, value: u64, count: u64) {
        let bucket = &mut self.counts[(u64::BITS - value.leading_zeros()) as usize];
        *bucket = bucket.saturating_add(count);
    }

    /// Returns the percentiles of the recorded values.
    pub fn percentile_stats(&self) -> PercentileStats {
        let samples = self
            .counts
            .iter()
            .fold(0, |sum: u64, n| sum.saturating_add(*n));
        let at = |permille| self.smallest(samples, permille);
        PercentileStats {
            samples,
            p0_1: at(1),
            p1: at(10),
            p5: at(50),
            p10: at(100),
            p50: at(500),
            p90: at(900),
            p99: at(990),
            p99_9: at(999),
        }
    }

    /// Returns the lower bound of the bucket that contains the given quantile, or 0 if there are no values.
    fn smallest(&self, samples: u64, permille: u64) -> u64 {
        let wanted = (u128::from(samples) * u128::from(permille)).div_ceil(1000);
        let mut seen = 0;
        let complete = self.counts.iter().position(|count| {
            seen += u128::from(*count);
            seen >= wanted
        });
        match complete {
            None | Some(0) => 0,
            Some(digits) => 1 << (digits - 1),
        }
    }
}

/// Percentiles, each a lower bound that is at least half of the true value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PercentileStats {
    /// The number of values.
    pub samples: u64,
    /// The 0.1th percentile.
    pub p0_1: u64,
    /// The 1st percentile.
    pub p1: u64,
    /// The 5th percentile.
    pub p5: u64,
    /// The 10th percentile.
    pub p10: u64,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PercentileStats {
            samples,
            p50,
            p90,
            p99,
            ..
        } = self;
        write!(f, "{samples} values, p50 {p50}, p90 {p90}, p99 {p99}")
    }
}

/// Named histograms that are displayed together, one per line.
#[derive(Debug, Default)]
pub struct AsciiChart(Vec<(String, Histogram)>);

impl AsciiChart {
    /// Creates an empty chart.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a histogram.
    #[must_use]
    pub fn add(mut self, name: impl Into<String>, histogram: Histogram) -> Self {
        self.0.push((name.into(), histogram));
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = self.0.iter();
        lines.try_for_each(|(name, histogram)| {
            writeln!(f, "{name}: {}", histogram.percentile_stats())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_the_lower_bound_of_their_bucket() {
        let mut histogram = Histogram::<()>::new();
        assert_eq!(histogram.percentile_stats().p99, 0, "an empty histogram");
        histogram.record_n(0, 10);
        histogram.record_n(5, 60);
        histogram.record_n(1000, 29);
        histogram.record(u64::MAX);
        let stats = histogram.percentile_stats();
        assert_eq!(stats.samples, 100);
        assert_eq!((stats.p10, stats.p50, stats.p90), (0, 4, 512));
        assert_eq!((stats.p99, stats.p99_9), (512, 1 << 63));
    }

    #[test]
    fn a_chart_names_its_histograms() {
        let mut histogram = Histogram::new();
        histogram.record(8);
        let chart = AsciiChart::new().add("wait", histogram).to_string();
        assert_eq!(chart, "wait: 1 values, p50 8, p90 8, p99 8\n");
    }
}
