//! The stored and transmitted form of the accounts.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use prost::{Enumeration, Message};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Alarm, EndedSessions, Following, OldPassword, Restores};

/// The number of hash buckets. Only changed buckets are written and sent, because 10,000 users take 1 to 2 MB. This
/// number and the hash that assigns names to buckets must never change.
pub(crate) const BUCKETS: usize = 64;

/// The access that a permission grants. The numbers match etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Access {
    /// Read keys, including their absence.
    Read = 0,
    /// Write and delete keys.
    Write = 1,
    /// Read and write.
    ReadWrite = 2,
}

/// A role's privilege beyond key access. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum ClusterPrivilege {
    /// No privilege.
    None = 0,
    /// Read the cluster status.
    Status = 1,
    /// Change the cluster's nodes, groups and data placement.
    Rebalance = 2,
    /// Manage users and roles.
    Admin = 3,
}

/// A permission on a key or a key range.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Permission {
    /// The role that has the permission. Empty when stored inside the role.
    #[prost(string, tag = "1")]
    pub role: String,
    /// The key, or the start of the range.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// The exclusive end of the range. Empty means only `key`; a single zero byte means all keys from `key` on.
    #[prost(bytes = "bytes", tag = "3")]
    pub range_end: Bytes,
    /// The granted [`Access`].
    #[prost(enumeration = "Access", tag = "4")]
    pub access: i32,
}

impl Permission {
    /// Returns a permission for `role` on all keys with a prefix.
    pub fn below(role: &str, prefix: &[u8], access: Access) -> Permission {
        let mut end = prefix.to_vec();
        while end.last() == Some(&0xff) {
            end.pop();
        }
        match end.last_mut() {
            Some(last) => *last += 1,
            None => end = vec![0],
        }
        Permission {
            role: role.to_owned(),
            key: match prefix {
                [] => Bytes::from_static(&[0]),
                prefix => Bytes::copy_from_slice(prefix),
            },
            range_end: end.into(),
            access: access as i32,
        }
    }
}

/// A user.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct User {
    /// The password hash. Empty for a user that authenticates only with a certificate.
    #[prost(string, tag = "1")]
    pub password: String,
    /// The accounts version at which the user was created or the password last changed. A token names this version.
    #[prost(uint64, tag = "2")]
    pub since: u64,
    /// The user's roles, sorted.
    #[prost(string, repeated, tag = "3")]
    pub roles: Vec<String>,
    /// The credential for SASL DIGEST-MD5, derived from the same password as `password`. Empty for none.
    #[prost(bytes = "bytes", tag = "60")]
    pub sasl_digest: Bytes,
    /// The accounts version at which the user was created, or 0 if the user predates release 0.5.0.
    #[prost(uint64, tag = "61")]
    pub incarnation: u64,
    /// The previous password, if a rotation has kept it. It may have expired.
    #[prost(message, optional, boxed, tag = "62")]
    pub old_password: Option<Box<OldPassword>>,
    /// The console sessions that a sign-out has ended.
    #[prost(message, optional, boxed, tag = "63")]
    pub ended_sessions: Option<Box<EndedSessions>>,
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("since", &self.since)
            .field("roles", &self.roles)
            .finish_non_exhaustive()
    }
}

/// A role.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Role {
    /// The permissions, sorted by key, with at most one per range.
    #[prost(message, repeated, tag = "1")]
    pub permissions: Vec<Permission>,
    /// The role's privilege, a [`ClusterPrivilege`].
    #[prost(enumeration = "ClusterPrivilege", tag = "2")]
    pub duty: i32,
    /// The limits that apply to each user with this role.
    #[prost(message, optional, tag = "3")]
    pub limits: Option<UserLimits>,
    /// The compaction privilege. `None` in a stored role: the role predates the privilege, see [`Role::compacts`]. `None` in
    /// [`Change::SetRole`](crate::Change::SetRole): the role keeps its current value.
    #[prost(bool, optional, tag = "4")]
    pub compact: Option<bool>,
}

impl Role {
    /// Whether the role has the compaction privilege. A role that predates the privilege has it if it can write any key.
    pub fn compacts(&self) -> bool {
        self.compact.unwrap_or_else(|| self.writes())
    }

    /// Whether the role has write permission on any key.
    pub fn writes(&self) -> bool {
        let mut permissions = self.permissions.iter();
        permissions.any(|permission| permission.access() != Access::Read)
    }
}

