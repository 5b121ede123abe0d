//! The `Idempotency-Key` header, and the fingerprint of an atomic write.

use caucus_access::Accessor;
use caucus_router::IdempotencyKey;
use http::request::Parts;

use super::params::{Params, TIMEOUT};
use super::problem::{Code, Problem};

/// The name of the header.
pub const HEADER: &str = "idempotency-key";
/// The header with a topic's generation. Like a precondition, it belongs to the identity of a request.
pub const GENERATION: &str = "caucus-generation";
/// The maximum length of an idempotency key.
const NAME_BYTES_MAX: usize = 255;
/// The parameter with the lease of a put.
const LEASE: &str = "lease";

/// What an atomic write contributes to its idempotency key.
pub struct WriteIdentity<'a> {
    /// As for [`IdempotencyKey::new`]. The scope of a write with `key64` contains the decoded key.
    pub scope: &'a [&'a [u8]],
    /// `None` for the deletion of a key, unless its body has a condition.
    pub body: Option<&'a [u8]>,
    /// The query.
    pub params: &'a Params<'a>,
    /// The parts whose concatenation replaces the body and the parameters in the fingerprints that releases up to 0.5.0 have
    /// stored. `None` if those equal the canonical fingerprint.
    pub legacy: Option<&'a [&'a [u8]]>,
}

impl<'a> WriteIdentity<'a> {
    /// Returns the request's idempotency key, if it has the header.
    pub fn key(
        &self,
        accessor: &Accessor,
        parts: &Parts,
    ) -> Result<Option<IdempotencyKey>, Problem> {
        let Some(name) = header(parts)? else {
            return Ok(None);
        };
        let headers = ["content-type", "if-match", "if-none-match"].map(|name| {
            let value = parts.headers.get(name);
            value.map_or(&b""[..], |value| value.as_bytes())
        });
        let content = self.content(&headers);
        Ok(Some(match self.legacy.map(<[_]>::concat) {
            None => accessor.idempotency_key(self.scope, name, &content),
            Some(legacy) => {
                let legacy = [&headers[..], &[&legacy[..]]].concat();
                accessor.idempotency_key_with_legacy(self.scope, name, &content, &legacy)
            }
        }))
    }

    /// Returns the canonical content: the headers, the body, and the name and decoded value of each given parameter in the
    /// order of the names. An empty last part keeps a legacy fingerprint from matching a canonical one.
    ///
    /// A put has the same fingerprint in every release, so its lease has no name, and is an empty part if it is absent.
    fn content(&self, headers: &[&'a [u8]]) -> Vec<&'a [u8]> {
        let allowed = self.params.allowed().iter().copied();
        let takes_lease = allowed.clone().any(|name| name == LEASE);
        let lease = takes_lease.then(|| self.params.get(LEASE).unwrap_or_default());
        let names = allowed.filter(|name| !matches!(*name, TIMEOUT | LEASE | "key64"));
        let given = names.filter_map(|name| Some([name.as_bytes(), self.params.get(name)?]));
        let mut given = Vec::from_iter(given);
        given.sort_unstable();
        let content = headers.iter().copied().chain(self.body).chain(lease);
        let content = content.chain(given.into_iter().flatten());
        content.chain(self.legacy.map(|_| &b""[..])).collect()
    }
}

/// Returns the value of the header, if any.
pub fn header(parts: &Parts) -> Result<Option<&[u8]>, Problem> {
    let mut given = parts.headers.get_all(HEADER).iter();
    let Some(name) = given.next().map(|name| name.as_bytes()) else {
        return Ok(None);
    };
    if name.is_empty() || name.len() > NAME_BYTES_MAX || given.next().is_some() {
        return Err(Problem::new(
            Code::BadQueryValue,
            format!("Idempotency-Key must be given once and be 1 to {NAME_BYTES_MAX} bytes long"),
        ));
    }
    Ok(Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::tests::query;

    /// A retry after an upgrade must match the fingerprint that an earlier release has stored.
    #[test]
    fn a_put_and_a_delete_have_the_content_of_release_0_5() {
        let put = &["timeout", "lease", "key64"][..];
        for (text, allowed, body, expected) in [
            ("timeout=1", put, Some(&b"body"[..]), "h|body|"),
            ("key64=YQ&lease=%37", put, Some(&b"body"[..]), "h|body|7"),
            ("key64=YQ", &["timeout", "key64"][..], None, "h"),
        ] {
            let query = query(text);
            let identity = WriteIdentity {
                scope: &[],
                body,
                params: &query.check(allowed).unwrap(),
                legacy: None,
            };
            let content = identity.content(&[b"h"]).join(&b'|');
            assert_eq!(content, expected.as_bytes(), "{text}");
        }
    }

    /// Stored fingerprints depend on this form.
    #[test]
    fn the_canonical_content_is_stable() {
        for (text, allowed, expected) in [
            ("timeout=1", &["timeout"][..], "h|body|"),
            (
                "c=x+y&timeout=1&a=1",
                &["timeout", "c", "b", "a"],
                "h|body|a|1|c|x y|",
            ),
        ] {
            let query = query(text);
            let identity = WriteIdentity {
                scope: &[],
                body: Some(b"body"),
                params: &query.check(allowed).unwrap(),
                legacy: Some(&[]),
            };
            let content = identity.content(&[b"h"]).join(&b'|');
            assert_eq!(content, expected.as_bytes(), "{text}");
        }
    }
}
