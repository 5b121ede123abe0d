//! The client side of TLS.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::files::{
    FileLoader, certificates, from_disk, from_small_file, presented, presented_files, provider,
};
use crate::reload::Reloading;
use crate::sessions::{OpenSessions, Session};
use crate::verifier::{self, TrustFiles};
use crate::{Error, Identity, Issued, Revocable, Stream, unverified};

/// The files that configure a TLS client.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientFiles {
    /// The CA certificates for verifying servers. `None` uses the system trust store.
    pub ca: Option<PathBuf>,
    /// The revocation lists (CRLs) for server certificates.
    pub revoked: Option<PathBuf>,
    /// The client certificate and key for mutual TLS.
    pub identity: Option<Identity>,
    /// A secret file whose CA also verifies servers, and which issues the client certificate if `identity` is `None`.
    pub issued: Option<Issued>,
}

/// The label of a PEM section, and its contents in DER.
pub type PemSection = (&'static str, Vec<u8>);

impl ClientFiles {
    /// Reads the CA certificates, the client certificates and the key, for a [`ClientPem`] of another process.
    pub fn sections(&self) -> Result<[Vec<PemSection>; 3], Error> {
        let certs = |file: &Path| -> Result<Vec<PemSection>, Error> {
            let found = certificates(file, &from_small_file)?;
            Ok(found
                .iter()
                .map(|der| ("CERTIFICATE", der.to_vec()))
                .collect())
        };
        let ca = self
            .ca
            .as_deref()
            .map(certs)
            .transpose()?
            .unwrap_or_default();
        let Some(identity) = &self.identity else {
            return Ok([ca, Vec::new(), Vec::new()]);
        };
        let chain = certs(&identity.cert)?;
        let key = identity.private_key(&from_small_file)?;
        let label = match &key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        Ok([ca, chain, vec![(label, key.secret_der().to_vec())]])
    }

    /// Builds a configuration from the current files. An error names the invalid file.
    pub fn config(&self) -> Result<ClientConfig, Error> {
        Ok(Arc::unwrap_or_clone(self.config_from(&from_disk)?.config))
    }

    pub(crate) fn trust(&self) -> Option<TrustFiles<'_>> {
        TrustFiles::new(
            self.ca.as_deref(),
            self.revoked.as_deref(),
            self.issued.as_ref(),
        )
    }

    fn config_from(&self, load: FileLoader<'_>) -> Result<LoadedClientConfig, Error> {
        let verifier = self.trust().map(|trust| verifier::of_servers(trust, load));
        let verifier = verifier.transpose()?;
        let builder = match verifier.clone() {
            None => builder()?.with_root_certificates(system_roots()),
            Some(verifier) => builder()?
                .dangerous()
                .with_custom_certificate_verifier(verifier),
        };
        let mut config = match presented(self.identity.as_ref(), self.issued.as_ref(), load)? {
            None => builder.with_no_client_auth(),
            Some(certified) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
            }
        };
        // A resumed session skips verification, so it would accept a server certificate that has expired since.
        config.resumption = Resumption::disabled();
        Ok(LoadedClientConfig {
            config: Arc::new(config),
            verifier,
        })
    }
}

/// The client configuration built from the files.
#[derive(Clone)]
struct LoadedClientConfig {
    config: Arc<ClientConfig>,
    /// `None` unless files decide which servers are trusted.
    verifier: Option<Arc<dyn ServerCertVerifier>>,
}

/// The contents of the files that configure a TLS client. An empty field is unset.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientPem<'a> {
    /// The CA certificates for verifying servers. Without them, the system trust store applies.
    pub ca: &'a [u8],
    /// The client certificate for mutual TLS.
    pub certificate: &'a [u8],
    /// The private key of the client certificate.
    pub key: &'a [u8],
}

impl ClientPem<'_> {
    /// Builds a configuration. An error names the invalid field.
    pub fn config(&self) -> Result<ClientConfig, Error> {
        let names = [
            "the CA certificate",
            "the client certificate",
            "the client key",
        ];
        let [ca, cert, key] = names.map(Path::new);
        let has_identity = !self.certificate.is_empty() || !self.key.is_empty();
        let files = ClientFiles {
            ca: (!self.ca.is_empty()).then(|| ca.to_owned()),
            revoked: None,
            issued: None,
            identity: has_identity.then(|| Identity {
                cert: cert.to_owned(),
                key: key.to_owned(),
            }),
        };
        let loaded = files.config_from(&|name: &Path| {
            Ok(match name {
                _ if name == ca => self.ca.to_vec(),
                _ if name == cert => self.certificate.to_vec(),
                _ => self.key.to_vec(),
            })
        });
        Ok(Arc::unwrap_or_clone(loaded?.config))
    }
}

