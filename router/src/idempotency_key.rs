//! Idempotency keys (`Idempotency-Key`): a request repeated with the same key and content is executed once.

use caucus_api::shard::RequestId;
use caucus_ring::Revision;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use crate::{Error, Reason};

/// The prefix of a key whose client can send the write without a key, and so does not wait for room in a full table.
const OPTIONAL_PREFIX: &[u8] = b"caucus-optional-";

/// A client's idempotency key and a fingerprint of the request content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdempotencyKey {
    id: u128,
    fingerprint: u64,
    /// Other fingerprints under which the request may have been executed, followed by zeros.
    alternates: [u64; 2],
    pub(crate) is_optional: bool,
}

impl IdempotencyKey {
    /// Creates a key. `name` identifies one request within `scope`. The scope must determine the request's home vnode,
    /// so that a retry finds the stored key. `content` is the rest of the request.
    pub fn new(scope: &[&[u8]], name: &[u8], content: &[&[u8]]) -> IdempotencyKey {
        let mut id = Xxh3::new();
        for part in scope.iter().chain([&name]) {
            update(&mut id, part);
        }
        let mut fingerprint = Xxh3::new();
        for part in content {
            update(&mut fingerprint, part);
        }
        // 0 denotes a request without an idempotency key.
        let fingerprint = fingerprint.digest().max(1);
        IdempotencyKey {
            id: id.digest128(),
            fingerprint,
            alternates: [0; 2],
            is_optional: name.starts_with(OPTIONAL_PREFIX),
        }
    }

    /// Adds a user to the fingerprint. A retry also matches the fingerprint without the user, which earlier releases
    /// stored.
    #[must_use]
    pub fn with_user(self, user: &str) -> IdempotencyKey {
        let own = xxh3_64_with_seed(user.as_bytes(), self.fingerprint).max(1);
        self.with_fingerprint(own)
    }

    /// Replaces the fingerprint that a group stores. A retry still matches the former ones, of which there can be two.
    #[must_use]
    pub fn with_fingerprint(mut self, fingerprint: u64) -> IdempotencyKey {
        caucus_sync::invariant!(self.alternates[1] == 0, "the key has three fingerprints");
        self.alternates = [self.fingerprint, self.alternates[0]];
        self.fingerprint = fingerprint;
        self
    }

    /// Applies the prefix of the client's `name` to a key that was created from its digest.
    #[must_use]
    pub fn with_prefix_of(mut self, name: &[u8]) -> IdempotencyKey {
        self.is_optional = name.starts_with(OPTIONAL_PREFIX);
        self
    }

    /// Whether a stored fingerprint belongs to this request.
    pub fn matches(&self, fingerprint: u64) -> bool {
        fingerprint == self.fingerprint
            || fingerprint != 0 && self.alternates.contains(&fingerprint)
    }

    /// Returns the key for another attempt, if the group may have stored an alternate fingerprint.
    pub(crate) fn after(name: Option<Self>, error: Error) -> Result<IdempotencyKey, Error> {
        let name = name
            .filter(|name| error.reason == Reason::IdempotencyKeyReused && name.alternates[0] != 0);
        name.map(|name| IdempotencyKey {
            fingerprint: name.alternates[0],
            alternates: [name.alternates[1], 0],
            ..name
        })
        .ok_or(error)
    }

    pub(crate) fn id(&self, stamp: Revision) -> RequestId {
        RequestId {
            session: (self.id >> 64) as u64,
            sequence: self.id as u64,
            stamp: stamp.0,
        }
    }

    /// Returns the key of one step of a request. Step 0 occupies the request's own id with another fingerprint, so that
    /// the group then refuses to execute the request as a whole.
    pub(crate) fn step(&self, step: u8) -> IdempotencyKey {
        let next = |fingerprint: u64| match fingerprint {
            0 => 0,
            _ => fingerprint.wrapping_add(1).max(1),
        };
        IdempotencyKey {
            id: self.id ^ u128::from(step),
            fingerprint: next(self.fingerprint),
            alternates: self.alternates.map(next),
            is_optional: false,
        }
    }

    /// Returns the same id with a fingerprint that its request does not have.
    pub(crate) fn mismatched(&self) -> IdempotencyKey {
        IdempotencyKey {
            fingerprint: (!self.fingerprint).max(1),
            ..*self
        }
    }

    /// Returns the key as 32 hexadecimal digits.
    pub fn hex(&self) -> String {
        format!("{:032x}", self.id)
    }

    /// Returns the fingerprint of the request content, which is never 0.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}

/// Hashes a part with a length prefix, so that different lists of parts never produce the same input.
fn update(hash: &mut Xxh3, part: &[u8]) {
    hash.update(&(part.len() as u64).to_le_bytes());
    hash.update(part);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_depends_on_scope_and_fingerprint_on_content() {
        let name = |scope: &[&[u8]], content: &[&[u8]]| IdempotencyKey::new(scope, b"n", content);
        let first = name(&[b"PUT", b"/a"], &[b"body"]);
        assert_eq!(first, name(&[b"PUT", b"/a"], &[b"body"]));
        let other = name(&[b"PUT", b"/a"], &[b"other"]);
        assert_eq!(
            (first.id, first.fingerprint == other.fingerprint),
            (other.id, false)
        );
        assert_ne!(first.id, name(&[b"PUT/", b"a"], &[b"body"]).id);
    }

    #[test]
    fn a_mismatch_tries_each_fingerprint_once() {
        let mismatch = || Error {
            reason: Reason::IdempotencyKeyReused,
            outcome: crate::Outcome::NotApplied,
        };
        let first = IdempotencyKey::new(&[], b"n", &[]);
        let key = first.with_fingerprint(7).with_fingerprint(8);
        let next = |key: &IdempotencyKey| IdempotencyKey::after(Some(*key), mismatch()).ok();
        let tried = Vec::from_iter(std::iter::successors(Some(key), next).map(|it| it.fingerprint));
        assert_eq!(tried, [8, 7, first.fingerprint]);
        assert!(tried.iter().all(|it| key.matches(*it)));
        assert!(!first.matches(0) && next(&first.step(1)).is_none());
    }
}
