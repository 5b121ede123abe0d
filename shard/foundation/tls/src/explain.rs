//! Actionable messages for TLS errors.

use std::error::Error;
use std::io;

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, PeerIncompatible};

const NO_COMMON_VERSION: &str = "the two sides have no TLS version in common";
const NO_COMMON_ALGORITHM: &str =
    "the two sides have no TLS cipher suite, key exchange or signature algorithm in common";
const NO_COMMON_PROTOCOL: &str = "the two sides have no application protocol (ALPN) in common";

/// Describes the TLS error in an error's chain of causes, if there is one.
pub fn explain(error: &(dyn Error + 'static)) -> Option<String> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<rustls::Error>() {
            return Some(describe_tls_error(error));
        }
        // `source` skips the error that an I/O error wraps.
        let within = error
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref);
        cause = match within {
            Some(within) => Some(within as &(dyn Error + 'static)),
            None => error.source(),
        };
    }
    None
}

/// Returns the most specific cause of an error: the TLS error, or else the innermost one, such as "Connection refused".
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    if let Some(why) = explain(error) {
        return why;
    }
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

fn describe_tls_error(error: &rustls::Error) -> String {
    use AlertDescription as Alert;
    match error {
        rustls::Error::InvalidCertificate(why) => match why {
            // A CA with the same name may have a different key.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "the other side's certificate is not signed by a trusted CA"
                    .to_owned()
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "the other side's certificate has expired".to_owned()
            }
            CertificateError::Revoked => "the other side's certificate was revoked".to_owned(),
            _ => format!("the other side's certificate isn't valid: {}", certificate_fault(why)),
        },
        rustls::Error::NoCertificatesPresented => "the other side presented no certificate".to_owned(),
        rustls::Error::InvalidMessage(_) => "the other side does not use TLS".to_owned(),
        rustls::Error::AlertReceived(alert) => match alert {
            Alert::CertificateRequired => "the other side requires a client certificate".to_owned(),
            Alert::UnknownCA | Alert::DecryptError => {
                "the other side does not trust the CA that signed our certificate".to_owned()
            }
            // TLS has one alert for both ends of the validity period.
            Alert::CertificateExpired => {
                "our certificate has expired or is not valid yet, by the other side's clock".to_owned()
            }
            Alert::CertificateRevoked => "our certificate was revoked".to_owned(),
            Alert::UnsupportedCertificate => {
                "the other side rejected our certificate; check that its extended key usage includes clientAuth for a client and serverAuth for a server".to_owned()
            }
            Alert::BadCertificate | Alert::CertificateUnknown => {
                "the other side rejected our certificate; its log or error message has the reason".to_owned()
            }
            Alert::ProtocolVersion => NO_COMMON_VERSION.to_owned(),
            Alert::HandshakeFailure => NO_COMMON_ALGORITHM.to_owned(),
            Alert::NoApplicationProtocol => NO_COMMON_PROTOCOL.to_owned(),
            _ => format!("the other side aborted the handshake with TLS alert {} ({alert:?})", u8::from(*alert)),
        },
        rustls::Error::PeerIncompatible(why) => match why {
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig => NO_COMMON_VERSION.to_owned(),
            _ => format!("{NO_COMMON_ALGORITHM} ({why:?})"),
        },
        rustls::Error::NoApplicationProtocol => NO_COMMON_PROTOCOL.to_owned(),
        _ => format!("TLS protocol error: {error}"),
    }
}

/// Explains why a certificate cannot be used, with the remedy if there is one.
pub(crate) fn certificate_fault(error: &CertificateError) -> String {
    let fault = match error {
        CertificateError::BadEncoding => "it is not valid X.509",
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "its validity period has not begun; check the clocks"
        }
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => return name_fault(expected, presented),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "its extended key usage does not allow this use; a client needs clientAuth, a server serverAuth, and a peer both"
        }
        CertificateError::UnhandledCriticalExtension => "it has an unsupported critical extension",
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "its signature algorithm is not supported; sign it with SHA-256 or stronger"
        }
        // rustls does not export the error type of its verifier, so only the variant's name identifies it.
        CertificateError::Other(other) => match format!("{:?}", other.0).as_str() {
            "UnsupportedCertVersion" => {
                "it is X.509 version 1; reissue it with an extension, for example `openssl x509 -req -extfile <(echo basicConstraints=CA:FALSE)`"
            }
            "CaUsedAsEndEntity" => {
                "it is a CA certificate that is not in the CA file; add it to that file, or reissue it with basicConstraints=CA:FALSE"
            }
            "EndEntityUsedAsCa" => {
                "its issuer is not a CA; reissue the issuer with basicConstraints=CA:TRUE"
            }
            "UnsupportedCriticalExtension" => "it has an unsupported critical extension",
            rule => return format!("it fails X.509 path validation ({rule})"),
        },
        other => return format!("it fails X.509 path validation ({other})"),
    };
    fault.to_owned()
}

/// Explains why no name of a certificate matches. The library formats them as `DnsName("a")` or `IpAddress(10.0.0.1)`.
fn name_fault(expected: &ServerName<'_>, presented: &[String]) -> String {
    let host = expected.to_str();
    let mut names = Vec::new();
    for entry in presented {
        let (kind, name) = entry.split_once('(').unwrap_or(("", entry.as_str()));
        let name = name.trim_matches(['"', ')']);
        if ServerName::try_from(name).is_ok_and(|name| name.to_str() == host) {
            let found = match kind {
                "DnsName" => "a DNS name",
                _ => "another type of name",
            };
            let wanted = match expected {
                ServerName::IpAddress(_) => "IP",
                _ => "DNS",
            };
            return format!(
                "its subjectAltName lists `{host}` as {found}; reissue it with `{wanted}:{host}`"
            );
        }
        names.push(name);
    }
    if names.is_empty() {
        names.push("no names, and the common name is not used");
    }
    let names = names.join(", ");
    format!("its subjectAltName does not include `{host}`; it has {names}")
}
