//! Metrics of the etcd API, with cached handles.

use std::future::Future;
use std::sync::OnceLock;

use futures::FutureExt as _;
use metrics::{Counter, Histogram, counter, histogram};
use tokio::time::Instant;
use tonic::{Code, Response, Status};

caucus_metrics::table! {
    /// Calls of etcd's API answered, by call and code
    pub ETCD_REQUESTS_TOTAL = describe_counter "caucus_etcd_requests_total" in Count by "call" "code";
    /// Calls of etcd's API begun, by call
    pub ETCD_REQUESTS_STARTED_TOTAL = describe_counter "caucus_etcd_requests_started_total" in Count by "call";
    /// Time from a decoded call of etcd's API to its answer
    pub ETCD_REQUEST_DURATION_SECONDS = describe_histogram "caucus_etcd_request_duration_seconds" in Seconds by "call";
}

macro_rules! etcd_calls {
    ($($service:literal: $($call:ident $name:literal)*,)*) => {
        /// A call of etcd's API: a label of bounded number.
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

        /// The gRPC service of a call, as the label `call` names it.
        pub fn grpc_service(call: &str) -> Option<&'static str> {
            $(if [$($name,)*].contains(&call) {
                return Some($service);
            })*
            None
        }
    };
}

etcd_calls! {
    "etcdserverpb.KV": Range "Range" Put "Put" DeleteRange "DeleteRange" Txn "Txn" Compact "Compact",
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

/// Codes of gRPC, `OK` first.
const GRPC_CODES: usize = 17;

/// Handles of the metrics of etcd's API, whichever way calls come.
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
    /// Does what a call asks for, and counts it.
    ///
    /// No `async fn`: that would have room for the work twice, and each call's is copied several times. Calls
    /// that are made often pin theirs, so that it stays where it is.
    pub(crate) fn measured<'a, T: 'a>(
        &'a self,
        call: EtcdCall,
        work: impl Future<Output = Result<T, Status>> + 'a,
    ) -> impl Future<Output = Result<Response<T>, Status>> + 'a {
        let answer = Measured::begin(&self.calls[call as usize], call);
        work.map(move |done| answer.end(done))
    }
}

/// A call under way; counted when it ends, also if its client gave it up.
struct Measured<'a> {
    handles: &'a PerCall,
    call: EtcdCall,
    begun: Instant,
    code: Code,
}

impl Measured<'_> {
    fn begin(handles: &PerCall, call: EtcdCall) -> Measured<'_> {
        let started = handles
            .started
            .get_or_init(|| counter!(ETCD_REQUESTS_STARTED_TOTAL, "call" => call.name()));
        started.increment(1);
        Measured {
            handles,
            call,
            begun: Instant::now(),
            code: Code::Cancelled,
        }
    }

    fn end<T>(mut self, done: Result<T, Status>) -> Result<Response<T>, Status> {
        self.code = done.as_ref().map_or_else(Status::code, |_| Code::Ok);
        done.map(Response::new)
    }
}

impl Drop for Measured<'_> {
    fn drop(&mut self) {
        let (call, code) = (self.call.name(), self.code);
        let counter = self.handles.codes[code as usize % GRPC_CODES].get_or_init(
            || counter!(ETCD_REQUESTS_TOTAL, "call" => call, "code" => format!("{code:?}")),
        );
        counter.increment(1);
        let duration = self
            .handles
            .duration
            .get_or_init(|| histogram!(ETCD_REQUEST_DURATION_SECONDS, "call" => call));
        duration.record(self.begun.elapsed().as_secs_f64());
    }
}