pub(crate) fn builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, Error> {
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions();
    builder.map_err(|why| Error::of("TLS".as_ref(), why))
}

/// Loads the system trust store. An unreadable CA or an empty store causes an error only when a certificate is
/// verified.
pub(crate) fn system_roots() -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
}

/// Returns a configuration that trusts no CA, for clients that use only plaintext endpoints.
pub fn config_without_roots() -> Result<ClientConfig, Error> {
    let nobody = RootCertStore::empty();
    Ok(builder()?
        .with_root_certificates(nobody)
        .with_no_client_auth())
}

/// Opens TLS connections.
pub struct Connector {
    config: Reloading<LoadedClientConfig>,
    sessions: OpenSessions,
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl Connector {
    /// Loads the files. An error names the invalid file. `protocols` lists the ALPN protocols to offer.
    pub fn open(files: ClientFiles, protocols: Vec<Vec<u8>>) -> Result<Connector, Error> {
        let mut paths = presented_files(files.identity.as_ref(), files.issued.as_ref());
        paths.extend(files.trust().into_iter().flat_map(TrustFiles::paths));
        paths.dedup();
        let issued = files.issued.clone();
        let make = move |load: FileLoader<'_>| {
            let mut loaded = files.config_from(load)?;
            Arc::make_mut(&mut loaded.config)
                .alpn_protocols
                .clone_from(&protocols);
            Ok(loaded)
        };
        Ok(Connector {
            config: Reloading::new(paths, Box::new(make))?.renewing(issued.as_ref()),
            sessions: OpenSessions::default(),
        })
    }

    /// Like [`open`](Self::open), with contents that never change.
    pub fn from_pem(pem: ClientPem<'_>, protocols: Vec<Vec<u8>>) -> Result<Connector, Error> {
        Connector::unchanging(pem.config()?, protocols)
    }

    /// Returns a connector that accepts any certificate. Its connections must not transfer a secret.
    pub fn unverified(protocols: Vec<Vec<u8>>) -> Result<Connector, Error> {
        Connector::unchanging(unverified::config()?, protocols)
    }

    fn unchanging(mut config: ClientConfig, protocols: Vec<Vec<u8>>) -> Result<Connector, Error> {
        config.alpn_protocols = protocols;
        let loaded = LoadedClientConfig {
            config: Arc::new(config),
            verifier: None,
        };
        Ok(Connector {
            config: Reloading::new(Vec::new(), Box::new(move |_| Ok(loaded.clone())))?,
            sessions: OpenSessions::default(),
        })
    }

    /// Connects to `authority` (`host:port`), over TLS if a connector is given and in plaintext otherwise.
    pub async fn dial(tls: Option<&Connector>, authority: &str) -> io::Result<Stream> {
        let stream = TcpStream::connect(authority).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = tls else {
            return Ok(Stream::Plain(stream));
        };
        let stream = tls.connect(authority, stream).await?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    /// Performs the handshake with the server at `authority` (`host:port`), whose certificate must be valid for that
    /// host.
    pub async fn connect<S>(&self, authority: &str, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let connector = TlsConnector::from(self.config.get().config.clone());
        connector.connect(server_name(authority)?, stream).await
    }

    /// Like [`connect`](Self::connect), for a connection that [`enforce_revocations`](Self::enforce_revocations) can close.
    pub async fn connect_revocable<S>(
        &self,
        authority: &str,
        stream: S,
    ) -> io::Result<Revocable<tokio_rustls::TlsStream<S>>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (_, version) = self.config.versioned();
        let stream = self.connect(authority, stream).await?.into();
        Ok(self
            .sessions
            .register(stream, Some(server_name(authority)?), version))
    }

    /// Closes each revocable connection whose certificate the files no longer trust. Never completes.
    pub async fn enforce_revocations(&self) {
        let verify = |loaded: &LoadedClientConfig, session: &Session| {
            let (Some(verifier), Some(name)) = (&loaded.verifier, &session.server_name) else {
                return Ok(());
            };
            verifier
                .verify_server_cert(
                    &session.leaf,
                    &session.intermediates,
                    name,
                    &[],
                    session.started_at,
                )
                .map(drop)
        };
        self.sessions.enforce(&self.config, verify).await;
    }
}

fn server_name(authority: &str) -> io::Result<ServerName<'static>> {
    let host = authority
        .rsplit_once(':')
        .map_or(authority, |(host, _)| host);
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|_| {
        io::Error::other(format!(
            "`{authority}` does not begin with a host name or an IP address"
        ))
    })
}
