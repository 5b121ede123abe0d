//! The stored form of the old password of a rotation, and of the sessions that have ended.
//!
//! Times are Unix seconds, and come from the caller or from the log entry. Each node compares them with its own clock, so an
//! expiry needs no change of the accounts.

use std::fmt;

use bytes::Bytes;
use prost::Message;

/// The maximum number of ended sessions that are listed for one user.
pub const ENDED_SESSIONS_MAX: usize = 32;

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
    /// The password's version, like [`User::since`](crate::User::since). A change ignores it, because it is valid only in one cluster.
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
    use crate::validity::COPIED_PASSWORD;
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
