//! Formats the subject of a certificate as RFC 2253 specifies.
//!
//! ZooKeeper's `x509` ACLs compare subjects as strings, so the result must equal that of Java's `X500Principal.getName`.

use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Any, Tag, ToDer as _};
use x509_parser::prelude::{AttributeTypeAndValue, FromDer as _, X509Certificate};

/// The attribute types that RFC 2253 names. Any other type appears as an OID with a hexadecimal value.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// Returns the subject, with its last component first.
pub(crate) fn rfc2253(cert: &CertificateDer<'_>) -> Option<String> {
    let (_, cert) = X509Certificate::from_der(cert).ok()?;
    let mut components = Vec::new();
    for component in cert.subject().iter() {
        let attributes: Option<Vec<String>> = component.iter().map(attribute).collect();
        components.push(attributes?.join("+"));
    }
    components.reverse();
    Some(components.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let (oid, value) = (attribute.attr_type().to_id_string(), attribute.attr_value());
    let known = KEYWORDS.iter().find(|(known, _)| *known == oid);
    let keyword = known.map(|(_, keyword)| *keyword);
    if let Some((keyword, text)) = keyword.zip(text(value)) {
        return Some(format!("{keyword}={}", escaped(&text)));
    }
    let encoded = value.to_der_vec().ok()?;
    let hex: Vec<String> = encoded.iter().map(|byte| format!("{byte:02x}")).collect();
    Some(format!("{}=#{}", keyword.unwrap_or(&oid), hex.concat()))
}

/// Decodes a string. An invalid one is not repaired, because two subjects could then have the same form.
fn text(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String
        | Tag::PrintableString
        | Tag::Ia5String
        | Tag::GeneralString
        | Tag::TeletexString => String::from_utf8(value.data.to_vec()).ok(),
        Tag::BmpString => {
            let units = value.data.chunks(2);
            let units = units.map(|pair| pair.try_into().ok().map(u16::from_be_bytes));
            String::from_utf16(&units.collect::<Option<Vec<u16>>>()?).ok()
        }
        _ => None,
    }
}

fn escaped(text: &str) -> String {
    const BLANKS: [char; 2] = [' ', '\r'];
    let start = text.len() - text.trim_start_matches(BLANKS).len();
    let inner = start..text.trim_end_matches(BLANKS).len();
    let mut escaped = String::with_capacity(text.len());
    for (index, character) in text.char_indices() {
        if character == '\0' {
            escaped.push_str("\\00");
            continue;
        }
        if ",=+<>#;\"\\".contains(character) || !inner.contains(&index) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair};

    use super::*;

    #[test]
    fn subject_is_reversed_and_escaped() {
        let email = DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]);
        let mut name = DistinguishedName::new();
        name.push(DnType::CountryName, "DE");
        name.push(DnType::OrganizationName, "Müller, Inc.");
        name.push(DnType::OrganizationalUnitName, " a=b #1 ");
        name.push(DnType::CommonName, "ann");
        name.push(email, DnValue::Ia5String("a@b".try_into().unwrap()));
        let mut params = CertificateParams::default();
        params.distinguished_name = name;
        let cert = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        assert_eq!(
            rfc2253(cert.der()).unwrap(),
            r"1.2.840.113549.1.9.1=#1603614062,CN=ann,OU=\ a\=b \#1\ ,O=Müller\, Inc.,C=DE"
        );
    }

    #[test]
    fn fuzz_certificate_subjects() {
        let valid = include_bytes!("../testdata/subject.der");
        caucus_fuzz::Fuzzer::new([valid])
            .cases(500)
            .run(|der| rfc2253(&der.into()).is_some());
    }
}
