//! A port that serves only probes and metrics: `listen.probes`, and the client port while the node starts or lacks the
//! role `router`.
//!
//! Monitoring keeps working, and all other requests fail immediately with an explanation.

use std::convert::Infallible;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_activity::Activity;
use caucus_engine::Engine;
use caucus_frontend::Accessor;
use caucus_frontend::access::{
    ClientConnections, ClientPort, ConnectionPermit, ConnectionSlot, PortLimiter,
};
use caucus_frontend::http::{CoalescingStream, Code, MetricsText};
use caucus_frontend::metrics::QuotaObserver;
use caucus_http_types::cluster::{NodeNotReady, NodeReady};
use caucus_metrics::BackgroundTask;
use caucus_node::NodeObserver;
use caucus_raft::Host;
use caucus_ring::NodeId;
use caucus_router::Router;
use caucus_tls::{Acceptor, ClientAcceptor};
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::NodeError;
use super::probe_runtime::{NodeWorkers, serve_apart};
use super::telemetry::{self, MetricSources};
use crate::config::ValidatedConfig;
use crate::listen::{self, listen};

/// The maximum number of connections. Only probes are expected here.
const CONNECTIONS_MAX: usize = 256;
/// The maximum number of concurrent requests of an HTTP/2 connection.
const STREAMS_MAX: u32 = 16;
/// The maximum lifetime of a connection.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(10);
/// The timeout of a readiness check of the groups.
const READY_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(50);

const STARTING: &str = "this node is starting and has not joined its cluster yet";
const PROBES_ONLY: &str = "this port serves only probes and metrics; use the client port";
const NO_ROUTER: &str = "this node does not serve client requests: its node.roles lack `router`; use a node with that role";
/// The time for which clients wait for a starting node. After it, clients and probes receive an "unavailable" response.
const STARTUP_GRACE: Duration = Duration::from_secs(3);

/// The server that responds in place of the API.
#[derive(Clone)]
pub(super) struct ProbeServer {
    /// Set once the node has started. Even without the role `router`, its internal router provides the readiness.
    node: Arc<OnceLock<MetricSources>>,
    /// Set before the node joins its cluster, which a corrupt replica can prevent.
    observer: Arc<OnceLock<NodeObserver>>,
    data_dir: std::path::PathBuf,
    workers: NodeWorkers,
    pub(super) metrics_text: MetricsText,
    pub(super) acceptor: ClientAcceptor,
    /// The connections of all of the node's client ports.
    pub(super) connections: ClientConnections,
}

impl ProbeServer {
    /// Also installs the metrics recorder of the process.
    pub(super) fn new(
        config: &ValidatedConfig,
        acceptor: ClientAcceptor,
        peer_acceptor: Option<Arc<Acceptor>>,
        commit: &'static str,
    ) -> Result<ProbeServer, NodeError> {
        let node = Arc::new(OnceLock::new());
        let observer = Arc::new(OnceLock::new());
        let acceptors = [acceptor.acceptor().cloned(), peer_acceptor];
        Ok(ProbeServer {
            metrics_text: telemetry::install(node.clone(), observer.clone(), acceptors, commit)
                .map_err(NodeError::System)?,
            node,
            observer,
            data_dir: config.node.data_dir.clone(),
            workers: NodeWorkers::new(tokio::runtime::Handle::current()),
            acceptor,
            connections: ClientConnections::new(config.listen.connections_per_address_max),
        })
    }

    /// Adds the gauges of the engine and the replicas to the metrics.
    pub(super) fn observe(&self, observer: NodeObserver) {
        self.observer.get_or_init(|| observer);
    }

    /// Switches to the readiness and the metrics of the running node.
    pub(super) fn started(
        &self,
        id: NodeId,
        host: Arc<Host>,
        engine: Arc<dyn Engine>,
        router: Router,
    ) {
        let (observer, store) = (self.observer.clone(), (engine, self.data_dir.clone()));
        let report = move |usage| {
            if let Some(observer) = observer.get() {
                observer.record_disk_usage(usage);
            }
        };
        self.node.get_or_init(|| MetricSources {
            id,
            data_sizes: telemetry::sample_data_sizes(host.clone(), store, report),
            host,
            router,
            quotas: OnceLock::new(),
            activity: OnceLock::new(),
        });
    }

