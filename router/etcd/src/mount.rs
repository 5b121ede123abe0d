//! Recognizes etcd requests and dispatches them to the services.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse;
use caucus_access::{Accessor, Encrypted, RequestCharge};
use caucus_etcd_wire::codec::framed;
use caucus_etcd_wire::etcdserverpb::auth_server::AuthServer;
use caucus_etcd_wire::etcdserverpb::cluster_server::ClusterServer;
use caucus_etcd_wire::etcdserverpb::kv_server::{Kv, KvServer};
use caucus_etcd_wire::etcdserverpb::lease_server::LeaseServer;
use caucus_etcd_wire::etcdserverpb::maintenance_server::MaintenanceServer;
use caucus_etcd_wire::etcdserverpb::watch_server::WatchServer;
use caucus_etcd_wire::gateway;
use caucus_etcd_wire::health::health_server::HealthServer;
use caucus_etcd_wire::v3electionpb::election_server::ElectionServer;
use caucus_etcd_wire::v3lockpb::lock_server::{Lock, LockServer};
use futures::StreamExt as _;
use futures::future::{BoxFuture, FutureExt, ready};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::codegen::Service;

use super::health::Serving;
use super::oracle::OracleLoss;
use super::reply::refused;
use super::size_limit::{DEFAULT_BYTES_MAX, SizeLimit};
use super::{EtcdOptions, EtcdServices, NodeFacts, admission, leaderless, probes, unary};

const BETA: &str = "/v3beta/";
/// The gateway calls that block on other clients.
const WAITS: [&str; 3] = [
    "/v3/lock/lock",
    "/v3/election/campaign",
    "/v3/election/observe",
];
/// The timeout of the blocking calls.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// All etcd services, ready to serve requests.
pub struct Mount {
    etcd: Arc<EtcdServices>,
    gateway: TowerToHyperService<axum::Router>,
}

impl Mount {
    /// Builds the services. `router` is the node's anonymous handle, and `shutdown` ends open streams.
    pub fn new(
        accessor: Accessor,
        node: Arc<dyn NodeFacts>,
        options: EtcdOptions,
        shutdown: CancellationToken,
    ) -> Mount {
        let oracle_loss = Arc::new(OracleLoss::monitor(accessor.clone()));
        let etcd = Arc::new(EtcdServices {
            accessor,
            node,
            options,
            is_encrypted: false,
            metrics: Arc::default(),
            alike: Arc::default(),
            oracle_loss,
            shutdown,
        });
        let gateway = gateway::router(etcd.clone()).merge(probes::router(etcd.clone()));
        Mount {
            etcd,
            gateway: TowerToHyperService::new(gateway),
        }
    }

    /// Returns the services bound to a request's principal and connection, or `None` if the node's own are sufficient.
    fn of(
        &self,
        request: &Request<Incoming>,
        caller: Option<&Accessor>,
    ) -> Option<Arc<EtcdServices>> {
        let is_encrypted = request.extensions().get::<Encrypted>().is_some();
        let accessor = caller.or(is_encrypted.then_some(&self.etcd.accessor))?;
        Some(Arc::new(EtcdServices {
            accessor: accessor.clone(),
            is_encrypted,
            ..EtcdServices::clone(&self.etcd)
        }))
    }

