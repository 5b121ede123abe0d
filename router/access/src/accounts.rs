//! Management of users and roles, and login.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::rand;
use bytes::Bytes;
use caucus_accounts::{
    AccountRefusal, AtomicChanges, Change, ChangeEnvelope, ChangeOptions, ClusterPrivilege,
};
use caucus_api::placement::operate::Operation;
use caucus_node_client::AuthSnapshot;
use caucus_router::{Denial, Error, Outcome, Reason};
use prost::Message;
use tokio::time::Instant;

use super::AuthAction;
use super::audit::audited;
use super::passwords::PASSWORD_BYTES_MAX;
use super::tokens::Token;
use crate::{Accessor, not_applied, unavailable};

/// The time for which a sign-in waits for the placement group before it uses the cached accounts.
const REFRESH_WAIT: Duration = Duration::from_millis(500);

const NO_TOKEN_SECRET: &str = "this node requires credentials, but cannot issue tokens until `caucus auth enable`: use a \
     client certificate or HTTP Basic authentication";

/// The accounts that a caller wants to read.
#[derive(Debug, Clone, Copy)]
pub enum AccountSelector<'a> {
    /// All users and roles.
    All,
    /// A user.
    User(&'a str),
    /// A role.
    Role(&'a str),
}

/// The error of a change to users or roles.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccountChangeError {
    /// The current state of the accounts does not allow the change.
    Refused(AccountRefusal),
    /// Any other rejection, with an error code and a message.
    Other(String, String),
    /// The request was denied, or it failed and may have been applied.
    Failed(Error),
}

impl From<Error> for AccountChangeError {
    fn from(error: Error) -> AccountChangeError {
        AccountChangeError::Failed(error)
    }
}

/// Generates the secret that signs tokens.
pub(crate) fn new_secret() -> Result<Bytes, Error> {
    let mut secret = [0; 32];
    let why = "failed to get random bytes from the operating system";
    rand::fill(&mut secret).map_err(|_| unavailable(why, Outcome::NotApplied))?;
    Ok(secret.to_vec().into())
}

impl Accessor {
    /// Returns the current users and roles. Requires the `admin` privilege, except for the caller's own user and roles.
    pub async fn accounts(
        &self,
        about: AccountSelector<'_>,
        deadline: Instant,
    ) -> Result<Arc<AuthSnapshot>, Error> {
        let known = self.newest_accounts(deadline).await?;
        let own = self.account_name();
        let has = |role: &str| {
            let user = known.accounts().user(own?)?;
            user.roles.iter().find(|has| *has == role)
        };
        let is_own = match about {
            AccountSelector::All => false,
            AccountSelector::User(user) => own == Some(user),
            AccountSelector::Role(role) => has(role).is_some(),
        };
        let auth_action = match is_own {
            true => AuthAction::SignedIn,
            false => AuthAction::ClusterPrivilege(ClusterPrivilege::Admin),
        };
        self.allow(auth_action, deadline).await?;
        Ok(known)
    }

    /// Returns the current accounts without a permission check, for public information.
    pub async fn newest_accounts(&self, deadline: Instant) -> Result<Arc<AuthSnapshot>, Error> {
        let is_new = self.shared.auth_cache.refresh(deadline).await;
        let known = self.shared.auth_cache.now().clone();
        let why = "cannot load users and roles: placement group unavailable";
        let known = known.filter(|_| is_new);
        known.ok_or_else(|| unavailable(why, Outcome::Read))
    }

    /// Like [`newest_accounts`](Self::newest_accounts), but returns the accounts that this node enforces if the
    /// placement group does not respond promptly.
    pub async fn enforced_accounts(&self, deadline: Instant) -> Result<Arc<AuthSnapshot>, Error> {
        let cache = &self.shared.auth_cache;
        let soon = deadline.min(Instant::now() + REFRESH_WAIT);
        cache.refresh(soon).await;
        let known = cache.now().clone();
        match known {
            Some(known) => Ok(known),
            None => self.newest_accounts(deadline).await,
        }
    }

    /// Changes users or roles and returns the new accounts version, once all live nodes enforce it.
    pub async fn change_accounts(
        &self,
        change: Change,
        deadline: Instant,
    ) -> Result<u64, AccountChangeError> {
        self.confirm(ClusterPrivilege::Admin, deadline).await?;
        // A follower copies everything but the alarms from its source.
        if !matches!(
            change,
            Change::ActivateAlarm(_) | Change::DeactivateAlarm(_)
        ) {
            self.check_primary()?;
        }
        self.policy().check_change(&change)?;
        let (did, target) = change.summary();
        let draft = self.draft(did, || target.into());
        let line = self.admit_change(draft, deadline).await?;
        let work = self.change_allowed(change, deadline);
        audited(line, work.await)
    }

