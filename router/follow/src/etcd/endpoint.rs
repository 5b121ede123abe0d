//! One client URL of etcd, with its HTTP/2 connection.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_tls::{ClientPem, Connector as TlsConnector, explain, root_cause};
use http::{HeaderValue, Request, Uri};
use http_body_util::Full;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::messages::MessageStream;
use super::shared::run_shared;
use crate::{SourceError, SourceOptions};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// By default, etcd closes a connection that pings within 5 s, or without an open stream.
const PING_AFTER: Duration = Duration::from_secs(6);
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// The time without any response after which an endpoint counts as frozen.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// The connection's window exceeds those of all long streams together, so a paused stream blocks no other request.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// The limits of a request outside gRPC.
const GET_TIMEOUT: Duration = Duration::from_secs(3);
const GET_BYTES_MAX: u64 = 8 << 20;

type RequestSender = SendRequest<Full<Bytes>>;

/// A failed call.
pub(super) struct RpcFailure {
    pub(super) status: Status,
    /// Whether the request has certainly not been executed, and another endpoint may serve it.
    pub(super) is_unsent: bool,
}

impl From<Status> for RpcFailure {
    fn from(status: Status) -> RpcFailure {
        RpcFailure {
            is_unsent: super::errors::needs_other_member(&status),
            status,
        }
    }
}

/// The TLS clients, which differ in the protocol that they negotiate.
struct TlsClients {
    grpc: TlsConnector,
    http: TlsConnector,
}

/// The outcome of an attempt to connect, and its end.
type ConnectOutcome = (Result<RequestSender, Status>, Instant);

/// A client URL of etcd. Clones share their connection.
#[derive(Clone)]
pub(super) struct EtcdEndpoint {
    /// The URL, as `scheme://host:port`.
    pub(super) url: String,
    tls: Option<Arc<TlsClients>>,
    connected: Arc<Mutex<Option<ConnectOutcome>>>,
    /// The time of the first request since the last response.
    silent_since: Arc<caucus_sync::Mutex<Option<Instant>>>,
}

impl EtcdEndpoint {
    /// Validates the URLs and the TLS settings.
    pub(super) fn all(options: &SourceOptions) -> Result<Vec<EtcdEndpoint>, SourceError> {
        let urls = options.endpoints.iter().map(|url| normalize(url));
        let urls: Vec<String> = urls
            .collect::<Result<_, _>>()
            .map_err(SourceError::Refused)?;
        let is_secure = |url: &String| url.starts_with("https://");
        let pem = ClientPem {
            ca: &options.ca,
            certificate: &options.certificate,
            key: &options.key,
        };
        let client = |protocol: &[u8]| {
            TlsConnector::from_pem(pem, vec![protocol.to_vec()])
                .map_err(|error| SourceError::Refused(error.to_string()))
        };
        let refused = |why: &str| Err(SourceError::Refused(why.to_owned()));
        let tls = if urls.is_empty() {
            return refused("no URL of etcd is specified; expected http://HOST:PORT");
        } else if pem != ClientPem::default() && !urls.iter().all(is_secure) {
            return refused(
                "certificates are specified, so each URL of etcd must begin with https://",
            );
        } else if urls.iter().any(is_secure) {
            let (grpc, http) = (client(b"h2")?, client(b"http/1.1")?);
            Some(Arc::new(TlsClients { grpc, http }))
        } else {
            None
        };
        let endpoint = |url: String| EtcdEndpoint {
            tls: tls.clone().filter(|_| is_secure(&url)),
            url,
            connected: Arc::default(),
            silent_since: Arc::default(),
        };
        Ok(urls.into_iter().map(endpoint).collect())
    }

    /// Starts a call with a single framed request, and waits for the response headers.
    pub(super) async fn open(
        &self,
        path: &str,
        body: Bytes,
        token: Option<HeaderValue>,
    ) -> Result<MessageStream, RpcFailure> {
        let mut request = Request::post(format!("{}{path}", self.url))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            // A Caucus cluster then fails instead of omitting its protected znodes. etcd ignores the header.
            .header(caucus_api::znode::COMPLETE_HEADER, "true")
            // A member without a leader rejects such a call, and ends such a stream.
            .header("hasleader", "true");
        if let Some(token) = token {
            request = request.header("token", token);
        }
        let request = request.body(Full::new(body));
        let request = request.map_err(|error| Status::internal(error.to_string()))?;
        self.silence().get_or_insert_with(Instant::now);
        let mut sender = self.sender().await.map_err(|status| RpcFailure {
            status,
            is_unsent: true,
        })?;
        let response = sender.try_send_request(request).await;
        let response = response.map_err(|error| RpcFailure {
            status: self.failure(error.error()),
            is_unsent: error.message().is_some(),
        })?;
        *self.silence() = None;
        Ok(MessageStream::new(response, &self.url)?)
    }

    /// Whether the endpoint has stopped responding. This also covers callers that give up before any timeout.
    pub(super) fn is_silent(&self) -> bool {
        self.silence()
            .is_some_and(|since| since.elapsed() > SILENCE_MAX)
    }

    /// Discards the evidence of [`is_silent`](Self::is_silent), before the endpoint gets another chance.
    pub(super) fn reset(&self) {
        *self.silence() = None;
    }

