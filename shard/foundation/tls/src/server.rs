//! The server side of TLS.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::files::{FileLoader, provider};
use crate::reload::Reloading;
use crate::{Error, Identity, LogBudget, certificate, root_cause, verifier};

/// A TLS protocol version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// The files and settings that configure a TLS server.
#[derive(Debug, Clone)]
pub struct ServerFiles {
    /// The server certificate and key.
    pub identity: Identity,
    /// The CA certificates for verifying clients (mutual TLS). With `None`, clients need no certificate.
    pub client_ca: Option<PathBuf>,
    /// The revocation lists (CRLs) for client certificates.
    pub revoked: Option<PathBuf>,
    /// The allowed names, one of which a client certificate must have. An empty list allows any name.
    pub client_names: Vec<String>,
    /// The minimum TLS version.
    pub oldest: Version,
    /// The ALPN protocols to offer, in order of preference.
    pub protocols: Vec<Vec<u8>>,
}

/// The server configuration built from the files.
struct LoadedServerConfig {
    config: Arc<ServerConfig>,
    /// The expiry time of the certificate in Unix seconds.
    expires_at: i64,
}

impl ServerFiles {
    fn presented(&self, load: FileLoader<'_>) -> Result<LoadedServerConfig, Error> {
        let versions: &[_] = match self.oldest {
            Version::Tls12 => &[&TLS13, &TLS12],
            Version::Tls13 => &[&TLS13],
        };
        let cert = &self.identity.cert;
        let builder = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(versions)
            .map_err(|why| Error::of(cert, why))?;
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(ca) => {
                let verifier = verifier::of_clients(ca, self.revoked.as_deref(), load)?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let certified = self.identity.read(load)?;
        let expires_at = certificate::expires_at(&certified.cert[0]);
        let expires_at =
            expires_at.map_err(|_| Error::of(cert, "the certificate is not valid X.509"))?;
        let certified = SingleCertAndKey::from(certified);
        let mut config = builder.with_cert_resolver(Arc::new(certified));
        config.alpn_protocols.clone_from(&self.protocols);
        if self.client_ca.is_some() {
            // A resumed session skips verification, so it would accept a client certificate that has expired since.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        Ok(LoadedServerConfig {
            config: Arc::new(config),
            expires_at,
        })
    }
}

/// Accepts TLS connections.
pub struct Acceptor {
    presented: Reloading<LoadedServerConfig>,
    refusals: LogBudget,
    client_names: Vec<String>,
}

impl std::fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Acceptor").finish_non_exhaustive()
    }
}

impl Acceptor {
    /// Loads the files. An error names the invalid file.
    pub fn open(files: ServerFiles) -> Result<Acceptor, Error> {
        let identity = files.identity.clone();
        let all = [
            Some(identity.cert),
            Some(identity.key),
            files.client_ca.clone(),
            files.revoked.clone(),
        ];
        Ok(Acceptor {
            client_names: files.client_names.clone(),
            refusals: LogBudget::default(),
            presented: Reloading::new(
                all.into_iter().flatten().collect(),
                Box::new(move |load| files.presented(load)),
            )?,
        })
    }

    /// Returns the expiry time of the current certificate in Unix seconds.
    pub fn expires_at(&self) -> i64 {
        self.presented.get().expires_at
    }

    /// Logs why a handshake failed, at a limited rate. `remote` is "client" or "peer". A connection that merely closes, as a TCP
    /// probe does, is not logged.
    pub fn log_refusal(
        &self,
        remote: &str,
        from: Option<SocketAddr>,
        port: Option<u16>,
        error: &io::Error,
    ) {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected, UnexpectedEof};
        if matches!(
            error.kind(),
            BrokenPipe | ConnectionReset | NotConnected | UnexpectedEof
        ) {
            return;
        }
        let reason = root_cause(error);
        if let Some(suppressed) = self.refusals.admit(from, &reason) {
            let from = from.map(tracing::field::display);
            tracing::warn!(
                from,
                port,
                reason,
                suppressed,
                "{remote} refused: TLS handshake failed"
            );
        }
    }

    /// Performs the handshake with a client. Errors are meant for the log; the client receives only a TLS alert, where
    /// one applies.
    pub async fn accept<S>(&self, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let acceptor: TlsAcceptor = self.presented.get().config.clone().into();
        let stream = acceptor.accept(stream).await?;
        let presented = stream.get_ref().1.peer_certificates();
        certificate::check(&self.client_names, presented.and_then(<[_]>::first))?;
        Ok(stream)
    }
}
