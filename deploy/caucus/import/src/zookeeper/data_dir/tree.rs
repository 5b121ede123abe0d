//! The tree to which the transactions of the logs are applied. Performs no I/O.
//!
//! A fuzzy snapshot shows each znode at a different time, so a transaction may find its znode missing or already
//! changed. Every change therefore overwrites its fields unconditionally, and skips missing znodes. Each field ends with
//! the value of its last change, provided that the logs reach the end of the snapshot.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use caucus_zookeeper_wire::{Acl, Stat, path};

use super::transaction::{LoggedChange, LoggedCreate, LoggedTxn};
use crate::zookeeper::source::{CONFIG_PATH, SourceTree, SourceZnode, parent, shown};

/// The stored `ephemeralOwner` of a container.
pub(super) const CONTAINER_OWNER: i64 = i64::MIN;
/// The high bits of the stored `ephemeralOwner` of a TTL znode. The low bits are the TTL.
pub(super) const TTL_OWNER: i64 = -1 << 56;
const TTL_BITS: u32 = 40;

/// A znode as ZooKeeper stores it.
pub(super) struct StoredZnode {
    pub(super) data: Option<Bytes>,
    /// The ACL, or `None` if the snapshot lacks it.
    pub(super) acl: Option<Arc<[Acl]>>,
    /// `cversion` counts only created children. `data_length` and `children` are unset.
    pub(super) stat: Stat,
}

impl StoredZnode {
    /// Returns the session that owns an ephemeral znode.
    fn session(&self) -> Option<i64> {
        let owner = self.stat.ephemeral_owner;
        let has_ttl = owner >> TTL_BITS == TTL_OWNER >> TTL_BITS;
        (owner != 0 && owner != CONTAINER_OWNER && !has_ttl).then_some(owner)
    }
}

/// The znodes by path.
#[derive(Default)]
pub(super) struct ReplayedTree {
    znodes: BTreeMap<String, StoredZnode>,
    /// The paths of the ephemeral znodes, by session.
    ephemerals: HashMap<i64, BTreeSet<String>>,
}

/// Copies data out of its transaction, which would otherwise stay in memory as a whole.
fn detached(data: Option<Bytes>) -> Option<Bytes> {
    data.map(|data| Bytes::copy_from_slice(&data))
}

impl ReplayedTree {
    pub(super) fn insert(&mut self, path: String, znode: StoredZnode) {
        self.remove(&path);
        if let Some(session) = znode.session() {
            let paths = self.ephemerals.entry(session).or_default();
            paths.insert(path.clone());
        }
        self.znodes.insert(path, znode);
    }

    fn remove(&mut self, path: &str) {
        let session = self.znodes.remove(path).and_then(|znode| znode.session());
        if let Some(paths) = session.and_then(|session| self.ephemerals.get_mut(&session)) {
            paths.remove(path);
        }
    }

    fn parent_stat(&mut self, path: &str) -> Option<&mut Stat> {
        Some(&mut self.znodes.get_mut(parent(path)?)?.stat)
    }

    pub(super) fn apply(&mut self, txn: LoggedTxn) {
        for change in txn.changes {
            match change {
                LoggedChange::Create(create) => self.create(create, txn.zxid, txn.time_ms),
                LoggedChange::Delete(path) => self.delete(&path, txn.zxid),
                LoggedChange::SetData(set) => {
                    if let Some(znode) = self.znodes.get_mut(&set.path) {
                        znode.data = detached(set.data);
                        znode.stat.version = set.version;
                        (znode.stat.mzxid, znode.stat.mtime) = (txn.zxid, txn.time_ms);
                    }
                }
                LoggedChange::SetAcl(set) => {
                    if let Some(znode) = self.znodes.get_mut(&set.path) {
                        znode.acl = Some(set.acl.into());
                        znode.stat.aversion = set.version;
                    }
                }
                LoggedChange::CloseSession(session) => {
                    for path in self.ephemerals.remove(&session).unwrap_or_default() {
                        self.delete(&path, txn.zxid);
                    }
                }
            }
        }
    }

