//! Changes of a user's password, and rotations that keep the old password for a time.
//!
//! Hashes are salted, so only a router can recognize an unchanged password. Its change then omits the password, and so cannot
//! undo a concurrent change. A change that depends on the stored passwords applies only if they are still the same.

use bytes::Bytes;
use caucus_accounts::{
    AccountRefusal, Change, ChangeOptions, ClusterPrivilege, NewUser, OldPassword, User, UserSpec,
};
use caucus_ring::FormatLevel;
use caucus_router::{Denial, Error, Reason};
use tokio::time::Instant;

use crate::audit::audited;
use crate::{Accessor, AccountChangeError, not_applied, sasl_digest, tokens};

/// The longest time for which an old password stays valid.
const KEEP_S_MAX: u64 = tokens::LIFETIME_S;

/// The requested change of a user's passwords. The default changes nothing.
#[derive(Default)]
pub struct PasswordUpdate {
    /// The password. The current one is no change.
    pub password: Option<String>,
    /// Whether `password` has a SASL credential. Without a value, a new password has none, and the current one keeps its own.
    pub sasl: Option<bool>,
    /// The time for which the old password stays valid. 0 ends it.
    pub keep_old_s: Option<u64>,
}

impl Accessor {
    /// Creates or updates a user. Requires the `admin` privilege.
    pub async fn set_user(
        &self,
        name: &str,
        roles: &[String],
        update: &PasswordUpdate,
        requested: ChangeOptions,
        deadline: Instant,
    ) -> Result<(), AccountChangeError> {
        self.require(ClusterPrivilege::Admin, deadline).await?;
        self.check_keep_time(update.keep_old_s.unwrap_or(0))?;
        loop {
            let known = self.newest_accounts(deadline).await?;
            let before = known.accounts().user(name);
            let spec = UserSpec {
                name: name.to_owned(),
                roles: roles.to_vec(),
                ..self.passwords_after(name, before, update, deadline).await?
            };
            let mut options = requested;
            if update.password.is_some() || update.keep_old_s.is_some() {
                // A change that omits the password must not create a deleted user again.
                options.must_exist.get_or_insert(before.is_some());
                let has_effect = spec.password.is_some() || spec.old_password.is_some();
                let compared = before.filter(|_| has_effect && self.has_latest_formats());
                options.if_passwords = compared.map(User::passwords_tag);
            }
            let changes = vec![Change::SetUser(spec)];
            let changed = self.change_accounts_atomically(changes, options, deadline);
            match changed.await {
                Err(AccountChangeError::Refused(AccountRefusal::PasswordChanged))
                    if Instant::now() < deadline => {}
                Err(AccountChangeError::Refused(
                    AccountRefusal::NoUser | AccountRefusal::UserExists,
                )) if options.must_exist != requested.must_exist && Instant::now() < deadline => {}
                changed => return changed,
            }
        }
    }

    /// Changes the password of an existing user, unless it is the current one. Requires the `admin` privilege.
    pub async fn change_password(
        &self,
        name: String,
        password: String,
        deadline: Instant,
    ) -> Result<(), AccountChangeError> {
        self.require(ClusterPrivilege::Admin, deadline).await?;
        let known = self.newest_accounts(deadline).await?;
        let user = known.accounts().user(&name);
        if self.is_current_password(user, &password).await? {
            self.check_primary()?;
            let draft = self.draft("user_password", || name.into());
            return audited(self.admit_change(draft, deadline).await?, Ok(()));
        }
        let password = self.hash(password, deadline).await?;
        let change = Change::SetPassword(NewUser { name, password });
        self.change_accounts(change, deadline).await.map(drop)
    }

    /// Whether the cluster has the format level of old passwords and ended sessions.
    pub(crate) fn has_latest_formats(&self) -> bool {
        let map = self.map();
        map.is_some_and(|map| map.pending().supports(FormatLevel::Release0_7))
    }

