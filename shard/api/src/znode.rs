//! The keys of the nodes of ZooKeeper's clients, and who may do what with them. Pure.
//!
//! A *tree* is one of their stores: all its keys begin with `/@zk/NAME/`, and so lie in one vnode. Nodes are ordinary keys that
//! everybody may read; groups see to it that nobody else makes or removes them.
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

use crate::shard::{Directory, Record, Znode, ZnodeAcl, ZnodeId, ZnodeStep};
use crate::{ZnodeKind, ZnodeStepKind};

/// What the keys of all trees begin with.
const TREES: &[u8] = b"/@zk/";
/// Behind a root: the node `/`, for the root without its last `/` would be in another vnode. No name has a byte below 0x20.
const TOP: &[u8] = b"\0/root";
/// Behind a root, and before a path: a node that goes by itself.
const DUE: &[u8] = b"\0/due";

/// Groups know of nodes from this format level on.
pub const LEVEL: u32 = 4;
/// What is said below it.
pub const TOO_OLD: &str =
    "some nodes are of a release without ZooKeeper's protocol: see `caucus cluster upgrade`";

/// Rights on a node, as ZooKeeper numbers them.
pub mod permission {
    /// To see its data and its children.
    pub const READ: u32 = 1;
    /// To change its data.
    pub const WRITE: u32 = 2;
    /// To create children.
    pub const CREATE: u32 = 4;
    /// To delete children.
    pub const DELETE: u32 = 8;
    /// To change these rights.
    pub const ADMIN: u32 = 16;
    /// All of them.
    pub const ALL: u32 = 31;
}

/// What the keys of a tree begin with.
pub fn root(name: &str) -> Bytes {
    [TREES, name.as_bytes(), b"/"].concat().into()
}

/// The root of the tree that a key may be in.
pub fn root_of(key: &[u8]) -> Option<&[u8]> {
    let rest = key.strip_prefix(TREES)?;
    let name = rest.iter().position(|byte| *byte == b'/')?;
    Some(&key[..=TREES.len() + name])
}

/// Whether this is a root, and nothing else.
pub fn is_root(root: &[u8]) -> bool {
    root_of(root) == Some(root) && root.len() > TREES.len() + 1
}

/// The key of a node, of whose `path` the first byte is a `/`.
pub fn key(root: &[u8], path: &[u8]) -> Bytes {
    match path.get(1..) {
        None | Some([]) => [root, TOP].concat().into(),
        Some(path) => [root, path].concat().into(),
    }
}

/// The key of what is known of a node's children.
pub fn directory(root: &[u8], path: &[u8]) -> Bytes {
    match path.get(1..) {
        None | Some([]) => Bytes::copy_from_slice(root),
        Some(path) => [root, path, b"/"].concat().into(),
    }
}

/// The same of the node above a key that is neither the first node's nor a directory.
pub fn directory_above(key: &[u8]) -> Option<Bytes> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    Some(Bytes::copy_from_slice(&key[..=slash]))
}

/// The key that stands for a node that goes by itself.
pub fn due(root: &[u8], path: &[u8]) -> Bytes {
    [root, DUE, path].concat().into()
}

/// What all keys of nodes that go by themselves begin with.
pub fn all_due(root: &[u8]) -> Bytes {
    [root, DUE].concat().into()
}

/// The key of the node that a step is about, or of the record that it imports.
pub fn key_of_step(root: &[u8], step: &ZnodeStep) -> Bytes {
    match step.kind() {
        ZnodeStepKind::Import => [root, &step.path].concat().into(),
        _ => key(root, &step.path),
    }
}

/// The path of the node that a key, or that of its directory, belongs to; `None`: it is none of them.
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

/// The path above one that isn't `/`.
pub fn parent(path: &[u8]) -> &[u8] {
    match path.iter().rposition(|byte| *byte == b'/') {
        None | Some(0) => b"/",
        Some(slash) => &path[..slash],
    }
}

/// Whether somebody may do what needs one of some rights. An empty list lets everybody do everything.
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

/// Whether an address is in a network, which is written as an address with the number of its bits behind a `/`, or without for all.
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

/// Whether a record belongs to a tree.
pub fn is_part(record: &Record) -> bool {
    record.znode.is_some() || record.directory.is_some()
}

/// Whether a node may go by itself as soon as it has no children: a container that has had some, or one whose time is over.
pub fn is_over(znode: &Znode, directory: Option<&Directory>, now_ms: u64) -> bool {
    match znode.kind() {
        ZnodeKind::Plain => false,
        ZnodeKind::Container => directory.is_some_and(|directory| directory.created > 0),
        ZnodeKind::Ttl => now_ms > znode.modified_ms.saturating_add(znode.ttl_ms),
    }
}

/// A node after somebody has changed its data at a revision.
pub fn changed(znode: &Znode, revision: u64) -> Znode {
    Znode {
        // -1 stands for any version.
        version: match znode.version.wrapping_add(1) {
            -1 => 0,
            version => version,
        },
        data_revision: revision,
        is_null: false,
        ..znode.clone()
    }
}

/// Whether a client of another protocol may put a value where this record is: it changes a node's data and nothing else.
pub fn may_be_put(record: Option<&Record>, lease: u64) -> bool {
    let znode = record.and_then(|record| Some((record.znode.as_ref()?, record.lease)));
    znode.is_some_and(|(znode, of)| of == lease && allows(&znode.acl, &[], permission::WRITE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_paths_lead_to_each_other() {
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
    fn an_acl_is_for_those_whom_it_names() {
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
