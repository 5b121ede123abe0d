//! Opens TCP connections.

use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use hyper::Uri;
use hyper_util::rt::TokioIo;
use rustix::net::sockopt;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

/// The time after which the next address of a name is tried as well (RFC 8305).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// With these TCP keepalive settings, an idle connection to a dead machine fails after 5 s. The settings serve streams, whose
/// heartbeats are rare, and waits at releases up to 0.5.0, which have none.
/// `TCP_USER_TIMEOUT` stays unset, because it would also end a connection to a live node that has stopped reading.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(2);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_PROBES: u32 = 3;

/// The TCP layer of the HTTP client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Dialer;

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(async move { dial(&url).await.map(TokioIo::new) })
    }
}

/// Returns the host of a URL, without the brackets of an IPv6 address.
pub(crate) fn host_of(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// Connects to the host of a URL.
pub(crate) async fn dial(url: &Uri) -> io::Result<TcpStream> {
    let is_tls = url.scheme_str() == Some("https");
    let port = url.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
    let stream = connect_any(lookup_host((host_of(url), port)).await?).await?;
    // Some sandboxes reject these options, and the connection is usable without them.
    _ = sockopt::set_socket_keepalive(&stream, true)
        .and_then(|()| sockopt::set_tcp_keepidle(&stream, KEEPALIVE_IDLE))
        .and_then(|()| sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL))
        .and_then(|()| sockopt::set_tcp_keepcnt(&stream, KEEPALIVE_PROBES));
    Ok(stream)
}

/// Returns the first connection that succeeds, or the first error. A failure or a delay starts the next attempt.
async fn connect_any(mut addresses: impl Iterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let (mut attempts, mut first_error) = (FuturesUnordered::new(), None);
    loop {
        attempts.extend(addresses.next().map(TcpStream::connect));
        match timeout(ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => first_error = first_error.or(Some(error)),
            Ok(None) => break,
            Err(_) => {}
        }
    }
    Err(first_error.unwrap_or_else(|| io::Error::other("the host name has no address")))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn a_silent_address_does_not_block_the_next_one() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let full = socket.listen(1).unwrap();
        let silent = full.local_addr().unwrap();
        // A listener with a full backlog drops further connection attempts.
        let mut backlog = Vec::new();
        while let Ok(Ok(stream)) = timeout(ATTEMPT_DELAY, TcpStream::connect(silent)).await {
            backlog.push(stream);
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let live = listener.local_addr().unwrap();
        let connected = timeout(ATTEMPT_DELAY * 40, connect_any([silent, live].into_iter())).await;
        assert_eq!(connected.unwrap().unwrap().peer_addr().unwrap(), live);
    }

    #[tokio::test]
    async fn connections_use_tcp_keepalive() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let stream = dial(&url.parse().unwrap()).await.unwrap();
        assert!(sockopt::socket_keepalive(&stream).unwrap());
        let probing =
            sockopt::tcp_keepintvl(&stream).unwrap() * sockopt::tcp_keepcnt(&stream).unwrap();
        let idle = sockopt::tcp_keepidle(&stream).unwrap();
        assert_eq!(idle + probing, Duration::from_secs(5));
    }
}
