//! The secret file of a cluster: its initial nodes, and the CAs that issue all of its certificates.
//!
//! One CA serves the client port and another the peer port, so that no application can act as a node. A certificate has only the
//! usages of its holder, so that no application can act as a server either.

mod authority;

use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};

use self::authority::Authority;
use crate::Error;
use crate::files::{FileLoader, from_small_file, provider};

/// The file's format, which a release that changes the fields must raise.
const FORMAT: u32 = 1;
const HEADER: &str = "\
# The secret of a Caucus cluster. Its holder can administer the cluster and add nodes, so keep it private.
# Every node needs an identical copy.
";
/// The user name in the certificate of [`CertificateHolder::Root`].
const ROOT: &str = "root";
/// The validity of a certificate that is kept in memory.
const ISSUED_VALIDITY: Duration = Duration::from_hours(90 * 24);
/// The age at which such a certificate is replaced. A short time soon corrects a certificate from a wrong clock.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_mins(10);

/// The contents of a secret file.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Secret {
    format: u32,
    /// The time in RFC 3339 until which the initial nodes may create the cluster. Empty: they may not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub create_before: String,
    /// The initial nodes, in the order of their IDs. Empty if the cluster is older than its secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<InitialNode>,
    client_ca: Authority,
    peer_ca: Authority,
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

/// The advertised addresses of an initial node, as `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InitialNode {
    /// The address for clients.
    pub client: String,
    /// The address for other nodes.
    pub peer: String,
}

/// The properties of a loaded secret file that anybody may know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretStatus {
    /// See [`Secret::fingerprint`].
    pub fingerprint: String,
    /// See [`Secret::is_rotating`].
    pub is_rotating: bool,
}

/// A certificate chain and its private key, in PEM.
pub struct PemCredentials {
    /// The certificate, followed by its intermediate CAs.
    pub chain: String,
    /// The private key.
    pub key: String,
}

impl std::fmt::Debug for PemCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PemCredentials").finish_non_exhaustive()
    }
}

impl Secret {
    /// Generates a secret with new CAs and without nodes.
    pub fn generate() -> Result<Secret, Error> {
        Ok(Secret {
            format: FORMAT,
            create_before: String::new(),
            nodes: Vec::new(),
            client_ca: Authority::generate("client")?,
            peer_ca: Authority::generate("peer")?,
        })
    }

    /// Reads a secret file. An error names the file, and never quotes it.
    pub fn read(file: &Path) -> Result<Secret, Error> {
        Secret::load(file, &from_small_file)
    }

    fn load(file: &Path, load: FileLoader<'_>) -> Result<Secret, Error> {
        let bytes = load(file).map_err(|why| Error::of(file, why))?;
        let text = caucus_text::decode(&bytes, None).map_err(|why| Error::of(file, why))?;
        let invalid = |why: &str| {
            let why = format!("not a complete secret file of `caucus init`: {why}");
            Error::of(file, why)
        };
        // The parser's messages can quote a private key.
        let secret: Secret = toml::from_str(&text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            let line = before.unwrap_or_default().matches('\n').count() + 1;
            invalid(&format!("a field is invalid or missing at line {line}"))
        })?;
        if secret.format != FORMAT {
            return Err(invalid(&format!("format {} is unknown", secret.format)));
        }
        let checked = secret.client_ca.check().and(secret.peer_ca.check());
        checked.map_err(|why| invalid(&why.to_string()))?;
        Ok(secret)
    }

    /// Returns the text of the file.
    pub fn to_text(&self) -> String {
        HEADER.to_owned() + &toml::to_string(self).expect("every field serializes to TOML")
    }

    /// Returns the certificate of the client port's CA in PEM. During a rotation, that is the new CA.
    pub fn client_ca(&self) -> &str {
        self.client_ca.certificate()
    }

    /// Returns a text that identifies the current CAs and reveals no key.
    pub fn fingerprint(&self) -> Result<String, Error> {
        self.peer_ca.fingerprint()
    }

    /// Issues the client certificate of a user.
    pub fn issue_user(&self, name: &str, validity: Duration) -> Result<PemCredentials, Error> {
        self.client_ca.issue(name, &[], &[ClientAuth], validity)
    }

    /// Whether the previous CAs are still trusted.
    pub fn is_rotating(&self) -> bool {
        self.client_ca.is_rotating()
    }

    /// Replaces both CAs. Holders of the old and of the new file accept each other.
    pub fn start_rotation(&mut self) -> Result<(), Error> {
        (self.client_ca, self.peer_ca) = (
            self.client_ca.successor("client")?,
            self.peer_ca.successor("peer")?,
        );
        Ok(())
    }

    /// Takes the client CA of another cluster, so that the same applications can use both. The peer CA stays separate.
    pub fn share_client_ca(&mut self, other: &Secret) {
        self.client_ca = other.client_ca.clone();
    }

    /// Whether this secret's rotation has replaced the current client CA of `other`.
    pub fn succeeds(&self, other: &Secret) -> bool {
        self.client_ca.succeeds(&other.client_ca)
    }

    /// Removes the previous CAs. Holders of this file and of the one that started the rotation accept each other.
    pub fn finish_rotation(&mut self) {
        self.client_ca.forget_predecessor();
        self.peer_ca.forget_predecessor();
    }
}