    fn check_keep_time(&self, keep_s: u64) -> Result<(), Error> {
        let why = if keep_s > KEEP_S_MAX {
            "an old password can be kept for at most 30 days"
        } else if keep_s > 0 && !self.has_latest_formats() {
            "keeping an old password requires format level 15: upgrade all nodes, and then run `caucus cluster upgrade`"
        } else {
            return Ok(());
        };
        Err(not_applied(Reason::Invalid(why.to_owned())))
    }

    async fn is_current_password(
        &self,
        user: Option<&User>,
        password: &str,
    ) -> Result<bool, Error> {
        let Some(user) = user.filter(|user| !user.password.is_empty()) else {
            return Ok(false);
        };
        let is_same = self.shared.passwords.is_same(&user.password, password);
        let crowded = |_| not_applied(Reason::Denied(Denial::Crowded));
        is_same.await.map_err(crowded)
    }

    /// Returns the password fields of the change that applies `update` to `before`.
    async fn passwords_after(
        &self,
        name: &str,
        before: Option<&User>,
        update: &PasswordUpdate,
        deadline: Instant,
    ) -> Result<UserSpec, Error> {
        let now_s = self.now_s();
        let retimed = before.and_then(|user| retimed(user, update.keep_old_s?, now_s));
        let mut spec = UserSpec {
            old_password: retimed,
            ..UserSpec::default()
        };
        let Some(password) = &update.password else {
            return Ok(spec);
        };
        let is_same = self.is_current_password(before, password).await?;
        match before {
            Some(user) if is_same => {
                let has_sasl = !user.sasl_digest.is_empty();
                if update.sasl.is_none_or(|sasl| sasl == has_sasl) {
                    return Ok(spec);
                }
                // A change of the SASL setting gives the password a new version, but does not end a rotation.
                let kept = || user.old_password_at(now_s).cloned();
                spec.old_password = spec.old_password.or_else(kept);
            }
            Some(user) => {
                spec.old_password = update
                    .keep_old_s
                    .and_then(|keep_s| kept(user, keep_s, now_s));
            }
            None => {}
        }
        spec.password = Some(self.hash(password.clone(), deadline).await?);
        spec.sasl_digest = if update.sasl == Some(true) {
            sasl_digest(name, password)
        } else {
            Bytes::new()
        };
        Ok(spec)
    }
}

/// Returns the user's current password as the old password of a rotation.
fn kept(user: &User, keep_s: u64, now_s: u64) -> Option<OldPassword> {
    (keep_s > 0 && !user.password.is_empty()).then(|| OldPassword {
        password: user.password.clone(),
        sasl_digest: user.sasl_digest.clone(),
        since: 0,
        expires_s: now_s + keep_s,
        keep_s,
    })
}

/// Returns the old password with a new duration, or `None` for no change. Neither a repeated request extends the time, nor
/// does any request revive an expired password.
fn retimed(user: &User, keep_s: u64, now_s: u64) -> Option<OldPassword> {
    if keep_s == 0 {
        return user.old_password.as_ref().map(|_| OldPassword::default());
    }
    let old = user.old_password_at(now_s)?;
    (old.keep_s != keep_s).then(|| OldPassword {
        expires_s: now_s + keep_s,
        keep_s,
        ..old.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_duration_changes_a_valid_old_password() {
        let mut user = User {
            password: "hash".to_owned(),
            ..User::default()
        };
        assert_eq!(retimed(&user, 0, 1000), None);
        assert_eq!(retimed(&user, 60, 1000), None);
        user.old_password = kept(&user, 60, 1000).map(Box::new);
        let expiry = |keep_s, now_s| retimed(&user, keep_s, now_s).map(|old| old.expires_s);
        assert_eq!(expiry(60, 1030), None);
        assert_eq!(expiry(10, 1030), Some(1040));
        assert_eq!(expiry(600, 1030), Some(1630));
        assert_eq!(expiry(600, 1060), None);
        assert_eq!(retimed(&user, 0, 1060), Some(OldPassword::default()));
    }
}
