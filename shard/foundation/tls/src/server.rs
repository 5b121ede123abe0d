//! The server side of TLS.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsStream};

use crate::files::{FileLoader, presented, presented_files, provider};
use crate::reload::Reloading;
use crate::sessions::{OpenSessions, Session};
use crate::verifier::{self, TrustFiles};
use crate::{Error, Identity, Issued, LogBudget, Revocable, SecretStatus, certificate, root_cause};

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
    /// The server certificate and key, which take precedence over `issued`.
    pub identity: Option<Identity>,
    /// A secret file that issues the server certificate, and whose CA also verifies clients.
    pub issued: Option<Issued>,
    /// Whether the clients are nodes, whose certificates are also valid for a server.
    pub is_for_peers: bool,
    /// The CA certificates for verifying clients (mutual TLS). With `None`, only nodes need a certificate.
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
    verifier: Arc<dyn ClientCertVerifier>,
    /// The expiry time of the certificate in Unix seconds.
    expires_at: i64,
    secret: Option<SecretStatus>,
}

impl ServerFiles {
    fn trust(&self) -> Option<TrustFiles<'_>> {
        TrustFiles::new(
            self.client_ca.as_deref(),
            self.revoked.as_deref(),
            self.issued.as_ref(),
        )
    }

    fn presented(&self, load: FileLoader<'_>) -> Result<LoadedServerConfig, Error> {
        let versions: &[_] = match self.oldest {
            Version::Tls12 => &[&TLS13, &TLS12],
            Version::Tls13 => &[&TLS13],
        };
        let cert = self
            .identity
            .as_ref()
            .map_or(Path::new("TLS"), |own| &own.cert);
        let verifier = match self.trust() {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(trust) => verifier::of_clients(trust, load)?,
        };
        let builder = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(versions)
            .map_err(|why| Error::of(cert, why))?
            .with_client_cert_verifier(verifier.clone());
        let certified = presented(self.identity.as_ref(), self.issued.as_ref(), load)?;
        let certified =
            certified.ok_or_else(|| Error::of(cert, "the server has no certificate"))?;
        let expires_at = certificate::expires_at(&certified.cert[0]);
        let expires_at =
            expires_at.map_err(|_| Error::of(cert, "the certificate is not valid X.509"))?;
        let certified = SingleCertAndKey::from(certified);
        let mut config = builder.with_cert_resolver(Arc::new(certified));
        config.alpn_protocols.clone_from(&self.protocols);
        if self.trust().is_some() {
            // A resumed session skips verification, so it would accept a client certificate that has expired since.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        Ok(LoadedServerConfig {
            config: Arc::new(config),
            verifier,
            expires_at,
            secret: self
                .issued
                .as_ref()
                .map(|issued| issued.status(load))
                .transpose()?,
        })
    }
}

/// Accepts TLS connections.
pub struct Acceptor {
    presented: Reloading<LoadedServerConfig>,
    refusals: LogBudget,
    client_names: Vec<String>,
    is_for_peers: bool,
    sessions: OpenSessions,
}

impl std::fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Acceptor").finish_non_exhaustive()
    }
}

impl Acceptor {
    /// Loads the files. An error names the invalid file.
    pub fn open(files: ServerFiles) -> Result<Acceptor, Error> {
        let mut paths = presented_files(files.identity.as_ref(), files.issued.as_ref());
        paths.extend(files.trust().into_iter().flat_map(TrustFiles::paths));
        paths.dedup();
        let issued = files.issued.clone();
        Ok(Acceptor {
            client_names: files.client_names.clone(),
            is_for_peers: files.is_for_peers,
            refusals: LogBudget::default(),
            sessions: OpenSessions::default(),
            presented: Reloading::new(paths, Box::new(move |load| files.presented(load)))?
                .renewing(issued.as_ref()),
        })
    }

    /// Closes each accepted connection whose certificate the files no longer trust. Never completes.
    pub async fn enforce_revocations(&self) {
        let verify = |loaded: &LoadedServerConfig, session: &Session| {
            let verifier = &loaded.verifier;
            verifier
                .verify_client_cert(&session.leaf, &session.intermediates, session.started_at)
                .map(drop)
        };
        self.sessions.enforce(&self.presented, verify).await;
    }

    /// Returns the expiry time of the current certificate in Unix seconds.
    pub fn expires_at(&self) -> i64 {
        self.presented.get().expires_at
    }

    /// Describes the secret file that is in use, if there is one.
    pub fn secret(&self) -> Option<SecretStatus> {
        self.presented.get().secret.clone()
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
    pub async fn accept<S>(&self, stream: S) -> io::Result<Revocable<TlsStream<S>>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (loaded, version) = self.presented.versioned();
        let stream = TlsAcceptor::from(loaded.config.clone())
            .accept(stream)
            .await?;
        let leaf = stream
            .get_ref()
            .1
            .peer_certificates()
            .and_then(<[_]>::first);
        certificate::check(&self.client_names, leaf)?;
        if self.is_for_peers {
            certificate::check_server_usage(leaf)?;
        }
        Ok(self.sessions.register(stream.into(), None, version))
    }
}
