//! The records of etcd's authentication buckets.

use crate::etcdserverpb::{Permission, UserAddOptions};

/// The key of the `auth` bucket whose value is the byte 1 if authentication is enabled.
pub const AUTH_ENABLED_KEY: &[u8] = b"authEnabled";
/// The key of the `auth` bucket whose value is the big-endian revision of the users and roles.
pub const AUTH_REVISION_KEY: &[u8] = b"authRevision";

/// A user as etcd stores it in the `authUsers` bucket.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub struct UserRecord {
    /// The user name, which is also the key.
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    /// The password hash.
    #[prost(bytes = "vec", tag = "2")]
    pub password: Vec<u8>,
    /// The names of the user's roles, sorted.
    #[prost(string, repeated, tag = "3")]
    pub roles: Vec<String>,
    /// The options that the user was created with.
    #[prost(message, optional, tag = "4")]
    pub options: Option<UserAddOptions>,
}

impl std::fmt::Debug for UserRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} with {:?}", self.name.escape_ascii(), self.roles)
    }
}

/// A role as etcd stores it in the `authRoles` bucket.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RoleRecord {
    /// The role name, which is also the key.
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    /// The permissions, sorted by key.
    #[prost(message, repeated, tag = "2")]
    pub permissions: Vec<Permission>,
}
