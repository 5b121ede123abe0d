//! Accepts client connections, with a connection limit, timeouts and graceful shutdown.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use caucus_access::{
    Accessor, CachedAuth, ClientConnections, ClientPort, ConnectionPermit, ConnectionSlot, Peer,
    PortLimiter, log_disconnect,
};
use caucus_etcd_server::{EtcdOptions, Mount, NodeFacts};
use caucus_http::traces::Traces;
use caucus_http::{Backups, Hooks, MetricsText, Server, ServerOptions};
use caucus_metrics::BackgroundTask;
use caucus_metrics::GaugeGuard;
use caucus_tls::{ClientAcceptor, Stream};
use metrics::gauge;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::dispatch::Dispatch;
use crate::metrics::listener::HTTP_CONNECTIONS;

/// The idle time before the first TCP keepalive probe.
const TCP_KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
/// The interval between TCP keepalive probes. Linux sends nine by default.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The node-specific dependencies of the server.
#[derive(Clone)]
pub struct ServingNode {
    /// Renders the node's metrics.
    pub metrics_text: MetricsText,
    /// Information about the node.
    pub node: Arc<dyn NodeFacts>,
    /// The handling of completed request traces.
    pub traces: Traces,
    /// The status of scheduled backups; `None` if none are configured.
    pub backups: Option<Backups>,
}

/// Settings of the client port.
#[derive(Debug, Clone)]
pub struct HttpOptions {
    /// The maximum number of established connections.
    pub connections_max: usize,
    /// The connections of all of the node's client ports.
    pub connections: ClientConnections,
    /// The timeout for reading request headers. A connection with no request in flight for this long is also closed.
    pub header_read_timeout: Duration,
    /// The timeout for receiving a request body.
    pub body_timeout: Duration,
    /// The maximum number of concurrent streams per HTTP/2 connection.
    pub streams_max: u32,
    /// The time that requests in flight have to finish at shutdown.
    pub shutdown_grace: Duration,
    /// The allowed CORS origins, as browsers send them. `*` allows all.
    pub origins: Vec<String>,
    /// Accepts plaintext or TLS connections.
    pub acceptor: ClientAcceptor,
    /// Options of the etcd API.
    pub etcd: EtcdOptions,
}

impl Default for HttpOptions {
    fn default() -> Self {
        HttpOptions {
            connections_max: 20_000,
            connections: ClientConnections::default(),
            header_read_timeout: Duration::from_secs(75),
            body_timeout: Duration::from_secs(30),
            // Each lock waiter occupies a stream, and the holder needs another one to release the lock.
            streams_max: 100_000,
            shutdown_grace: Duration::from_secs(10),
            origins: Vec::new(),
            acceptor: ClientAcceptor::default(),
            etcd: EtcdOptions::default(),
        }
    }
}

/// Starts a task that serves until `shutdown` is cancelled, and ends when the last connection has closed.
pub fn start(
    listener: TcpListener,
    accessor: Accessor,
    options: HttpOptions,
    here: ServingNode,
    shutdown: CancellationToken,
) -> JoinHandle<()> {
    tokio::spawn(accept_all(listener, accessor, options, here, shutdown))
}

