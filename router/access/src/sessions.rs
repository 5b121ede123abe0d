//! The lifetime of a client's credential: console sessions, their sign-out, and the expiry of an old password.
//!
//! A sign-out takes effect at once on its own node, which needs no quorum. The accounts then carry it to all other nodes. A
//! session from before format level 15 has no nonce, and ends only on the node of its sign-out, until that node restarts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::rand;
use caucus_accounts::{Accounts, Change, EndedSessions, SessionEnd, SessionId};
use caucus_router::{Denial, Error, Outcome, Reason};
use caucus_sync::atomic::{AtomicU64, Ordering};
use caucus_sync::{RwLock, watch};
use futures::future::BoxFuture;
use http::HeaderMap;
use tokio::time::{Instant, sleep, timeout_at};

use crate::audit::audited;
use crate::tokens::{self, Token};
use crate::{Accessor, AccountChangeError, AuthAction, Principal, entry, unavailable};

/// The lifetime of a console session, in seconds.
pub const SESSION_S: u64 = 12 * 3600;
/// The most by which a session without a nonce outlasts [`SESSION_S`], to get an expiry of its own.
const EXTENSION_S_MAX: u64 = 600;
/// The longest wait between two comparisons of an expiry with the wall clock, which can jump.
const CLOCK_CHECK_S: u64 = 10;

/// The password that has authenticated a client, directly or through a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Credential {
    /// The password's version.
    pub(crate) since: u64,
    /// The console session, if the client has one.
    pub(crate) session: Option<SessionId>,
}

impl Credential {
    pub(crate) fn password(since: u64) -> Credential {
        let session = None;
        Credential { since, session }
    }
}

/// The sign-outs of this node.
struct SignOuts {
    /// At most one bounded entry per user who has signed out within the lifetime of a session.
    ended: RwLock<HashMap<Arc<str>, EndedSessions>>,
    changed: watch::Sender<()>,
    /// Any user can sign out, so a node proposes only one sign-out at a time.
    proposing: tokio::sync::Mutex<()>,
    /// The expiry of the last session without a nonce.
    last_expiry_s: AtomicU64,
}

impl Default for SignOuts {
    fn default() -> SignOuts {
        SignOuts {
            ended: RwLock::default(),
            changed: watch::Sender::new(()),
            proposing: tokio::sync::Mutex::default(),
            last_expiry_s: AtomicU64::new(0),
        }
    }
}

impl SignOuts {
    fn contains(&self, user: &str, session: SessionId) -> bool {
        let ended = self.ended.read().expect("the lock is not poisoned");
        ended.get(user).is_some_and(|ended| ended.contains(session))
    }

    fn insert(&self, token: &Token, now_s: u64) {
        let mut ended = self.ended.write().expect("the lock is not poisoned");
        if ended.len() == ended.capacity() {
            ended.retain(|_, sessions| !sessions.are_expired(now_s));
        }
        let sessions = ended.entry(token.user.clone()).or_default();
        sessions.insert(token.id, now_s);
        drop(ended);
        self.changed.send_replace(());
    }

    /// Returns an expiry that no other recent session of this node has.
    fn distinct_expiry_s(&self, least: u64) -> u64 {
        let next = |last: u64| (last + 1).clamp(least, least + EXTENSION_S_MAX);
        let order = Ordering::Relaxed;
        let updated = self
            .last_expiry_s
            .try_update(order, order, |last| Some(next(last)));
        next(updated.unwrap_or_else(|last| last))
    }
}

impl Accessor {
    /// Like [`sign_in`](Self::sign_in), but the token belongs to a console session, which a sign-out can end.
    pub async fn open_session(
        &self,
        name: &str,
        password: &str,
        deadline: Instant,
    ) -> Result<Option<(String, u64)>, Error> {
        let Some((known, since)) = self.verify_password(name, password, deadline).await? else {
            return Ok(None);
        };
        let mut id = SessionId {
            expires_s: self.now_s() + SESSION_S,
            nonce: 0,
        };
        if self.has_latest_formats() {
            let mut random = [0; 8];
            let why = "failed to get random bytes from the operating system";
            rand::fill(&mut random).map_err(|_| unavailable(why, Outcome::Read))?;
            id.nonce = u64::from_be_bytes(random).max(1);
        } else {
            id.expires_s = self.sign_outs().distinct_expiry_s(id.expires_s);
        }
        let user = name.into();
        Ok(Token { user, since, id }.issue(known.accounts()))
    }

    /// Ends the session of a request's cookie, if it has a valid one. After an error, the session has ended only on this node.
    pub async fn close_session(
        &self,
        headers: &HeaderMap,
        deadline: Instant,
    ) -> Result<(), AccountChangeError> {
        let Some(cookie) = entry::session_cookie(headers) else {
            return Ok(());
        };
        let known = self.enforced_accounts(deadline).await?;
        let Some(token) = tokens::read(known.accounts(), &cookie, self.now_s()) else {
            return Ok(());
        };
        let sign_outs = self.sign_outs();
        sign_outs.insert(&token, self.now_s());
        if token.id.nonce == 0 {
            return Ok(());
        }
        let why = "too many sign-outs are pending";
        let turn = timeout_at(deadline, sign_outs.proposing.lock()).await;
        let _turn = turn.map_err(|_| unavailable(why, Outcome::NotApplied))?;
        let draft = self.draft("sign_out", || (*token.user).into());
        let line = self.admit_change(draft, deadline).await?;
        let end = Change::EndSession(SessionEnd {
            user: token.user.to_string(),
            session: token.id,
            now_s: self.now_s(),
        });
        // A standby has sessions of its own, so it accepts this change too.
        audited(line, self.change_allowed(end, deadline).await).map(drop)
    }

