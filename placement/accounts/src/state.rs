//! The accounts as they are stored and sent.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use prost::{Enumeration, Message};
use xxhash_rust::xxh3::xxh3_64;

/// Accounts are written and sent in so many parts, and only those that have changed: ten thousand users are a megabyte or two.
/// For ever, as is the hash that gives each name its part.
pub(crate) const PARTS: usize = 64;

/// What a permission lets somebody do; the numbers are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Access {
    /// See keys, and that there are none.
    Read = 0,
    /// Change and delete them.
    Write = 1,
    /// Both.
    ReadWrite = 2,
}

/// What a role lets somebody do besides reading and writing keys; each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Duty {
    /// Nothing.
    None = 0,
    /// See the state of the cluster.
    Status = 1,
    /// Change the cluster: nodes, groups, and what is where.
    Rebalance = 2,
    /// Change users and roles.
    Admin = 3,
}

/// The right to a key or a range of keys.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Permission {
    /// The role that has it; empty where that is clear.
    #[prost(string, tag = "1")]
    pub role: String,
    /// The key, or where the range begins.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// Empty: the key alone. One zero byte: all keys from there. Else the first key after the range.
    #[prost(bytes = "bytes", tag = "3")]
    pub range_end: Bytes,
    /// See [`Access`].
    #[prost(enumeration = "Access", tag = "4")]
    pub access: i32,
}

impl Permission {
    /// Of a role, for all keys with a prefix.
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
    /// The hash of the password; empty: there is none, and the user comes with a certificate.
    #[prost(string, tag = "1")]
    pub password: String,
    /// The version at which the user got this password, or came to be: tokens from before are void.
    #[prost(uint64, tag = "2")]
    pub since: u64,
    /// Roles, in order.
    #[prost(string, repeated, tag = "3")]
    pub roles: Vec<String>,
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
    /// In the order of their keys, no range twice.
    #[prost(message, repeated, tag = "1")]
    pub permissions: Vec<Permission>,
    /// See [`Duty`].
    #[prost(enumeration = "Duty", tag = "2")]
    pub duty: i32,
    /// For each user who has it.
    #[prost(message, optional, tag = "3")]
    pub limits: Option<Limits>,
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

/// The most that one user gets at one node; 0: as much as there is.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Limits {
    /// Requests a second.
    #[prost(uint32, tag = "1")]
    pub requests: u32,
    /// Open watches.
    #[prost(uint32, tag = "2")]
    pub watches: u32,
    /// Leases that live.
    #[prost(uint32, tag = "3")]
    pub leases: u32,
}

/// The most that there may be below a prefix, whoever writes it; 0: as much as fits.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Quota {
    /// Of the keys that it is for.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// Keys.
    #[prost(uint64, tag = "2")]
    pub keys: u64,
    /// Of keys and values, without what they were before.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

/// Users and roles whose names have the same hash.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Part {
    /// The version of its last change.
    #[prost(uint64, tag = "1")]
    pub(crate) version: u64,
    #[prost(btree_map = "string, message", tag = "2")]
    pub(crate) users: BTreeMap<String, User>,
    #[prost(btree_map = "string, message", tag = "3")]
    pub(crate) roles: BTreeMap<String, Role>,
}

/// All but users and roles.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub(crate) struct Head {
    /// Rises with each change.
    #[prost(uint64, tag = "1")]
    pub(crate) version: u64,
    #[prost(bool, tag = "2")]
    pub(crate) is_on: bool,
    /// Signs tokens.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) secret: Bytes,
    /// In the order of their prefixes, none twice.
    #[prost(message, repeated, tag = "4")]
    pub(crate) quotas: Vec<Quota>,
}

impl fmt::Debug for Head {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {}, on: {}", self.version, self.is_on)
    }
}

/// What has changed since a version.
#[derive(Clone, PartialEq, Message)]
pub struct News {
    #[prost(message, optional, tag = "1")]
    head: Option<Head>,
    #[prost(btree_map = "uint32, message", tag = "2")]
    parts: BTreeMap<u32, Part>,
}

impl News {
    /// The version that they lead to.
    pub fn version(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.version)
    }
}

/// Users and roles, and whether they count. Clones share what hasn't changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accounts {
    pub(crate) head: Head,
    pub(crate) parts: Vec<Arc<Part>>,
}

impl Default for Accounts {
    fn default() -> Accounts {
        Accounts {
            head: Head::default(),
            parts: vec![Arc::default(); PARTS],
        }
    }
}

/// The part of a name.
pub(crate) fn part_of(name: &str) -> usize {
    (xxh3_64(name.as_bytes()) % PARTS as u64) as usize
}

impl Accounts {
    /// Rises with each change; 0: there never was any.
    pub fn version(&self) -> u64 {
        self.head.version
    }

    /// Whether rights are checked.
    pub fn is_on(&self) -> bool {
        self.head.is_on
    }

    /// What tokens are signed with: another one each time that it is switched on.
    pub fn secret(&self) -> &Bytes {
        &self.head.secret
    }

    /// What there may be below prefixes, in their order.
    pub fn quotas(&self) -> &[Quota] {
        &self.head.quotas
    }

    /// A user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.parts[part_of(name)].users.get(name)
    }

    /// A role.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.parts[part_of(name)].roles.get(name)
    }

    /// The names of all users, in order.
    pub fn users(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.all_users().map(|(name, _)| name).collect();
        names.sort_unstable();
        names
    }

    /// The names of all roles, in order.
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

    /// What has changed since a version; 0: everything.
    pub fn news(&self, since: u64) -> News {
        let parts = self.parts.iter().enumerate();
        let changed = parts.filter(|(_, part)| part.version > since);
        News {
            head: Some(self.head.clone()),
            parts: changed
                .map(|(number, part)| (number as u32, Part::clone(part)))
                .collect(),
        }
    }

    /// Takes over what has changed since [`version`](Self::version).
    pub fn take(&mut self, news: News) {
        self.head = news.head.unwrap_or_default();
        for (number, part) in news.parts {
            if let Some(known) = self.parts.get_mut(number as usize) {
                *known = Arc::new(part);
            }
        }
    }

    /// The records that have changed since a version, by numbers from 0 to [`RECORDS`](Self::RECORDS).
    pub fn records(&self, since: u64) -> Vec<(u8, Bytes)> {
        let head = (0, self.head.encode_to_vec().into());
        let parts = self.parts.iter().enumerate();
        let changed = parts.filter(|(_, part)| part.version > since);
        let parts = changed.map(|(number, part)| (number as u8 + 1, part.encode_to_vec().into()));
        std::iter::once(head).chain(parts).collect()
    }

    /// How many records there are at most.
    pub const RECORDS: u8 = PARTS as u8 + 1;

    /// Reads what [`records`](Self::records) gave; errors if one can't be read.
    pub fn read(
        records: impl Iterator<Item = (u8, Bytes)>,
    ) -> Result<Accounts, prost::DecodeError> {
        let mut accounts = Accounts::default();
        for (number, record) in records {
            match number.checked_sub(1) {
                None => accounts.head = Head::decode(record)?,
                Some(part) => {
                    if let Some(known) = accounts.parts.get_mut(usize::from(part)) {
                        *known = Arc::new(Part::decode(record)?);
                    }
                }
            }
        }
        Ok(accounts)
    }
}
