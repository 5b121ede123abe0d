//! Applies changes: the only way to modify users, roles and quotas.

mod atomic;
mod identity;
pub(crate) mod rules;

use std::sync::Arc;

use bytes::Bytes;

use crate::state::{NameBucket, bucket_of};
use crate::{
    Access, AccountRefusal, AccountRules, Accounts, Change, ClusterPrivilege, NewRole, NewUser,
    Permission, PermissionRevocation, ROOT, Role, RoleBinding, SessionEnd, User, UserLimits,
    UserSpec, alarms,
};

/// The maximum length of a user or role name.
pub const NAME_BYTES_MAX: usize = 255;
/// The maximum number of users in a cluster.
pub const USERS_MAX: usize = 100_000;
/// The maximum number of roles in a cluster.
pub const ROLES_MAX: usize = 20_000;
/// The maximum number of permissions per role.
pub const PERMISSIONS_MAX: usize = 1_000;

impl Accounts {
    /// Applies a change and returns whether the state changed.
    ///
    /// # Errors
    ///
    /// Returns the reason for rejecting the change. The state is unchanged.
    pub fn apply(&mut self, change: Change) -> Result<bool, AccountRefusal> {
        self.apply_under(AccountRules::CURRENT, change)
    }

    fn evaluate(&mut self, rules: AccountRules, change: Change) -> Result<bool, AccountRefusal> {
        let (version, was_on) = (self.head.version + 1, self.head.is_on);
        let has_changed = match change {
            Change::EnableAuth(secret) => {
                let root = self.user(ROOT).ok_or(AccountRefusal::NoRootUser)?;
                if !has_root(&root.roles) {
                    return Err(AccountRefusal::NoRootRole);
                }
                let was_off = !self.head.is_on;
                if was_off {
                    (self.head.is_on, self.head.secret) = (true, secret);
                }
                was_off
            }
            Change::DisableAuth(()) => std::mem::take(&mut self.head.is_on),
            Change::AddUser(user) => self.add_user(user, rules, version)?,
            Change::SetPassword(user) => self.set_password(user, version)?,
            Change::EndSession(end) => self.end_session(end, version)?,
            Change::SetUser(settled) => self.settle(settled, rules, version)?,
            Change::DeleteUser(name) => {
                if self.head.is_on && name == ROOT {
                    return Err(AccountRefusal::RootRequired);
                }
                self.user(&name).ok_or(AccountRefusal::NoUser)?;
                self.part(&name, version).users.remove(&name).is_some()
            }
            Change::GrantRole(RoleBinding { user, role }) => self.grant(user, role, version)?,
            Change::RevokeRole(RoleBinding { user, role }) => self.revoke(user, &role, version)?,
            Change::AddRole(name) => {
                check_name(&name)?;
                if self.role(&name).is_some() {
                    return Err(AccountRefusal::RoleExists);
                }
                self.put_role(name, Role::default(), rules, version)?
            }
            Change::SetRole(role) => self.set_role(role, rules, version)?,
            Change::DeleteRole(name) => self.delete_role(&name, version)?,
            Change::Permit(permission) => {
                let name = permission.role.clone();
                let mut role = self.role(&name).ok_or(AccountRefusal::NoRole)?.clone();
                permit(&mut role, permission)?;
                self.put_role(name, role, rules, version)?
            }
            Change::Forbid(forbidden) => self.forbid(&forbidden, rules, version)?,
            Change::Atomic(atomic) => return self.apply_atomically(rules, atomic),
            Change::SetQuota(quota) => self.set_quota(quota, version)?,
            Change::RaiseSequenceOffset(offset) => self.raise_sequence_offset(offset),
            Change::ActivateAlarm(alarm) => alarms::activate(&mut self.head.alarms, alarm)?,
            Change::DeactivateAlarm(alarm) => alarms::deactivate(&mut self.head.alarms, alarm),
            Change::StartRestore(start) => self.restores_mut().start(start)?,
            Change::RestoreRun(step) => self.step_restore(step)?,
            Change::EndRestore(prefix) => self
                .head
                .restores
                .as_mut()
                .is_some_and(|it| it.end(&prefix)),
        };
        if has_changed {
            self.finish_change(version, was_on);
        }
        Ok(has_changed)
    }

    fn finish_change(&mut self, version: u64, was_on: bool) {
        self.head.version = version;
        if self.head.is_on != was_on {
            self.head.seal_key = Bytes::new();
        }
    }