    /// Returns the principal of a token.
    pub(crate) fn token_principal(
        &self,
        accounts: &Accounts,
        token: &str,
        is_cookie: bool,
    ) -> Principal {
        let token = tokens::read(accounts, token, self.now_s());
        match token.filter(|token| !self.sign_outs().contains(&token.user, token.id)) {
            Some(Token { user, since, id }) => Principal::User {
                name: user,
                credential: Some(Credential {
                    since,
                    session: (is_cookie || id.nonce != 0).then_some(id),
                }),
                permissions: None,
            },
            None => Principal::Anonymous(Denial::BadToken),
        }
    }

    /// Whether the password or the session that has authenticated the user is no longer valid, or the user was deleted.
    pub fn has_lapsed(&self) -> bool {
        self.lapse_s()
            .is_some_and(|lapse_s| lapse_s <= self.now_s())
            || (matches!(
                self.principal(),
                Principal::User {
                    credential: None,
                    ..
                }
            ) && self.judge(&AuthAction::SignedIn) == Some(Err(Denial::BadToken)))
    }

    /// Like [`until_unreadable`](Self::until_unreadable), but also returns when the identity lapses while authentication is
    /// enabled. Even an idle stream then ends, and its client can authenticate again.
    pub fn until_unreadable_or_lapsed(&self) -> BoxFuture<'static, Error> {
        self.or_lapsed(self.until_unreadable())
    }

    /// Waits until the identity lapses while authentication is enabled, and returns the error that ends a waiting request.
    pub fn until_lapsed(&self) -> BoxFuture<'static, Error> {
        self.or_lapsed(Box::pin(std::future::pending::<Error>()))
    }

    /// Returns a future that ends with `other`, or when the identity lapses.
    pub(crate) fn or_lapsed(&self, other: BoxFuture<'static, Error>) -> BoxFuture<'static, Error> {
        if !matches!(self.principal(), Principal::User { .. }) {
            return other;
        }
        let accessor = self.clone();
        Box::pin(async move {
            tokio::select! {
                biased;
                error = other => error,
                () = accessor.wait_for_lapse() => Error {
                    reason: Reason::Denied(Denial::BadToken),
                    outcome: Outcome::Read,
                },
            }
        })
    }

    async fn wait_for_lapse(&self) {
        let mut accounts = self.shared.auth_cache.subscribe();
        let mut sign_outs = self.sign_outs().changed.subscribe();
        while self.judge(&AuthAction::SignedIn) != Some(Err(Denial::BadToken)) {
            let lapse_s = self.lapse_s().filter(|_| self.is_auth_enabled());
            let left_s = lapse_s.map_or(0, |lapse_s| lapse_s.saturating_sub(self.now_s()));
            let pause = Duration::from_secs(left_s.clamp(1, CLOCK_CHECK_S));
            // The channels cannot close: `self` holds their senders.
            tokio::select! {
                biased;
                _ = accounts.changed() => {}
                _ = sign_outs.changed() => {}
                () = sleep(pause), if lapse_s.is_some() => {}
            }
        }
    }

    /// Returns the accounts version, for which a caller may remember a permission. If the credential can lapse within that
    /// version, the result is a number that no version has.
    pub(crate) fn lasting_version(&self) -> u64 {
        let version = self.accounts_version();
        self.lapse_s().map_or(version, |_| u64::MAX)
    }

    /// Whether a session or an old password is still valid.
    #[cold]
    pub(crate) fn is_valid(&self, accounts: &Accounts, name: &str, credential: Credential) -> bool {
        self.now_s() < self.expiry_s(accounts, name, credential)
    }

    /// Returns the time from which the credential is invalid. `None` means that only a change of the accounts can end it.
    fn lapse_s(&self) -> Option<u64> {
        let Principal::User {
            name, credential, ..
        } = self.principal()
        else {
            return None;
        };
        let known = self.shared.auth_cache.now();
        let expiry_s = self.expiry_s(known.as_ref()?.accounts(), name, (*credential)?);
        (expiry_s < u64::MAX).then_some(expiry_s)
    }

    fn expiry_s(&self, accounts: &Accounts, name: &str, credential: Credential) -> u64 {
        let Some(user) = accounts.user(name) else {
            return 0;
        };
        let password_s = user.password_expires_s(credential.since);
        match credential.session {
            None => password_s,
            Some(id) if user.has_ended(id) || self.sign_outs().contains(name, id) => 0,
            Some(id) => password_s.min(id.expires_s),
        }
    }

    fn sign_outs(&self) -> &SignOuts {
        self.extension()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_without_a_nonce_have_distinct_and_bounded_expiries() {
        let sign_outs = SignOuts::default();
        let expiries = [100, 100, 101, 200].map(|least| sign_outs.distinct_expiry_s(least));
        assert_eq!(expiries, [100, 101, 102, 200]);
        let last = (0..1000).map(|_| sign_outs.distinct_expiry_s(200)).max();
        assert_eq!(last, Some(200 + EXTENSION_S_MAX));
    }
}