    /// Adds the usage by quota and by user to the metrics of a started node.
    pub(super) fn observe_usage(&self, accessor: &Accessor, activity: &Arc<Activity>) {
        if let Some(node) = self.node.get() {
            node.quotas.get_or_init(|| QuotaObserver::new(accessor));
            node.activity.get_or_init(|| Arc::downgrade(activity));
        }
    }

    /// Serves `listen.probes`, if it is set, over plain HTTP: its callers cannot present a client certificate.
    pub(super) async fn open_port(
        &self,
        config: &ValidatedConfig,
        shutdown: &CancellationToken,
    ) -> Result<(), listen::Error> {
        if let Some(address) = config.probes() {
            let port = listen("listen.probes", address).await?;
            let mut plain = self.clone();
            plain.acceptor = ClientAcceptor::default();
            let serve = move |port, end| plain.serve_until(PROBES_ONLY, port, end);
            let serving = serve_apart(port, shutdown.clone(), serve);
            tokio::spawn(async move {
                if let Err(error) = serving.await {
                    BackgroundTask::Accept.failed(format_args!("probe port: {error}"));
                }
            });
        }
        Ok(())
    }

    /// Holds the client port until the node has started, and then returns it.
    pub(super) async fn hold(self, port: TcpListener, started: CancellationToken) -> TcpListener {
        match timeout(STARTUP_GRACE, started.cancelled()).await.is_ok() {
            true => port,
            false => self.serve_until(STARTING, port, started).await,
        }
    }

    /// Serves the client port of a node that lacks the role `router`.
    pub(super) async fn serve_without_router(self, port: TcpListener, end: CancellationToken) {
        self.serve_until(NO_ROUTER, port, end).await;
    }

    /// Serves until `end` is cancelled, and then returns the listener. `detail` explains why the API is not served.
    async fn serve_until(
        self,
        detail: &'static str,
        port: TcpListener,
        end: CancellationToken,
    ) -> TcpListener {
        let porter = Arc::new(self);
        let limiter = porter.connections.port(ClientPort::Probes, CONNECTIONS_MAX);
        loop {
            let accepted = tokio::select! {
                () = end.cancelled() => return port,
                accepted = accept(&port, &limiter) => accepted,
            };
            match accepted {
                Ok((stream, permit)) => {
                    let (porter, slot) = (porter.clone(), permit.slot());
                    tokio::spawn(permit.run(porter.serve(detail, stream, slot, end.child_token())));
                }
                // The usual cause is a lack of file descriptors.
                Err(error) => {
                    BackgroundTask::Accept.failed(format_args!("probe port: {error}"));
                    sleep(PAUSE).await;
                }
            }
        }
    }

