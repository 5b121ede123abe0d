//! One client connection: HTTP/1.1 or HTTP/2, its idle timeout, and its graceful shutdown.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use caucus_access::{
    Accessor, ConnectionBudget, Peer, is_closed_by_client, log_disconnect, log_routine_disconnect,
};
use caucus_http_wire::{CoalescingStream, HEADERS_BYTES_MAX};
use caucus_tls::Stream;
use futures::future::{Either, FutureExt as _};
use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, DATE};
use http::{HeaderValue, Method, Request, Response, Version};
use http_body_util::Either as EitherBody;
use hyper::body::{Body as _, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Hooks;
use super::dispatcher::Dispatcher;
use super::heartbeat;
use super::idle::{ConnectionActivity, TrackedBody};
use super::reply::{Body, whole};

/// The HTTP/2 connection window. h2 closes a connection whose unread small DATA frames exceed a budget of half this window,
/// at up to 256 bytes a frame. With this size the 1 MiB window of a stream throttles a burst of lease keepalives first.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;

/// The time that an idle connection without any request has to close. An incomplete head would keep it open.
const UNUSED_GRACE: Duration = Duration::from_millis(250);

/// The protocol in log lines. The etcd API shares these connections.
const PROTOCOL: &str = "http";

/// Settings of the HTTP server.
#[derive(Debug, Clone)]
pub struct ServerOptions {
    /// The time limit for the head of a request, and for an idle connection.
    pub header_read_timeout: Duration,
    /// The time limit for the body of a request.
    pub body_timeout: Duration,
    /// The maximum number of concurrent streams of an HTTP/2 connection.
    pub streams_max: u32,
    /// The time that requests in progress have to finish at shutdown.
    pub shutdown_grace: Duration,
    /// The origins that may send cross-origin requests; `*` allows all.
    pub origins: Vec<String>,
}

/// The HTTP server of a node. The caller accepts connections and performs the TLS handshake.
pub struct Server {
    dispatcher: Arc<Dispatcher>,
    builder: Builder<TokioExecutor>,
    options: ServerOptions,
}

impl Server {
    /// Creates a server. `router` is the node's anonymous handle, and `shutdown` ends open streams.
    pub fn new(
        accessor: Accessor,
        hooks: Hooks,
        options: ServerOptions,
        shutdown: CancellationToken,
    ) -> Server {
        Server {
            dispatcher: Dispatcher::new(accessor, hooks, &options, shutdown),
            builder: builder(&options),
            options,
        }
    }

    /// Serves a connection until it ends. The first token of `ends` starts a graceful shutdown; a connection that has not sent
    /// a request yet waits for the second token too.
    pub async fn serve_connection(
        &self,
        stream: Stream,
        peer: Peer,
        ends: (CancellationToken, CancellationToken),
    ) {
        let (dispatcher, builder, options) =
            (self.dispatcher.clone(), &self.builder, &self.options);
        serve_connection(stream, peer, dispatcher, builder, options, ends).await;
    }
}

fn builder(options: &ServerOptions) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    // The idle timeout also covers an incomplete head, and needs no timer for each request.
    builder.http1().header_read_timeout(None);
    builder
        .http2()
        .timer(TokioTimer::new())
        // See `with_date`.
        .auto_date_header(false)
        .max_concurrent_streams(options.streams_max)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // All calls of a client can time out during one pause of this node. By default h2 closes the connection after
        // 20 such resets, and after 1,024 stream errors in the connection's lifetime, such as late data for a rejected
        // call.
        .max_pending_accept_reset_streams(options.streams_max as usize)
        .max_local_error_reset_streams(options.streams_max as usize)
        // The limit fits the longest key twice, fully escaped: once itself and once in a cursor.
        .max_header_list_size(HEADERS_BYTES_MAX)
        .keep_alive_interval(options.header_read_timeout);
    builder
}

