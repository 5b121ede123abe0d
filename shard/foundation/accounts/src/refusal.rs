//! The errors of account changes.

/// The reason why a change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccountRefusal {
    /// The name is empty, is too long or contains control characters.
    #[error("a name must have 1 to 255 bytes and no control characters")]
    BadName,
    /// The user already exists.
    #[error("the user already exists")]
    UserExists,
    /// The user does not exist.
    #[error("no such user")]
    NoUser,
    /// The role already exists.
    #[error("the role already exists")]
    RoleExists,
    /// The role does not exist.
    #[error("no such role")]
    NoRole,
    /// The role is not granted to the user.
    #[error("the role is not granted to the user")]
    NotGranted,
    /// The role has no permission for exactly this range.
    #[error("the role has no permission for exactly this range")]
    NotPermitted,
    /// Enabling authentication without a `root` user would lock out all administrators.
    #[error("create the user `root` before enabling authentication")]
    NoRootUser,
    /// Enabling authentication while `root` lacks the `root` role would lock out all administrators.
    #[error("grant the role `root` to the user `root` before enabling authentication")]
    NoRootRole,
    /// The change would remove the `root` user or its `root` role while authentication is enabled.
    #[error("cannot remove the user `root` or its role `root` while authentication is enabled")]
    RootRequired,
    /// The key is empty, or the range end is not after its start.
    #[error("the key range is empty")]
    EmptyRange,
    /// The change would exceed the maximum number of users, roles, permissions or quotas.
    #[error(
        "limit exceeded: at most 100,000 users, 20,000 roles, 1,000 permissions per role, 10,000 quotas with 1 MiB of prefixes, \
         and 100 alarms or unfinished restores"
    )]
    TooMany,
    /// The user's passwords have changed since the caller read them.
    #[error("another request has changed the user's password at the same time; try again")]
    PasswordChanged,
}

impl AccountRefusal {
    /// All variants.
    pub const ALL: [AccountRefusal; 13] = [
        AccountRefusal::BadName,
        AccountRefusal::UserExists,
        AccountRefusal::NoUser,
        AccountRefusal::RoleExists,
        AccountRefusal::NoRole,
        AccountRefusal::NotGranted,
        AccountRefusal::NotPermitted,
        AccountRefusal::NoRootUser,
        AccountRefusal::NoRootRole,
        AccountRefusal::RootRequired,
        AccountRefusal::EmptyRange,
        AccountRefusal::TooMany,
        AccountRefusal::PasswordChanged,
    ];

    /// Returns the stable, machine-readable error code.
    pub fn word(self) -> &'static str {
        match self {
            AccountRefusal::BadName => "bad_name",
            AccountRefusal::UserExists => "user_exists",
            AccountRefusal::NoUser => "user_not_found",
            AccountRefusal::RoleExists => "role_exists",
            AccountRefusal::NoRole => "role_not_found",
            AccountRefusal::NotGranted => "role_not_granted",
            AccountRefusal::NotPermitted => "permission_not_granted",
            AccountRefusal::NoRootUser => "no_root_user",
            AccountRefusal::NoRootRole => "no_root_role",
            AccountRefusal::RootRequired => "root_stays",
            AccountRefusal::EmptyRange => "empty_range",
            AccountRefusal::TooMany => "too_many_accounts",
            AccountRefusal::PasswordChanged => "password_changed",
        }
    }
}
