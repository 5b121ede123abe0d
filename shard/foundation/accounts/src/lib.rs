//! Users, roles, permissions, limits and quotas.
//!
//! ```text
//!  Change ──▶ Accounts::apply          in the placement group, on every replica
//!                 │ delta
//!                 ╰──▶ Accounts::take  on each node ──▶ a user's permissions
//! ```
//!
//! ```
//! use caucus_accounts::{Access, Accounts, Change, NewUser, Permission, RoleBinding};
//!
//! let mut accounts = Accounts::default();
//! let role = || "reader".to_owned();
//! accounts.apply(Change::AddRole(role()))?;
//! accounts.apply(Change::Permit(Permission::below("reader", b"/app/", Access::Read)))?;
//! accounts.apply(Change::AddUser(NewUser { name: "ann".to_owned(), password: String::new() }))?;
//! accounts.apply(Change::GrantRole(RoleBinding { user: "ann".to_owned(), role: role() }))?;
//!
//! let permissions = accounts.permissions_of("ann").expect("the user exists");
//! assert!(permissions.may(Access::Read, b"/app/a"));
//! assert!(!permissions.may(Access::Write, b"/app/a"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The rules and errors match etcd's auth store. The crate is pure: no clock, IO or randomness. Passwords arrive as
//! hashes, and `Debug` prints neither the hashes nor the token secret.
//!
//! Authentication is out of scope: the frontend verifies passwords, tokens and certificates.

mod alarms;
mod apply;
mod change;
mod credentials;
mod following;
mod permissions;
mod quotas;
mod refusal;
mod restores;
mod revocation;
mod state;
mod validity;

#[cfg(test)]
mod tests;

pub use alarms::{ALARMS_MAX, Alarm, AlarmKind};
pub use apply::rules::AccountRules;
pub use apply::{NAME_BYTES_MAX, PERMISSIONS_MAX, ROLES_MAX, USERS_MAX};
pub use change::{
    AccountChanges, AtomicChanges, Change, ChangeEnvelope, ChangeOptions, FollowCommand,
    FollowEnvelope, NewRole, NewUser, PermissionRevocation, RoleBinding, UserSpec,
};
pub use credentials::{ENDED_SESSIONS_MAX, EndedSessions, OldPassword, SessionEnd, SessionId};
pub use following::{EventGap, FollowerFacts, Following, Phase, RequestIdentity};
pub use permissions::{ANONYMOUS, EffectivePermissions};
pub use quotas::{QUOTAS_MAX, SHORT_QUOTA_LIST_MAX};
pub use refusal::AccountRefusal;
pub use restores::{RestoreRunStep, RestoreStart, Restores};
pub use state::{
    Access, Accounts, AccountsDelta, ClusterPrivilege, Permission, Quota, Role, User, UserLimits,
};
pub use validity::ValidPassword;

/// The name of the superuser and of its role.
pub const ROOT: &str = "root";