    fn step_restore(&mut self, step: crate::RestoreRunStep) -> Result<bool, AccountRefusal> {
        // A change without an effect is not stored, so it must not create the record.
        if step.is_complete.is_some() && self.head.restores.is_none() {
            return Ok(false);
        }
        self.restores_mut().step(step)
    }

    fn restores_mut(&mut self) -> &mut crate::Restores {
        self.head.restores.get_or_insert_default()
    }

    fn add_user(
        &mut self,
        added: NewUser,
        rules: AccountRules,
        version: u64,
    ) -> Result<bool, AccountRefusal> {
        let NewUser { name, password } = added;
        check_name(&name)?;
        if self.user(&name).is_some() {
            return Err(AccountRefusal::UserExists);
        }
        let user = User {
            password,
            since: version,
            incarnation: rules.incarnation(version),
            ..User::default()
        };
        self.put_user(name, user, version)
    }

    fn set_password(&mut self, set: NewUser, version: u64) -> Result<bool, AccountRefusal> {
        let mut user = self.user(&set.name).ok_or(AccountRefusal::NoUser)?.clone();
        // A certificate-only user does not get a password.
        if !user.password.is_empty() {
            user.password = set.password;
        }
        user.since = version;
        user.sasl_digest = Bytes::new();
        user.old_password = None;
        self.put_user(set.name, user, version)
    }

    fn end_session(&mut self, end: SessionEnd, version: u64) -> Result<bool, AccountRefusal> {
        let mut user = self.user(&end.user).ok_or(AccountRefusal::NoUser)?.clone();
        let ended = user.ended_sessions.get_or_insert_default();
        ended.insert(end.session, end.now_s);
        self.put_user(end.user, user, version)
    }

    fn set_role(
        &mut self,
        set: NewRole,
        rules: AccountRules,
        version: u64,
    ) -> Result<bool, AccountRefusal> {
        check_name(&set.name)?;
        let wanted = set.role.unwrap_or_default();
        let mut role = Role {
            duty: wanted.duty,
            limits: wanted
                .limits
                .filter(|limits| *limits != UserLimits::default()),
            compact: wanted.compact,
            ..Role::default()
        };
        for permission in wanted.permissions {
            permit(&mut role, permission)?;
        }
        self.put_role(set.name, role, rules, version)
    }

    fn settle(
        &mut self,
        settled: UserSpec,
        rules: AccountRules,
        version: u64,
    ) -> Result<bool, AccountRefusal> {
        let UserSpec {
            name,
            password,
            mut roles,
            sasl_digest,
            old_password,
        } = settled;
        check_name(&name)?;
        roles.sort_unstable();
        roles.dedup();
        if roles.iter().any(|role| !self.can_be_granted(role)) {
            return Err(AccountRefusal::NoRole);
        }
        if self.head.is_on && name == ROOT && !has_root(&roles) {
            return Err(AccountRefusal::RootRequired);
        }
        let before = self.user(&name);
        let mut user = match (before, password) {
            (Some(before), None) => User {
                roles,
                ..before.clone()
            },
            (_, password) => User {
                password: password.unwrap_or_default(),
                since: version,
                roles,
                sasl_digest,
                incarnation: before.map_or(rules.incarnation(version), |user| user.incarnation),
                old_password: None,
                ended_sessions: before.and_then(|user| user.ended_sessions.clone()),
            },
        };
        if let Some(old) = old_password {
            user.old_password = old.stored(before, version).map(Box::new);
        }
        self.put_user(name, user, version)
    }

    fn grant(&mut self, name: String, role: String, version: u64) -> Result<bool, AccountRefusal> {
        let mut user = self.user(&name).ok_or(AccountRefusal::NoUser)?.clone();
        if !self.can_be_granted(&role) {
            return Err(AccountRefusal::NoRole);
        }
        if let Err(place) = user.roles.binary_search(&role) {
            user.roles.insert(place, role);
        }
        self.put_user(name, user, version)
    }

    fn revoke(&mut self, name: String, role: &str, version: u64) -> Result<bool, AccountRefusal> {
        if self.head.is_on && name == ROOT && role == ROOT {
            return Err(AccountRefusal::RootRequired);
        }
        let mut user = self.user(&name).ok_or(AccountRefusal::NoUser)?.clone();
        let place = user.roles.iter().position(|has| has == role);
        user.roles.remove(place.ok_or(AccountRefusal::NotGranted)?);
        self.put_user(name, user, version)
    }