async fn serve_connection(
    stream: Stream,
    peer: Peer,
    dispatcher: Arc<Dispatcher>,
    builder: &Builder<TokioExecutor>,
    options: &ServerOptions,
    (shutdown, grace_ended): (CancellationToken, CancellationToken),
) {
    let (from, peer) = (peer.address, Arc::new(peer));
    let budget = ConnectionBudget::default();
    let stream = TokioIo::new(CoalescingStream::new(stream, budget.clone()));
    let calls = ConnectionActivity::new();
    let service = service_fn(|request: Request<Incoming>| {
        let (dispatcher, peer, call) = (dispatcher.clone(), peer.clone(), calls.begin());
        let is_old = request.version() < Version::HTTP_2;
        let is_head = request.method() == Method::HEAD;
        let has_heartbeats = heartbeat::is_requested(&request);
        // HTTP/1 serves one request at a time, so the limits of a request also bound its connection.
        let budget = (!is_old).then(|| budget.clone());
        let responding = async move {
            let is_provisional = peer.slot.is_provisional();
            peer.slot.set_busy(true);
            // Boxed because HTTP/2 moves the enclosing future several times before it is polled.
            let answering = Box::pin(dispatcher.respond(request, &peer, budget.as_ref()));
            let (mut answer, charge) = answering.await;
            if is_provisional {
                peer.slot.set_busy(false);
            }
            if is_head {
                answer = without_body(answer);
            }
            if is_old {
                announce_close(peer.address, &mut answer, dispatcher.is_leaving());
            }
            answer.map(|body| TrackedBody::new(body, charge, call))
        };
        with_heartbeats(responding, has_heartbeats)
            .map(move |response| Ok::<_, Infallible>(with_date(response, is_old)))
    });
    let mut connection = pin!(builder.serve_connection(stream, service));
    let closing = until_closing(&calls, options, (&shutdown, &grace_ended));
    let is_idle = tokio::select! {
        biased;
        ended = connection.as_mut() => return log_end(from, ended),
        is_idle = calls.when_woken(closing) => is_idle,
    };
    log_routine_disconnect(PROTOCOL, from, if is_idle { "idle" } else { "shutdown" });
    connection.as_mut().graceful_shutdown();
    if is_idle {
        let ended = timeout(UNUSED_GRACE, connection.as_mut()).await;
        // hyper reports the shutdown of a silent connection as an error.
        if !calls.has_received_request() {
            return;
        } else if let Ok(ended) = ended {
            return log_end(from, ended);
        }
        // A large response may still be in transit to a slow client, so let it finish.
        tokio::select! {
            biased;
            ended = connection.as_mut() => return log_end(from, ended),
            () = shutdown.cancelled() => {}
        }
    }
    let is_late = timeout(options.shutdown_grace, connection).await.is_err();
    if is_late && !is_idle {
        let reason = "the node is shutting down, and the grace period has ended";
        log_disconnect(PROTOCOL, from, reason);
    }
}

/// Adds heartbeats to a response if its request has asked for them.
fn with_heartbeats(
    responding: impl Future<Output = Response<TrackedBody>> + Send + 'static,
    has_heartbeats: bool,
) -> impl Future<Output = Response<EitherBody<TrackedBody, axum::body::Body>>> {
    if !has_heartbeats {
        return Either::Left(responding.map(|response| response.map(EitherBody::Left)));
    }
    let pending = responding.map(|response| response.map(axum::body::Body::new));
    let responding = heartbeat::respond(pending.boxed()).boxed();
    Either::Right(responding.map(|response| response.map(EitherBody::Right)))
}

/// Waits for a reason to close a connection, and returns whether that reason is the idle timeout.
async fn until_closing(
    calls: &ConnectionActivity,
    options: &ServerOptions,
    (shutdown, grace_ended): (&CancellationToken, &CancellationToken),
) -> bool {
    let closing = async {
        shutdown.cancelled().await;
        if !calls.has_received_request() {
            grace_ended.cancelled().await;
        }
    };
    tokio::select! {
        biased;
        () = closing => false,
        () = calls.idle(options.header_read_timeout) => true,
    }
}

