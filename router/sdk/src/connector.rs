//! Selects TLS or plaintext for each new connection.

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use bytes::Bytes;
use caucus_tls::config_without_roots;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::Uri;
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tower::Service;

use crate::address::Address;
use crate::dial::{Dialer, dial, host_of};

pub(crate) type HttpClient = Client<SchemeConnector, Full<Bytes>>;
pub(crate) type TlsConfigSource<'a> = &'a dyn Fn() -> Result<ClientConfig, caucus_tls::Error>;
type BoxError = Box<dyn Error + Send + Sync>;

/// The connector of the HTTP client.
#[derive(Debug, Clone)]
pub(crate) struct SchemeConnector {
    tls: Arc<ClientConfig>,
    optional_tls: Arc<[OptionalTls]>,
    warnings: Arc<Mutex<Warnings>>,
}

/// An endpoint that was given without a scheme, and may therefore fall back to plaintext.
#[derive(Debug)]
struct OptionalTls {
    url: Uri,
    /// An endpoint that has completed a handshake never falls back.
    has_used_tls: AtomicBool,
    has_warned: AtomicBool,
}

#[derive(Debug, Default)]
struct Warnings {
    handler: Option<fn(&str)>,
    /// The warnings from before the handler was set.
    pending: Vec<String>,
}

impl SchemeConnector {
    pub(crate) fn new(
        addresses: &[Address],
        tls_config: TlsConfigSource<'_>,
    ) -> Result<SchemeConnector, caucus_tls::Error> {
        let is_required = |it: &Address| it.base.starts_with("https:") && !it.is_tls_optional;
        let mut warnings = Vec::from_iter(addresses.iter().filter_map(|it| it.warning.clone()));
        // Loading the system's trusted CAs is slow, so skip it without `https:` endpoints.
        let config = match addresses.iter().any(|it| it.base.starts_with("https:")) {
            true => tls_config(),
            false => config_without_roots(),
        };
        let config = match config {
            // A plaintext endpoint needs no TLS files.
            Err(error) if !addresses.iter().any(is_required) => {
                warnings.push(format!("{error}; TLS connections will fail"));
                config_without_roots()?
            }
            config => config?,
        };
        let is_optional = |address: &&Address| {
            let mut duplicates = addresses.iter().filter(|it| it.base == address.base);
            duplicates.all(|it| it.is_tls_optional)
        };
        let optional_tls = addresses.iter().filter(is_optional).filter_map(|it| {
            Some(OptionalTls {
                url: it.base.parse().ok()?,
                has_used_tls: AtomicBool::new(false),
                has_warned: AtomicBool::new(false),
            })
        });
        let connector = SchemeConnector {
            tls: Arc::new(config),
            optional_tls: optional_tls.collect(),
            warnings: Arc::default(),
        };
        for warning in warnings {
            connector.warn(warning);
        }
        Ok(connector)
    }

    /// Sets the function that receives the warnings, including the earlier ones.
    pub(crate) fn on_warning(&self, handler: fn(&str)) {
        let mut warnings = self.warnings.lock().expect("the mutex is not poisoned");
        warnings.handler = Some(handler);
        warnings.pending.drain(..).for_each(|it| handler(&it));
    }

    fn warn(&self, warning: String) {
        tracing::warn!("{warning}");
        let mut warnings = self.warnings.lock().expect("the mutex is not poisoned");
        match warnings.handler {
            Some(handler) => handler(&warning),
            None => warnings.pending.push(warning),
        }
    }

    fn optional_tls(&self, url: &Uri) -> Option<&OptionalTls> {
        let mut endpoints = self.optional_tls.iter();
        endpoints
            .find(|it| it.url.scheme() == url.scheme() && it.url.authority() == url.authority())
    }

    /// Whether an endpoint may use plaintext, and responds to a TLS handshake with HTTP. The first fallback warns.
    pub(crate) async fn falls_back(&self, url: &Uri) -> bool {
        let endpoint = self.optional_tls(url);
        let Some(endpoint) = endpoint.filter(|it| !it.has_used_tls.load(Ordering::Relaxed)) else {
            return false;
        };
        let response = self.handshake_response(url).await;
        let is_plaintext = response.is_ok_and(|start| start == *b"HTTP/");
        if is_plaintext && !endpoint.has_warned.swap(true, Ordering::Relaxed) {
            let authority = url.authority().map_or("", |it| it.as_str());
            self.warn(format!(
                "{authority} does not use TLS, so the connection is not encrypted despite the TLS options; \
                 write https://{authority} to require TLS, or http://{authority} to accept plaintext"
            ));
        }
        is_plaintext
    }

    /// Returns the first bytes of the response to a ClientHello, which the error of a handshake does not contain.
    async fn handshake_response(&self, url: &Uri) -> Result<[u8; 5], BoxError> {
        let name = ServerName::try_from(host_of(url).to_owned())?;
        let (mut hello, mut start) = (Vec::new(), [0; 5]);
        ClientConnection::new(self.tls.clone(), name)?.write_tls(&mut hello)?;
        let mut stream = dial(url).await?;
        stream.write_all(&hello).await?;
        stream.read_exact(&mut start).await?;
        Ok(start)
    }

    async fn connect(self, url: Uri) -> Result<MaybeHttpsStream<TokioIo<TcpStream>>, BoxError> {
        let mut connector = HttpsConnector::from((Dialer, self.tls.clone()));
        let error = match connector.call(url.clone()).await {
            Ok(stream) => {
                if let Some(endpoint) = self.optional_tls(&url) {
                    endpoint.has_used_tls.store(true, Ordering::Relaxed);
                }
                return Ok(stream);
            }
            Err(error) => error,
        };
        match self.falls_back(&url).await {
            true => Ok(MaybeHttpsStream::Http(TokioIo::new(dial(&url).await?))),
            false => Err(error),
        }
    }
}

impl Service<Uri> for SchemeConnector {
    type Response = MaybeHttpsStream<TokioIo<TcpStream>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().connect(url))
    }
}
