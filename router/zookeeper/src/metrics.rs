//! The metrics of the ZooKeeper protocol server.

use std::sync::OnceLock;
use std::time::Duration;

use caucus_activity::ClientProtocol;
use caucus_activity::traffic::REQUEST_COUNTERS;
use caucus_zookeeper_wire::{Code, Request};
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};

caucus_metrics::table! {
    /// Open ZooKeeper client connections
    pub(crate) CONNECTIONS = describe_gauge "caucus_zookeeper_connections" in Count;
    /// Completed ZooKeeper requests, by operation and result
    pub(crate) REQUESTS_TOTAL = describe_counter "caucus_zookeeper_requests_total" in Count by "operation" "result";
    /// ZooKeeper requests and session handshakes that the store failed to serve, and requests whose connection closed first
    pub(crate) SERVER_ERRORS_TOTAL = describe_counter "caucus_zookeeper_server_errors_total" in Count;
    /// Latency of ZooKeeper requests, from the start of execution to the response
    pub(crate) REQUEST_DURATION_SECONDS = describe_histogram "caucus_zookeeper_request_duration_seconds" in Seconds by "operation";
    /// ZooKeeper watches registered on this node
    pub(crate) WATCHES = describe_gauge "caucus_zookeeper_watches" in Count;
    /// Watch events sent to ZooKeeper clients
    pub(crate) EVENTS_TOTAL = describe_counter "caucus_zookeeper_events_total" in Count;
}

/// Operation codes range from -11 to 107.
const LOWEST: i32 = -11;
const OPERATIONS: usize = 120;

/// The metric handles, each resolved once.
pub(super) struct Meters {
    pub(super) connections: Gauge,
    pub(super) events: Counter,
    operations: [PerOperation; OPERATIONS],
}

#[derive(Default)]
struct PerOperation {
    done: OnceLock<Counter>,
    failed: OnceLock<Counter>,
    duration: OnceLock<Histogram>,
}

impl Default for Meters {
    fn default() -> Meters {
        // A series that starts with the first error would hide that error from `rate`.
        counter!(SERVER_ERRORS_TOTAL).increment(0);
        Meters {
            connections: gauge!(CONNECTIONS),
            events: counter!(EVENTS_TOTAL),
            operations: std::array::from_fn(|_| PerOperation::default()),
        }
    }
}

impl Meters {
    /// Counts a completed request.
    pub(super) fn answered(&self, kind: i32, code: Code, took: Duration) {
        let handles = self.timed(kind, took);
        let (result, handle) = match code {
            Code::Ok => ("done", &handles.done),
            _ => ("failed", &handles.failed),
        };
        let name = Request::name(kind);
        let count = || counter!(REQUESTS_TOTAL, "operation" => name, "result" => result);
        handle.get_or_init(count).increment(1);
        REQUEST_COUNTERS.count(ClientProtocol::ZooKeeper, false, Some(took));
    }

    /// Counts a request that gets no response.
    pub(super) fn unanswered(&self, kind: i32, took: Duration) {
        self.timed(kind, took);
        count_server_error(Some(took));
    }

    /// Records the latency of a request, and returns the handles of its operation.
    fn timed(&self, kind: i32, took: Duration) -> &PerOperation {
        let index = usize::try_from(kind - LOWEST).unwrap_or(0) % OPERATIONS;
        let (handles, name) = (&self.operations[index], Request::name(kind));
        let time = || histogram!(REQUEST_DURATION_SECONDS, "operation" => name);
        let duration = handles.duration.get_or_init(time);
        duration.record(took.as_secs_f64());
        handles
    }
}

/// Counts a client's request or handshake that gets no response. Failures of background tasks do not count.
pub(super) fn count_server_error(took: Option<Duration>) {
    counter!(SERVER_ERRORS_TOTAL).increment(1);
    REQUEST_COUNTERS.count(ClientProtocol::ZooKeeper, true, took);
}
