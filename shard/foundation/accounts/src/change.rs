//! Account changes, as stored in the Raft log.

use std::fmt;

use bytes::Bytes;
use prost::{Message, Oneof};

use crate::{
    Alarm, Following, OldPassword, Permission, Quota, RestoreRunStep, RestoreStart, Role,
    SessionEnd, UserLimits,
};

/// The protobuf envelope of a change.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChangeEnvelope {
    /// `None` if the change comes from a later release and is unknown to this one.
    #[prost(
        oneof = "Change",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 40, 70, 71, 80, 81, 82, 90, 91"
    )]
    pub change: Option<Change>,
}

/// A change to users, roles, quotas or the authentication setting.
#[derive(Clone, PartialEq, Eq, Oneof)]
#[prost(skip_debug)]
pub enum Change {
    /// Enables authentication, with the secret that signs tokens.
    #[prost(bytes = "bytes", tag = "1")]
    EnableAuth(Bytes),
    /// Disables authentication.
    #[prost(message, tag = "2")]
    DisableAuth(()),
    /// Creates a user that does not exist yet.
    #[prost(message, tag = "3")]
    AddUser(NewUser),
    /// Changes a user's password, and removes the SASL credential and the old password.
    #[prost(message, tag = "4")]
    SetPassword(NewUser),
    /// Creates or replaces a user.
    #[prost(message, tag = "5")]
    SetUser(UserSpec),
    /// Deletes the named user.
    #[prost(string, tag = "6")]
    DeleteUser(String),
    /// Grants a role to a user. A no-op if the user already has the role.
    #[prost(message, tag = "7")]
    GrantRole(RoleBinding),
    /// Revokes a role from a user.
    #[prost(message, tag = "8")]
    RevokeRole(RoleBinding),
    /// Creates the named role, which must not exist yet.
    #[prost(string, tag = "9")]
    AddRole(String),
    /// Creates or replaces a role.
    #[prost(message, tag = "10")]
    SetRole(NewRole),
    /// Deletes the named role and revokes it from all users.
    #[prost(string, tag = "11")]
    DeleteRole(String),
    /// Grants a permission to a role, replacing any permission for the same range.
    #[prost(message, tag = "12")]
    Permit(Permission),
    /// Revokes a permission from a role.
    #[prost(message, tag = "13")]
    Forbid(PermissionRevocation),
    /// Sets the quota on a prefix. A quota without limits removes the existing one.
    #[prost(message, tag = "14")]
    SetQuota(Quota),
    /// Raises the sequence offset to this value.
    #[prost(uint64, tag = "40")]
    RaiseSequenceOffset(u64),
    /// Raises an alarm.
    #[prost(message, tag = "70")]
    ActivateAlarm(Alarm),
    /// Clears an alarm.
    #[prost(message, tag = "71")]
    DeactivateAlarm(Alarm),
    /// Records the start of a restore or an import.
    #[prost(message, tag = "80")]
    StartRestore(RestoreStart),
    /// Records the end of the restore or import with this prefix.
    #[prost(string, tag = "81")]
    EndRestore(String),
    /// Records the start or the end of one run of a restore or an import.
    #[prost(message, tag = "82")]
    RestoreRun(RestoreRunStep),
    /// Applies several changes, or a conditional one.
    #[prost(message, tag = "90")]
    Atomic(AtomicChanges),
    /// Ends a session of the web console.
    #[prost(message, tag = "91")]
    EndSession(SessionEnd),
}

/// A user name and a password hash.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct NewUser {
    /// The user name, at most [`NAME_BYTES_MAX`](crate::NAME_BYTES_MAX) bytes.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The password hash, or empty for no password.
    #[prost(string, tag = "2")]
    pub password: String,
}

/// The desired state of a user, for [`Change::SetUser`].
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct UserSpec {
    /// The user name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The hash of the new password. `None` keeps the current password and SASL credential.
    #[prost(string, optional, tag = "2")]
    pub password: Option<String>,
    /// The complete list of the user's roles.
    #[prost(string, repeated, tag = "3")]
    pub roles: Vec<String>,
    /// The SASL credential for the new password, or empty for none.
    #[prost(bytes = "bytes", tag = "60")]
    pub sasl_digest: Bytes,
    /// The old password. An empty hash removes it. `None` keeps it, unless `password` is set.
    #[prost(message, optional, tag = "62")]
    pub old_password: Option<OldPassword>,
}

/// A role to grant to or revoke from a user.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RoleBinding {
    /// The user name.
    #[prost(string, tag = "1")]
    pub user: String,
    /// The role name.
    #[prost(string, tag = "2")]
    pub role: String,
}

/// The desired state of a role, for [`Change::SetRole`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NewRole {
    /// The role name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The complete definition of the role.
    #[prost(message, optional, tag = "2")]
    pub role: Option<Role>,
}

/// A permission to revoke from a role, identified by its exact range.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PermissionRevocation {
    /// The role name.
    #[prost(string, tag = "1")]
    pub role: String,
    /// The key or range start, as in [`Permission`].
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// The range end, as in `Permission`.
    #[prost(bytes = "bytes", tag = "3")]
    pub range_end: Bytes,
}