async fn accept_all(
    listener: TcpListener,
    accessor: Accessor,
    options: HttpOptions,
    here: ServingNode,
    shutdown: CancellationToken,
) {
    let server = Arc::new(server(accessor, &options, here, shutdown.clone()));
    let options = Arc::new(options);
    let limiter = options
        .connections
        .port(ClientPort::Http, options.connections_max);
    let tasks = TaskTracker::new();
    let open = gauge!(HTTP_CONNECTIONS);
    let grace_ended = CancellationToken::new();
    let serve = |(stream, address, permit): Accepted| {
        let counted = GaugeGuard::new(&open);
        let (server, options) = (server.clone(), options.clone());
        // Use child tokens: polling the shared ones at every wakeup would contend with all other connections on their
        // locks.
        let ends = (shutdown.child_token(), grace_ended.child_token());
        let accepted = (stream, address, permit.slot());
        tasks.spawn(permit.run(async move {
            serve_connection(accepted, &server, &options, ends).await;
            drop(counted);
        }));
    };
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = accept(&listener, &limiter) => accepted,
        };
        match accepted {
            Ok(accepted) => serve(accepted),
            Err(error) => {
                // Usually the process is out of file descriptors. Back off while other connections close.
                BackgroundTask::Accept.failed(format_args!("client port: {error}"));
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
    close(listener, &limiter).into_iter().for_each(serve);
    tasks.close();
    _ = timeout(FIRST_REQUEST_GRACE, tasks.wait()).await;
    grace_ended.cancel();
    tasks.wait().await;
}

/// The time that a new connection has to send its first request at shutdown. A client can safely retry a write after a
/// refused connection, but not after a reset.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(250);

type Accepted = (TcpStream, SocketAddr, ConnectionPermit);

/// Closes the listener, and returns the connections in its backlog, which the kernel would reset.
fn close(listener: TcpListener, limiter: &PortLimiter) -> Vec<Accepted> {
    let Ok(listener) = listener.into_std() else {
        return Vec::new();
    };
    let next = || {
        let (stream, address) = listener.accept().ok()?;
        let address = unmapped(address);
        let permit = limiter.try_admit(address)?;
        stream.set_nonblocking(true).ok()?;
        Some((TcpStream::from_std(stream).ok()?, address, permit))
    };
    std::iter::from_fn(next).collect()
}

/// Accepts a connection, and waits until the port has room for it.
pub(crate) async fn accept(listener: &TcpListener, limiter: &PortLimiter) -> io::Result<Accepted> {
    let (stream, address) = listener.accept().await?;
    stream.set_nodelay(true)?;
    // An idle watch writes nothing, so only TCP keepalive detects that the client's machine is gone.
    sockopt::set_socket_keepalive(&stream, true)?;
    #[cfg(target_os = "linux")]
    {
        sockopt::set_tcp_keepidle(&stream, TCP_KEEPALIVE_IDLE)?;
        sockopt::set_tcp_keepintvl(&stream, TCP_KEEPALIVE_INTERVAL)?;
    }
    let address = unmapped(address);
    Ok((stream, address, limiter.admit(address).await))
}

/// A listener on `[::]` reports an IPv4 client as `::ffff:a.b.c.d`. Logs and audit records show the IPv4 address instead.
fn unmapped(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// Performs the TLS handshake, if any, within the timeout. Returns `None` on failure, timeout or shutdown.
pub(crate) async fn enter(
    (stream, address, slot): (TcpStream, SocketAddr, ConnectionSlot),
    (protocol, acceptor, handshake_timeout): (&str, &ClientAcceptor, Duration),
    shutdown: &CancellationToken,
) -> Option<(Stream, Peer)> {
    let entered = tokio::select! {
        // Poll the handshake first, so that a client that has completed it is served.
        biased;
        entered = timeout(handshake_timeout, acceptor.enter(stream)) => entered,
        () = shutdown.cancelled() => return None,
    };
    let Ok(entered) = entered else {
        log_disconnect(protocol, address, "the TLS handshake timed out");
        return None;
    };
    // The acceptor logs a failed handshake.
    let stream = entered.ok()?;
    let peer = Peer {
        address,
        certificate: stream.certified_name().map(Arc::from),
        is_encrypted: stream.is_encrypted(),
        seen: CachedAuth::default(),
        slot,
    };
    Some((stream, peer))
}

async fn serve_connection(
    accepted: (TcpStream, SocketAddr, ConnectionSlot),
    server: &Server,
    options: &HttpOptions,
    (shutdown, grace_ended): (CancellationToken, CancellationToken),
) {
    let acceptor = ("http", &options.acceptor, options.header_read_timeout);
    if let Some((stream, peer)) = enter(accepted, acceptor, &grace_ended).await {
        let ends = (shutdown, grace_ended);
        server.serve_connection(stream, peer, ends).await;
    }
}

/// Assembles the HTTP server, with the etcd API and the console mounted on it.
fn server(
    accessor: Accessor,
    options: &HttpOptions,
    here: ServingNode,
    shutdown: CancellationToken,
) -> Server {
    let etcd = Mount::new(accessor.clone(), here.node, options.etcd, shutdown.clone());
    let hooks = Hooks {
        mounts: Box::new(Dispatch { etcd }),
        metrics_text: here.metrics_text,
        traces: here.traces,
        backups: here.backups,
    };
    let options = ServerOptions {
        header_read_timeout: options.header_read_timeout,
        body_timeout: options.body_timeout,
        streams_max: options.streams_max,
        shutdown_grace: options.shutdown_grace,
        origins: options.origins.clone(),
    };
    Server::new(accessor, hooks, options, shutdown)
}
