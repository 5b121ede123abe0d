//! Users, their roles, what these may do, and how much.
//!
//! ```text
//!  Change ──▶ Accounts::apply          in the placement group, on all replicas alike
//!                 │ News
//!                 ╰──▶ Accounts::take  on each node ──▶ Rights of a user
//! ```
//!
//! ```
//! use caucus_accounts::{Access, Accounts, Change, NewUser, Permission, RoleOf};
//!
//! let mut accounts = Accounts::default();
//! let role = || "reader".to_owned();
//! accounts.apply(Change::AddRole(role()))?;
//! accounts.apply(Change::Permit(Permission::below("reader", b"/app/", Access::Read)))?;
//! accounts.apply(Change::AddUser(NewUser { name: "ann".to_owned(), password: String::new() }))?;
//! accounts.apply(Change::GrantRole(RoleOf { user: "ann".to_owned(), role: role() }))?;
//!
//! let rights = accounts.rights("ann").expect("she is there");
//! assert!(rights.may(Access::Read, b"/app/a"));
//! assert!(!rights.may(Access::Write, b"/app/a"));
//! # Ok::<(), caucus_accounts::Refusal>(())
//! ```
//!
//! Rules and errors are those of etcd's store of users. Pure: no clock, IO or randomness. Passwords come in as hashes, and
//! neither they nor the secret are shown by `Debug`.
//!
//! Deliberately absent: who somebody is (the frontend checks passwords, tokens and certificates).

mod apply;
mod change;
mod rights;
mod state;

#[cfg(test)]
mod tests;

pub use apply::{
    NAME_BYTES_MAX, PERMISSIONS_MAX, QUOTAS_MAX, ROLES_MAX, Refusal, RoleFormat, USERS_MAX,
};
pub use change::{Change, Changing, Forbidden, NewRole, NewUser, RoleOf, Settled};
pub use rights::Rights;
pub use state::{Access, Accounts, Duty, Limits, News, Permission, Quota, Role, User};

/// The user and the role that may do everything.
pub const ROOT: &str = "root";
