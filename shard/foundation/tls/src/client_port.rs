//! Accepts plaintext or TLS connections on the client port.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use crate::certificate::common_name;
use crate::{Acceptor, Revocable};

/// The first byte of a TLS handshake record. No request of HTTP or ZooKeeper begins with it.
const HANDSHAKE: u8 = 0x16;
/// The complete response to a plaintext HTTP request on a TLS port, after which the connection is closed.
const TLS_REQUIRED_RESPONSE: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\ncontent-length: 41\r\n\
    connection: close\r\n\r\nthis port speaks TLS: use an https:// URL";

/// Whether the client at an address may use plaintext on a TLS port.
type PlaintextRule = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// Accepts client connections, either in plaintext or over TLS. The default accepts only plaintext.
#[derive(Clone, Default)]
pub struct ClientAcceptor {
    tls: Option<Arc<Acceptor>>,
    plaintext: Option<PlaintextRule>,
}

impl std::fmt::Debug for ClientAcceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientAcceptor").finish_non_exhaustive()
    }
}

impl ClientAcceptor {
    /// Creates an acceptor that allows only TLS.
    pub fn tls(acceptor: Acceptor) -> ClientAcceptor {
        ClientAcceptor {
            tls: Some(Arc::new(acceptor)),
            plaintext: None,
        }
    }

    /// Also allows plaintext from the addresses for which `rule` is true.
    #[must_use]
    pub fn allow_plaintext(
        mut self,
        rule: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
    ) -> ClientAcceptor {
        self.plaintext = Some(Arc::new(rule));
        self
    }

    /// Returns the TLS acceptor, if TLS is enabled.
    pub fn acceptor(&self) -> Option<&Arc<Acceptor>> {
        self.tls.as_ref()
    }

    /// Accepts a connection, and logs the reason if its handshake fails. The caller must apply a timeout.
    pub async fn enter(&self, stream: TcpStream) -> io::Result<Stream> {
        let Some(acceptor) = &self.tls else {
            return Ok(Stream::Plain(stream));
        };
        let from = stream.peer_addr().ok();
        let port = stream.local_addr().ok().map(|address| address.port());
        let accepted = self.handshake(acceptor, stream).await;
        accepted.inspect_err(|error| acceptor.log_refusal("client", from, port, error))
    }

    async fn handshake(&self, acceptor: &Acceptor, mut stream: TcpStream) -> io::Result<Stream> {
        let mut first = [0];
        if stream.peek(&mut first).await? > 0 && first[0] != HANDSHAKE {
            let from = stream.peer_addr()?.ip().to_canonical();
            if self.plaintext.as_ref().is_some_and(|rule| rule(from)) {
                return Ok(Stream::Plain(stream));
            }
            stream.write_all(TLS_REQUIRED_RESPONSE).await?;
            stream.shutdown().await?;
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the client sent plaintext to a TLS port",
            ));
        }
        let stream = acceptor.accept(stream).await?;
        Ok(Stream::Tls(Box::new(stream)))
    }
}

/// A connection between a client and a node.
#[derive(Debug)]
pub enum Stream {
    /// A plaintext connection.
    Plain(TcpStream),
    /// A TLS connection.
    Tls(Box<Revocable<TlsStream<TcpStream>>>),
}

impl Stream {
    /// Returns whether the connection is encrypted.
    pub fn is_encrypted(&self) -> bool {
        matches!(self, Stream::Tls(_))
    }

    /// Returns the common name of the client certificate, or `None` unless mutual TLS is configured.
    pub fn certified_name(&self) -> Option<String> {
        common_name(self.client_certificate()?)
    }

    /// Returns the subject of the client certificate in the form of RFC 2253, or `None` unless mutual TLS is configured.
    pub fn certified_subject(&self) -> Option<String> {
        crate::subject::rfc2253(self.client_certificate()?)
    }

    fn client_certificate(&self) -> Option<&rustls::pki_types::CertificateDer<'static>> {
        let Stream::Tls(stream) = self else {
            return None;
        };
        let (_, session) = stream.get_ref();
        session.peer_certificates()?.first()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_read(context, into),
            Stream::Tls(stream) => Pin::new(stream).poll_read(context, into),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(context),
            Stream::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
