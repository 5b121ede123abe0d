//! Decides which of a user's passwords and sessions are valid.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::{OldPassword, SessionId, User};

/// Marks the version of an old password that was never current in this cluster, so that it matches no earlier token.
pub(crate) const COPIED_PASSWORD: u64 = 1 << 63;

impl OldPassword {
    /// Returns the record to store at `version`, or `None` for an empty hash. A password that the user has had so far keeps
    /// its version, and thereby its tokens.
    pub(crate) fn stored(self, before: Option<&User>, version: u64) -> Option<OldPassword> {
        let known = before.and_then(|user| {
            let mut passwords = user.passwords(0);
            passwords.find(|known| known.hash == self.password)
        });
        let since = known.map_or(COPIED_PASSWORD | version, |known| known.since);
        (!self.password.is_empty()).then_some(OldPassword { since, ..self })
    }
}

/// A password that authenticates a user.
#[derive(Clone, Copy)]
pub struct ValidPassword<'a> {
    /// The password's version.
    pub since: u64,
    /// The password hash.
    pub hash: &'a str,
    /// The credential for SASL DIGEST-MD5. Empty for none.
    pub sasl_digest: &'a Bytes,
}

impl User {
    /// Returns the old password, unless it has expired.
    pub fn old_password_at(&self, now_s: u64) -> Option<&OldPassword> {
        let old = self.old_password.as_deref();
        old.filter(|old| now_s < old.expires_s)
    }

    /// Returns the valid passwords, with the current one first.
    pub fn passwords(&self, now_s: u64) -> impl Iterator<Item = ValidPassword<'_>> {
        let current = (!self.password.is_empty()).then_some(ValidPassword {
            since: self.since,
            hash: &self.password,
            sasl_digest: &self.sasl_digest,
        });
        let old = self.old_password_at(now_s).map(|old| ValidPassword {
            since: old.since,
            hash: &old.password,
            sasl_digest: &old.sasl_digest,
        });
        current.into_iter().chain(old)
    }

    /// Returns the time from which the password of a version is invalid: never for the current one, and 0 for an unknown one.
    pub fn password_expires_s(&self, since: u64) -> u64 {
        if since == self.since {
            return u64::MAX;
        }
        let old = self.old_password.as_deref();
        old.filter(|old| old.since == since)
            .map_or(0, |old| old.expires_s)
    }

    /// Whether a sign-out has ended a session. The accounts list only sessions with a nonce.
    pub fn has_ended(&self, session: SessionId) -> bool {
        let ended = self.ended_sessions.as_deref();
        session.nonce != 0 && ended.is_some_and(|ended| ended.contains(session))
    }

    /// Returns the old password as another cluster receives it.
    pub fn exported_old_password(&self) -> Option<OldPassword> {
        let old = self.old_password.as_deref()?.clone();
        Some(OldPassword { since: 0, ..old })
    }

    /// Returns a number that changes with either password, for [`ChangeOptions::if_passwords`](crate::ChangeOptions).
    pub fn passwords_tag(&self) -> u64 {
        let old = self.old_password.as_deref();
        let (old_since, expires_s) = old.map_or((0, 0), |old| (old.since, old.expires_s));
        let numbers = [self.since, old_since, expires_s].map(u64::to_be_bytes);
        xxh3_64(numbers.as_flattened())
    }
}
