//! The ACL checks of a restore by a user without the `admin` privilege (`router/protocols/ownership.md`).

use bytes::Bytes;
use caucus_api::ZnodeKind;
use caucus_api::shard::{Directory, Record, ZnodeAcl, ZnodeStep};
use caucus_api::znode::{self, permission};

use super::view::{ExecError, View};
use super::znode::read_only;
use crate::versions::Needs;

/// The maximum number of ancestors that are searched for an ACL. A backup lists parents first.
const ANCESTORS_MAX: usize = 32;

/// The ACLs in the two records of a znode, each with its importer.
type StoredAcls = Vec<(Vec<ZnodeAcl>, u64)>;

/// Returns whether the ACLs allow an import.
pub(super) fn allow(root: &[u8], step: &ZnodeStep, view: &View<'_>) -> Result<bool, ExecError> {
    if step.importer == 0 {
        return Ok(true);
    }
    let key = znode::key_of_step(root, step);
    // An entry of the expiry index precedes its znode in a backup, and only its deletion affects that znode.
    let due = key
        .strip_prefix(&znode::all_due(root)[..])
        .filter(|_| step.record.is_none());
    let Some(path) = due
        .map(Bytes::copy_from_slice)
        .or_else(|| znode::path(root, &key))
    else {
        return Ok(true);
    };
    let own = acls_of(root, &path, view)?;
    let is_built_in =
        path == "/zookeeper/config" && own.iter().all(|(acl, _)| *acl == [read_only()]);
    if !is_built_in && !grants(&own, step, permission::ADMIN) {
        return Ok(false);
    }
    let wanted = match (own.is_empty(), &step.record) {
        (true, None) => return Ok(true),
        (true, Some(_)) => permission::CREATE,
        (false, Some(record)) if keeps_znode(record, key == znode::key(root, &path)) => {
            return Ok(true);
        }
        (false, Some(_) | None) => permission::DELETE,
    };
    let mut above = &path[..];
    for _ in 0..ANCESTORS_MAX {
        if above == b"/" {
            return Ok(true);
        }
        above = znode::parent(above);
        let acls = acls_of(root, above, view)?;
        if !acls.is_empty() {
            return Ok(grants(&acls, step, wanted));
        }
    }
    // An incremental backup deletes parents first, so a deep znode may have lost all of these ancestors.
    Ok(step.record.is_none())
}

/// Returns the parent that gains or loses a child by an import, if the importer may not restore that parent's child count.
pub(super) fn protected_parent(
    root: &[u8],
    step: &ZnodeStep,
    view: &View<'_>,
) -> Result<Option<Bytes>, ExecError> {
    if step.importer == 0 {
        return Ok(None);
    }
    let key = znode::key_of_step(root, step);
    let Some(path) = znode::path(root, &key).filter(|path| key == znode::key(root, path)) else {
        return Ok(None);
    };
    if path == "/" || head_of(&key, view)?.is_some() == step.record.is_some() {
        return Ok(None);
    }
    let above = znode::parent(&path);
    let is_protected = !grants(&acls_of(root, above, view)?, step, permission::ADMIN);
    Ok(is_protected.then(|| Bytes::copy_from_slice(above)))
}

fn grants(acls: &StoredAcls, step: &ZnodeStep, wanted: u32) -> bool {
    acls.iter()
        .all(|(acl, importer)| *importer == step.importer || znode::allows(acl, &[], wanted))
}

/// Gives a restored directory record the ACL of its znode, which another user may have created after the restore.
pub(super) fn with_znode_acl(
    root: &[u8],
    path: &[u8],
    mut directory: Directory,
    view: &View<'_>,
) -> Result<Directory, ExecError> {
    if directory.importer != 0
        && let Some(node) = head_of(&znode::key(root, path), view)?.and_then(|it| it.znode)
    {
        (directory.acl, directory.importer) = (node.acl, node.importer);
    }
    Ok(directory)
}

/// Whether a record neither removes its znode nor makes it expire.
fn keeps_znode(record: &Record, is_znode_key: bool) -> bool {
    let kind = record.znode.as_ref().map(|znode| znode.kind());
    record.lease == 0 && (!is_znode_key || kind == Some(ZnodeKind::Plain))
}

fn acls_of(root: &[u8], path: &[u8], view: &View<'_>) -> Result<StoredAcls, ExecError> {
    let mut acls = Vec::new();
    for key in [znode::key(root, path), znode::directory(root, path)] {
        if let Some(record) = head_of(&key, view)? {
            acls.extend(record.znode.map(|it| (it.acl, it.importer)));
            acls.extend(record.directory.map(|it| (it.acl, it.importer)));
        }
    }
    Ok(acls)
}

fn head_of(key: &Bytes, view: &View<'_>) -> Result<Option<Record>, ExecError> {
    match view.mine(key) {
        Some(vnode) => view.charging(Needs::Head, || view.get_needed(vnode, key, Needs::Head)),
        None => Ok(None),
    }
}
