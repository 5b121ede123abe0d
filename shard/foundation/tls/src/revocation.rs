//! Certificate revocation lists (CRLs).
//!
//! The verifier of rustls reads only the first CRL of a CA, rejects CRLs of version 1, and never checks a CA that is a trust
//! anchor. This module takes the union of all CRLs in a file instead. CRL signatures are not verified: the file is as trusted
//! as the CA file, and an entry can only refuse a certificate.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::oid_registry::OID_X509_EXT_ISSUER;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

use crate::Error;
use crate::certificate::names_issuer;
use crate::files::{FileLoader, all};

/// The revoked serial numbers by issuer name, both in DER.
#[derive(Debug, Default)]
pub(crate) struct Revoked(HashMap<Vec<u8>, HashSet<Vec<u8>>>);

impl Revoked {
    pub(crate) fn read(file: &Path, load: FileLoader<'_>) -> Result<Revoked, Error> {
        let mut revoked = Revoked::default();
        for der in all::<CertificateRevocationListDer<'static>>(file, "revocation list", load)? {
            let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| {
                Error::of(
                    file,
                    "the file does not contain a valid X.509 revocation list",
                )
            })?;
            let serials = revoked
                .0
                .entry(list.issuer().as_raw().to_vec())
                .or_default();
            for entry in list.iter_revoked_certificates() {
                if entry.find_extension(&OID_X509_EXT_ISSUER).is_some() {
                    return Err(Error::of(
                        file,
                        "indirect revocation lists are not supported; use one list for each CA",
                    ));
                }
                serials.insert(entry.raw_serial().to_vec());
            }
        }
        Ok(revoked)
    }

    /// Removes the listed certificates of a CA file, and those whose issuers in that file are all removed. Verification ends at
    /// the first trust anchor, so it would never reach a revoked CA above that anchor.
    pub(crate) fn filter_anchors(
        &self,
        certs: Vec<CertificateDer<'static>>,
    ) -> Vec<CertificateDer<'static>> {
        let (mut removed, mut kept): (Vec<_>, Vec<_>) =
            certs.into_iter().partition(|cert| self.contains(cert));
        while !removed.is_empty() {
            let is_orphan = |cert: &CertificateDer<'static>| {
                removed.iter().any(|ca| names_issuer(cert, ca))
                    && !kept.iter().any(|ca| names_issuer(cert, ca))
            };
            let next: (Vec<_>, Vec<_>) = kept.iter().cloned().partition(is_orphan);
            (removed, kept) = next;
        }
        kept
    }

    /// Whether a certificate is listed. With any list loaded, a certificate that cannot be parsed counts as listed.
    pub(crate) fn contains(&self, cert: &CertificateDer<'_>) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let Ok((_, cert)) = X509Certificate::from_der(cert) else {
            return true;
        };
        let serials = self.0.get(cert.issuer().as_raw());
        serials.is_some_and(|serials| serials.contains(cert.raw_serial()))
    }
}