/// Limits per user and node. 0 means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct UserLimits {
    /// The maximum number of requests per second.
    #[prost(uint32, tag = "1")]
    pub requests: u32,
    /// The maximum number of open watches.
    #[prost(uint32, tag = "2")]
    pub watches: u32,
    /// The maximum number of live leases.
    #[prost(uint32, tag = "3")]
    pub leases: u32,
    /// The maximum number of bytes written and returned per second. This field and the later ones are the cost limits.
    #[prost(uint64, tag = "4")]
    pub bytes_per_s: u64,
    /// The maximum number of bytes scanned per second.
    #[prost(uint64, tag = "5")]
    pub scanned_bytes_per_s: u64,
    /// The maximum number of concurrent expensive requests.
    #[prost(uint32, tag = "6")]
    pub expensive_requests: u32,
    /// The maximum number of open connections.
    #[prost(uint32, tag = "7")]
    pub connections: u32,
}

impl UserLimits {
    /// Returns these limits without the cost limits.
    pub(crate) fn without_cost_limits(self) -> UserLimits {
        UserLimits {
            requests: self.requests,
            watches: self.watches,
            leases: self.leases,
            ..UserLimits::default()
        }
    }
}

/// A storage quota on a prefix, shared by all users. A limit of 0 means unlimited.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Quota {
    /// The key prefix that the quota applies to.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// The maximum number of keys.
    #[prost(uint64, tag = "2")]
    pub keys: u64,
    /// The maximum size of keys and values, excluding history.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

/// The users and roles whose names hash to the same bucket.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct NameBucket {
    /// The accounts version at the bucket's last change.
    #[prost(uint64, tag = "1")]
    pub(crate) version: u64,
    #[prost(btree_map = "string, message", tag = "2")]
    pub(crate) users: BTreeMap<String, User>,
    #[prost(btree_map = "string, message", tag = "3")]
    pub(crate) roles: BTreeMap<String, Role>,
}

/// All account state except users and roles.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub(crate) struct AccountsHeader {
    /// Increases with each change.
    #[prost(uint64, tag = "1")]
    pub(crate) version: u64,
    #[prost(bool, tag = "2")]
    pub(crate) is_on: bool,
    /// The secret that signs tokens.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) secret: Bytes,
    /// The quotas, sorted by prefix, with at most one per prefix.
    #[prost(message, repeated, tag = "4")]
    pub(crate) quotas: Vec<Quota>,
    /// See [`Accounts::sequence_offset`].
    #[prost(uint64, tag = "40")]
    pub(crate) sequence_offset: u64,
    /// The active alarms, sorted.
    #[prost(message, repeated, tag = "70")]
    pub(crate) alarms: Vec<Alarm>,
    /// Absent until the first restore or import.
    #[prost(message, optional, tag = "80")]
    pub(crate) restores: Option<Restores>,
    /// Absent unless the cluster has followed another store, or had a standby.
    #[prost(message, optional, tag = "81")]
    pub(crate) following: Option<Following>,
    /// The version of the last change to the quotas, if there are more than 100. A delta from that version on omits
    /// them.
    #[prost(uint64, optional, tag = "90")]
    pub(crate) quotas_version: Option<u64>,
    /// See [`Accounts::adopted_seal_key`].
    #[prost(bytes = "bytes", tag = "94")]
    pub(crate) seal_key: Bytes,
}

impl fmt::Debug for AccountsHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {}, on: {}", self.version, self.is_on)
    }
}

/// The changes to the accounts since some version.
#[derive(Clone, PartialEq, Message)]
pub struct AccountsDelta {
    #[prost(message, optional, tag = "1")]
    head: Option<AccountsHeader>,
    #[prost(btree_map = "uint32, message", tag = "2")]
    parts: BTreeMap<u32, NameBucket>,
}

impl AccountsDelta {
    /// Whether the message says if authentication is enabled. Every valid message does, but empty input decodes too.
    pub fn has_header(&self) -> bool {
        self.head.is_some()
    }

    /// Returns the accounts version after these changes.
    pub fn version(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.version)
    }
}

/// Users, roles, quotas and the authentication setting. Clones share unchanged buckets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accounts {
    pub(crate) head: AccountsHeader,
    pub(crate) parts: Vec<Arc<NameBucket>>,
}

impl Default for Accounts {
    fn default() -> Accounts {
        Accounts {
            head: AccountsHeader::default(),
            parts: vec![Arc::default(); BUCKETS],
        }
    }
}

/// Returns the bucket index of a name.
pub(crate) fn bucket_of(name: &str) -> usize {
    (xxh3_64(name.as_bytes()) % BUCKETS as u64) as usize
}

impl Accounts {
    /// Returns the version, which starts at 0 and increases with each change.
    pub fn version(&self) -> u64 {
        self.head.version
    }

    /// Whether authentication is enabled.
    pub fn is_on(&self) -> bool {
        self.head.is_on
    }

    /// Returns the secret that signs tokens. The secret changes each time authentication is enabled.
    pub fn secret(&self) -> &Bytes {
        &self.head.secret
    }

