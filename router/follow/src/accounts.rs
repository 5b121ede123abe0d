//! Copies the source's users, roles, quotas and authentication setting.

use std::collections::BTreeSet;

use bytes::Bytes;
use caucus_accounts::{
    AccountChanges, Accounts, Change, ChangeEnvelope, FollowCommand, NewRole, Quota, ROOT, User,
    UserSpec,
};
use caucus_api::backup::ClusterMetadata;
use caucus_api::forks::REVISIONS_SKIPPED;
use caucus_ring::FormatLevel;

use crate::error::{FollowResult, refused};
use crate::{FollowError, Follower};

/// The maximum number of changes in one log entry.
const ENTRY_CHANGES_MAX: usize = 200;

/// Makes this cluster's accounts equal to those of the source. With `keeps_quotas`, the source has no such feature.
pub(crate) async fn copy(
    follower: &Follower,
    driver: u64,
    wanted: &ClusterMetadata,
    keeps_quotas: bool,
) -> FollowResult {
    let mut secret = [0; 32];
    aws_lc_rs::rand::fill(&mut secret).map_err(|_| {
        FollowError::Unavailable("failed to get random bytes from the operating system".to_owned())
    })?;
    let known = follower.current_accounts().await?;
    let mut changes = differences(known.accounts(), wanted, secret.to_vec().into())?;
    if follower.keeps_users(wanted) {
        changes.retain(is_about_keys);
    }
    if keeps_quotas {
        changes.retain(|change| !matches!(change, Change::SetQuota(_)));
    }
    // A standby below the source's format level copies only the current passwords.
    if changes.iter().any(Change::requires_release_0_7)
        && let map = follower.current_map().await?
        && !map.pending().supports(FormatLevel::Release0_7)
    {
        for change in &mut changes {
            if let Change::SetUser(user) = change {
                user.old_password = None;
            }
        }
    }
    // A refusal would leave revoked permissions in force.
    if !changes.is_empty()
        && let Err(error) = follower.sign_in.check_administrator(wanted)
    {
        tracing::warn!(%error, "the copied accounts lock out all administrators");
    }
    for part in changes.chunks(ENTRY_CHANGES_MAX) {
        let changes = part
            .iter()
            .map(|change| ChangeEnvelope {
                change: Some(change.clone()),
            })
            .collect();
        follower
            .propose(
                driver,
                FollowCommand::CopyAccounts(AccountChanges { changes }),
            )
            .await?;
    }
    Ok(())
}

impl Follower {
    /// Whether this cluster keeps its users, roles and authentication setting instead of copying those of the source.
    pub(crate) fn keeps_users(&self, source: &ClusterMetadata) -> bool {
        self.requires_credentials && !source.auth_enabled
    }
}

/// Whether a change leaves the users, the roles and the authentication setting alone.
fn is_about_keys(change: &Change) -> bool {
    matches!(change, Change::SetQuota(_) | Change::RaiseSequenceOffset(_))
}

/// Returns the changes that turn `known` into `wanted`. `secret` signs the tokens if authentication gets enabled.
fn differences(
    known: &Accounts,
    wanted: &ClusterMetadata,
    secret: Bytes,
) -> FollowResult<Vec<Change>> {
    if wanted.users_omitted {
        return refused("the source's users are not readable: follow it as an administrator");
    }
    let mut all = Vec::from_iter((!wanted.auth_enabled).then_some(Change::DisableAuth(())));
    // Deletions come first, because the accounts may be at their limits.
    let users: BTreeSet<&str> = wanted.users.iter().map(|user| user.name.as_str()).collect();
    let users = known
        .users()
        .into_iter()
        .filter(|name| !users.contains(name));
    all.extend(users.map(|name| Change::DeleteUser(name.to_owned())));
    let roles: BTreeSet<&str> = wanted.roles.iter().map(|role| role.name.as_str()).collect();
    let roles = known
        .roles()
        .into_iter()
        .filter(|name| !roles.contains(name));
    // Authentication prevents the deletion of the root role, but does not require the source to store that role.
    let keeps_root = known.is_on() && wanted.auth_enabled;
    all.extend(roles.map(|name| match keeps_root && name == ROOT {
        true => Change::SetRole(NewRole {
            name: name.to_owned(),
            role: None,
        }),
        false => Change::DeleteRole(name.to_owned()),
    }));
    all.extend(wanted.roles.iter().cloned().map(Change::SetRole));
    all.extend(
        wanted
            .users
            .iter()
            .map(|user| Change::SetUser(with_changed_password(known, user))),
    );
    let prefixes: BTreeSet<&[u8]> = wanted.quotas.iter().map(|it| &it.prefix[..]).collect();
    let is_removed = |quota: &&Quota| !prefixes.contains(&quota.prefix[..]);
    let removed = known.quotas().iter().filter(is_removed);
    let removed = removed.map(|quota| Quota {
        prefix: quota.prefix.clone(),
        ..Quota::default()
    });
    all.extend(
        removed
            .chain(wanted.quotas.iter().cloned())
            .map(Change::SetQuota),
    );
    all.push(Change::RaiseSequenceOffset(wanted.sequence_offset));
    all.extend(wanted.auth_enabled.then_some(Change::EnableAuth(secret)));

    let (mut accounts, mut changes) = (known.clone(), Vec::new());
    for change in all {
        match accounts.apply(change.clone()) {
            Ok(has_changed) => changes.extend(has_changed.then_some(change)),
            Err(refusal) => {
                return refused(format!("cannot copy the accounts ({change:?}): {refusal}"));
            }
        }
    }
    Ok(changes)
}

