//! A CA of a secret file.
//!
//! During a rotation, the previous CA's signature of the new one is part of every issued chain. A party that trusts either CA
//! therefore accepts the chain, and the nodes can receive the new file in any order.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData as _,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};

use super::PemCredentials;
use crate::{Error, certificate};

/// The validity of a CA. A rotation ends it, and not a date that nobody remembers.
const CA_VALIDITY: Duration = Duration::from_hours(100 * 365 * 24);
/// The time by which certificates are backdated to allow for clock skew.
const BACKDATE: Duration = Duration::from_hours(24);

/// A CA, in PEM.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Authority {
    // The key comes last, so that a truncated copy is invalid. Only a rotation has the first two fields.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    previous_certificate: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cross_certificate: Option<String>,
    certificate: String,
    key: String,
}

impl Authority {
    pub(super) fn generate(port: &str) -> Result<Authority, Error> {
        Authority::create(port, None)
    }

    pub(super) fn successor(&self, port: &str) -> Result<Authority, Error> {
        Authority::create(port, Some(self))
    }

    fn create(port: &str, previous: Option<&Authority>) -> Result<Authority, Error> {
        let key = generate_key()?;
        // Verifiers find an issuer by its name, so each CA needs another one.
        let name = format!("Caucus {port} CA {}", fingerprint(&key));
        let mut params = params(&name, &[], CA_VALIDITY)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cross_certificate = match previous {
            Some(previous) => Some(params.signed_by(&key, &previous.issuer()?)?.pem()),
            None => None,
        };
        Ok(Authority {
            previous_certificate: previous.map(|previous| previous.certificate.clone()),
            cross_certificate,
            certificate: params.self_signed(&key)?.pem(),
            key: key.serialize_pem(),
        })
    }

    pub(super) fn certificate(&self) -> &str {
        &self.certificate
    }

    pub(super) fn fingerprint(&self) -> Result<String, Error> {
        Ok(fingerprint(&KeyPair::from_pem(&self.key)?))
    }

    pub(super) fn is_rotating(&self) -> bool {
        self.previous_certificate.is_some()
    }

    pub(super) fn succeeds(&self, other: &Authority) -> bool {
        self.previous_certificate.as_ref() == Some(&other.certificate)
    }

    pub(super) fn forget_predecessor(&mut self) {
        (self.previous_certificate, self.cross_certificate) = (None, None);
    }

    /// Fails unless the key belongs to the certificate.
    pub(super) fn check(&self) -> Result<(), Error> {
        let public_key = KeyPair::from_pem(&self.key)?.subject_public_key_info();
        if certificate::has_public_key(&self.anchors()?[0], &public_key) {
            return Ok(());
        }
        Err(rcgen::Error::CouldNotParseKeyPair.into())
    }

    /// Returns the certificates to trust, the current one first.
    pub(super) fn anchors(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        let trusted = std::iter::once(&self.certificate).chain(&self.previous_certificate);
        let parsed = trusted.map(|pem| CertificateDer::from_pem_slice(pem.as_bytes()));
        let parsed: Result<_, _> = parsed.collect();
        Ok(parsed.map_err(|_| rcgen::Error::CouldNotParseCertificate)?)
    }

    pub(super) fn issue(
        &self,
        name: &str,
        hosts: &[String],
        usages: &[ExtendedKeyUsagePurpose],
        validity: Duration,
    ) -> Result<PemCredentials, Error> {
        let mut params = params(name, hosts, validity)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages.to_vec();
        let key = generate_key()?;
        let leaf = params.signed_by(&key, &self.issuer()?)?.pem();
        Ok(PemCredentials {
            chain: leaf + self.cross_certificate.as_deref().unwrap_or_default(),
            key: key.serialize_pem(),
        })
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, Error> {
        let key = KeyPair::from_pem(&self.key)?;
        Ok(Issuer::from_ca_cert_pem(&self.certificate, key)?)
    }
}

/// Every TLS client supports P-256, and its handshakes cost less than those of the library's default.
fn generate_key() -> Result<KeyPair, Error> {
    Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)
}

fn params(name: &str, hosts: &[String], validity: Duration) -> Result<CertificateParams, Error> {
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(UnixTime::now().as_secs());
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (now - BACKDATE, now + validity);
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Returns the last 64 bits of the public key in hexadecimal.
fn fingerprint(key: &KeyPair) -> String {
    let end = key.public_key_raw().last_chunk().copied();
    format!("{:016x}", u64::from_be_bytes(end.unwrap_or_default()))
}
