//! Opens TCP connections.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use caucus_tls::connect_any;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::Uri;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioIo;
use rustix::net::sockopt;
use tokio::net::{TcpStream, lookup_host};

/// With these TCP keepalive settings, an idle connection to a dead machine fails after 5 s. The settings serve streams, whose
/// heartbeats are rare, and waits behind a proxy that withholds them.
/// `TCP_USER_TIMEOUT` stays unset, because it would also end a connection to a live node that has stopped reading.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(2);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_PROBES: u32 = 3;

pub(crate) type HttpClient = Client<HttpsConnector<Dialer>, Full<Bytes>>;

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
fn host_of(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// Connects to the host of a URL.
async fn dial(url: &Uri) -> io::Result<TcpStream> {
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

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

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
