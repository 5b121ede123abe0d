//! Reads fields of X.509 certificates.

use std::io;

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate, X509Version};

/// Returns the common names and DNS names of a certificate.
pub(crate) fn of(cert: &CertificateDer<'_>) -> io::Result<Vec<String>> {
    let invalid = |_| io::Error::other("the certificate is not valid X.509");
    let (_, cert) = X509Certificate::from_der(cert).map_err(invalid)?;
    let common = cert.subject().iter_common_name();
    let common = common.filter_map(|name| name.as_str().ok());
    let others = cert.subject_alternative_name().ok().flatten();
    let others = others.iter().flat_map(|names| &names.value.general_names);
    let others = others.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(*name),
        _ => None,
    });
    Ok(common.chain(others).map(str::to_owned).collect())
}

/// Returns the subject's common name, which identifies a user.
pub(crate) fn common_name(cert: &CertificateDer<'_>) -> Option<String> {
    let (_, cert) = X509Certificate::from_der(cert).ok()?;
    let mut names = cert.subject().iter_common_name();
    Some(names.next()?.as_str().ok()?.to_owned())
}

/// Returns the expiry time in Unix seconds.
pub(crate) fn expires_at(cert: &CertificateDer<'_>) -> io::Result<i64> {
    let (_, cert) = X509Certificate::from_der(cert).map_err(io::Error::other)?;
    Ok(cert.validity().not_after.timestamp())
}

/// Whether a certificate has this `SubjectPublicKeyInfo`, in DER.
pub(crate) fn has_public_key(cert: &CertificateDer<'_>, public_key: &[u8]) -> bool {
    X509Certificate::from_der(cert).is_ok_and(|(_, cert)| cert.public_key().raw == public_key)
}

/// Whether the issuer of a certificate is the CA's subject, byte for byte, as verification requires.
pub fn names_issuer(cert: &CertificateDer<'_>, ca: &CertificateDer<'_>) -> bool {
    match (
        X509Certificate::from_der(cert),
        X509Certificate::from_der(ca),
    ) {
        (Ok((_, cert)), Ok((_, ca))) => cert.issuer().as_raw() == ca.subject().as_raw(),
        _ => false,
    }
}

/// Whether a certificate may sign others: its basic constraints say so, or it predates them.
pub fn is_ca(cert: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(cert)
        .is_ok_and(|(_, cert)| cert.is_ca() || cert.version() == X509Version::V1)
}

/// Describes the validity period of a chain's leaf, if it does not include this Unix second.
pub(crate) fn date_fault(chain: &[CertificateDer<'_>], now_s: i64) -> Option<String> {
    let certs = chain
        .iter()
        .filter_map(|cert| X509Certificate::from_der(cert).ok());
    let (_, leaf) = certs.min_by_key(|(_, cert)| cert.is_ca())?;
    let (start, end) = (leaf.validity().not_before, leaf.validity().not_after);
    if now_s < start.timestamp() {
        return Some(format!(
            "the certificate is not valid yet; its validity begins on {start}"
        ));
    }
    (now_s > end.timestamp())
        .then(|| format!("the certificate has expired; its validity ended on {end}"))
}

/// Rejects a certificate whose usages exclude that of a server. A node has both usages, and an application usually has not.
pub(crate) fn check_server_usage(cert: Option<&CertificateDer<'_>>) -> io::Result<()> {
    let parsed = cert.and_then(|cert| X509Certificate::from_der(cert).ok());
    let is_usable = parsed.is_some_and(|(_, cert)| {
        let usage = cert.extended_key_usage();
        usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth))
    });
    if is_usable {
        return Ok(());
    }
    let why =
        "its certificate is that of a client: a node's certificate also needs the usage serverAuth";
    Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
}

/// Rejects a certificate that has none of the allowed names. An empty list allows all.
pub(crate) fn check(allowed: &[String], cert: Option<&CertificateDer<'_>>) -> io::Result<()> {
    let Some(cert) = cert.filter(|_| !allowed.is_empty()) else {
        return Ok(());
    };
    let names = of(cert)?;
    match names.iter().any(|name| allowed.contains(name)) {
        true => Ok(()),
        false => {
            let why = format!(
                "its certificate is for {}, but the allowed names are {}",
                names.join(", "),
                allowed.join(", ")
            );
            Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
        }
    }
}
