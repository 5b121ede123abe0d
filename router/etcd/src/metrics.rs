//! Metrics of the etcd API, with cached handles.

use std::future::Future;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{Accessor, RequestTiming};
use caucus_activity::ClientProtocol;
use caucus_activity::slow::SlowRequest;
use caucus_activity::traffic::REQUEST_COUNTERS;
use caucus_router::Trace;
use futures::FutureExt as _;
use metrics::{Counter, Histogram, counter, histogram};
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use crate::EtcdServices;

caucus_metrics::table! {
    /// etcd API calls completed, by call and code
    pub ETCD_REQUESTS_TOTAL = describe_counter "caucus_etcd_requests_total" in Count by "call" "code";
    /// etcd API calls started, by call
    pub ETCD_REQUESTS_STARTED_TOTAL = describe_counter "caucus_etcd_requests_started_total" in Count by "call";
    /// etcd API call latency, from the decoded request to the response
    pub ETCD_REQUEST_DURATION_SECONDS = describe_histogram "caucus_etcd_request_duration_seconds" in Seconds by "call";
}

macro_rules! etcd_calls {
    ($($service:literal: $($call:ident $name:literal)*,)*) => {
        /// An etcd API method, used as a metric label of bounded cardinality.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum EtcdCall {
            $($($call,)*)*
        }

        const ETCD_CALLS: usize = [$($(EtcdCall::$call,)*)*].len();

        impl EtcdCall {
            fn name(self) -> &'static str {
                match self { $($(EtcdCall::$call => $name,)*)* }
            }
        }

        /// Returns the gRPC service for a value of the `call` label.
        pub fn grpc_service(call: &str) -> Option<&'static str> {
            $(if [$($name,)*].contains(&call) {
                return Some($service);
            })*
            None
        }
    };
}

etcd_calls! {
    "etcdserverpb.KV":
        Range "Range" RangeStream "RangeStream" Put "Put" DeleteRange "DeleteRange" Txn "Txn"
        Compact "Compact",
    "etcdserverpb.Cluster": MemberList "MemberList",
    "etcdserverpb.Maintenance":
        Alarm "Alarm" Status "Status" Defragment "Defragment" Hash "Hash" HashKv "HashKV",
    "etcdserverpb.Lease":
        LeaseGrant "LeaseGrant" LeaseRevoke "LeaseRevoke" LeaseTimeToLive "LeaseTimeToLive"
        LeaseLeases "LeaseLeases",
    "v3lockpb.Lock": Lock "Lock" Unlock "Unlock",
    "v3electionpb.Election":
        Campaign "Campaign" Proclaim "Proclaim" Leader "Leader" Resign "Resign",
}

impl EtcdCall {
    /// Whether the call may take long by design.
    fn may_block(self) -> bool {
        use EtcdCall::{Campaign, Compact, Defragment, Hash, HashKv, Lock};
        matches!(self, Lock | Campaign | Compact | Defragment | Hash | HashKv)
    }

    /// Whether the call failed through no fault of the client.
    fn is_server_error(self, code: Code) -> bool {
        match code {
            Code::Unavailable | Code::Internal | Code::DataLoss | Code::ResourceExhausted => true,
            Code::Cancelled | Code::DeadlineExceeded => {
                !matches!(self, EtcdCall::Lock | EtcdCall::Campaign)
            }
            _ => false,
        }
    }
}

/// The number of gRPC status codes, starting at `OK`.
const GRPC_CODES: usize = 17;

/// Metric handles of the etcd API, shared by gRPC and the JSON gateway.
#[derive(Default)]
pub(crate) struct EtcdMetrics {
    calls: [PerCall; ETCD_CALLS],
}

#[derive(Default)]
struct PerCall {
    started: OnceLock<Counter>,
    duration: OnceLock<Histogram>,
    codes: [OnceLock<Counter>; GRPC_CODES],
}

impl EtcdMetrics {
    /// Counts a call that the admission gate has refused.
    pub(crate) fn count_refused(&self, call: EtcdCall) {
        let handles = &self.calls[call as usize];
        handles.started(call.name()).increment(1);
        handles
            .completed(call.name(), Code::ResourceExhausted)
            .increment(1);
        REQUEST_COUNTERS.count(ClientProtocol::Etcd, true, None);
    }
}

