//! Changes that depend on the current accounts. The catalog evaluates them, because a router's copy may be stale.

use crate::{AccountRefusal, AccountRules, Accounts, AtomicChanges, Change, User, UserLimits};

/// Copies the cost limits that `mask` selects.
fn keep_limits(wanted: &mut UserLimits, current: UserLimits, mask: UserLimits) {
    if mask.bytes_per_s != 0 {
        wanted.bytes_per_s = current.bytes_per_s;
    }
    if mask.scanned_bytes_per_s != 0 {
        wanted.scanned_bytes_per_s = current.scanned_bytes_per_s;
    }
    if mask.expensive_requests != 0 {
        wanted.expensive_requests = current.expensive_requests;
    }
    if mask.connections != 0 {
        wanted.connections = current.connections;
    }
}

impl Accounts {
    pub(super) fn apply_atomically(
        &mut self,
        rules: AccountRules,
        atomic: AtomicChanges,
    ) -> Result<bool, AccountRefusal> {
        let options = atomic.options.unwrap_or_default();
        let (mut next, mut has_changed) = (self.clone(), false);
        for mut change in atomic.changes.into_iter().filter_map(|it| it.change) {
            if options.keeps_roles
                && let Change::SetUser(user) = &mut change
            {
                let roles = next.user(&user.name).map(|known| known.roles.clone());
                user.roles = roles.unwrap_or_default();
            }
            if let Some(mask) = options.kept_limits
                && let Change::SetRole(set) = &mut change
                && let Some(current) = next.role(&set.name).and_then(|role| role.limits)
            {
                let role = set.role.get_or_insert_default();
                keep_limits(role.limits.get_or_insert_default(), current, mask);
            }
            if let (Some(tag), Change::SetUser(user)) = (options.if_passwords, &change)
                && next.user(&user.name).map(User::passwords_tag) != Some(tag)
            {
                return Err(AccountRefusal::PasswordChanged);
            }
            if next.meets(&change, options.must_exist)? {
                has_changed |= next.evaluate(rules, change)?;
            }
        }
        *self = next;
        Ok(has_changed)
    }

    fn meets(&self, change: &Change, must_exist: Option<bool>) -> Result<bool, AccountRefusal> {
        use AccountRefusal::{NoRole, NoUser, RoleExists, UserExists};
        match (change, must_exist) {
            (Change::SetUser(it), Some(true)) if self.user(&it.name).is_none() => Err(NoUser),
            (Change::SetUser(it), Some(false)) if self.user(&it.name).is_some() => Err(UserExists),
            (Change::SetRole(it), Some(true)) if self.role(&it.name).is_none() => Err(NoRole),
            (Change::SetRole(it), Some(false)) if self.role(&it.name).is_some() => Err(RoleExists),
            (Change::SetQuota(it), Some(wanted)) => Ok(self.quota(&it.prefix).is_some() == wanted),
            _ => Ok(true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChangeEnvelope, ChangeOptions, NewRole, Quota, ROOT, UserSpec};

    fn atomic(changes: &[Change], must_exist: Option<bool>, keeps_roles: bool) -> Change {
        let changes = changes.iter().cloned().map(Some);
        Change::Atomic(AtomicChanges {
            changes: changes.map(|change| ChangeEnvelope { change }).collect(),
            options: Some(ChangeOptions {
                must_exist,
                keeps_roles,
                ..ChangeOptions::default()
            }),
        })
    }

    fn user(password: &str, role: Option<&str>) -> Change {
        Change::SetUser(UserSpec {
            name: "ann".to_owned(),
            password: Some(password.to_owned()),
            roles: Vec::from_iter(role.map(str::to_owned)),
            ..UserSpec::default()
        })
    }

    #[test]
    fn a_new_password_does_not_return_a_revoked_role() {
        let mut accounts = Accounts::default();
        for (current, stale) in [(None, Some(ROOT)), (Some(ROOT), None)] {
            accounts.apply(user("old", current)).unwrap();
            let update = atomic(&[user("new", stale)], None, true);
            assert_eq!(accounts.apply(update), Ok(true));
            let ann = accounts.user("ann").unwrap();
            assert_eq!(ann.password, "new");
            assert_eq!(ann.roles.first().map(String::as_str), current);
        }
    }

    #[test]
    fn a_failed_condition_changes_nothing() {
        use AccountRefusal::{NoRole, NoUser, RoleExists, UserExists};
        let role = Change::SetRole(NewRole {
            name: "r".to_owned(),
            role: None,
        });
        let mut accounts = Accounts::default();
        for (change, missing, exists) in [
            (user("", None), NoUser, UserExists),
            (role, NoRole, RoleExists),
        ] {
            let twice = [change.clone(), change];
            assert_eq!(
                accounts.apply(atomic(&twice, Some(true), false)),
                Err(missing)
            );
            assert_eq!(
                accounts.apply(atomic(&twice, Some(false), false)),
                Err(exists)
            );
            assert_eq!(accounts, Accounts::default());
        }
        let quotas = [1, 2].map(|keys| {
            Change::SetQuota(Quota {
                keys,
                ..Quota::default()
            })
        });
        accounts.apply(atomic(&quotas, Some(false), false)).unwrap();
        assert_eq!(accounts.quotas()[0].keys, 1);
    }
}