    /// Serves a gRPC call. `caller` is the caller's frontend if authentication is enabled.
    ///
    /// This is not an `async fn`, because each async layer would embed the request in its future and copy it.
    pub fn grpc(
        &self,
        request: Request<Incoming>,
        caller: Option<&Accessor>,
        charge: Option<RequestCharge>,
    ) -> BoxFuture<'_, Response<Body>> {
        let caller = self.of(&request, caller);
        if !leaderless::requires_leader(request.headers()) {
            return self.call(request, caller, charge);
        }
        if let Err(status) = self.etcd.oracle_loss.check() {
            return Box::pin(ready(status.into_http()));
        }
        let path = request.uri().path().to_owned();
        let called = self.call(request, caller, charge);
        Box::pin(called.map(move |response| self.etcd.oracle_loss.bound(&path, response)))
    }

    fn call(
        &self,
        mut request: Request<Incoming>,
        caller: Option<Arc<EtcdServices>>,
        charge: Option<RequestCharge>,
    ) -> unary::Called {
        let path = request.uri().path();
        let etcd = caller.unwrap_or_else(|| self.etcd.clone());
        if !unary::is_compressed(request.headers())
            && let Some(call) = fast_path(path)
        {
            return call(etcd, request, charge);
        }
        let bytes_max = match path.starts_with("/etcdserverpb.KV/") {
            true => gateway::MAX_MESSAGE_BYTES,
            false => DEFAULT_BYTES_MAX,
        };
        // Streams find their connection's budget in the extensions.
        if let Some(charge) = &charge {
            request.extensions_mut().insert(charge.clone());
        }
        let request = request.map(|body| SizeLimit::new(body, bytes_max, charge));
        boxed(match service(&request) {
            "etcdserverpb.KV" => KvServer::from_arc(etcd)
                .max_decoding_message_size(gateway::MAX_MESSAGE_BYTES)
                .max_encoding_message_size(usize::MAX)
                .call(request),
            "etcdserverpb.Watch" => WatchServer::from_arc(etcd)
                .max_encoding_message_size(usize::MAX)
                .call(request),
            "etcdserverpb.Lease" => LeaseServer::from_arc(etcd)
                .max_encoding_message_size(usize::MAX)
                .call(request),
            "v3lockpb.Lock" => LockServer::from_arc(etcd).call(request),
            "v3electionpb.Election" => ElectionServer::from_arc(etcd).call(request),
            "etcdserverpb.Cluster" => ClusterServer::from_arc(etcd).call(request),
            "etcdserverpb.Maintenance" => MaintenanceServer::from_arc(etcd).call(request),
            "etcdserverpb.Auth" => AuthServer::from_arc(etcd).call(request),
            "grpc.health.v1.Health" => {
                HealthServer::new(Serving(etcd.shutdown.clone())).call(request)
            }
            unknown => {
                let unknown: String = unknown.chars().take(64).collect();
                let status = Status::unimplemented(format!("unknown service {unknown}"));
                return Box::pin(ready(status.into_http()));
            }
        })
    }

    /// Returns the response to a gRPC call or a gateway request that was not admitted.
    pub fn refusal(parts: &Parts, error: caucus_router::Error) -> Response<Body> {
        let status = match &error.reason {
            // The usual text, `no leader`, would make Go's client abandon its watches.
            caucus_router::Reason::Unavailable(why) => {
                Status::unavailable(format!("caucus: {why}"))
            }
            _ => refused(error),
        };
        match is_grpc(parts) {
            true => status.into_http(),
            false => gateway::failure(&status),
        }
    }

    /// Counts a request that the admission gate has refused, and returns its response.
    pub fn overloaded(&self, parts: &Parts) -> Response<Body> {
        if let Some(call) = admission::ordinary_call(parts.uri.path()) {
            self.etcd.metrics.count_refused(call);
        }
        match is_grpc(parts) {
            true => admission::grpc_refusal(),
            false => gateway::failure(&caucus_etcd_wire::Refusal::TooManyRequests.into()),
        }
    }

    /// Serves a JSON gateway request. The request times out after `limit`, unless it is a call that blocks on other
    /// clients.
    pub fn json<'a>(
        &'a self,
        request: Request<Incoming>,
        caller: Option<&'a Accessor>,
        limit: Duration,
    ) -> BoxFuture<'a, Response<Body>> {
        Box::pin(self.call_gateway(request, caller, limit))
    }

    async fn call_gateway(
        &self,
        mut request: Request<Incoming>,
        caller: Option<&Accessor>,
        limit: Duration,
    ) -> Response<Body> {
        if let Some(services) = self.of(&request, caller) {
            request.extensions_mut().insert(services);
        }
        // `/v3beta/` is the prefix of the same paths from before they were stable. etcd 3.4 still serves it.
        if let Some(rest) = request.uri().path().strip_prefix(BETA)
            && let Ok(stable) = ["/v3/", rest].concat().parse()
        {
            *request.uri_mut() = stable;
        }
        let limit = match WAITS.contains(&request.uri().path()) {
            true => WAIT_MAX,
            false => limit,
        };
        let wants_leader = leaderless::requires_leader(request.headers());
        if wants_leader && let Err(status) = self.etcd.oracle_loss.check() {
            return gateway::failure(&status);
        }
        let path = request.uri().path().to_owned();
        let charge = request.extensions().get().cloned();
        let request = request.map(|body| charged(body, charge));
        let called = timeout(limit, self.gateway.call(request));
        match called.await {
            Ok(Ok(response)) if wants_leader => self.etcd.oracle_loss.bound(&path, response),
            Ok(Ok(response)) => response,
            Err(Elapsed { .. }) => {
                (StatusCode::REQUEST_TIMEOUT, "Request Timeout\n").into_response()
            }
        }
    }
}