    /// Applies changes in one entry of the catalog, with an audit line for each.
    pub async fn change_accounts_atomically(
        &self,
        changes: Vec<Change>,
        options: ChangeOptions,
        deadline: Instant,
    ) -> Result<(), AccountChangeError> {
        self.confirm(ClusterPrivilege::Admin, deadline).await?;
        self.check_primary()?;
        for change in &changes {
            self.policy().check_change(change)?;
        }
        let mut atomic = AtomicChanges {
            changes: Vec::new(),
            options: Some(options),
        };
        let mut lines = Vec::new();
        for change in changes {
            let (did, target) = change.summary();
            let draft = self.draft(did, || target.into());
            lines.push(self.admit_change(draft, deadline).await?);
            let change = Some(change);
            atomic.changes.push(ChangeEnvelope { change });
        }
        let mut done = self.change_allowed(Change::Atomic(atomic), deadline).await;
        for line in lines {
            done = audited(line, done);
        }
        done.map(drop)
    }

    pub(crate) async fn change_allowed(
        &self,
        change: Change,
        deadline: Instant,
    ) -> Result<u64, AccountChangeError> {
        let change = ChangeEnvelope {
            change: Some(change),
        };
        let requested = Operation::ChangeAccounts(change.encode_to_vec().into());
        let operated = self.shared.router.operate(requested, deadline).await;
        let operated = operated.map_err(|error| unavailable(error, Outcome::Unknown))?;
        if !operated.refusal.is_empty() {
            let known = AccountRefusal::ALL.into_iter();
            let known = known.clone().find(|known| known.word() == operated.refusal);
            return Err(match known {
                Some(refusal) => AccountChangeError::Refused(refusal),
                None => AccountChangeError::Other(operated.refusal, operated.detail),
            });
        }
        crate::changes::record();
        self.shared.auth_cache.observe(operated.change);
        // If this refresh fails, the auth_cache catches up in the background.
        self.shared.auth_cache.refresh(deadline).await;
        Ok(operated.change)
    }

    /// Enables authentication.
    pub async fn guard(&self, deadline: Instant) -> Result<u64, AccountChangeError> {
        self.change_accounts(Change::EnableAuth(new_secret()?), deadline)
            .await
    }

    /// Hashes a password for storage. Requires the `admin` privilege, because logins share the queue of hashes.
    pub async fn hash(&self, password: String, deadline: Instant) -> Result<String, Error> {
        self.require(ClusterPrivilege::Admin, deadline).await?;
        if password.len() > PASSWORD_BYTES_MAX {
            let why = format!("the password is longer than {PASSWORD_BYTES_MAX} bytes");
            return Err(not_applied(Reason::Invalid(why)));
        }
        let hash = self.shared.passwords.hash(password).await;
        hash.map_err(|_| not_applied(Reason::Denied(Denial::Crowded)))
    }

    /// Verifies a password and returns a token with its expiry in Unix seconds. Returns `None` if authentication is
    /// disabled. The call waits for a place in a full queue of hashes, because etcd's Go client does not retry a refusal.
    pub async fn sign_in(
        &self,
        name: &str,
        password: &str,
        deadline: Instant,
    ) -> Result<Option<(String, u64)>, Error> {
        let verified = self.verify_password(name, password, deadline).await?;
        Ok(verified.and_then(|(known, since)| {
            Token::plain(name, since, self.now_s()).issue(known.accounts())
        }))
    }

    /// Returns the version of a valid password, and the accounts that have it. Returns `None` if authentication is disabled.
    pub(crate) async fn verify_password(
        &self,
        name: &str,
        password: &str,
        deadline: Instant,
    ) -> Result<Option<(Arc<AuthSnapshot>, u64)>, Error> {
        let known = self.enforced_accounts(deadline).await?;
        let accounts = known.accounts();
        if !self.policy().is_auth_enabled(accounts) {
            return Ok(None);
        }
        if !accounts.is_on() {
            return Err(not_applied(Reason::Invalid(NO_TOKEN_SECRET.to_owned())));
        }
        let passwords = &self.shared.passwords;
        let checked = passwords.check(accounts, (name, password), self.now_s(), Some(deadline));
        let denial = match checked.await {
            Ok(Some(since)) => return Ok(Some((known.clone(), since))),
            Ok(None) => Denial::BadPassword,
            Err(_) => Denial::Crowded,
        };
        // An unknown name is not logged: it may be a password that was typed into the wrong field.
        self.log_denial(accounts.user(name).map(|_| name), &denial);
        let draft = self.draft("sign_in", || name.into());
        self.record_denial(draft).await;
        Err(Error {
            reason: Reason::Denied(denial),
            outcome: Outcome::Read,
        })
    }
}