/// The arguments of [`Change::Atomic`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AtomicChanges {
    /// The changes, of which all or none are applied.
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<ChangeEnvelope>,
    /// The options of each change.
    #[prost(message, optional, tag = "2")]
    pub options: Option<ChangeOptions>,
}

/// The options of a change that sets a user, a role or a quota.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ChangeOptions {
    /// Whether the target must exist or be absent. Otherwise a user or a role is refused, and a quota stays as it is.
    #[prost(bool, optional, tag = "1")]
    pub must_exist: Option<bool>,
    /// Whether a user's current roles take the place of those in the change.
    #[prost(bool, tag = "2")]
    pub keeps_roles: bool,
    /// A mask: a role keeps its current value of each cost limit that is not 0 here.
    #[prost(message, optional, tag = "3")]
    pub kept_limits: Option<UserLimits>,
    /// The [`passwords_tag`](crate::User::passwords_tag) that a user must have.
    #[prost(fixed64, optional, tag = "4")]
    pub if_passwords: Option<u64>,
}

impl Change {
    /// Whether the change needs the format level of release 0.7.0.
    pub fn requires_release_0_7(&self) -> bool {
        match self {
            Change::EndSession(_) => true,
            Change::SetUser(user) => user.old_password.is_some(),
            Change::Atomic(AtomicChanges { changes, options }) => {
                let mut parts = changes.iter().flat_map(|envelope| &envelope.change);
                options.is_some_and(|options| options.if_passwords.is_some())
                    || parts.any(Change::requires_release_0_7)
            }
            _ => false,
        }
    }

    /// Returns the operation name and its target, without secrets.
    pub fn summary(&self) -> (&'static str, &str) {
        match self {
            Change::EnableAuth(_) => ("auth_enable", ""),
            Change::DisableAuth(()) => ("auth_disable", ""),
            Change::AddUser(user) => ("user_add", &user.name),
            Change::SetPassword(user) => ("user_password", &user.name),
            Change::SetUser(user) => ("user_set", &user.name),
            Change::DeleteUser(user) => ("user_delete", user),
            Change::GrantRole(granted) => ("user_grant_role", &granted.user),
            Change::RevokeRole(revoked) => ("user_revoke_role", &revoked.user),
            Change::AddRole(role) => ("role_add", role),
            Change::SetRole(role) => ("role_set", &role.name),
            Change::DeleteRole(role) => ("role_delete", role),
            Change::Permit(permission) => ("role_grant_permission", &permission.role),
            Change::Forbid(forbidden) => ("role_revoke_permission", &forbidden.role),
            Change::RaiseSequenceOffset(_) => ("sequence_offset_raise", ""),
            Change::ActivateAlarm(alarm) => ("alarm_activate", alarm.kind().name()),
            Change::DeactivateAlarm(alarm) => ("alarm_deactivate", alarm.kind().name()),
            Change::StartRestore(start) => ("restore_start", &start.prefix),
            Change::EndRestore(prefix) => ("restore_end", prefix),
            Change::RestoreRun(step) => match step.is_complete {
                None => ("restore_start", &step.start.prefix),
                Some(_) => ("restore_end", &step.start.prefix),
            },
            Change::EndSession(end) => ("sign_out", &end.user),
            Change::Atomic(_) => ("atomic_changes", ""),
            Change::SetQuota(quota) => {
                let prefix = str::from_utf8(&quota.prefix);
                ("quota_set", prefix.unwrap_or("a non-UTF-8 prefix"))
            }
        }
    }
}

impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, target) = self.summary();
        write!(f, "{what} {target:?}")
    }
}

impl fmt::Debug for NewUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.name)
    }
}

impl fmt::Debug for UserSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} with {:?}", self.name, self.roles)
    }
}

/// The protobuf envelope of a [`FollowCommand`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FollowEnvelope {
    /// The driver that sends the command. The catalog ignores it for [`FollowCommand::Set`].
    #[prost(uint64, tag = "1")]
    pub driver: u64,
    /// `None` if the command comes from a later release.
    #[prost(oneof = "FollowCommand", tags = "2, 3, 4, 5")]
    pub command: Option<FollowCommand>,
}

/// A change to the catalog of a follower.
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum FollowCommand {
    /// Replaces the record whose serial number is lower by one.
    #[prost(message, tag = "2")]
    Set(Following),
    /// Raises the frontier, and thereby commits the changes that the groups have staged.
    #[prost(uint64, tag = "3")]
    Advance(u64),
    /// Applies changes of the source's accounts, all or none.
    #[prost(message, tag = "4")]
    CopyAccounts(AccountChanges),
    /// Adopts the primary's inputs of request IDs.
    #[prost(message, tag = "5")]
    AdoptIdentity(crate::RequestIdentity),
}

/// A list of changes to the accounts.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AccountChanges {
    /// The changes, in order.
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<ChangeEnvelope>,
}