/// Returns the sequence offset of a forced promotion: `skips_to`, plus as many full skips as put it one above `current`.
/// The clock is no bound for the lost numbers, because one allocation can take 2^32 of them.
pub(crate) fn forced_offset(current: u64, skips_to: u64) -> u64 {
    // A retry recognizes its own result by the remainder.
    if current >= skips_to && current % REVISIONS_SKIPPED == skips_to % REVISIONS_SKIPPED {
        return current;
    }
    let least = current.saturating_add(REVISIONS_SKIPPED);
    let skips = least.saturating_sub(skips_to).div_ceil(REVISIONS_SKIPPED);
    skips_to.saturating_add(skips.saturating_mul(REVISIONS_SKIPPED))
}

/// Omits a password that the user already has, because a new one would invalidate the user's tokens.
fn with_changed_password(known: &Accounts, user: &UserSpec) -> UserSpec {
    let password = user.password.clone().unwrap_or_default();
    let before = known.user(&user.name);
    let is_same =
        before.is_some_and(|it| it.password == password && it.sasl_digest == user.sasl_digest);
    let old_password = match before.filter(|_| is_same).map(User::exported_old_password) {
        Some(known) if known == user.old_password => None,
        // An empty hash removes the old password.
        Some(_) => Some(user.old_password.clone().unwrap_or_default()),
        None => user.old_password.clone(),
    };
    UserSpec {
        password: (!is_same).then_some(password),
        old_password,
        ..user.clone()
    }
}

#[cfg(test)]
mod tests {
    use caucus_accounts::{Access, NewUser, Permission, RoleBinding};
    use caucus_ring::Rules;

    use super::*;

    #[test]
    fn each_forced_promotion_skips_sequences_fully_and_once() {
        let first = caucus_api::forks::clock_revision(1_900_000_000_000);
        let mut current = forced_offset(0, first);
        assert_eq!(current, first);
        assert_eq!(forced_offset(current, first), first);
        for minutes in 1..10 {
            let skips_to = first + minutes * 60_000_000;
            let offset = forced_offset(current, skips_to);
            assert_eq!(offset, current + REVISIONS_SKIPPED + 60_000_000);
            assert_eq!(forced_offset(offset, skips_to), offset);
            // A second standby, or the deposed primary, is promoted later.
            assert_eq!(forced_offset(current, skips_to + 1000), offset + 1000);
            current = offset;
        }
    }

    #[test]
    fn a_standby_follows_a_rotation_and_keeps_the_tokens_of_the_old_password() {
        let mut primary = accounts("ann", true);
        let mut standby = accounts("bob", true);
        let mut copy = |primary: &Accounts| {
            let wanted = ClusterMetadata::new(primary, &Rules::default());
            for change in differences(&standby, &wanted, Bytes::new()).unwrap() {
                standby.apply(change).unwrap();
            }
            assert_eq!(differences(&standby, &wanted, Bytes::new()).unwrap(), []);
            let copied = ClusterMetadata::new(&standby, &Rules::default());
            assert_eq!(copied.users, wanted.users);
            standby.user("ann").unwrap().clone()
        };
        let since = copy(&primary).since;
        for (password, old, expires_s) in [
            (Some("new"), "hash of ann", 100),
            (None, "hash of ann", 50),
            (None, "", 0),
        ] {
            let spec = UserSpec {
                name: "ann".to_owned(),
                password: password.map(str::to_owned),
                old_password: Some(caucus_accounts::OldPassword {
                    password: old.to_owned(),
                    expires_s,
                    ..Default::default()
                }),
                ..UserSpec::default()
            };
            primary.apply(Change::SetUser(spec)).unwrap();
            assert_eq!(copy(&primary).password_expires_s(since), expires_s);
        }
    }