    fn create(&mut self, create: LoggedCreate, zxid: i64, time_ms: i64) {
        if let Some(parent) = self.parent_stat(&create.path) {
            (parent.cversion, parent.pzxid) = (create.parent_created, zxid);
        }
        let znode = StoredZnode {
            data: detached(create.data),
            acl: Some(create.acl.into()),
            stat: Stat {
                czxid: zxid,
                mzxid: zxid,
                pzxid: zxid,
                ctime: time_ms,
                mtime: time_ms,
                ephemeral_owner: create.owner,
                ..Stat::default()
            },
        };
        self.insert(create.path, znode);
    }

    fn delete(&mut self, path: &str, zxid: i64) {
        if let Some(parent) = self.parent_stat(path) {
            parent.pzxid = zxid;
        }
        self.remove(path);
    }

    /// Returns the zxid of the latest transaction that the znodes reflect.
    pub(super) fn highest_zxid(&self) -> i64 {
        // A server sets its configuration without a transaction.
        let znodes = self.znodes.iter().filter(|(path, _)| *path != CONFIG_PATH);
        let zxids = znodes.map(|(_, znode)| znode.stat.mzxid.max(znode.stat.pzxid));
        zxids.max().unwrap_or(0)
    }

    /// Returns ZooKeeper's digest of the tree: the sum of a CRC-32 of each znode, except those below `/zookeeper`.
    pub(super) fn digest(&self) -> i64 {
        let mut sum = 0i64;
        for (path, StoredZnode { data, stat, .. }) in &self.znodes {
            if path.starts_with("/zookeeper/") {
                continue;
            }
            let mut crc = flate2::Crc::new();
            crc.update(path.trim_end_matches('/').as_bytes());
            crc.update(data.as_deref().unwrap_or_default());
            for long in [stat.czxid, stat.mzxid, stat.pzxid, stat.ctime, stat.mtime] {
                crc.update(&long.to_be_bytes());
            }
            for int in [stat.version, stat.cversion, stat.aversion] {
                crc.update(&int.to_be_bytes());
            }
            crc.update(&stat.ephemeral_owner.to_be_bytes());
            sum = sum.wrapping_add(crc.sum().into());
        }
        sum
    }

    /// Checks the tree, and returns the znodes as a client would read them at `zxid`.
    pub(super) fn finish(mut self, zxid: i64) -> Result<SourceTree, String> {
        if !self.znodes.contains_key("/") {
            return Err("the root znode is missing".to_owned());
        }
        for path in self.znodes.keys().cloned().collect::<Vec<String>>() {
            let bad = |why: &str| Err(format!("the znode {} {why}", shown(&path)));
            if !path::is_valid(&path, false) {
                return bad("has an invalid path");
            }
            if self.znodes[&path].acl.is_none() {
                return bad("refers to an unknown ACL");
            }
            match parent(&path).map(|parent| self.znodes.get_mut(parent)) {
                None => {}
                Some(Some(parent)) if parent.session().is_none() => parent.stat.children += 1,
                Some(_) => return bad("has a missing or ephemeral parent"),
            }
        }
        let mut tree = SourceTree {
            zxid,
            ..SourceTree::default()
        };
        for (path, znode) in self.znodes {
            if znode.session().is_some() {
                tree.ephemeral += 1;
                continue;
            }
            let StoredZnode { data, acl, stat } = znode;
            tree.znodes.push(SourceZnode {
                path,
                data,
                acl,
                created: stat.cversion.cast_unsigned(),
                stat: Stat {
                    cversion: stat.cversion.wrapping_mul(2).wrapping_sub(stat.children),
                    ephemeral_owner: 0,
                    ..stat
                },
            });
        }
        Ok(tree)
    }
}
