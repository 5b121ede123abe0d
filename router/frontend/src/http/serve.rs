//! Connections: accepted under a limit, with timeouts, and ended in good order.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use caucus_tls::{Door, Stream};
use futures::future::BoxFuture;
use http::header::CONNECTION;
use http::{HeaderValue, Request, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use metrics::gauge;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::backup::Backups;
use super::front::Front;
use super::gathering::Gathering;
use super::idle::{Answering, Calls};
use super::traces::Traces;
use super::wire;
use crate::Frontend;
use crate::access::{Peer, Seen};
use crate::etcd::{EtcdOptions, NodeFacts};
use crate::metrics::HTTP_CONNECTIONS;

/// The system asks a silent client whether it is there after so long...
const ASKED_AFTER: Duration = Duration::from_secs(60);
/// ... and then so often, nine times.
const ASKED_AGAIN: Duration = Duration::from_secs(10);

/// The HTTP/2 connection window. h2 closes a connection whose unread small DATA frames exceed a budget of half this window,
/// at up to 256 bytes a frame. With this size the 1 MiB window of a stream throttles a burst of lease keepalives first.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;

/// Gives what `/metrics` answers.
pub type MetricsText = Arc<dyn Fn() -> String + Send + Sync>;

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
    let front = Front::new(router, here, &options, shutdown.clone());
    let builder = Arc::new(builder(&options));
    let options = Arc::new(options);
    let permits = Arc::new(Semaphore::new(options.connections_max));
    let tasks = TaskTracker::new();
    let open = gauge!(HTTP_CONNECTIONS);
    let grace_ended = CancellationToken::new();
    let serve = |(stream, address, permit): Accepted| {
        open.increment(1.0);
        let (front, builder, options) = (front.clone(), builder.clone(), options.clone());
        let open = open.clone();
        // Tokens of its own: asking the shared ones at every wake-up would meet all other
        // connections at their locks.
        let ends = (shutdown.child_token(), grace_ended.child_token());
        tasks.spawn(async move {
            serve_connection((stream, address), front, &builder, &options, ends).await;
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

fn builder(options: &HttpOptions) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(options.header_read_timeout);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(options.streams_max)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // All calls of a client can time out during one pause of this node. By default h2 closes the connection after 20
        // such resets, and after 1,024 stream errors in the connection's lifetime, such as late data for a refused call.
        .max_pending_accept_reset_streams(options.streams_max as usize)
        .max_local_error_reset_streams(options.streams_max as usize)
        // The longest key, each byte of it escaped, twice: itself and in a cursor.
        .max_header_list_size(wire::HEADERS_BYTES_MAX)
        .keep_alive_interval(options.header_read_timeout);
    builder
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
    front: Arc<Front>,
    builder: &Builder<TokioExecutor>,
    options: &HttpOptions,
    (shutdown, grace_ended): (CancellationToken, CancellationToken),
) {
    let door = (&options.door, options.header_read_timeout);
    let Some((stream, peer)) = enter(accepted, door, &grace_ended).await else {
        return;
    };
    let peer = Arc::new(peer);
    let stream = TokioIo::new(Gathering::new(stream));
    let calls = Calls::new();
    let service = service_fn(|request: Request<Incoming>| {
        let (front, peer, call) = (front.clone(), peer.clone(), calls.begin());
        async move {
            let is_old = request.version() < Version::HTTP_2;
            // In a place of its own in memory: HTTP/2 moves what is around it several times before it begins.
            let mut answer = Box::pin(front.answer(request, &peer)).await;
            if is_old && front.is_leaving() {
                // Said before the connection is closed, so that no request is on its way by then.
                let headers = answer.headers_mut();
                headers.insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(answer.map(|body| Answering { body, _call: call }))
        }
    });
    let mut connection = pin!(builder.serve_connection(stream, service));
    let closing = async {
        shutdown.cancelled().await;
        if !calls.have_begun() {
            grace_ended.cancelled().await;
        }
    };
    let is_idle = tokio::select! {
        biased;
        ended = connection.as_mut() => return ended_with(ended),
        () = closing => false,
        () = calls.idle(options.header_read_timeout) => true,
    };
    connection.as_mut().graceful_shutdown();
    // A large answer may still be on its way to a slow client: it isn't cut.
    if is_idle && calls.have_begun() {
        tokio::select! {
            biased;
            ended = connection.as_mut() => return ended_with(ended),
            () = shutdown.cancelled() => {}
        }
    }
    if timeout(options.shutdown_grace, connection).await.is_err() {
        tracing::debug!("a client connection was cut");
    }
}

fn ended_with(ended: Result<(), Box<dyn std::error::Error + Send + Sync>>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "a client connection ended");
    }
}