/// A certificate that a process issues to itself from a secret file, together with the CA that verifies the other side.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issued {
    /// The secret file.
    pub secret: PathBuf,
    /// The holder of the certificate.
    pub holder: CertificateHolder,
}

/// The holder of an [`Issued`] certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertificateHolder {
    /// A client that acts as the user `root`.
    Root,
    /// The client port of a node with these host names and IP addresses.
    Server(Vec<String>),
    /// Both ends of the peer connections of a node with these host names and IP addresses.
    Peer(Vec<String>),
}

impl Issued {
    fn authority(&self, load: FileLoader<'_>) -> Result<Authority, Error> {
        let secret = Secret::load(&self.secret, load)?;
        Ok(match self.holder {
            CertificateHolder::Root | CertificateHolder::Server(_) => secret.client_ca,
            CertificateHolder::Peer(_) => secret.peer_ca,
        })
    }

    pub(crate) fn status(&self, load: FileLoader<'_>) -> Result<SecretStatus, Error> {
        let secret = Secret::load(&self.secret, load)?;
        Ok(SecretStatus {
            fingerprint: secret.fingerprint()?,
            is_rotating: secret.is_rotating(),
        })
    }

    /// Returns the CA certificates that verify the other side.
    pub(crate) fn anchors(
        &self,
        load: FileLoader<'_>,
    ) -> Result<Vec<CertificateDer<'static>>, Error> {
        self.authority(load)?.anchors()
    }

    /// Issues a certificate for a new key.
    pub(crate) fn issue(&self, load: FileLoader<'_>) -> Result<CertifiedKey, Error> {
        let (name, hosts, usages): (_, &[String], &[_]) = match &self.holder {
            CertificateHolder::Root => (ROOT, &[], &[ClientAuth]),
            CertificateHolder::Server(hosts) => ("Caucus node", hosts, &[ServerAuth]),
            CertificateHolder::Peer(hosts) => ("Caucus peer", hosts, &[ServerAuth, ClientAuth]),
        };
        let authority = self.authority(load)?;
        let pem = authority.issue(name, hosts, usages, ISSUED_VALIDITY)?;
        let chain = CertificateDer::pem_slice_iter(pem.chain.as_bytes());
        let chain = chain.collect::<Result<_, _>>();
        let key = PrivateKeyDer::from_pem_slice(pem.key.as_bytes());
        let (Ok(chain), Ok(key)) = (chain, key) else {
            return Err(Error::of(&self.secret, "a certificate is not valid PEM"));
        };
        CertifiedKey::from_der(chain, key, &provider()).map_err(|why| Error::of(&self.secret, why))
    }
}