    /// Returns the quotas, sorted by prefix.
    pub fn quotas(&self) -> &[Quota] {
        &self.head.quotas
    }

    /// Returns the amount by which restores have advanced every sequence. It is stored here because every node needs it.
    pub fn sequence_offset(&self) -> u64 {
        self.head.sequence_offset
    }

    /// Returns the active alarms, sorted.
    pub fn alarms(&self) -> &[Alarm] {
        &self.head.alarms
    }

    /// Returns the record of restores and imports.
    pub fn restores(&self) -> &Restores {
        static NONE: Restores = Restores {
            unfinished: Vec::new(),
            started: 0,
            replacements: 0,
            runs: Vec::new(),
        };
        self.head.restores.as_ref().unwrap_or(&NONE)
    }

    /// Looks up a user by name.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.parts[bucket_of(name)].users.get(name)
    }

    /// Looks up a role by name.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.parts[bucket_of(name)].roles.get(name)
    }

    /// Returns all user names, sorted.
    pub fn users(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.all_users().map(|(name, _)| name).collect();
        names.sort_unstable();
        names
    }

    /// Returns all role names, sorted.
    pub fn roles(&self) -> Vec<&str> {
        let names = self.parts.iter().flat_map(|part| part.roles.keys());
        let mut names: Vec<&str> = names.map(String::as_str).collect();
        names.sort_unstable();
        names
    }

    pub(crate) fn all_users(&self) -> impl Iterator<Item = (&str, &User)> {
        let users = self.parts.iter().flat_map(|part| &part.users);
        users.map(|(name, user)| (name.as_str(), user))
    }

    /// Returns the changes since a version, or the full state for version 0.
    pub fn delta(&self, since: u64) -> AccountsDelta {
        let parts = self.parts.iter().enumerate();
        let changed = parts.filter(|(_, part)| part.version > since);
        let head = AccountsHeader {
            quotas: match self.head.quotas_version {
                Some(version) if version <= since => Vec::new(),
                Some(_) | None => self.head.quotas.clone(),
            },
            secret: self.head.secret.clone(),
            seal_key: self.head.seal_key.clone(),
            alarms: self.head.alarms.clone(),
            restores: self.head.restores.clone(),
            following: self.head.following.clone(),
            ..self.head
        };
        AccountsDelta {
            head: Some(head),
            parts: changed
                .map(|(number, part)| (number as u32, NameBucket::clone(part)))
                .collect(),
        }
    }

    /// Applies the changes since [`version`](Self::version).
    pub fn take(&mut self, delta: AccountsDelta) {
        let before = std::mem::replace(&mut self.head, delta.head.unwrap_or_default());
        if self.head.quotas_version.is_some() && self.head.quotas.is_empty() {
            self.head.quotas = before.quotas;
        }
        for (number, part) in delta.parts {
            if let Some(known) = self.parts.get_mut(number as usize) {
                *known = Arc::new(part);
            }
        }
    }

    /// Returns the storage records that changed since a version. Record numbers are below [`RECORDS`](Self::RECORDS).
    pub fn records(&self, since: u64) -> Vec<(u8, Bytes)> {
        let head = (0, self.head.encode_to_vec().into());
        let parts = self.parts.iter().enumerate();
        let changed = parts.filter(|(_, part)| part.version > since);
        let parts = changed.map(|(number, part)| (number as u8 + 1, part.encode_to_vec().into()));
        std::iter::once(head).chain(parts).collect()
    }

    /// The maximum number of storage records.
    pub const RECORDS: u8 = BUCKETS as u8 + 1;

    /// Decodes the output of [`records`](Self::records). Fails if a record is malformed.
    pub fn read(
        records: impl Iterator<Item = (u8, Bytes)>,
    ) -> Result<Accounts, prost::DecodeError> {
        let mut accounts = Accounts::default();
        for (number, record) in records {
            match number.checked_sub(1) {
                None => accounts.head = AccountsHeader::decode(record)?,
                Some(part) => {
                    if let Some(known) = accounts.parts.get_mut(usize::from(part)) {
                        *known = Arc::new(NameBucket::decode(record)?);
                    }
                }
            }
        }
        Ok(accounts)
    }

    /// Returns the record of following another store.
    pub fn following(&self) -> &Following {
        static NEVER: Following = Following {
            serial: 0,
            driver: 0,
            is_active: false,
            hides_data: false,
            refusal: String::new(),
            switched_at: 0,
            state: Bytes::new(),
        };
        self.head.following.as_ref().unwrap_or(&NEVER)
    }

    /// Replaces the record of following another store.
    pub fn set_following(&mut self, record: Following) {
        self.head.following = Some(record);
        self.head.version += 1;
    }
}
