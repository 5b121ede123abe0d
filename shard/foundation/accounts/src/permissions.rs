//! The effective permissions of a user: the union of all its roles.

use bytes::Bytes;

use crate::{Access, Accounts, ClusterPrivilege, Permission, ROOT, UserLimits};

/// The name under which a client of an anonymous network acts, and the name of its role.
pub const ANONYMOUS: &str = "anonymous";

/// A user's effective permissions, as computed by [`Accounts::permissions_of`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectivePermissions {
    since: u64,
    is_root: bool,
    duty: ClusterPrivilege,
    compacts: bool,
    limits: UserLimits,
    read: Spans,
    write: Spans,
}

/// Sorted ranges that neither overlap nor touch. Each end is exclusive; `None` means unbounded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Spans(Vec<(Bytes, Option<Bytes>)>);

impl Accounts {
    /// Returns a user's effective permissions, or `None` if the user does not exist.
    pub fn permissions_of(&self, user: &str) -> Option<EffectivePermissions> {
        let user = self.user(user)?;
        Some(self.union_of(&user.roles, user.since))
    }

    /// Returns the permissions of a user who has only this role. An unknown role grants nothing.
    pub fn permissions_of_role(&self, role: &str) -> EffectivePermissions {
        self.union_of(&[role.to_owned()], 0)
    }

    /// Returns the permissions of a client of an anonymous network: those of the role [`ANONYMOUS`] without its cluster
    /// privilege, or all keys and compaction if that role does not exist.
    pub fn anonymous_permissions(&self) -> EffectivePermissions {
        let mut permissions = self.permissions_of_role(ANONYMOUS);
        permissions.duty = ClusterPrivilege::None;
        if self.role(ANONYMOUS).is_none() {
            let all = Spans(vec![(Bytes::new(), None)]);
            (permissions.read, permissions.write) = (all.clone(), all);
            permissions.compacts = true;
        }
        permissions
    }

    fn union_of(&self, names: &[String], since: u64) -> EffectivePermissions {
        let roles = names.iter().filter_map(|name| self.role(name));
        let (mut read, mut write) = (Vec::new(), Vec::new());
        let mut duty = ClusterPrivilege::None;
        let mut compacts = false;
        let mut limits = UserLimits::default();
        for role in roles {
            duty = duty.max(role.duty());
            compacts |= role.compacts();
            limits = limits.and(role.limits.unwrap_or_default());
            for permission in &role.permissions {
                let span = span(permission);
                if permission.access() != Access::Write {
                    read.push(span.clone());
                }
                if permission.access() != Access::Read {
                    write.push(span);
                }
            }
        }
        let is_root = names.iter().any(|role| role == ROOT);
        EffectivePermissions {
            since,
            is_root,
            duty: if is_root {
                ClusterPrivilege::Admin
            } else {
                duty
            },
            compacts,
            limits: if is_root {
                UserLimits::default()
            } else {
                limits
            },
            read: Spans::new(read),
            write: Spans::new(write),
        }
    }
}

impl UserLimits {
    /// Returns the stricter value of each limit.
    fn and(self, other: UserLimits) -> UserLimits {
        fn lower<T: Ord + Default>(one: T, other: T) -> T {
            let set = [one, other].into_iter().filter(|it| *it != T::default());
            set.min().unwrap_or_default()
        }
        UserLimits {
            requests: lower(self.requests, other.requests),
            watches: lower(self.watches, other.watches),
            leases: lower(self.leases, other.leases),
            bytes_per_s: lower(self.bytes_per_s, other.bytes_per_s),
            scanned_bytes_per_s: lower(self.scanned_bytes_per_s, other.scanned_bytes_per_s),
            expensive_requests: lower(self.expensive_requests, other.expensive_requests),
            connections: lower(self.connections, other.connections),
        }
    }
}

fn span(permission: &Permission) -> (Bytes, Option<Bytes>) {
    let Permission { key, range_end, .. } = permission;
    let end = match &range_end[..] {
        [] => Some([key, &[0][..]].concat().into()),
        [0] => None,
        _ => Some(range_end.clone()),
    };
    (key.clone(), end)
}

impl EffectivePermissions {
    /// Returns the user's credential version; see [`User::since`](crate::User::since).
    pub fn since(&self) -> u64 {
        self.since
    }

    /// Whether the user has the `root` role.
    pub fn is_root(&self) -> bool {
        self.is_root
    }

    /// Returns the strictest limits among the user's roles. A user with the `root` role has no limits.
    pub fn limits(&self) -> UserLimits {
        self.limits
    }

    /// Whether the user has at least this privilege.
    pub fn has(&self, duty: ClusterPrivilege) -> bool {
        self.duty >= duty
    }

    /// Whether the user may compact history. The `admin` privilege implies this, because a restore compacts.
    pub fn compacts(&self) -> bool {
        self.compacts || self.has(ClusterPrivilege::Admin)
    }

    /// Whether the user has this access to `key`.
    pub fn may(&self, access: Access, key: &[u8]) -> bool {
        self.all(access, |spans| spans.has(key))
    }

    /// Whether the user has this access to every key in `[start, end)`. An empty `end` means unbounded.
    pub fn may_all(&self, access: Access, start: &[u8], end: &[u8]) -> bool {
        self.all(access, |spans| spans.have(start, end))
    }

    fn all(&self, access: Access, check: impl Fn(&Spans) -> bool) -> bool {
        let (reads, writes) = match access {
            Access::Read => (true, false),
            Access::Write => (false, true),
            Access::ReadWrite => (true, true),
        };
        self.is_root || (!reads || check(&self.read)) && (!writes || check(&self.write))
    }
}

impl Spans {
    fn new(mut spans: Vec<(Bytes, Option<Bytes>)>) -> Spans {
        spans.sort_unstable();
        let mut joined: Vec<(Bytes, Option<Bytes>)> = Vec::with_capacity(spans.len());
        for (start, end) in spans {
            match joined.last_mut() {
                // The range overlaps or adjoins the previous one.
                Some((_, last)) if last.as_ref().is_none_or(|last| start <= *last) => {
                    *last = match (last.take(), end) {
                        (Some(last), Some(end)) => Some(last.max(end)),
                        _ => None,
                    };
                }
                _ => joined.push((start, end)),
            }
        }
        Spans(joined)
    }

    /// Returns the range that contains `key`.
    fn at(&self, key: &[u8]) -> Option<&(Bytes, Option<Bytes>)> {
        let after = self.0.partition_point(|(start, _)| start[..] <= *key);
        let span = self.0.get(after.checked_sub(1)?)?;
        let is_in = span.1.as_ref().is_none_or(|end| *key < end[..]);
        is_in.then_some(span)
    }

    fn has(&self, key: &[u8]) -> bool {
        self.at(key).is_some()
    }

    fn have(&self, start: &[u8], end: &[u8]) -> bool {
        // A single zero byte is the smallest valid key.
        let start = if start.is_empty() { &[0][..] } else { start };
        self.at(start).is_some_and(|(_, last)| match last {
            None => true,
            Some(last) => !end.is_empty() && *end <= last[..],
        })
    }
}