    fn silence(&self) -> std::sync::MutexGuard<'_, Option<Instant>> {
        self.silent_since.lock().expect("the mutex is not poisoned")
    }

    /// Returns the open connection, or connects. Concurrent callers share one attempt.
    async fn sender(&self) -> Result<RequestSender, Status> {
        let began = Instant::now();
        let mut connected = self.connected.clone().lock_owned().await;
        match &*connected {
            Some((Ok(sender), _)) if !sender.is_closed() => return Ok(sender.clone()),
            Some((Err(status), ended)) if *ended > began => return Err(status.clone()),
            _ => {}
        }
        let endpoint = self.clone();
        let attempt = async move {
            let outcome = timeout(CONNECT_TIMEOUT, endpoint.connect()).await;
            let outcome = outcome.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let outcome = outcome.map_err(|error| endpoint.failure(&error));
            *connected = Some((outcome.clone(), Instant::now()));
            outcome
        };
        run_shared(attempt).await?
    }

    async fn connect(&self) -> io::Result<RequestSender> {
        let tls = self.tls.as_ref().map(|tls| &tls.grpc);
        let stream = TlsConnector::dial(tls, self.address()).await?;
        let handshake = Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_TIMEOUT)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .clone();
        let (sender, connection) = handshake
            .handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        // The task ends with the connection, or after its last sender and stream. The requests report its errors.
        tokio::spawn(connection);
        Ok(sender)
    }

    fn address(&self) -> &str {
        self.url
            .split_once("://")
            .map_or("", |(_, address)| address)
    }

    fn failure(&self, error: &(dyn Error + 'static)) -> Status {
        let (url, why) = (&self.url, root_cause(error));
        match explain(error) {
            Some(_) => Status::failed_precondition(format!("TLS with {url} has failed: {why}")),
            None => Status::unavailable(format!(
                "{url}: {why}; check that etcd serves clients at this URL, with this scheme"
            )),
        }
    }

    /// Returns the header and the body of a page. A response to HTTP/1.0 ends with its connection, and has no chunks.
    pub(super) async fn get(&self, path: &str) -> Result<(String, String), String> {
        let exchange = async {
            let (tls, address) = (self.tls.as_ref().map(|tls| &tls.http), self.address());
            let mut stream = TlsConnector::dial(tls, address).await?;
            let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            stream.flush().await?;
            let mut response = Vec::new();
            stream
                .take(GET_BYTES_MAX)
                .read_to_end(&mut response)
                .await?;
            Ok::<_, io::Error>(response)
        };
        let response = timeout(GET_TIMEOUT, exchange).await;
        let response = response.map_err(|_| "the request timed out".to_owned())?;
        let response = response.map_err(|error| root_cause(&error))?;
        let text = String::from_utf8_lossy(&response);
        let parts = text.split_once("\r\n\r\n");
        let (head, body) = parts.ok_or_else(|| "the response is not HTTP".to_owned())?;
        Ok((head.to_owned(), body.to_owned()))
    }
}

/// Returns a client URL as `scheme://host:port`.
pub(super) fn normalize(url: &str) -> Result<String, String> {
    if url.contains('@') {
        return Err("credentials in a URL are not supported; use --from-user".to_owned());
    }
    let invalid =
        || format!("{url:?} is not a URL of etcd; expected http://HOST:PORT or https://HOST:PORT");
    let uri: Uri = url.parse().map_err(|_| invalid())?;
    let (scheme, default_port) = match uri.scheme_str() {
        Some("http") => ("http", 80),
        Some("https") => ("https", 443),
        _ => return Err(invalid()),
    };
    let host = uri.host().unwrap_or_default();
    let has_port = uri.authority().is_some_and(|it| it.as_str() != host);
    let port = match uri.port_u16() {
        None if !has_port => default_port,
        port => port.unwrap_or(0),
    };
    if host.is_empty() || port == 0 || uri.path() != "/" || uri.query().is_some() {
        return Err(invalid());
    }
    Ok(format!("{scheme}://{}:{port}", host.to_ascii_lowercase()))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn refusal(urls: &[&str], ca: &'static str) -> String {
        let options = SourceOptions {
            endpoints: urls.iter().map(|url| (*url).to_owned()).collect(),
            ca: ca.into(),
            ..SourceOptions::default()
        };
        match EtcdEndpoint::all(&options) {
            Err(SourceError::Refused(why)) => why,
            _ => panic!("{urls:?} must be refused"),
        }
    }

    #[tokio::test]
    async fn a_cancelled_caller_leaves_its_connection_attempt_running() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let options = SourceOptions {
            endpoints: vec![format!("http://{}", listener.local_addr().unwrap())],
            ..SourceOptions::default()
        };
        let endpoint = EtcdEndpoint::all(&options).unwrap().remove(0);
        assert!(endpoint.sender().now_or_never().is_none());
        assert!(endpoint.connected.lock().await.is_some());
    }

    #[test]
    fn urls_are_normalized() {
        assert_eq!(
            normalize("http://LocalHost:2379/").unwrap(),
            "http://localhost:2379"
        );
        assert_eq!(normalize("https://[::1]").unwrap(), "https://[::1]:443");
    }

    #[test]
    fn invalid_urls_are_refused_with_the_expected_form() {
        let invalid = [
            "",
            "a:1",
            "unix://a",
            "http://",
            "http://a:99999",
            "http://a:0",
            "http://a/v3",
            "http://a b",
        ];
        for url in invalid {
            assert!(refusal(&[url], "").contains("http://HOST:PORT"), "{url}");
        }
        assert!(refusal(&[], "").contains("no URL"));
        assert!(!refusal(&["http://root:secret@a:1"], "").contains("secret"));
    }

    #[test]
    fn unusable_certificates_are_refused() {
        assert!(
            refusal(&["https://a:1"], "text").contains("the CA certificate: no certificate found")
        );
        assert!(refusal(&["http://a:1"], "text").contains("https://"));
    }
}
