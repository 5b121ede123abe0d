//! The key layout and ACL checks for znodes. Performs no I/O.
//!
//! A *tree* is one ZooKeeper namespace. All of its keys begin with `/@zk/NAME/` and therefore lie in one vnode. Znodes
//! are ordinary keys that any protocol may read under their ACLs, but groups allow only ZooKeeper clients to create or
//! delete them.
//!
//! ```
//! use caucus_api::znode;
//!
//! let root = znode::root("main");
//! assert_eq!(znode::key(&root, b"/a/b"), "/@zk/main/a/b");
//! assert_eq!(znode::directory(&root, b"/a/b"), "/@zk/main/a/b/");
//! assert_eq!(znode::path(&root, b"/@zk/main/a/b/").as_deref(), Some(&b"/a/b"[..]));
//! ```

use std::net::IpAddr;

use bytes::Bytes;

use crate::limits::KEY_BYTES_MAX;
use crate::shard::{Directory, Item, Record, Znode, ZnodeAcl, ZnodeId, ZnodeStep};
use crate::{ZnodeKind, ZnodeStepKind};

/// The key prefix of all trees.
pub const TREES: &[u8] = b"/@zk/";
/// The request header that makes a listing or a watch fail instead of omitting a znode that its ACL protects.
pub const COMPLETE_HEADER: &str = "caucus-complete";
/// The key suffix of the znode `/`. The root prefix without its trailing `/` would hash to another vnode. The suffix is
/// unambiguous, because no znode name contains a byte below 0x20.
const TOP: &[u8] = b"\0/root";
/// The infix between the root and the path in the index key of an automatically deleted (container or TTL) znode.
const DUE: &[u8] = b"\0/due";
/// The key suffix of a tree's journal record.
const JOURNAL: &[u8] = b"\0/journal";

/// Znode permission bits, with ZooKeeper's values.
pub mod permission {
    /// Permission to read the data and list the children.
    pub const READ: u32 = 1;
    /// Permission to set the data.
    pub const WRITE: u32 = 2;
    /// Permission to create children.
    pub const CREATE: u32 = 4;
    /// Permission to delete children.
    pub const DELETE: u32 = 8;
    /// Permission to set the ACL.
    pub const ADMIN: u32 = 16;
    /// All permissions.
    pub const ALL: u32 = 31;
}

/// Returns the key prefix (root) of a tree.
pub fn root(name: &str) -> Bytes {
    [TREES, name.as_bytes(), b"/"].concat().into()
}

/// Returns the root of the tree that a key belongs to, if any.
pub fn root_of(key: &[u8]) -> Option<&[u8]> {
    let rest = key.strip_prefix(TREES)?;
    let name = rest.iter().position(|byte| *byte == b'/')?;
    Some(&key[..=TREES.len() + name])
}

/// Returns whether `root` is exactly the root of a tree.
pub fn is_root(root: &[u8]) -> bool {
    root_of(root) == Some(root) && root.len() > TREES.len() + 1
}

/// Returns the key of a znode. `path` must begin with `/`.
pub fn key(root: &[u8], path: &[u8]) -> Bytes {
    match path.get(1..) {
        None | Some([]) => [root, TOP].concat().into(),
        Some(path) => [root, path].concat().into(),
    }
}

/// Returns the key of a znode's directory record, which holds metadata about its children.
pub fn directory(root: &[u8], path: &[u8]) -> Bytes {
    match path.get(1..) {
        None | Some([]) => Bytes::copy_from_slice(root),
        Some(path) => [root, path, b"/"].concat().into(),
    }
}

/// Returns the directory key of a znode's parent. `key` must not be the root znode or a directory key.
pub fn directory_above(key: &[u8]) -> Option<Bytes> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    Some(Bytes::copy_from_slice(&key[..=slash]))
}

/// Returns the index key of an automatically deleted znode.
pub fn due(root: &[u8], path: &[u8]) -> Bytes {
    [root, DUE, path].concat().into()
}

/// Returns the prefix of the index keys of all automatically deleted znodes.
pub fn all_due(root: &[u8]) -> Bytes {
    [root, DUE].concat().into()
}

/// Returns the key of the record that lists the changes of the tree's latest `multi`.
pub fn journal(root: &[u8]) -> Bytes {
    [root, JOURNAL].concat().into()
}

/// Returns whether a key is the journal record of a tree.
pub fn is_journal(key: &[u8]) -> bool {
    root_of(key).is_some_and(|root| &key[root.len()..] == JOURNAL)
}

/// Returns the length of the longest path whose keys, including its index key, are within the key size limit.
pub const fn path_bytes_max(root: &[u8]) -> usize {
    KEY_BYTES_MAX.saturating_sub(root.len() + DUE.len())
}

