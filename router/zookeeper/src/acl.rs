//! ZooKeeper ACLs and their schemes.

use std::collections::HashSet;
use std::net::IpAddr;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use caucus_api::limits::VALUE_BYTES_MAX;
use caucus_api::shard::{ZnodeAcl, ZnodeId};
use caucus_api::znode::permission;
use caucus_zookeeper_wire::{Acl, Code};

/// The scheme of a client that authenticated with a user name and password.
pub(super) const DIGEST: &str = "digest";
/// The scheme that identifies a client by its IP address.
pub(super) const IP: &str = "ip";
/// The scheme of a Caucus user or Kerberos principal that authenticated with SASL.
pub(super) const SASL: &str = "sasl";
/// The scheme that identifies a client by the subject of its certificate.
pub(super) const X509: &str = "x509";

/// The scheme of the superuser, which bypasses ACLs.
pub(super) const SUPER: &str = "super";

/// The size of an ACL entry on the wire, without its scheme and id.
const ENTRY_BYTES: usize = 12;

pub(super) fn is_super(ids: &[ZnodeId]) -> bool {
    ids.iter().any(|id| id.scheme == SUPER)
}

/// Whether the ACL grants all permissions to everyone. Such an ACL is stored as empty.
fn is_open(acl: &[ZnodeAcl]) -> bool {
    matches!(acl, [entry] if entry.permissions == permission::ALL && entry.scheme == "world")
}

/// Validates an ACL and converts it to its stored form. The `auth` scheme expands to the client's authenticated
/// identities. The size is limited, so that the largest znode with its ACL fits into an entry of a backup.
pub(super) fn stored(acl: &[Acl], ids: &[ZnodeId]) -> Result<Vec<ZnodeAcl>, Code> {
    let (mut stored, mut bytes) = (Vec::<ZnodeAcl>::with_capacity(acl.len()), 0);
    for entry in acl {
        let permissions = entry.permissions.cast_unsigned();
        let entry_for = |scheme: &str, id: &str| ZnodeAcl {
            permissions,
            scheme: scheme.to_owned(),
            id: id.to_owned(),
        };
        let before = stored.len();
        match entry.scheme.as_str() {
            "auth" => {
                let shown = ids
                    .iter()
                    .filter(|id| id.scheme != IP && id.scheme != SUPER);
                stored.extend(shown.map(|id| entry_for(&id.scheme, &id.id)));
            }
            "world" if entry.id == "anyone" => stored.push(entry_for("world", "anyone")),
            DIGEST if is_digest(&entry.id) => stored.push(entry_for(DIGEST, &entry.id)),
            IP if is_network(&entry.id) => stored.push(entry_for(IP, &entry.id)),
            SASL if is_principal(&entry.id) => stored.push(entry_for(SASL, &entry.id)),
            X509 if is_subject(&entry.id) => stored.push(entry_for(X509, &entry.id)),
            _ => {}
        }
        let added = stored[before..].iter();
        bytes += added
            .map(|it| ENTRY_BYTES + it.scheme.len() + it.id.len())
            .sum::<usize>();
        if stored.len() == before || bytes > VALUE_BYTES_MAX {
            return Err(Code::InvalidAcl);
        }
    }
    let mut known = HashSet::new();
    let unique = stored.iter().filter(|entry| known.insert(*entry));
    let unique: Vec<ZnodeAcl> = unique.cloned().collect();
    match unique.is_empty() {
        true => Err(Code::InvalidAcl),
        false if is_open(&unique) => Ok(Vec::new()),
        false => Ok(unique),
    }
}

/// Whether the text has the form `USER:DIGEST`. ZooKeeper ignores trailing colons.
fn is_digest(text: &str) -> bool {
    text.matches(':').count() == 1 || text.trim_end_matches(':').matches(':').count() == 1
}

/// Whether ZooKeeper accepts the text as a `sasl` identity: a name without `@`, or `NAME[/HOST]@REALM`.
fn is_principal(text: &str) -> bool {
    text.split_once('@')
        .is_none_or(|(name, realm)| name.matches('/').count() <= 1 && !realm.contains(['/', '@']))
}

/// Whether the text starts like a distinguished name. A certificate's subject may be empty.
fn is_subject(text: &str) -> bool {
    let is_type = |name: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'.';
        !name.is_empty() && name.bytes().all(is_allowed)
    };
    let first = text.split_once('=');
    text.is_empty() || first.is_some_and(|(name, _)| is_type(name.trim()))
}

fn is_network(text: &str) -> bool {
    let (address, bits) = match text.split_once('/') {
        Some((address, bits)) => (address, bits.parse().ok()),
        None => (text, Some(0)),
    };
    match address.parse() {
        Ok(IpAddr::V4(_)) => bits.is_some_and(|bits: u8| bits <= 32),
        Ok(IpAddr::V6(_)) => bits.is_some_and(|bits| bits <= 128),
        Err(_) => false,
    }
}

/// Converts a stored ACL to the form that clients see. `hides` masks the password digests.
pub(super) fn shown(acl: &[ZnodeAcl], hides: bool) -> Vec<Acl> {
    if acl.is_empty() {
        return vec![Acl {
            permissions: permission::ALL.cast_signed(),
            scheme: "world".to_owned(),
            id: "anyone".to_owned(),
        }];
    }
    let entries = acl.iter().map(|entry| {
        let user = entry.id.split_once(':').map(|(user, _)| user);
        let id = match user.filter(|_| hides && entry.scheme == DIGEST) {
            Some(user) => format!("{user}:x"),
            None => entry.id.clone(),
        };
        Acl {
            permissions: entry.permissions.cast_signed(),
            scheme: entry.scheme.clone(),
            id,
        }
    });
    entries.collect()
}