    fn delete_role(&mut self, name: &str, version: u64) -> Result<bool, AccountRefusal> {
        if self.head.is_on && name == ROOT {
            return Err(AccountRefusal::RootRequired);
        }
        self.role(name).ok_or(AccountRefusal::NoRole)?;
        self.part(name, version).roles.remove(name);
        let had = self.all_users();
        let had = had.filter(|(_, user)| user.roles.iter().any(|has| has == name));
        let had: Vec<String> = had.map(|(user, _)| user.to_owned()).collect();
        for user in had {
            if let Some(user) = self.part(&user, version).users.get_mut(&user) {
                user.roles.retain(|has| has != name);
            }
        }
        Ok(true)
    }

    fn forbid(
        &mut self,
        forbidden: &PermissionRevocation,
        rules: AccountRules,
        version: u64,
    ) -> Result<bool, AccountRefusal> {
        let mut role = self
            .role(&forbidden.role)
            .ok_or(AccountRefusal::NoRole)?
            .clone();
        let place = role.permissions.iter().position(|permission| {
            permission.key == forbidden.key && permission.range_end == forbidden.range_end
        });
        role.permissions
            .remove(place.ok_or(AccountRefusal::NotPermitted)?);
        self.put_role(forbidden.role.clone(), role, rules, version)
    }

    fn role_count(&self) -> usize {
        self.parts.iter().map(|part| part.roles.len()).sum()
    }

    fn raise_sequence_offset(&mut self, offset: u64) -> bool {
        let before = self.head.sequence_offset;
        self.head.sequence_offset = before.max(offset);
        offset > before
    }

    /// The role `root` is built in and needs no record.
    fn can_be_granted(&self, role: &str) -> bool {
        role == ROOT || self.role(role).is_some()
    }

    fn put_user(&mut self, name: String, user: User, version: u64) -> Result<bool, AccountRefusal> {
        let before = self.user(&name);
        if before == Some(&user) {
            return Ok(false);
        }
        let count: usize = self.parts.iter().map(|part| part.users.len()).sum();
        if before.is_none() && count >= USERS_MAX {
            return Err(AccountRefusal::TooMany);
        }
        self.part(&name, version).users.insert(name, user);
        Ok(true)
    }

    fn put_role(
        &mut self,
        name: String,
        mut role: Role,
        rules: AccountRules,
        version: u64,
    ) -> Result<bool, AccountRefusal> {
        let before = self.role(&name);
        // The first change of a role that has not recorded the privilege records it as it was before that change.
        let compacts = role
            .compact
            .unwrap_or_else(|| before.is_some_and(Role::compacts));
        role.compact = rules.records_privileges.then_some(compacts);
        if before == Some(&role) {
            return Ok(false);
        }
        if before.is_none() && self.role_count() >= ROLES_MAX {
            return Err(AccountRefusal::TooMany);
        }
        self.part(&name, version).roles.insert(name, role);
        Ok(true)
    }

    /// Returns the bucket that holds `name` for modification, and marks it as changed at `version`.
    fn part(&mut self, name: &str, version: u64) -> &mut NameBucket {
        let part = Arc::make_mut(&mut self.parts[bucket_of(name)]);
        part.version = version;
        part
    }
}

fn has_root(roles: &[String]) -> bool {
    roles.iter().any(|role| role == ROOT)
}

fn check_name(name: &str) -> Result<(), AccountRefusal> {
    let is_long = name.is_empty() || name.len() > NAME_BYTES_MAX;
    match is_long || name.chars().any(char::is_control) {
        true => Err(AccountRefusal::BadName),
        false => Ok(()),
    }
}

/// Adds a permission to the role, replacing any permission for the same range.
fn permit(role: &mut Role, permission: Permission) -> Result<(), AccountRefusal> {
    let Permission { key, range_end, .. } = &permission;
    let is_open = range_end[..] == [0];
    if key.is_empty() || !range_end.is_empty() && !is_open && range_end <= key {
        return Err(AccountRefusal::EmptyRange);
    }
    let permission = Permission {
        role: String::new(),
        access: Access::try_from(permission.access).unwrap_or(Access::Read) as i32,
        ..permission
    };
    let place = (&permission.key, &permission.range_end);
    let known = role.permissions.binary_search_by(|known| {
        let known = (&known.key, &known.range_end);
        known.cmp(&place)
    });
    match known {
        Ok(place) => role.permissions[place] = permission,
        Err(_) if role.permissions.len() >= PERMISSIONS_MAX => return Err(AccountRefusal::TooMany),
        Err(place) => role.permissions.insert(place, permission),
    }
    role.duty = ClusterPrivilege::try_from(role.duty).unwrap_or(ClusterPrivilege::None) as i32;
    Ok(())
}
