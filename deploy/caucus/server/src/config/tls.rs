//! The TLS settings: certificate files and mutual TLS.

use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use caucus_tls::{CertificateHolder, ClientFiles, Identity, Issued, ServerFiles, Version};
use serde::{Deserialize, Serialize};

use super::Config;

/// The TLS settings of both ports. An empty path or list means that the setting is unset.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Tls {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) client_ca: PathBuf,
    pub(crate) client_names: Vec<String>,
    pub(crate) client_crl: PathBuf,
    pub(crate) version_min: TlsVersion,
    pub(crate) peers: PeerTls,
    pub(crate) peer_cert: PathBuf,
    pub(crate) peer_key: PathBuf,
    pub(crate) peer_ca: PathBuf,
    pub(crate) peer_names: Vec<String>,
    pub(crate) peer_crl: PathBuf,
}

/// A TLS version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TlsVersion {
    #[serde(rename = "1.2")]
    Tls12,
    #[serde(rename = "1.3")]
    Tls13,
}

/// The TLS mode between nodes. A running cluster enables TLS by passing through the modes in this order, with a rolling
/// restart for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PeerTls {
    /// TLS is disabled.
    Off,
    /// Inbound connections may use TLS; outbound connections are plaintext.
    Accept,
    /// Outbound connections use TLS; inbound plaintext is still accepted.
    Use,
    /// All connections require TLS.
    Only,
}

impl Tls {
    /// Returns the settings that name a file.
    fn files(&self) -> [(&'static str, &PathBuf); 8] {
        [
            ("tls.cert", &self.cert),
            ("tls.key", &self.key),
            ("tls.peer_cert", &self.peer_cert),
            ("tls.peer_key", &self.peer_key),
            ("tls.client_ca", &self.client_ca),
            ("tls.client_crl", &self.client_crl),
            ("tls.peer_ca", &self.peer_ca),
            ("tls.peer_crl", &self.peer_crl),
        ]
    }

    /// Returns the settings that name a pipe.
    pub(crate) fn pipes(&self) -> Vec<&'static str> {
        let pipes = self.files().into_iter().filter(|it| is_pipe(it.1));
        pipes.map(|it| it.0).collect()
    }

    pub(super) fn validate(&self, has_secret: bool) -> Result<(), String> {
        let [files @ .., _client_ca, _client_crl, _peer_ca, _peer_crl] = self.files();
        let is_inline = |path: &Path| path.to_string_lossy().contains("-----BEGIN");
        if let Some((field, _)) = files.iter().find(|(_, path)| is_inline(path)) {
            return Err(format!(
                "{field}: the value is PEM data; save it to a file and specify the file name"
            ));
        }
        let (has_cert, has_key) = (is_given(&self.cert), is_given(&self.key));
        if has_cert != has_key {
            return Err("tls.cert, tls.key: set both or neither".to_owned());
        }
        let has_ca = is_given(&self.client_ca);
        if has_ca && !has_cert && !has_secret {
            return Err("tls.client_ca: requires tls.cert".to_owned());
        }
        if is_given(&self.client_crl) && !has_ca && !has_secret {
            return Err("tls.client_crl: requires tls.client_ca".to_owned());
        }
        if !self.client_names.is_empty() && !has_ca {
            return Err("tls.client_names: requires tls.client_ca".to_owned());
        }
        let peers = [&self.peer_cert, &self.peer_key, &self.peer_ca].map(|path| is_given(path));
        // The secret file has a certificate and a CA, and a further CA lets it replace the operator's certificates gradually.
        let is_complete = peers == [true; 3] || has_secret && peers[..2] == [false; 2];
        if self.peers != PeerTls::Off && !is_complete {
            return Err(
                "tls.peers: requires tls.peer_cert, tls.peer_key and tls.peer_ca, because nodes use mutual TLS"
                    .to_owned(),
            );
        }
        Ok(())
    }
}

impl Config {
    /// Whether the client port uses TLS.
    pub(crate) fn has_client_tls(&self) -> bool {
        is_given(&self.tls.cert) || self.security.secret().is_some()
    }

    /// Returns the URL scheme of the client port.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.has_client_tls() {
            "https"
        } else {
            "http"
        }
    }

    fn issued(&self, holder: fn(Vec<String>) -> CertificateHolder) -> Option<Issued> {
        Some(Issued {
            secret: self.security.secret()?,
            holder: holder(self.hosts()),
        })
    }

    /// Returns the TLS files of the client port, if it uses TLS.
    pub(crate) fn client_tls(&self) -> Option<ServerFiles> {
        let tls = &self.tls;
        self.has_client_tls().then(|| ServerFiles {
            identity: identity(&tls.cert, &tls.key),
            issued: self.issued(CertificateHolder::Server),
            is_for_peers: false,
            client_ca: given(&tls.client_ca),
            revoked: given(&tls.client_crl),
            client_names: tls.client_names.clone(),
            oldest: match tls.version_min {
                TlsVersion::Tls12 => Version::Tls12,
                TlsVersion::Tls13 => Version::Tls13,
            },
            protocols: vec![b"h2".to_vec(), b"http/1.1".to_vec()],
        })
    }

    /// Returns the TLS files for accepting and for dialing peer connections, unless peer TLS is off.
    pub(crate) fn peer_tls(&self) -> Option<(ServerFiles, ClientFiles)> {
        let tls = &self.tls;
        (tls.peers != PeerTls::Off).then(|| {
            let client = ClientFiles {
                ca: given(&tls.peer_ca),
                revoked: given(&tls.peer_crl),
                identity: identity(&tls.peer_cert, &tls.peer_key),
                issued: self.issued(CertificateHolder::Peer),
            };
            let server = ServerFiles {
                identity: client.identity.clone(),
                issued: client.issued.clone(),
                is_for_peers: true,
                client_ca: client.ca.clone(),
                revoked: client.revoked.clone(),
                client_names: tls.peer_names.clone(),
                oldest: Version::Tls13,
                protocols: Vec::new(),
            };
            (server, client)
        })
    }
}

fn identity(cert: &Path, key: &Path) -> Option<Identity> {
    Some(Identity {
        cert: given(cert)?,
        key: key.to_owned(),
    })
}

/// Whether a file can be read only once.
pub(crate) fn is_pipe(path: &Path) -> bool {
    path.metadata().is_ok_and(|it| it.file_type().is_fifo())
}

fn is_given(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

pub(super) fn given(path: &Path) -> Option<PathBuf> {
    is_given(path).then(|| path.to_owned())
}