    async fn serve(
        self: Arc<Self>,
        detail: &'static str,
        stream: TcpStream,
        slot: ConnectionSlot,
        end: CancellationToken,
    ) {
        let Ok(Ok(stream)) = timeout(CONNECTION_AGE_MAX, self.acceptor.enter(stream)).await else {
            return;
        };
        let mut builder = Builder::new(TokioExecutor::new());
        // Disable keep-alive, because the real API may serve the next request.
        builder.http1().timer(TokioTimer::new()).keep_alive(false);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX);
        let stream = CoalescingStream::new(stream, Default::default());
        let service = service_fn(move |request: Request<Incoming>| {
            slot.set_busy(true);
            let porter = self.clone();
            async move { Ok::<_, Infallible>(porter.response(detail, request).await) }
        });
        let connection = builder.serve_connection(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection);
        let whole = async {
            tokio::select! {
                ended = connection.as_mut() => return ended,
                () = end.cancelled() => connection.as_mut().graceful_shutdown(),
            }
            connection.await
        };
        if let Ok(Err(error)) = timeout(CONNECTION_AGE_MAX, whole).await {
            // A prober may close its connection at any time.
            tracing::debug!(%error, "client connection failed");
        }
    }

    async fn response(
        &self,
        detail: &'static str,
        request: Request<Incoming>,
    ) -> Response<Full<Bytes>> {
        let (head, mut body) = request.into_parts();
        if head.version < Version::HTTP_2 {
            // Drain the body: closing a connection with unread data would reset it and discard the response.
            while let Some(Ok(_)) = body.frame().await {}
        }
        let is_read = head.method == Method::GET || head.method == Method::HEAD;
        match head.uri.path() {
            "/healthz" | "/livez" if is_read => {
                let stall = || self.node.get()?.host.disk_probe_stall();
                self.workers.confirm_liveness(|| stall().is_some()).await;
                text("ok\n".to_owned())
            }
            "/metrics" if is_read => {
                // The tasks that a scrape starts belong to the node.
                let _entered = self.workers.handle.enter();
                text((self.metrics_text)(None))
            }
            "/readyz" if is_read => match self.unready(false).await {
                None => probe(true, &NodeReady { ready: true }),
                Some(reason) => probe(
                    false,
                    &NodeNotReady {
                        ready: false,
                        reason,
                        groups: None,
                    },
                ),
            },
            // The response has etcd's format.
            "/health" if is_read => match self.unready(true).await {
                None => probe(true, &json!({"health": "true", "reason": ""})),
                Some(reason) => probe(false, &json!({"health": "false", "reason": reason})),
            },
            _ => refusal(detail, &head),
        }
    }

    /// Returns the reason that the node is not ready, or `None` if it is ready.
    async fn unready(&self, needs_all_groups: bool) -> Option<&'static str> {
        let Some(node) = self.node.get() else {
            return Some("the node is starting");
        };
        let (router, deadline) = (node.router.clone(), Instant::now() + READY_TIMEOUT);
        let check = self.workers.run(async move {
            let readiness = match needs_all_groups {
                true => router.readiness(deadline).await,
                false => router.node_readiness(deadline).await,
            };
            readiness.missing()
        });
        check.await.unwrap_or(Some("the node is stopping"))
    }
}

fn refusal(detail: &'static str, head: &http::request::Parts) -> Response<Full<Bytes>> {
    let kind = head.headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    if kind.is_some_and(|kind| kind.starts_with(b"application/grpc")) {
        return grpc_unavailable(detail);
    }
    let code = Code::Unavailable;
    let problem = json!({
        "type": format!("urn:caucus:problem:{}", code.name()),
        "title": code.title(),
        "status": code.status().as_u16(),
        "detail": detail,
        "code": code.name(),
        "retryable": code.is_retryable(),
        "outcome": "not_applied",
    });
    let mut refusal = response(code.status(), "application/problem+json", problem);
    let again = HeaderValue::from_static("1");
    refusal.headers_mut().insert(RETRY_AFTER, again);
    refusal
}

/// Accepts a connection, and waits until the port has room for it.
async fn accept(
    port: &TcpListener,
    limiter: &PortLimiter,
) -> io::Result<(TcpStream, ConnectionPermit)> {
    let (stream, from) = port.accept().await?;
    Ok((stream, limiter.admit(from).await))
}

fn text(text: String) -> Response<Full<Bytes>> {
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    response(StatusCode::OK, kind, text)
}

fn probe(is_passed: bool, body: &impl serde::Serialize) -> Response<Full<Bytes>> {
    let body = serde_json::to_string(body).expect("the body is JSON");
    match is_passed {
        true => response(StatusCode::OK, "application/json", body),
        false => response(StatusCode::SERVICE_UNAVAILABLE, "application/json", body),
    }
}

fn response(status: StatusCode, kind: &'static str, body: impl ToString) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body.to_string())));
    *response.status_mut() = status;
    let kind = HeaderValue::from_static(kind);
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

/// Builds a trailers-only gRPC response with the status `Unavailable`, which makes clients fail over to another node.
fn grpc_unavailable(detail: &'static str) -> Response<Full<Bytes>> {
    let mut response = response(StatusCode::OK, "application/grpc", "");
    let status = HeaderValue::from(tonic::Code::Unavailable as i32);
    response.headers_mut().insert("grpc-status", status);
    response
        .headers_mut()
        .insert("grpc-message", HeaderValue::from_static(detail));
    response
}
