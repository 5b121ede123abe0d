//! Users and roles, for those who may change them.

use std::sync::Arc;

use aws_lc_rs::rand;
use caucus_accounts::{Change, Changing, Duty, Refusal};
use caucus_api::placement::operate::Operation;
use caucus_client::Known;
use caucus_router::{Denial, Error, Outcome, Reason};
use prost::Message;
use tokio::time::Instant;

use super::Asks;
use super::passwords::PASSWORD_BYTES_MAX;
use crate::Frontend;

/// Whom somebody wants to know of.
#[derive(Debug, Clone, Copy)]
pub enum About<'a> {
    /// Everybody.
    All,
    /// A user.
    User(&'a str),
    /// A role.
    Role(&'a str),
}

/// Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unchanged {
    /// For what the accounts are like.
    Refused(Refusal),
    /// For another reason: a word for programs, and a sentence.
    Other(String, String),
    /// It may have been changed, or not, or the visitor may not do it.
    Failed(Error),
}

impl From<Error> for Unchanged {
    fn from(error: Error) -> Unchanged {
        Unchanged::Failed(error)
    }
}

impl Frontend {
    /// Users and roles as they are now, for those who may see all of them. Everybody may look at themselves.
    pub async fn accounts(&self, about: About<'_>, deadline: Instant) -> Result<Arc<Known>, Error> {
        let known = self.newest_accounts(deadline).await?;
        let own = self.principal().name();
        let has = |role: &str| {
            let user = known.accounts().user(own?)?;
            user.roles.iter().find(|has| *has == role)
        };
        let is_own = match about {
            About::All => false,
            About::User(user) => own == Some(user),
            About::Role(role) => has(role).is_some(),
        };
        let asks = match is_own {
            true => Asks::SignedIn,
            false => Asks::Duty(Duty::Admin),
        };
        self.allow(asks, deadline).await?;
        Ok(known)
    }

    /// The same for what everybody may know.
    pub async fn newest_accounts(&self, deadline: Instant) -> Result<Arc<Known>, Error> {
        let is_new = self.shared.roster.refresh(deadline).await;
        let known = self.shared.roster.now().clone();
        known.filter(|_| is_new).ok_or_else(|| Error {
            reason: Reason::Unavailable("the placement group has the users and roles".to_owned()),
            outcome: Outcome::Read,
        })
    }

    /// Changes users or roles; the version that has the change. All nodes that are up go by it then.
    pub async fn change_accounts(
        &self,
        change: Change,
        deadline: Instant,
    ) -> Result<u64, Unchanged> {
        self.allow(Asks::Duty(Duty::Admin), deadline).await?;
        let (did, whom) = change.told();
        let draft = self.draft(did, || whom.into());
        let work = self.change_allowed(change, deadline);
        self.noted(draft, work.await).await
    }

    async fn change_allowed(&self, change: Change, deadline: Instant) -> Result<u64, Unchanged> {
        let change = Changing {
            change: Some(change),
        };
        let asked = Operation::ChangeAccounts(change.encode_to_vec().into());
        let operated = self.shared.router.operate(asked, deadline).await;
        let operated = operated.map_err(|error| Error {
            reason: Reason::Unavailable(error.to_string()),
            outcome: Outcome::Unknown,
        })?;
        if !operated.refusal.is_empty() {
            let known = Refusal::ALL.into_iter();
            let known = known.clone().find(|known| known.word() == operated.refusal);
            return Err(match known {
                Some(refusal) => Unchanged::Refused(refusal),
                None => Unchanged::Other(operated.refusal, operated.detail),
            });
        }
        self.shared.roster.hear(operated.change);
        // If it can't be had now, it comes by itself.
        self.shared.roster.refresh(deadline).await;
        Ok(operated.change)
    }

    /// Rights count from now on.
    pub async fn guard(&self, deadline: Instant) -> Result<u64, Unchanged> {
        let mut secret = [0; 32];
        rand::fill(&mut secret).map_err(|_| Error {
            reason: Reason::Unavailable("the system gives no random bytes".to_owned()),
            outcome: Outcome::NotApplied,
        })?;
        let secret = secret.to_vec().into();
        self.change_accounts(Change::TurnOn(secret), deadline).await
    }

    /// The hash that is kept of a password.
    pub async fn hash(&self, password: String) -> Result<String, Error> {
        let refused = |reason| Error {
            reason,
            outcome: Outcome::NotApplied,
        };
        if password.len() > PASSWORD_BYTES_MAX {
            let why = format!("a password has at most {PASSWORD_BYTES_MAX} bytes");
            return Err(refused(Reason::Invalid(why)));
        }
        let hash = self.shared.passwords.hash(password).await;
        hash.map_err(|_| refused(Reason::Denied(Denial::Crowded)))
    }

    /// A token for a user with a password, and when it ends in seconds of Unix time; `None`: nobody has to sign in.
    pub async fn sign_in(
        &self,
        name: &str,
        password: &str,
        deadline: Instant,
    ) -> Result<Option<(String, u64)>, Error> {
        let known = self.newest_accounts(deadline).await?;
        let accounts = known.accounts();
        if !accounts.is_on() {
            return Ok(None);
        }
        let checked = self.shared.passwords.check(accounts, name, password).await;
        let denial = match checked {
            Ok(Some(_)) => match self.token(accounts, name) {
                Some(token) => return Ok(Some(token)),
                None => Denial::BadPassword,
            },
            Ok(None) => Denial::BadPassword,
            Err(_) => Denial::Crowded,
        };
        // An unknown name is not logged: it may be a password that was typed into the wrong field.
        self.log_denial(accounts.user(name).map(|_| name), &denial);
        let draft = self.draft("sign_in", || name.into());
        self.note(draft, "denied").await;
        Err(Error {
            reason: Reason::Denied(denial),
            outcome: Outcome::Read,
        })
    }
}