/// Returns the length of the longest path in a `create` request, which leaves room for a sequence number.
pub const fn new_path_bytes_max(root: &[u8]) -> usize {
    path_bytes_max(root).saturating_sub(10)
}

/// Returns the key of the znode that a step targets, or of the record that it imports.
pub fn key_of_step(root: &[u8], step: &ZnodeStep) -> Bytes {
    match step.kind() {
        ZnodeStepKind::Import => [root, &step.path].concat().into(),
        _ => key(root, &step.path),
    }
}

/// Returns the znode path of a znode key or directory key, or `None` for any other key.
pub fn path(root: &[u8], key: &[u8]) -> Option<Bytes> {
    let rest = key.strip_prefix(root)?;
    if rest.is_empty() || rest == TOP {
        return Some(Bytes::from_static(b"/"));
    }
    if rest[0] == 0 {
        return None;
    }
    let rest = rest.strip_suffix(b"/").unwrap_or(rest);
    Some([b"/", rest].concat().into())
}

/// Returns the parent of a path other than `/`.
pub fn parent(path: &[u8]) -> &[u8] {
    match path.iter().rposition(|byte| *byte == b'/') {
        None | Some(0) => b"/",
        Some(slash) => &path[..slash],
    }
}

/// Returns whether the ACL grants any of `permissions` to a client with these ids. An empty ACL allows everything.
pub fn allows(acl: &[ZnodeAcl], ids: &[ZnodeId], permissions: u32) -> bool {
    let mut entries = acl
        .iter()
        .filter(|entry| entry.permissions & permissions != 0);
    acl.is_empty() || entries.any(|entry| is_for(entry, ids))
}

fn is_for(entry: &ZnodeAcl, ids: &[ZnodeId]) -> bool {
    if entry.scheme == "world" {
        return entry.id == "anyone";
    }
    let mut same = ids.iter().filter(|id| id.scheme == entry.scheme);
    same.any(|id| match entry.scheme.as_str() {
        "ip" => is_within(&id.id, &entry.id),
        _ => id.id == entry.id,
    })
}

/// Returns whether an address is in a network given in CIDR notation. Without a prefix length, all bits must match.
fn is_within(address: &str, network: &str) -> bool {
    let (network, bits) = match network.split_once('/') {
        Some((network, bits)) => (network, bits.parse().ok()),
        None => (network, None),
    };
    let number = |text: &str| {
        let address: IpAddr = text.parse().ok()?;
        Some(match address.to_canonical() {
            IpAddr::V4(address) => (32, u128::from(u32::from(address))),
            IpAddr::V6(address) => (128, u128::from(address)),
        })
    };
    let (Some((width, address)), Some((other, network))) = (number(address), number(network))
    else {
        return false;
    };
    let free = width - bits.unwrap_or(width).min(width);
    width == other && (free >= 128 || address >> free == network >> free)
}

/// Returns whether a record is a znode or a directory record.
pub fn is_part(record: &Record) -> bool {
    record.znode.is_some() || record.directory.is_some()
}

/// Returns the memory of a record's ACLs and journal. Replicas depend on the result, so the formula must never change.
#[inline]
pub fn metadata_bytes(record: &Record) -> usize {
    const ENTRY_BYTES: usize = 64;
    let of_entry = |entry: &ZnodeAcl| ENTRY_BYTES + entry.scheme.len() + entry.id.len();
    let of_acl = |acl: &[ZnodeAcl]| acl.iter().map(of_entry).sum::<usize>();
    let mut bytes = record.znode.as_ref().map_or(0, |znode| of_acl(&znode.acl));
    if let Some(directory) = &record.directory {
        bytes += of_acl(&directory.acl);
        if let Some(journal) = &directory.journal {
            let changes = journal.changes.iter().map(|change| change.path.len());
            let acls = journal.acls.iter().map(|acl| of_acl(&acl.entries));
            bytes += changes
                .chain(acls)
                .map(|it| ENTRY_BYTES + it)
                .sum::<usize>();
        }
    }
    bytes
}

/// Returns the least that a record counts toward a byte limit. An ordinary ACL stays below the record's other bytes.
#[inline]
pub fn metadata_charge(record: &Record) -> usize {
    metadata_bytes(record) / 4
}

/// Returns the fixed-size fields of a record, which suffice for a `Stat`.
pub fn stat_fields(record: &Record) -> Record {
    let znode = |it: &Znode| Znode {
        acl: Vec::new(),
        ..*it
    };
    let directory = |it: &Directory| Directory {
        acl: Vec::new(),
        journal: None,
        ..*it
    };
    Record {
        content_type: String::new(),
        value: Bytes::new(),
        znode: record.znode.as_deref().map(znode).map(Box::new),
        directory: record.directory.as_deref().map(directory).map(Box::new),
        ..*record
    }
}

