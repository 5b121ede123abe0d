//! Certificate verification: that of rustls, with revocation of the whole chain and support for self-signed certificates.

use std::path::Path;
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

use crate::Error;
use crate::files::{FileLoader, certificates, provider};
use crate::revocation::Revoked;

const INVALID_CA: &str = "the file contains a certificate that is not valid X.509";

/// The contents of a CA file and its CRL file.
#[derive(Debug)]
struct Trust {
    /// The certificates of the CA file that are not revoked.
    anchors: Vec<CertificateDer<'static>>,
    revoked: Revoked,
}

impl Trust {
    fn read(
        ca: &Path,
        crl: Option<&Path>,
        load: FileLoader<'_>,
    ) -> Result<(Trust, Arc<RootCertStore>), Error> {
        let all = certificates(ca, load)?;
        let revoked = crl.map(|file| Revoked::read(file, load));
        let revoked = revoked.transpose()?.unwrap_or_default();
        let store = |certs: &[CertificateDer<'static>]| {
            let mut roots = RootCertStore::empty();
            for cert in certs {
                roots
                    .add(cert.clone())
                    .map_err(|_| Error::of(ca, INVALID_CA))?;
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

/// Verifies the certificates of clients.
pub(crate) fn of_clients(
    ca: &Path,
    crl: Option<&Path>,
    load: FileLoader<'_>,
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let (trust, roots) = Trust::read(ca, crl, load)?;
    let inner = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
    let inner = inner.map_err(|_| Error::of(ca, INVALID_CA))?;
    Ok(Arc::new(Verifier { trust, inner }))
}

/// Verifies the certificates of servers.
pub(crate) fn of_servers(
    ca: &Path,
    crl: Option<&Path>,
    load: FileLoader<'_>,
) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    let (trust, roots) = Trust::read(ca, crl, load)?;
    let inner = WebPkiServerVerifier::builder_with_provider(roots, provider()).build();
    let inner = inner.map_err(|_| Error::of(ca, INVALID_CA))?;
    Ok(Arc::new(Verifier { trust, inner }))
}

impl ClientCertVerifier for Verifier<dyn ClientCertVerifier> {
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
