//! Connections: accepted under a limit, with timeouts, and ended in good order.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use caucus_access::{Frontend, Peer, Seen};
use caucus_etcd_server::{EtcdOptions, Mount, NodeFacts};
use caucus_http::traces::Traces;
use caucus_http::{Backups, Hooks, MetricsText, Server, ServerOptions};
use caucus_tls::{Door, Stream};
use futures::future::BoxFuture;
use metrics::gauge;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::dispatch::Dispatch;
use crate::metrics::listener::HTTP_CONNECTIONS;

/// The system asks a silent client whether it is there after so long...
const ASKED_AFTER: Duration = Duration::from_secs(60);
/// ... and then so often, nine times.
const ASKED_AGAIN: Duration = Duration::from_secs(10);

/// Facts that only the node knows that serves.
#[derive(Clone)]
pub struct Here {
    /// Its metrics.
    pub metrics_text: MetricsText,
    /// Itself.
    pub node: Arc<dyn NodeFacts>,
    /// What becomes of requests that have ended.
    pub traces: Traces,
    /// The backups that the cluster makes of itself; `None`: it makes none.
    pub backups: Option<Backups>,
}

/// Settings of the client port.
#[derive(Debug, Clone)]
pub struct HttpOptions {
    /// More connections than this wait to be accepted.
    pub connections_max: usize,
    /// A connection that takes longer for the head of a request is closed, an idle one too: one without an
    /// open call for so long.
    pub header_read_timeout: Duration,
    /// A body that takes longer to arrive is refused.
    pub body_timeout: Duration,
    /// Streams of one HTTP/2 connection.
    pub streams_max: u32,
    /// Requests that are under way at shutdown have this long to end.
    pub shutdown_grace: Duration,
    /// Origins whose pages may do what programs may, as a browser writes them; `*`: all.
    pub origins: Vec<String>,
    /// Plain, or through TLS.
    pub door: Door,
    /// Of etcd's API.
    pub etcd: EtcdOptions,
}

impl Default for HttpOptions {
    fn default() -> Self {
        HttpOptions {
            connections_max: 10_000,
            header_read_timeout: Duration::from_secs(75),
            body_timeout: Duration::from_secs(30),
            // Calls that wait for a lock have one each, and who holds it needs another one to release it.
            streams_max: 100_000,
            shutdown_grace: Duration::from_secs(10),
            origins: Vec::new(),
            door: Door::default(),
            etcd: EtcdOptions::default(),
        }
    }
}

/// Serves until `shutdown`; returns when the last connection has ended.
///
/// Boxed, so that all of the API is compiled in this crate, and not in each one that calls it.
pub fn serve(
    listener: TcpListener,
    router: Frontend,
    options: HttpOptions,
    here: Here,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(accept_all(listener, router, options, here, shutdown))
}

async fn accept_all(
    listener: TcpListener,
    router: Frontend,
    options: HttpOptions,
    here: Here,
    shutdown: CancellationToken,
) {
    let server = Arc::new(server(router, &options, here, shutdown.clone()));
    let options = Arc::new(options);
    let permits = Arc::new(Semaphore::new(options.connections_max));
    let tasks = TaskTracker::new();
    let open = gauge!(HTTP_CONNECTIONS);
    let grace_ended = CancellationToken::new();
    let serve = |(stream, address, permit): Accepted| {
        open.increment(1.0);
        let (server, options) = (server.clone(), options.clone());
        let open = open.clone();
        // Tokens of its own: asking the shared ones at every wake-up would meet all other
        // connections at their locks.
        let ends = (shutdown.child_token(), grace_ended.child_token());
        tasks.spawn(async move {
            serve_connection((stream, address), &server, &options, ends).await;
            open.decrement(1.0);
            drop(permit);
        });
    };
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = accept(&listener, &permits) => accepted,
        };
        match accepted {
            Ok(accepted) => serve(accepted),
            Err(error) => {
                // Usually: out of file descriptors. Others are being closed meanwhile.
                tracing::warn!(%error, "cannot accept a client connection");
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
    close(listener, &permits).into_iter().for_each(serve);
    tasks.close();
    _ = timeout(FIRST_REQUEST_GRACE, tasks.wait()).await;
    grace_ended.cancel();
    tasks.wait().await;
}

/// At shutdown, a new connection has this long to send its first request. A client can repeat a write after a refused
/// connection, but not after a reset one.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(250);

type Accepted = (TcpStream, SocketAddr, OwnedSemaphorePermit);

/// Closes the listener, and returns the connections in its backlog, which the kernel would reset.
fn close(listener: TcpListener, permits: &Arc<Semaphore>) -> Vec<Accepted> {
    let Ok(listener) = listener.into_std() else {
        return Vec::new();
    };
    let next = || {
        let permit = permits.clone().try_acquire_owned().ok()?;
        let (stream, address) = listener.accept().ok()?;
        stream.set_nonblocking(true).ok()?;
        Some((TcpStream::from_std(stream).ok()?, address, permit))
    };
    std::iter::from_fn(next).collect()
}

/// A permit first, so that the limit holds before anything is spent on a connection.
pub(crate) async fn accept(
    listener: &TcpListener,
    permits: &Arc<Semaphore>,
) -> io::Result<Accepted> {
    let permit = permits.clone().acquire_owned().await;
    let permit = permit.map_err(|_| io::Error::other("the server is closed"))?;
    let (stream, address) = listener.accept().await?;
    stream.set_nodelay(true)?;
    // Nothing is written to a watch that has nothing to tell, so its client's machine could be gone for ever.
    sockopt::set_socket_keepalive(&stream, true)?;
    #[cfg(target_os = "linux")]
    {
        sockopt::set_tcp_keepidle(&stream, ASKED_AFTER)?;
        sockopt::set_tcp_keepintvl(&stream, ASKED_AGAIN)?;
    }
    Ok((stream, address, permit))
}

/// Lets a client in, who has so long to come through the door; `None`: it isn't in.
pub(crate) async fn enter(
    (stream, address): (TcpStream, SocketAddr),
    (door, patience): (&Door, Duration),
    shutdown: &CancellationToken,
) -> Option<(Stream, Peer)> {
    let entered = tokio::select! {
        // First: whoever is in by then is served.
        biased;
        entered = timeout(patience, door.enter(stream)) => entered,
        () = shutdown.cancelled() => return None,
    };
    // The door logs a failed handshake.
    let stream = entered.ok()?.ok()?;
    let peer = Peer {
        address,
        certificate: stream.certified_name().map(Arc::from),
        is_encrypted: stream.is_encrypted(),
        seen: Seen::default(),
    };
    Some((stream, peer))
}

async fn serve_connection(
    accepted: (TcpStream, SocketAddr),
    server: &Server,
    options: &HttpOptions,
    (shutdown, grace_ended): (CancellationToken, CancellationToken),
) {
    let door = (&options.door, options.header_read_timeout);
    if let Some((stream, peer)) = enter(accepted, door, &grace_ended).await {
        let ends = (shutdown, grace_ended);
        server.serve_connection(stream, peer, ends).await;
    }
}

/// Assembles the HTTP server, with the etcd API and the console mounted on it.
fn server(
    router: Frontend,
    options: &HttpOptions,
    here: Here,
    shutdown: CancellationToken,
) -> Server {
    let etcd = Mount::new(router.clone(), here.node, options.etcd, shutdown.clone());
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
    Server::new(router, hooks, options, shutdown)
}