/// Counts the body of a gateway request against its connection's budget, up to the size of the gateway's buffer.
fn charged(body: Incoming, charge: Option<RequestCharge>) -> Body {
    let Some(charge) = charge else {
        return Body::new(body);
    };
    let mut received = 0;
    Body::from_stream(Body::new(body).into_data_stream().map(move |data| {
        let data = data?;
        received = gateway::MAX_BODY_BYTES.min(received + data.len());
        charge.buffer(received).map_err(refused)?;
        Ok::<_, axum::BoxError>(data)
    }))
}

type FastPath = fn(Arc<EtcdServices>, Request<Incoming>, Option<RequestCharge>) -> unary::Called;

/// Returns the fast-path handler for the most frequent calls.
fn fast_path(path: &str) -> Option<FastPath> {
    const KV_MAX: Option<usize> = Some(gateway::MAX_MESSAGE_BYTES);
    macro_rules! call {
        ($method:path, $bytes_max:expr) => {
            |etcd, request, charge| {
                let work =
                    |message| async move { framed($method(&*etcd, message).await?.get_ref()) };
                unary::call(request, charge, $bytes_max, work)
            }
        };
    }
    Some(match path {
        "/etcdserverpb.KV/Range" => |etcd, request, charge| {
            unary::call(request, charge, KV_MAX, |message| {
                etcd.respond_to_range(message)
            })
        },
        "/etcdserverpb.KV/Put" => call!(Kv::put, KV_MAX),
        "/etcdserverpb.KV/DeleteRange" => call!(Kv::delete_range, KV_MAX),
        "/etcdserverpb.KV/Txn" => call!(Kv::txn, KV_MAX),
        "/v3lockpb.Lock/Lock" => call!(Lock::lock, None),
        "/v3lockpb.Lock/Unlock" => call!(Lock::unlock, None),
        _ => return None,
    })
}

/// Returns the name of the service that a request is for.
fn service(request: &Request<SizeLimit<Incoming>>) -> &str {
    request.uri().path().split('/').nth(1).unwrap_or_default()
}

fn boxed(
    called: tonic::codegen::BoxFuture<Response<tonic::body::Body>, Infallible>,
) -> unary::Called {
    Box::pin(called.map(|Ok(response)| response.map(Body::new)))
}

/// Whether a request is gRPC.
pub fn is_grpc(parts: &Parts) -> bool {
    let kind = parts.headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    kind.is_some_and(|kind| kind.starts_with(b"application/grpc"))
}

/// Whether a request is for the gateway, or for one of etcd's probes.
pub fn is_gateway(uri: &Uri) -> bool {
    let path = uri.path();
    path.starts_with("/v3/") || path.starts_with(BETA) || probes::is_one(uri)
}