/// Returns the response to `HEAD`. Over HTTP/2, hyper would send the body, which clients treat as a protocol error.
fn without_body(mut response: Response<Body>) -> Response<Body> {
    if let Some(length @ 1..) = response.body().size_hint().exact() {
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
    whole(response.map(|_| Default::default()))
}

/// Adds the `Date` header, which hyper adds only to HTTP/1 responses. gRPC has no use for it, and both peers would pay for
/// it on every call.
#[allow(
    clippy::disallowed_methods,
    reason = "hyper uses this clock for HTTP/1"
)]
fn with_date<B>(mut response: Response<B>, is_http1: bool) -> Response<B> {
    let headers = response.headers_mut();
    let content_type = headers.get(CONTENT_TYPE);
    if !is_http1
        && content_type.is_none_or(|it| it != "application/grpc")
        && let Ok(date) = httpdate::fmt_http_date(SystemTime::now()).try_into()
    {
        headers.insert(DATE, date);
    }
    response
}

/// Logs a failure that closes an HTTP/1 connection, and tells the client if the node is leaving.
fn announce_close<B>(from: SocketAddr, response: &mut Response<B>, is_leaving: bool) {
    let status = response.status();
    if !status.is_success() && response.headers().contains_key(CONNECTION) {
        let reason = format!("a request failed with {status}, and its body is unread");
        log_disconnect(PROTOCOL, from, &reason);
    }
    if is_leaving {
        // Announce the close in advance, so that no request is in flight when the connection closes.
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
}

/// Logs the error with which a connection has ended.
fn log_end(from: SocketAddr, ended: Result<(), Box<dyn Error + Send + Sync>>) {
    let Err(error) = ended else {
        return;
    };
    match explain(&*error) {
        (reason, true) => log_routine_disconnect(PROTOCOL, from, &reason),
        (reason, false) => log_disconnect(PROTOCOL, from, &reason),
    }
}

/// Returns the text of an error and its causes, and whether the error is routine.
fn explain(first: &(dyn Error + 'static)) -> (String, bool) {
    let causes = Vec::from_iter(std::iter::successors(Some(first), |&cause| cause.source()));
    let reason = Vec::from_iter(causes.iter().map(ToString::to_string)).join(": ");
    (reason, causes.into_iter().any(is_routine))
}

/// Whether an error means that the client has left.
fn is_routine(error: &(dyn Error + 'static)) -> bool {
    if let Some(error) = error.downcast_ref::<hyper::Error>() {
        return error.is_incomplete_message();
    }
    let error = error.downcast_ref::<io::Error>();
    error.is_some_and(is_closed_by_client)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    /// Explains the end of a connection whose client sends these bytes and then nothing.
    async fn end_after(sent: &[u8]) -> (String, bool) {
        let limit = Duration::from_millis(10);
        let mut server = builder(&ServerOptions {
            header_read_timeout: limit,
            body_timeout: limit,
            streams_max: 1,
            shutdown_grace: limit,
            origins: Vec::new(),
        });
        server.http2().keep_alive_timeout(limit);
        let (mut client, stream) = duplex(4096);
        client.write_all(sent).await.unwrap();
        let service = service_fn(|_: Request<Incoming>| pending::<io::Result<Response<String>>>());
        let ended = server.serve_connection(TokioIo::new(stream), service).await;
        let error = ended.unwrap_err();
        explain(&*error)
    }

    #[test]
    fn every_response_except_grpc_has_a_date() {
        let date_of = |content_type: Option<&'static str>| {
            let mut response = Response::new(());
            let header = content_type.map(|it| (CONTENT_TYPE, HeaderValue::from_static(it)));
            response.headers_mut().extend(header);
            let response = with_date(response, false);
            let date = response.headers().get(DATE);
            date.map(|date| httpdate::parse_http_date(date.to_str().unwrap()).unwrap())
        };
        assert!(date_of(None).is_some() && date_of(Some("application/json")).is_some());
        assert_eq!(date_of(Some("application/grpc")), None);
    }

    #[tokio::test]
    async fn an_unanswered_ping_is_a_failure() {
        let preface: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        let settings: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
        // `GET http://a/` on stream 1.
        let headers: &[u8] = b"\0\0\x06\x01\x05\0\0\0\x01\x82\x86\x84\x01\x01a";
        let (reason, is_routine) = end_after(&[preface, settings, headers].concat()).await;
        assert!(reason.contains("keep-alive timed out"), "{reason}");
        assert!(!is_routine);
    }
}
