//! The results that a thread's clients record in the measured window.

use std::time::Duration;

use hdrhistogram::Histogram;

/// Counts and latencies of many clients.
#[derive(Debug)]
pub(super) struct Tally {
    /// The time from sending a request to receiving the complete response, in microseconds.
    pub(super) latency_us: Histogram<u64>,
    /// The number of successful requests.
    pub(super) requests: u64,
    /// The number of operations in these requests.
    pub(super) operations: u64,
    /// The number of failed requests.
    pub(super) errors: u64,
    /// The first failure, including the warm-up. It usually explains the others.
    pub(super) first_error: Option<String>,
}

impl Tally {
    /// Creates an empty tally.
    pub(super) fn new() -> Self {
        Tally {
            latency_us: Histogram::new(3).expect("a precision of three digits is valid"),
            requests: 0,
            operations: 0,
            errors: 0,
            first_error: None,
        }
    }

    /// Records a successful response in the measured window.
    pub(super) fn record_success(&mut self, operations: u64, latency: Duration) {
        self.requests += 1;
        self.operations += operations;
        self.latency_us += u64::try_from(latency.as_micros())
            .unwrap_or(u64::MAX)
            .max(1);
    }

    /// Keeps the message of the first failure, and counts a failure if it is in the measured window.
    pub(super) fn record_failure(&mut self, message: &str, measured: bool) {
        self.errors += u64::from(measured);
        self.first_error.get_or_insert_with(|| message.to_owned());
    }

    /// Adds the results of another thread.
    pub(super) fn merge(&mut self, other: Tally) {
        self.latency_us += &other.latency_us;
        self.requests += other.requests;
        self.operations += other.operations;
        self.errors += other.errors;
        self.first_error = self.first_error.take().or(other.first_error);
    }
}
