//! Certificate verification: that of rustls, with revocation of the whole chain and support for self-signed certificates.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme,
};
use x509_parser::prelude::{ExtendedKeyUsage, FromDer as _, X509Certificate};

use crate::files::{FileLoader, certificates, provider};
use crate::revocation::Revoked;
use crate::{CertificateHolder, Error, Issued};

const INVALID_CA: &str = "the file contains a certificate that is not valid X.509";

/// The files that decide which certificates are trusted. The CAs of both sources apply.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TrustFiles<'a> {
    ca: Option<&'a Path>,
    crl: Option<&'a Path>,
    issued: Option<&'a Issued>,
    /// The file that errors name.
    name: &'a Path,
}

impl<'a> TrustFiles<'a> {
    /// Returns `None` if no file has a CA.
    pub(crate) fn new(
        ca: Option<&'a Path>,
        crl: Option<&'a Path>,
        issued: Option<&'a Issued>,
    ) -> Option<TrustFiles<'a>> {
        let name = ca.or(issued.map(|issued| issued.secret.as_path()))?;
        Some(TrustFiles {
            ca,
            crl,
            issued,
            name,
        })
    }

    pub(crate) fn paths(self) -> Vec<PathBuf> {
        let secret = self.issued.map(|issued| issued.secret.as_path());
        let paths = [self.ca, self.crl, secret].into_iter().flatten();
        paths.map(Path::to_owned).collect()
    }
}

/// The contents of [`TrustFiles`].
#[derive(Debug)]
struct Trust {
    /// The certificates of the CA file that are not revoked.
    anchors: Vec<CertificateDer<'static>>,
    revoked: Revoked,
}

impl Trust {
    fn read(
        files: TrustFiles<'_>,
        load: FileLoader<'_>,
    ) -> Result<(Trust, Arc<RootCertStore>), Error> {
        let own = files.ca.map(|ca| certificates(ca, load)).transpose()?;
        let issued = files
            .issued
            .map(|issued| issued.anchors(load))
            .transpose()?;
        let all: Vec<_> = own.into_iter().chain(issued).flatten().collect();
        let revoked = files.crl.map(|file| Revoked::read(file, load));
        let revoked = revoked.transpose()?.unwrap_or_default();
        let store = |certs: &[CertificateDer<'static>]| {
            let mut roots = RootCertStore::empty();
            for cert in certs {
                roots
                    .add(cert.clone())
                    .map_err(|_| Error::of(files.name, INVALID_CA))?;
            }
            Ok::<_, Error>(Arc::new(roots))
        };
        let mut roots = store(&all)?;
        let anchors = revoked.filter_anchors(all);
        // rustls needs at least one anchor. If all are revoked, `check_revocation` refuses every certificate.
        if !anchors.is_empty() {
            roots = store(&anchors)?;
        }
        Ok((Trust { anchors, revoked }, roots))
    }

    fn check_revocation(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), rustls::Error> {
        let is_revoked = self.anchors.is_empty()
            || self.revoked.contains(leaf)
            || intermediates.iter().any(|cert| self.revoked.contains(cert));
        match is_revoked {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(()),
        }
    }

    /// Verifies a CA certificate that is itself in the CA file, as `openssl req -x509` creates it; rustls refuses those as
    /// leaves. `None`: the certificate is of another kind. The handshake still proves possession of its key.
    fn verify_anchor(
        &self,
        leaf: &CertificateDer<'_>,
        now: UnixTime,
        has_purpose: fn(&ExtendedKeyUsage<'_>) -> bool,
    ) -> Option<Result<(), CertificateError>> {
        self.anchors.iter().find(|anchor| anchor[..] == leaf[..])?;
        let (_, cert) = X509Certificate::from_der(leaf)
            .ok()
            .filter(|(_, cert)| cert.is_ca())?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let usage = cert.extended_key_usage();
        Some(if now < cert.validity().not_before.timestamp() {
            Err(CertificateError::NotValidYet)
        } else if now > cert.validity().not_after.timestamp() {
            Err(CertificateError::Expired)
        } else if !usage.is_ok_and(|usage| usage.is_none_or(|usage| has_purpose(usage.value))) {
            Err(CertificateError::InvalidPurpose)
        } else {
            Ok(())
        })
    }
}

/// A verifier of rustls, and the checks that are added to it.
#[derive(Debug)]
struct Verifier<V: ?Sized> {
    trust: Trust,
    inner: Arc<V>,
}

/// Verifies the certificates of clients. With only a secret file, the client port also accepts clients without one.
pub(crate) fn of_clients(
    files: TrustFiles<'_>,
    load: FileLoader<'_>,
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let (trust, roots) = Trust::read(files, load)?;
    let mut builder = WebPkiClientVerifier::builder_with_provider(roots, provider());
    let is_for_peers = files
        .issued
        .is_some_and(|issued| matches!(issued.holder, CertificateHolder::Peer(_)));
    if files.ca.is_none() && !is_for_peers {
        builder = builder.allow_unauthenticated();
    }
    let inner = builder
        .build()
        .map_err(|_| Error::of(files.name, INVALID_CA))?;
    Ok(Arc::new(Verifier { trust, inner }))
}

/// Verifies the certificates of servers.
pub(crate) fn of_servers(
    files: TrustFiles<'_>,
    load: FileLoader<'_>,
) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    let (trust, roots) = Trust::read(files, load)?;
    let inner = WebPkiServerVerifier::builder_with_provider(roots, provider()).build();
    let inner = inner.map_err(|_| Error::of(files.name, INVALID_CA))?;
    Ok(Arc::new(Verifier { trust, inner }))
}

impl ClientCertVerifier for Verifier<dyn ClientCertVerifier> {
    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.trust.check_revocation(leaf, intermediates)?;
        let Some(verified) = self
            .trust
            .verify_anchor(leaf, now, |usage| usage.client_auth)
        else {
            return self.inner.verify_client_cert(leaf, intermediates, now);
        };
        verified?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

impl ServerCertVerifier for Verifier<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.trust.check_revocation(leaf, intermediates)?;
        let Some(verified) = self
            .trust
            .verify_anchor(leaf, now, |usage| usage.server_auth)
        else {
            return self
                .inner
                .verify_server_cert(leaf, intermediates, name, ocsp, now);
        };
        verified?;
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
