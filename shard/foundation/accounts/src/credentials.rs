//! The validity of a user's credentials: the old password of a rotation, and the sessions that have ended.
//!
//! Times are Unix seconds, and come from the caller or from the log entry. Each node compares them with its own clock, so an
//! expiry needs no change of the accounts.

use std::fmt;

use bytes::Bytes;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use crate::User;

/// The maximum number of ended sessions that are listed for one user.
pub const ENDED_SESSIONS_MAX: usize = 32;

/// Marks the version of an old password that was never current in this cluster, so that it matches no earlier token.
const COPIED_PASSWORD: u64 = 1 << 63;

/// A user's previous password, which stays valid for a time after a rotation.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct OldPassword {
    /// The password hash.
    #[prost(string, tag = "1")]
    pub password: String,
    /// The credential for SASL DIGEST-MD5. Empty for none.
    #[prost(bytes = "bytes", tag = "2")]
    pub sasl_digest: Bytes,
    /// The password's version, like [`User::since`]. A change ignores it, because it is valid only in one cluster.
    #[prost(uint64, tag = "3")]
    pub since: u64,
    /// The time from which the password is invalid.
    #[prost(uint64, tag = "4")]
    pub expires_s: u64,
    /// The requested duration, by which a repeated request is recognized.
    #[prost(uint64, tag = "5")]
    pub keep_s: u64,
}

impl fmt::Debug for OldPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {} until {}", self.since, self.expires_s)
    }
}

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

/// The identity of a session of the web console. Sessions are ordered by their expiry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct SessionId {
    /// The time from which the session is invalid.
    #[prost(uint64, tag = "1")]
    pub expires_s: u64,
    /// Distinguishes the sessions with the same expiry. 0 for a session from before format level 15.
    #[prost(fixed64, tag = "2")]
    pub nonce: u64,
}

/// The sessions of one user that have ended before their expiry.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EndedSessions {
    /// At most [`ENDED_SESSIONS_MAX`] sessions, sorted.
    #[prost(message, repeated, tag = "1")]
    listed: Vec<SessionId>,
    /// All sessions that expire up to this time have ended. It replaces the entries that no longer fit into the list.
    #[prost(uint64, tag = "2")]
    through_s: u64,
}

impl EndedSessions {
    /// Whether a session has ended.
    pub fn contains(&self, session: SessionId) -> bool {
        session.expires_s <= self.through_s || self.listed.binary_search(&session).is_ok()
    }

    /// Whether all these sessions have expired.
    pub fn are_expired(&self, now_s: u64) -> bool {
        let last = self.listed.last().map_or(0, |last| last.expires_s);
        last.max(self.through_s) <= now_s
    }

    /// Ends a session. If the list is full, its first entry is dropped, and all sessions that expire no later end too.
    pub fn insert(&mut self, session: SessionId, now_s: u64) {
        if self.contains(session) {
            return;
        }
        let place = self.listed.partition_point(|listed| *listed < session);
        self.listed.insert(place, session);
        let expired = self
            .listed
            .partition_point(|listed| listed.expires_s <= now_s);
        let excess = self.listed.len().saturating_sub(ENDED_SESSIONS_MAX);
        // A dropped session must stay invalid on a node whose clock is behind.
        if let Some(last) = self.listed.drain(..expired.max(excess)).next_back() {
            self.through_s = self.through_s.max(last.expires_s);
        }
    }
}

