//! etcd's errors. Clients match on these strings, so they must be exact.

use tonic::{Code, Status};

/// Declares each error with its gRPC status code and its text.
macro_rules! refusals {
    ($($(#[$about:meta])* $name:ident: $code:ident $text:tt,)*) => {
        /// An etcd error.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
        pub enum Refusal {
            $($(#[$about])* #[doc = $text] #[error($text)] $name,)*
        }

        impl Refusal {
            /// Returns the error's gRPC status code.
            pub fn code(self) -> Code {
                match self { $(Self::$name => Code::$code,)* }
            }
        }
    };
}

refusals! {
    // KV
    EmptyKey: InvalidArgument "etcdserver: key is not provided",
    /// A put keeps the value or lease of a missing key, or a transaction has an empty operation.
    KeyNotFound: InvalidArgument "etcdserver: key not found",
    /// A put has both `ignore_value` and a value.
    ValueProvided: InvalidArgument "etcdserver: value is provided",
    /// A put has both `ignore_lease` and a lease.
    LeaseProvided: InvalidArgument "etcdserver: lease is provided",
    TooManyOps: InvalidArgument "etcdserver: too many operations in txn request",
    DuplicateKey: InvalidArgument "etcdserver: duplicate key given in txn request",
    /// The sort order or target is undefined (since etcd 3.5).
    InvalidSortOption: InvalidArgument "etcdserver: invalid sort option",
    Compacted: OutOfRange "etcdserver: mvcc: required revision has been compacted",
    FutureRevision: OutOfRange "etcdserver: mvcc: required revision is a future revision",
    /// The storage quota is exceeded.
    NoSpace: ResourceExhausted "etcdserver: mvcc: database space exceeded",

    // Lease
    LeaseNotFound: NotFound "etcdserver: requested lease not found",
    LeaseExists: FailedPrecondition "etcdserver: lease already exists",
    LeaseTtlTooLarge: OutOfRange "etcdserver: too large lease TTL",

    // Lock and election
    /// The lease of a client waiting for a lock has expired (since etcd 3.5; 3.4 reports the lock as acquired).
    SessionExpired: Unknown "mutex: session is expired",
    LeaderNotProvided: Unknown "\"leader\" field must be provided",
    ElectionNoLeader: Unknown "election: no leader",
    /// The caller of `Proclaim` is not the current leader.
    ElectionNotLeader: Unknown "election: not leader",

    // Cluster
    /// Another member has this address.
    PeerUrlExists: FailedPrecondition "etcdserver: Peer URLs already exists",
    /// The change would leave too few running members.
    MemberNotEnoughStarted: FailedPrecondition "etcdserver: re-configuration failed due to not enough started members",
    MemberBadUrls: InvalidArgument "etcdserver: given member URLs are invalid",
    MemberNotFound: NotFound "etcdserver: member not found",
    MemberNotLearner: FailedPrecondition "etcdserver: can only promote a learner member",

    // Maintenance
    /// Leadership cannot be transferred to this member.
    BadLeaderTransferee: FailedPrecondition "etcdserver: bad leader transferee",
    WrongDowngradeVersionFormat: InvalidArgument "etcdserver: wrong downgrade target version format",
    /// The downgrade target is not the previous version.
    InvalidDowngradeTargetVersion: InvalidArgument "etcdserver: invalid downgrade target version",

    // Auth
    AuthNotEnabled: FailedPrecondition "etcdserver: authentication is not enabled",
    UserEmpty: InvalidArgument "etcdserver: user name is empty",
    UserNotFound: FailedPrecondition "etcdserver: user name not found",
    RoleEmpty: InvalidArgument "etcdserver: role name is empty",
    RoleNotFound: FailedPrecondition "etcdserver: role name not found",
    /// A grant to a role has no permission.
    PermissionNotGiven: InvalidArgument "etcdserver: permission not given",
    /// `AuthEnable` without the user `root`.
    RootUserNotExist: FailedPrecondition "etcdserver: root user does not exist",
    /// `AuthEnable` while the user `root` lacks the role `root`.
    RootRoleNotExist: FailedPrecondition "etcdserver: root user does not have root role",
    UserExists: FailedPrecondition "etcdserver: user name already exists",
    RoleExists: FailedPrecondition "etcdserver: role name already exists",
    AuthFailed: InvalidArgument "etcdserver: authentication failed, invalid user ID or password",
    PermissionDenied: PermissionDenied "etcdserver: permission denied",
    RoleNotGranted: FailedPrecondition "etcdserver: role is not granted to the user",
    PermissionNotGranted: FailedPrecondition "etcdserver: permission is not granted to the role",
    /// The token is invalid or has expired.
    InvalidAuthToken: Unauthenticated "etcdserver: invalid auth token",
    /// The change would lock out the `root` user, or a permission's range is empty.
    InvalidAuthManagement: InvalidArgument "etcdserver: invalid auth management",

    // Any call
    RequestTooLarge: InvalidArgument "etcdserver: request is too large",
    /// The server is overloaded.
    TooManyRequests: ResourceExhausted "etcdserver: too many requests",
    /// There is no leader, and the client requires one.
    NoLeader: Unavailable "etcdserver: no leader",
    NotLeader: FailedPrecondition "etcdserver: not leader",
    /// The leader changed while the request waited.
    LeaderChanged: Unavailable "etcdserver: leader changed",
    /// Not all cluster members support the request.
    NotCapable: FailedPrecondition "etcdserver: not capable",
    /// The server is shutting down.
    Stopped: Unavailable "etcdserver: server stopped",
    /// The request timed out and may have been executed.
    Timeout: Unavailable "etcdserver: request timed out",
    /// The members' data has diverged.
    Corrupt: DataLoss "etcdserver: corrupt cluster",
}

impl Refusal {
    /// Returns the error as etcd's Lock and Election services report it. They call the other services as a client,
    /// which keeps the error text but loses the code.
    pub fn relayed(self) -> Status {
        Status::unknown(self.to_string())
    }

    /// Whether a status reports this error, directly or [relayed](Self::relayed).
    pub fn matches(self, status: &Status) -> bool {
        status.message() == self.to_string()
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
