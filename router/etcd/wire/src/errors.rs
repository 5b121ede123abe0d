//! etcd's errors. Clients match on these strings, so they must be exact.

use tonic::{Code, Status};

/// An etcd error. Clients match on its text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Refusal {
    // KV
    /// A key is empty.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// A put keeps the value or lease of a missing key, or a transaction has an empty operation.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A put has both `ignore_value` and a value.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// A put has both `ignore_lease` and a lease.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// A transaction has too many operations.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// A transaction would write a key twice.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// The sort order or target is undefined (since etcd 3.5).
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// The requested revision has been compacted.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The requested revision is in the future.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The storage quota is exceeded.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,

    // Lease
    /// There is no such lease.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// The lease id is in use.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The TTL exceeds the maximum.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,

    // Lock and election
    /// The lease of a client waiting for a lock has expired (since etcd 3.5; 3.4 reports the lock as acquired).
    #[error("mutex: session is expired")]
    SessionExpired,
    /// A resign or proclaim request has no leader field.
    #[error("\"leader\" field must be provided")]
    LeaderNotProvided,
    /// The election has no leader.
    #[error("election: no leader")]
    ElectionNoLeader,
    /// The caller of `Proclaim` is not the current leader.
    #[error("election: not leader")]
    ElectionNotLeader,

    // Cluster
    /// Another member has this address.
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    /// The change would leave too few running members.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    MemberNotEnoughStarted,
    /// A member URL is invalid or missing.
    #[error("etcdserver: given member URLs are invalid")]
    MemberBadUrls,
    /// There is no such member.
    #[error("etcdserver: member not found")]
    MemberNotFound,
    /// Only a learner can be promoted.
    #[error("etcdserver: can only promote a learner member")]
    MemberNotLearner,

    // Maintenance
    /// Leadership cannot be transferred to this member.
    #[error("etcdserver: bad leader transferee")]
    BadLeaderTransferee,
    /// The downgrade target version is malformed.
    #[error("etcdserver: wrong downgrade target version format")]
    WrongDowngradeVersionFormat,
    /// The downgrade target is not the previous version.
    #[error("etcdserver: invalid downgrade target version")]
    InvalidDowngradeTargetVersion,

    // Auth
    /// Authentication is disabled.
    #[error("etcdserver: authentication is not enabled")]
    AuthNotEnabled,
    /// The user name is empty.
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    /// There is no such user.
    #[error("etcdserver: user name not found")]
    UserNotFound,
    /// The role name is empty.
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    /// There is no such role.
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    /// A grant to a role has no permission.
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    /// `AuthEnable` without the user `root`.
    #[error("etcdserver: root user does not exist")]
    RootUserNotExist,
    /// `AuthEnable` while the user `root` lacks the role `root`.
    #[error("etcdserver: root user does not have root role")]
    RootRoleNotExist,
    /// `UserAdd` for an existing user.
    #[error("etcdserver: user name already exists")]
    UserExists,
    /// `RoleAdd` for an existing role.
    #[error("etcdserver: role name already exists")]
    RoleExists,
    /// The user name or password is wrong.
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthFailed,
    /// The user lacks the required permission.
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    /// `UserRevokeRole` of a role that the user lacks.
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    /// `RoleRevokePermission` of a permission that the role lacks.
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    /// The token is invalid or has expired.
    #[error("etcdserver: invalid auth token")]
    InvalidAuthToken,
    /// The change would lock out the `root` user, or a permission's range is empty.
    #[error("etcdserver: invalid auth management")]
    InvalidAuthManagement,

    // Any call
    /// The request exceeds the server's size limit.
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    /// The server is overloaded.
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    /// There is no leader, and the client requires one.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// This member is not the leader.
    #[error("etcdserver: not leader")]
    NotLeader,
    /// The leader changed while the request waited.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// Not all cluster members support the request.
    #[error("etcdserver: not capable")]
    NotCapable,
    /// The server is shutting down.
    #[error("etcdserver: server stopped")]
    Stopped,
    /// The request timed out and may have been executed.
    #[error("etcdserver: request timed out")]
    Timeout,
    /// The members' data has diverged.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
}

impl Refusal {
    /// Returns the error's gRPC status code.
    pub fn code(self) -> Code {
        match self {
            Self::EmptyKey
            | Self::KeyNotFound
            | Self::ValueProvided
            | Self::LeaseProvided
            | Self::TooManyOps
            | Self::DuplicateKey
            | Self::InvalidSortOption
            | Self::MemberBadUrls
            | Self::WrongDowngradeVersionFormat
            | Self::InvalidDowngradeTargetVersion
            | Self::UserEmpty
            | Self::RoleEmpty
            | Self::PermissionNotGiven
            | Self::AuthFailed
            | Self::InvalidAuthManagement
            | Self::RequestTooLarge => Code::InvalidArgument,
            Self::Compacted | Self::FutureRevision | Self::LeaseTtlTooLarge => Code::OutOfRange,
            Self::NoSpace | Self::TooManyRequests => Code::ResourceExhausted,
            Self::LeaseNotFound | Self::MemberNotFound => Code::NotFound,
            Self::LeaseExists
            | Self::PeerUrlExists
            | Self::MemberNotEnoughStarted
            | Self::MemberNotLearner
            | Self::BadLeaderTransferee
            | Self::AuthNotEnabled
            | Self::UserNotFound
            | Self::RoleNotFound
            | Self::RootUserNotExist
            | Self::RootRoleNotExist
            | Self::UserExists
            | Self::RoleExists
            | Self::RoleNotGranted
            | Self::PermissionNotGranted
            | Self::NotLeader
            | Self::NotCapable => Code::FailedPrecondition,
            Self::NoLeader | Self::LeaderChanged | Self::Stopped | Self::Timeout => {
                Code::Unavailable
            }
            Self::PermissionDenied => Code::PermissionDenied,
            Self::InvalidAuthToken => Code::Unauthenticated,
            Self::Corrupt => Code::DataLoss,
            Self::SessionExpired
            | Self::LeaderNotProvided
            | Self::ElectionNoLeader
            | Self::ElectionNotLeader => Code::Unknown,
        }
    }

    /// Returns the error as etcd's Lock and Election services report it. They call the other services as a client,
    /// which keeps the error text but loses the code.
    pub fn relayed(self) -> Status {
        Status::unknown(self.to_string())
    }
}

impl From<Refusal> for Status {
    fn from(error: Refusal) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

/// The reason why a watch was not created. It is sent in the create response, with `created` and `canceled` set and the
/// id [`NO_WATCH`]. The stream stays open.
///
/// Two cancellations carry no reason. A watch from a compacted revision is created, and its next response has
/// `canceled` and `compact_revision`. A watch that the client cancels has no reason either.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum CancelReason {
    /// The range end is not after its start.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    /// Another active watch on the stream has this id. The id of a cancelled watch can be reused.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
}

/// The watch id in responses to a progress request or a failed watch creation.
pub const NO_WATCH: i64 = -1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_has_the_error_text_and_code() {
        let status = Status::from(Refusal::Compacted);
        assert_eq!(status.code(), Code::OutOfRange);
        let text = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!(status.message(), text);
    }
}