impl PerCall {
    fn started(&self, call: &'static str) -> &Counter {
        self.started
            .get_or_init(|| counter!(ETCD_REQUESTS_STARTED_TOTAL, "call" => call))
    }

    fn completed(&self, call: &'static str, code: Code) -> &Counter {
        self.codes[code as usize % GRPC_CODES].get_or_init(
            || counter!(ETCD_REQUESTS_TOTAL, "call" => call, "code" => format!("{code:?}")),
        )
    }
}

impl EtcdServices {
    /// Runs a call and records its metrics.
    ///
    /// This is not an `async fn`, which would store `work` twice in a future that is moved several times. Hot calls pin
    /// their futures to avoid those moves.
    pub(crate) fn measured<'a, T: 'a>(
        &'a self,
        call: EtcdCall,
        work: impl Future<Output = Result<T, Status>> + 'a,
    ) -> impl Future<Output = Result<Response<T>, Status>> + 'a {
        self.measured_key(call, Bytes::new(), work)
    }

    /// Like [`measured`](Self::measured), with the key to record if the call is slow.
    pub(crate) fn measured_key<'a, T: 'a>(
        &'a self,
        call: EtcdCall,
        key: Bytes,
        work: impl Future<Output = Result<T, Status>> + 'a,
    ) -> impl Future<Output = Result<Response<T>, Status>> + 'a {
        let response = Measured::begin(self, call, key);
        work.map(move |done| response.end(done))
    }
}

/// A call in flight. It is recorded on drop, so cancelled calls are counted too.
struct Measured<'a> {
    handles: &'a PerCall,
    accessor: &'a Accessor,
    key: Bytes,
    call: EtcdCall,
    begun: Instant,
    code: Code,
}

impl Measured<'_> {
    fn begin(services: &EtcdServices, call: EtcdCall, key: Bytes) -> Measured<'_> {
        let handles = &services.metrics.calls[call as usize];
        handles.started(call.name()).increment(1);
        Measured {
            handles,
            accessor: &services.accessor,
            key,
            call,
            begun: Instant::now(),
            code: Code::Cancelled,
        }
    }

    fn end<T>(mut self, done: Result<T, Status>) -> Result<Response<T>, Status> {
        self.code = done.as_ref().map_or_else(Status::code, |_| Code::Ok);
        done.map(Response::new)
    }

    #[cold]
    fn record_slow(&self, took: Duration) {
        let trace = Trace::current();
        if let Some(trace) = &trace {
            trace.set_call(self.call.name());
        }
        let timing = RequestTiming {
            took,
            may_block: self.call.may_block(),
            is_cancelled: self.code == Code::Cancelled,
            trace: trace.as_deref(),
        };
        self.accessor
            .record_slow(ClientProtocol::Etcd, timing, || SlowRequest {
                operation: self.call.name().to_owned(),
                failed: self.call.is_server_error(self.code),
                result: format!("{:?}", self.code),
                key: self.key.to_vec(),
                ..SlowRequest::default()
            });
    }
}

impl Drop for Measured<'_> {
    fn drop(&mut self) {
        let (call, code) = (self.call.name(), self.code);
        self.handles.completed(call, code).increment(1);
        let duration = self.handles.duration.get_or_init(|| {
            // The series of an outage start at 0, because `rate` ignores the first sample of a series.
            for code in [Code::Cancelled, Code::Unavailable] {
                self.handles.completed(call, code).increment(0);
            }
            histogram!(ETCD_REQUEST_DURATION_SECONDS, "call" => call)
        });
        let took = self.begun.elapsed();
        duration.record(took.as_secs_f64());
        let latency = (!self.call.may_block()).then_some(took);
        REQUEST_COUNTERS.count(
            ClientProtocol::Etcd,
            self.call.is_server_error(code),
            latency,
        );
        if self.accessor.is_slow(took) {
            self.record_slow(took);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_errors_and_abandoned_waits_are_not_server_errors() {
        assert!(EtcdCall::Put.is_server_error(Code::Cancelled) && !EtcdCall::Put.may_block());
        assert!(!EtcdCall::Put.is_server_error(Code::InvalidArgument));
        assert!(!EtcdCall::Lock.is_server_error(Code::Cancelled) && EtcdCall::Lock.may_block());
    }
}
