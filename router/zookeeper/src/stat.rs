//! Builds the `Stat` of a znode.

use caucus_api::shard::{Directory, Record, Znode};
use caucus_zookeeper_wire::Stat;

/// Returns a znode's stat. `directory` is the metadata of its children.
pub(super) fn stat(record: &Record, znode: &Znode, directory: Option<&Directory>) -> Stat {
    let children = directory.map_or(0, |directory| directory.children.cast_signed());
    let created = directory.map_or(0, |directory| directory.created.cast_signed());
    let signed = |number: u64| number.cast_signed();
    Stat {
        czxid: signed(record.create_revision),
        mzxid: signed(znode.data_revision.max(record.create_revision)),
        ctime: signed(znode.created_ms),
        mtime: signed(znode.modified_ms),
        version: znode.version,
        // The store counts child creations, whereas `cversion` counts creations and deletions.
        cversion: created.wrapping_mul(2).wrapping_sub(children),
        aversion: znode.acl_version,
        ephemeral_owner: signed(record.lease),
        data_length: i32::try_from(record.value.len()).unwrap_or(i32::MAX),
        children,
        pzxid: match directory {
            Some(directory) if directory.child_revision > 0 => signed(directory.child_revision),
            _ => signed(record.create_revision),
        },
    }
}