/// Decodes credentials as ZooKeeper does before it hashes them: each malformed UTF-8 sequence becomes U+FFFD.
pub(super) fn decode_credentials(mut rest: &[u8]) -> String {
    let mut bytes = Vec::with_capacity(rest.len());
    loop {
        let (byte, after) = match rest {
            // Java replaces a surrogate as a whole, whereas Rust would replace each of its bytes.
            [0xed, 0xa0..=0xbf, 0x80..=0xbf, after @ ..] | [0xed, 0xa0..=0xbf, after @ ..] => {
                (0xff, after)
            }
            [byte, after @ ..] => (*byte, after),
            [] => return String::from_utf8_lossy(&bytes).into_owned(),
        };
        bytes.push(byte);
        rest = after;
    }
}

/// Returns the digest identity for the credentials `user:password`.
pub(super) fn digested(proof: &str) -> String {
    let user = proof.split(':').next().unwrap_or_default();
    let digest = digest(&SHA1_FOR_LEGACY_USE_ONLY, proof.as_bytes());
    format!("{user}:{}", BASE64_STANDARD.encode(digest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(scheme: &str, id: &str) -> Acl {
        Acl {
            permissions: 31,
            scheme: scheme.to_owned(),
            id: id.to_owned(),
        }
    }

    #[test]
    fn digest_matches_zookeepers() {
        // As `DigestAuthenticationProvider` prints it.
        assert_eq!(
            digested("super:secret"),
            "super:lK75jTNcA+U9vtVEw5vB51mj/w4="
        );
        assert!(digested("a:b:c").starts_with("a:"));
    }

    #[test]
    fn malformed_credentials_decode_as_in_java() {
        let decoded =
            decode_credentials(b"a:\xff \xc3\xa9 \xed\xa0\x80 \xed\xa0 \xe0\x80 \xf0\x90");
        assert_eq!(decoded.replace('\u{fffd}', "?"), "a:? \u{e9} ? ? ?? ?");
    }

    #[test]
    fn digest_identity_may_end_with_colons() {
        for (id, is_valid) in [
            ("a:b::", true),
            ("a:", true),
            ("a::", false),
            ("a:b:c", false),
        ] {
            assert_eq!(stored(&[entry(DIGEST, id)], &[]).is_ok(), is_valid, "{id}");
        }
    }

    #[test]
    fn auth_expands_to_authenticated_identities_only() {
        let (user, subject) = ((SASL, "kafka/host@REALM"), (X509, "CN=ann,O=app"));
        let ids = [(IP, "10.0.0.1"), (SUPER, ""), user, subject].map(|(scheme, id)| ZnodeId {
            scheme: scheme.to_owned(),
            id: id.to_owned(),
        });
        let expected = [user, subject].map(|(scheme, id)| entry(scheme, id));
        let expanded = stored(&[entry("auth", "")], &ids).unwrap();
        assert_eq!(shown(&expanded, true), expected);
        assert_eq!(stored(&expected, &[]), Ok(expanded));
    }

    #[test]
    fn acl_entries_need_a_valid_identity() {
        let ids = [ZnodeId {
            scheme: DIGEST.to_owned(),
            id: "ann:x".to_owned(),
        }];
        assert_eq!(stored(&[entry("world", "anyone")], &[]), Ok(Vec::new()));
        assert_eq!(shown(&[], false), [entry("world", "anyone")]);
        let all = stored(&[entry("auth", ""), entry("ip", "10.0.0.0/8")], &ids).unwrap();
        assert_eq!(shown(&all, false)[0], entry(DIGEST, "ann:x"));
        assert_eq!(all.len(), 2);
        let bad = [
            entry("world", "ann"),
            entry("auth", ""),
            entry("ip", "10.0.0.0/33"),
            entry("digest", "ann"),
            entry("magic", "ann"),
            entry("sasl", "ann@A@B"),
            entry("x509", "ann"),
        ];
        for bad in bad {
            assert_eq!(stored(&[bad], &[]), Err(Code::InvalidAcl));
        }
        assert_eq!(stored(&[], &[]), Err(Code::InvalidAcl));
        let huge = entry(DIGEST, &format!("ann:{}", "x".repeat(VALUE_BYTES_MAX)));
        assert_eq!(stored(&[huge], &[]), Err(Code::InvalidAcl));
        let secret = stored(&[entry("digest", "bob:abc")], &[]).unwrap();
        assert_eq!(shown(&secret, true), [entry("digest", "bob:x")]);
    }

    #[test]
    fn fuzz_zookeeper_acls() {
        let corpus = [
            "ip 10.0.0.0/8",
            "ip ::1",
            "digest ann:x",
            "sasl ann/host@REALM",
            "x509 CN=ann,O=app",
        ];
        caucus_fuzz::Fuzzer::new(corpus).run_text(|text| {
            let (scheme, id) = text.split_once(' ').unwrap_or((text, ""));
            _ = digested(id);
            let acl = stored(&[entry(scheme, id)], &[]);
            acl.map(|acl| shown(&acl, true)).is_ok()
        });
    }
}
