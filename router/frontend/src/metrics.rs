//! Metrics of HTTP and of etcd's API: names, units, and handles that are looked up once.

use std::future::Future;
use std::sync::OnceLock;
use std::time::Duration;

use futures::FutureExt as _;
use http::{Method, StatusCode};
use metrics::{Counter, Histogram, counter, gauge, histogram};
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use crate::recipes::Recipe;

caucus_metrics::table! {
    /// HTTP requests answered, by route, method and status code
    pub HTTP_REQUESTS_TOTAL = describe_counter "caucus_http_requests_total" in Count by "route" "method" "code";
    /// Time from a request's head to its answer
    pub HTTP_REQUEST_DURATION_SECONDS = describe_histogram "caucus_http_request_duration_seconds" in Seconds by "route" "method";
    /// Calls of etcd's API answered, by call and code
    pub ETCD_REQUESTS_TOTAL = describe_counter "caucus_etcd_requests_total" in Count by "call" "code";
    /// Calls of etcd's API begun, by call
    pub ETCD_REQUESTS_STARTED_TOTAL = describe_counter "caucus_etcd_requests_started_total" in Count by "call";
    /// Time from a decoded call of etcd's API to its answer
    pub ETCD_REQUEST_DURATION_SECONDS = describe_histogram "caucus_etcd_request_duration_seconds" in Seconds by "call";
    /// Open client connections
    pub HTTP_CONNECTIONS = describe_gauge "caucus_http_connections" in Count;
    /// Time that an instance of a service took to answer a health check, by what came of it
    pub(crate) SERVICES_CHECK_SECONDS = describe_histogram "caucus_services_check_seconds" in Seconds by "result";
    /// Requests that were refused at a limit of a user or of a prefix, by limit
    pub(crate) LIMITS_REFUSALS_TOTAL = describe_counter "caucus_limits_refusals_total" in Count by "limit";
    /// Keys below a prefix that has a quota, as this node counted them last
    pub(crate) LIMITS_QUOTA_KEYS = describe_gauge "caucus_limits_quota_keys" in Count by "prefix";
    /// Bytes of keys and values below a prefix that has a quota, as this node counted them last
    pub(crate) LIMITS_QUOTA_BYTES = describe_gauge "caucus_limits_quota_bytes" in Bytes by "prefix";
}

/// Something that a user or a prefix can have too much of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Limit {
    Requests,
    Watches,
    Leases,
    Keys,
    Bytes,
}

impl Limit {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Limit::Requests => "requests",
            Limit::Watches => "watches",
            Limit::Leases => "leases",
            Limit::Keys => "keys",
            Limit::Bytes => "bytes",
        }
    }
}

/// Refusals at a limit.
pub(crate) fn refused_at(limit: Limit) -> Counter {
    counter!(LIMITS_REFUSALS_TOTAL, "limit" => limit.name())
}

/// Shows what there is below a prefix.
pub(crate) fn show_used(prefix: &[u8], keys: u64, bytes: u64) {
    let prefix = String::from_utf8_lossy(prefix).into_owned();
    gauge!(LIMITS_QUOTA_KEYS, "prefix" => prefix.clone()).set(keys as f64);
    gauge!(LIMITS_QUOTA_BYTES, "prefix" => prefix).set(bytes as f64);
}

macro_rules! routes {
    ($($route:ident $name:literal,)*) => {
        /// A place in the HTTP API: a label of bounded number.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Route {
            $($route,)*
            Recipe(Recipe),
        }

        const ROUTES: usize = [$($name,)*].len() + Recipe::COUNT;

        /// All but the recipes.
        #[cfg(test)]
        pub(crate) const OWN_ROUTES: &[Route] = &[$(Route::$route,)*];

        impl Route {
            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Route::$route => $name,)*
                    Route::Recipe(recipe) => recipe.path(),
                }
            }

            /// Its place in the table of handles.
            fn index(self) -> usize {
                enum Place { $($route,)* Recipe }
                match self {
                    $(Route::$route => Place::$route as usize,)*
                    Route::Recipe(recipe) => Place::Recipe as usize + recipe as usize,
                }
            }
        }
    };
}

routes! {
    Key "/v1/kv/{key}",
    Listing "/v1/kv",
    Batch "/v1/batch",
    Compact "/v1/compact",
    Txn "/v1/txn",
    Watch "/v1/watch",
    Cluster "/v1/cluster",
    Ring "/v1/ring",
    Top "/v1/top",
    Rebalance "/v1/rebalance",
    Nodes "/v1/nodes",
    Groups "/v1/groups",
    Vnodes "/v1/vnodes",
    Routes "/v1/routes",
    Auth "/v1/auth",
    Users "/v1/users",
    Roles "/v1/roles",
    Quotas "/v1/quotas",
    Backup "/v1/backup",
    Backups "/v1/backups",
    Restore "/v1/restore",
    Healthz "/healthz",
    Readyz "/readyz",
    Metrics "/metrics",
    Openapi "/v1/openapi.json",
    Grpc "grpc",
    Gateway "/v3",
    Console "/console",
    Other "other",
}

impl Route {
    /// Whether operators change something there.
    pub(crate) fn is_operated(self) -> bool {
        matches!(
            self,
            Route::Cluster
                | Route::Groups
                | Route::Nodes
                | Route::Vnodes
                | Route::Routes
                | Route::Rebalance
        )
    }
}

const METHODS: [&str; 6] = ["GET", "PUT", "POST", "DELETE", "HEAD", "other"];
/// Codes that are answered; all others are counted under the first.
const CODES: [u16; 25] = [
    500, 200, 201, 202, 204, 303, 304, 400, 401, 403, 404, 405, 408, 409, 410, 412, 413, 415, 422,
    429, 501, 502, 503, 504, 507,
];

/// Handles of the HTTP server's metrics.
pub(crate) struct HttpMetrics {
    routes: [[PerMethod; METHODS.len()]; ROUTES],
}

impl Default for HttpMetrics {
    fn default() -> HttpMetrics {
        HttpMetrics {
            routes: std::array::from_fn(|_| Default::default()),
        }
    }
}

#[derive(Default)]
struct PerMethod {
    duration: OnceLock<Histogram>,
    codes: [OnceLock<Counter>; CODES.len()],
}

impl HttpMetrics {
    pub(crate) fn record(&self, route: Route, method: &Method, code: StatusCode, took: Duration) {
        let method = method_index(method);
        let handles = &self.routes[route.index()][method];
        let code_index = CODES
            .iter()
            .position(|known| *known == code.as_u16())
            .unwrap_or(0);
        handles.codes[code_index]
            .get_or_init(|| {
                counter!(
                    HTTP_REQUESTS_TOTAL,
                    "route" => route.name(),
                    "method" => METHODS[method],
                    "code" => CODES[code_index].to_string(),
                )
            })
            .increment(1);
        handles
            .duration
            .get_or_init(|| {
                histogram!(
                    HTTP_REQUEST_DURATION_SECONDS,
                    "route" => route.name(),
                    "method" => METHODS[method],
                )
            })
            .record(took.as_secs_f64());
    }
}

fn method_index(method: &Method) -> usize {
    let known = METHODS.iter().position(|known| *known == method.as_str());
    known.unwrap_or(METHODS.len() - 1)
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