    fn accounts(name: &str, is_on: bool) -> Accounts {
        let user = |name: &str| {
            Change::AddUser(NewUser {
                name: name.to_owned(),
                password: format!("hash of {name}"),
            })
        };
        let grant = |name: &str| {
            Change::GrantRole(RoleBinding {
                user: name.to_owned(),
                role: name.to_owned(),
            })
        };
        let quota = Quota {
            prefix: name.to_owned().into(),
            keys: 5,
            bytes: 0,
        };
        let permission = Permission::below(name, b"/app/", Access::Read);
        let mut changes = vec![
            user(ROOT),
            grant(ROOT),
            user(name),
            Change::AddRole(name.to_owned()),
        ];
        changes.extend([
            Change::Permit(permission),
            grant(name),
            Change::SetQuota(quota),
        ]);
        changes.extend(is_on.then(|| Change::EnableAuth("secret".into())));
        let mut accounts = Accounts::default();
        for change in changes {
            accounts.apply(change).unwrap();
        }
        accounts
    }

    fn metadata(accounts: &Accounts) -> ClusterMetadata {
        ClusterMetadata {
            accounts_version: 0,
            ..ClusterMetadata::new(accounts, &Rules::default())
        }
    }

    #[test]
    fn any_accounts_converge_in_one_pass_and_keep_unchanged_tokens() {
        for (was_on, is_on) in [(false, false), (false, true), (true, false), (true, true)] {
            let (mut known, wanted) = (accounts("ann", was_on), metadata(&accounts("bob", is_on)));
            let root_since = known.user(ROOT).unwrap().since;
            for change in differences(&known, &wanted, "new".into()).unwrap() {
                assert_eq!(known.apply(change), Ok(true));
            }
            assert_eq!(metadata(&known), wanted);
            assert_eq!(known.user(ROOT).unwrap().since, root_since);
            assert_eq!(differences(&known, &wanted, "new".into()), Ok(Vec::new()));
        }
    }

    #[test]
    fn a_root_role_that_the_source_lacks_does_not_block_the_copy() {
        let (mut known, wanted) = (accounts("ann", true), metadata(&accounts("bob", true)));
        known.apply(Change::AddRole(ROOT.to_owned())).unwrap();
        for change in differences(&known, &wanted, "new".into()).unwrap() {
            known.apply(change).unwrap();
            assert!(known.is_on());
        }
        assert_eq!(known.users(), ["bob", ROOT]);
        assert_eq!(differences(&known, &wanted, "new".into()), Ok(Vec::new()));
    }

    #[test]
    fn only_the_quotas_of_an_open_source_reach_a_cluster_that_keeps_its_users() {
        let with_root = metadata(&accounts("bob", false));
        let without_users = ClusterMetadata {
            users: Vec::new(),
            ..with_root.clone()
        };
        for wanted in [with_root, without_users] {
            let mut known = accounts("ann", true);
            let changes = differences(&known, &wanted, "new".into()).unwrap();
            for change in changes.into_iter().filter(is_about_keys) {
                known.apply(change).unwrap();
            }
            let expected = ClusterMetadata {
                quotas: wanted.quotas,
                ..metadata(&accounts("ann", true))
            };
            assert_eq!(metadata(&known), expected);
        }
    }

    #[test]
    fn a_role_is_replaced_at_the_limit() {
        let mut known = Accounts::default();
        for number in 0..caucus_accounts::ROLES_MAX {
            known.apply(Change::AddRole(number.to_string())).unwrap();
        }
        let mut wanted = metadata(&known);
        wanted.roles[0].name.push('x');
        let changes = differences(&known, &wanted, "new".into());
        assert_eq!(changes.map(|it| it.len()), Ok(2));
    }

    #[test]
    fn unreadable_users_delete_nobody() {
        let known = accounts("ann", true);
        let wanted = ClusterMetadata::without_users(&known, &Rules::default());
        assert!(matches!(
            differences(&known, &wanted, "new".into()),
            Err(FollowError::Refused(_))
        ));
    }
}
