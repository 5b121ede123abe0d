//! TLS: files, and who must show what.

use std::path::{Path, PathBuf};

use caucus_tls::{ClientFiles, Identity, ServerFiles, Version};
use serde::{Deserialize, Serialize};

/// TLS on both ports. Empty paths and lists: none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Tls {
    /// The certificate for clients.
    pub(crate) cert: PathBuf,
    /// Its key.
    pub(crate) key: PathBuf,
    /// The authorities of clients' certificates.
    pub(crate) client_ca: PathBuf,
    /// Names of clients.
    pub(crate) client_names: Vec<String>,
    /// Certificates of clients that were revoked.
    pub(crate) client_crl: PathBuf,
    /// The oldest version that clients may speak.
    pub(crate) version_min: TlsVersion,
    /// Whether nodes speak TLS with each other.
    pub(crate) peers: PeerTls,
    /// The certificate for other nodes.
    pub(crate) peer_cert: PathBuf,
    /// Its key.
    pub(crate) peer_key: PathBuf,
    /// The authorities of nodes' certificates.
    pub(crate) peer_ca: PathBuf,
    /// Names of nodes.
    pub(crate) peer_names: Vec<String>,
    /// Certificates of nodes that were revoked.
    pub(crate) peer_crl: PathBuf,
}

/// A version of TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TlsVersion {
    #[serde(rename = "1.2")]
    Tls12,
    #[serde(rename = "1.3")]
    Tls13,
}

/// Whether nodes speak TLS with each other. In this order a running cluster gets there, node by node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PeerTls {
    /// No.
    Off,
    /// It is taken, and not used.
    Accept,
    /// It is used, and what comes without it is taken.
    Use,
    /// There is nothing else.
    Only,
}

impl Tls {
    pub(super) fn validate(&self) -> Result<(), String> {
        let files = [
            ("tls.cert", &self.cert),
            ("tls.key", &self.key),
            ("tls.peer_cert", &self.peer_cert),
            ("tls.peer_key", &self.peer_key),
        ];
        let is_inline = |path: &Path| path.to_string_lossy().contains("-----BEGIN");
        if let Some((field, _)) = files.iter().find(|(_, path)| is_inline(path)) {
            return Err(format!(
                "{field}: the value is PEM data; save it to a file and give the file name"
            ));
        }
        let (has_cert, has_key) = (is_given(&self.cert), is_given(&self.key));
        if has_cert != has_key {
            return Err("tls.cert, tls.key: give both or neither".to_owned());
        }
        let wants = [
            (
                "tls.client_ca",
                "tls.cert",
                is_given(&self.client_ca),
                has_cert,
            ),
            (
                "tls.client_crl",
                "tls.client_ca",
                is_given(&self.client_crl),
                is_given(&self.client_ca),
            ),
            (
                "tls.client_names",
                "tls.client_ca",
                !self.client_names.is_empty(),
                is_given(&self.client_ca),
            ),
        ];
        if let Some((field, wanted, ..)) = wants.iter().find(|(_, _, has, may)| *has && !may) {
            return Err(format!("{field}: it means nothing without {wanted}"));
        }
        let peers = [&self.peer_cert, &self.peer_key, &self.peer_ca];
        match self.peers != PeerTls::Off && !peers.into_iter().all(|path| is_given(path)) {
            true => Err(
                "tls.peers: it needs tls.peer_cert, tls.peer_key and tls.peer_ca, as both sides show a certificate"
                    .to_owned(),
            ),
            false => Ok(()),
        }
    }

    /// Whether the client port speaks TLS.
    pub(crate) fn is_for_clients(&self) -> bool {
        is_given(&self.cert)
    }

    /// How the client port's URLs begin.
    pub(crate) fn scheme(&self) -> &'static str {
        match self.is_for_clients() {
            true => "https",
            false => "http",
        }
    }

    /// Those of the client port, if it speaks TLS.
    pub(crate) fn for_clients(&self) -> Option<ServerFiles> {
        self.is_for_clients().then(|| ServerFiles {
            identity: Identity {
                cert: self.cert.clone(),
                key: self.key.clone(),
            },
            client_ca: given(&self.client_ca),
            revoked: given(&self.client_crl),
            client_names: self.client_names.clone(),
            oldest: match self.version_min {
                TlsVersion::Tls12 => Version::Tls12,
                TlsVersion::Tls13 => Version::Tls13,
            },
            protocols: vec![b"h2".to_vec(), b"http/1.1".to_vec()],
        })
    }

    /// Those of the port for other nodes, and for dialing them, if there are any.
    pub(crate) fn for_peers(&self) -> Option<(ServerFiles, ClientFiles)> {
        let identity = Identity {
            cert: self.peer_cert.clone(),
            key: self.peer_key.clone(),
        };
        (self.peers != PeerTls::Off).then(|| {
            let server = ServerFiles {
                identity: identity.clone(),
                client_ca: given(&self.peer_ca),
                revoked: given(&self.peer_crl),
                client_names: self.peer_names.clone(),
                oldest: Version::Tls13,
                protocols: Vec::new(),
            };
            let client = ClientFiles {
                ca: given(&self.peer_ca),
                revoked: given(&self.peer_crl),
                identity: Some(identity),
            };
            (server, client)
        })
    }
}

fn is_given(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

fn given(path: &Path) -> Option<PathBuf> {
    is_given(path).then(|| path.to_owned())
}