/// The arguments of [`Change::EndSession`](crate::Change::EndSession).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SessionEnd {
    /// The user name.
    #[prost(string, tag = "1")]
    pub user: String,
    /// The session.
    #[prost(message, required, tag = "2")]
    pub session: SessionId,
    /// The time of the request. The user's sessions that have expired by then are no longer listed.
    #[prost(uint64, tag = "3")]
    pub now_s: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        AccountRefusal, Accounts, AtomicChanges, Change, ChangeEnvelope, ChangeOptions, NewUser,
        UserSpec,
    };

    fn set(password: Option<&str>, old: Option<&str>) -> Change {
        Change::SetUser(UserSpec {
            name: "ann".to_owned(),
            password: password.map(str::to_owned),
            old_password: old.map(|old| OldPassword {
                password: old.to_owned(),
                expires_s: 100,
                ..OldPassword::default()
            }),
            ..UserSpec::default()
        })
    }

    fn rotated() -> Accounts {
        let mut accounts = Accounts::default();
        accounts.apply(set(Some("a"), None)).unwrap();
        accounts.apply(set(Some("b"), Some("a"))).unwrap();
        accounts
    }

    fn valid(accounts: &Accounts, now_s: u64) -> Vec<(&str, u64)> {
        let passwords = accounts.user("ann").unwrap().passwords(now_s);
        passwords.map(|valid| (valid.hash, valid.since)).collect()
    }

    #[test]
    fn an_old_password_keeps_its_version_until_it_expires_or_is_removed() {
        assert_eq!(valid(&rotated(), 99), [("b", 2), ("a", 1)]);
        assert_eq!(valid(&rotated(), 100), [("b", 2)]);
        let (name, password) = ("ann".to_owned(), "c".to_owned());
        let copied = ("x", COPIED_PASSWORD | 3);
        for (change, expected) in [
            (set(None, None), &[("b", 2), ("a", 1)][..]),
            (set(None, Some("a")), &[("b", 2), ("a", 1)]),
            (set(None, Some("")), &[("b", 2)]),
            (set(Some("c"), None), &[("c", 3)]),
            (set(Some("c"), Some("b")), &[("c", 3), ("b", 2)]),
            (set(Some("c"), Some("x")), &[("c", 3), copied]),
            (Change::SetPassword(NewUser { name, password }), &[("c", 3)]),
        ] {
            let mut accounts = rotated();
            accounts.apply(change).unwrap();
            assert_eq!(valid(&accounts, 0), expected);
        }
    }

    #[test]
    fn a_rotation_does_not_revive_a_password_that_was_revoked_concurrently() {
        let if_passwords = Some(rotated().user("ann").unwrap().passwords_tag());
        let change = Some(set(Some("c"), Some("b")));
        let rotation = Change::Atomic(AtomicChanges {
            changes: vec![ChangeEnvelope { change }],
            options: Some(ChangeOptions {
                if_passwords,
                ..ChangeOptions::default()
            }),
        });
        assert!(rotation.requires_release_0_7() && !set(Some("a"), None).requires_release_0_7());
        assert_eq!(rotated().apply(rotation.clone()), Ok(true));
        let delete = Change::DeleteUser("ann".to_owned());
        for concurrent in [set(Some("d"), None), set(None, Some("")), delete] {
            let mut accounts = rotated();
            accounts.apply(concurrent).unwrap();
            let refused = accounts.apply(rotation.clone());
            assert_eq!(refused, Err(AccountRefusal::PasswordChanged));
        }
    }

    #[test]
    fn an_ended_session_never_returns_and_the_list_is_bounded() {
        let session = |expires_s, nonce| SessionId { expires_s, nonce };
        let mut accounts = rotated();
        let mut end = |session, now_s| {
            let user = "ann".to_owned();
            let end = SessionEnd {
                user,
                session,
                now_s,
            };
            let has_changed = accounts.apply(Change::EndSession(end)).unwrap();
            accounts.apply(set(Some("c"), Some("b"))).unwrap();
            let ended = accounts.user("ann").unwrap().ended_sessions.clone();
            (has_changed, ended.unwrap())
        };
        assert!(!end(session(100, 1), 0).1.contains(session(100, 2)));
        assert!(!end(session(100, 1), 0).0);
        for last in 101..200 {
            let (_, ended) = end(session(last, 1), 0);
            assert!(ended.listed.len() <= ENDED_SESSIONS_MAX);
            assert!((100..=last).all(|expires_s| ended.contains(session(expires_s, 1))));
            assert!(!ended.contains(session(last, 2)));
        }
        let (_, ended) = end(session(300, 1), 250);
        assert_eq!(ended.listed, [session(300, 1)]);
        assert!(ended.contains(session(199, 1)));
    }
}