/// Clears the importer of a record, which identifies a user in only one cluster.
pub fn clear_importer(record: &mut Record) {
    if let Some(znode) = &mut record.znode {
        znode.importer = 0;
    }
    if let Some(directory) = &mut record.directory {
        directory.importer = 0;
    }
}

/// Returns whether an item is one of the records that a new tree starts with, and has no data from a client.
pub fn is_built_in(item: &Item) -> bool {
    let (Some(root), Some(record)) = (root_of(&item.key), &item.record) else {
        return false;
    };
    match &item.key[root.len()..] {
        b"" | b"zookeeper/" | JOURNAL => record.directory.is_some(),
        TOP | b"zookeeper" | b"zookeeper/config" | b"zookeeper/quota" => {
            record.znode.is_some() && record.version == 1 && record.value.is_empty()
        }
        _ => false,
    }
}

/// Returns whether a znode may be deleted automatically once it has no children: a container that has had children, or
/// an expired TTL znode.
pub fn is_over(znode: &Znode, directory: Option<&Directory>, now_ms: u64) -> bool {
    match znode.kind() {
        ZnodeKind::Plain => false,
        ZnodeKind::Container => directory.is_some_and(|directory| directory.created > 0),
        ZnodeKind::Ttl => now_ms > znode.modified_ms.saturating_add(znode.ttl_ms),
    }
}

/// Returns the znode metadata after a data change at `revision`. A change without a time keeps the `mtime`.
pub fn changed(znode: &Znode, revision: u64, unix_ms: Option<u64>) -> Znode {
    Znode {
        // -1 is reserved to match any version.
        version: match znode.version.wrapping_add(1) {
            -1 => 0,
            version => version,
        },
        data_revision: revision,
        modified_ms: unix_ms.unwrap_or(znode.modified_ms),
        is_null: false,
        ..znode.clone()
    }
}

/// Returns whether a client of another protocol may put a value over this record. Such a put may change only the
/// znode's data.
pub fn may_be_put(record: Option<&Record>, lease: u64) -> bool {
    let znode = record.and_then(|record| Some((record.znode.as_ref()?, record.lease)));
    znode.is_some_and(|(znode, of)| of == lease && allows(&znode.acl, &[], permission::WRITE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_paths_round_trip() {
        let root = root("main");
        assert!(is_root(&root));
        assert!(!is_root(b"/@zk/main"));
        assert!(!is_root(b"/@zk//"));
        assert!(!is_root(b"/@zk/main/a/"));
        assert_eq!(root_of(b"/@zk/main/a/b"), Some(&root[..]));
        assert_eq!(root_of(b"/a"), None);
        for path in ["/", "/a", "/a/b"] {
            let path = path.as_bytes();
            assert_eq!(self::path(&root, &key(&root, path)).as_deref(), Some(path));
            let directory = directory(&root, path);
            assert_eq!(self::path(&root, &directory).as_deref(), Some(path));
        }
        assert_eq!(path(&root, &due(&root, b"/a")), None);
        let above = directory_above(&key(&root, b"/a/b"));
        assert_eq!(above, Some(directory(&root, parent(b"/a/b"))));
        assert_eq!(parent(b"/a"), b"/");
    }

    #[test]
    fn acl_grants_permissions_only_to_matching_ids() {
        let entry = |permissions, scheme: &str, id: &str| ZnodeAcl {
            permissions,
            scheme: scheme.to_owned(),
            id: id.to_owned(),
        };
        let is = |scheme: &str, id: &str| ZnodeId {
            scheme: scheme.to_owned(),
            id: id.to_owned(),
        };
        let read = permission::READ;
        assert!(allows(&[], &[], permission::ALL));
        let acl = [
            entry(read, "world", "anyone"),
            entry(permission::WRITE, "digest", "ann:x"),
            entry(permission::DELETE, "ip", "10.1.0.0/16"),
        ];
        assert!(allows(&acl, &[], read));
        assert!(!allows(&acl, &[is("digest", "bob:x")], permission::WRITE));
        assert!(allows(&acl, &[is("digest", "ann:x")], permission::WRITE));
        assert!(allows(&acl, &[is("ip", "10.1.2.3")], permission::DELETE));
        assert!(!allows(&acl, &[is("ip", "10.2.2.3")], permission::DELETE));
        assert!(!allows(&acl, &[is("ip", "::1")], permission::DELETE));
        assert!(is_within("::1", "::/0"));
        assert!(is_within("10.1.2.3", "10.1.2.3"));
        assert!(!is_within("10.1.2.3", "10.1.2.4"));
    }
}
