//! The properties of znode operations that are known before they execute: their keys, their validity and their need for space.

use caucus_api::limits::ZNODE_BYTES_MAX;
use caucus_api::range::prefix_end;
use caucus_api::shard::{Span, Txn, ZnodeStep, Znodes};
use caucus_api::{TxnOp, ZnodeStepKind, znode};

use super::journal;
use super::locks::ReadWriteSet;
use crate::leases::{self, LeaseChanges, LeaseTable};

/// Adds the keys that the steps read and write to `set`. `locks_root_children` is false only in entries of earlier releases.
pub(super) fn touch(request: &Znodes, locks_root_children: bool, set: &mut ReadWriteSet) {
    let root = &request.root;
    if request.session != 0 {
        set.key(&leases::lock_key(request.session), false);
    }
    if journal::is_needed(request) {
        set.key(&znode::journal(root), true);
    }
    for step in &request.steps {
        let (node, below) = (
            znode::key(root, &step.path),
            znode::directory(root, &step.path),
        );
        let above = znode::parent(&step.path);
        match step.kind() {
            ZnodeStepKind::Check | ZnodeStepKind::None => set.key(&node, false),
            ZnodeStepKind::Set => {
                set.key(&node, true);
                set.key(&below, false);
            }
            ZnodeStepKind::SetAcl => {
                set.key(&node, true);
                set.key(&below, true);
            }
            ZnodeStepKind::Create | ZnodeStepKind::Delete | ZnodeStepKind::Expire => {
                match step.is_sequential {
                    // The key of `/` is no prefix of its children's keys. A number starts with `-` or a digit.
                    true if locks_root_children && step.path == "/" => {
                        set.range(&znode::key(root, b"/-"), &znode::key(root, b"/:"), true);
                    }
                    // The exact name is known only at execution.
                    true => set.range(&node, &prefix_end(&node).unwrap_or_default(), true),
                    false => set.key(&node, true),
                }
                set.key(&below, true);
                set.key(&znode::directory(root, above), true);
                set.key(&znode::key(root, above), false);
            }
            ZnodeStepKind::Found | ZnodeStepKind::Import => {
                set.range(root, &prefix_end(root).unwrap_or_default(), true);
            }
        }
    }
}

/// Adds the parent's child metadata, which the deletion of an ephemeral znode also writes.
pub(super) fn touch_above(removed: Option<&Span>, set: &mut ReadWriteSet) {
    let key = removed.map(|span| &span.start);
    let key = key.filter(|key| znode::root_of(key).is_some());
    if let Some(above) = key.and_then(|key| znode::directory_above(key)) {
        set.key(&above, true);
    }
}

/// Whether the steps may enter a log.
pub(super) fn is_valid(request: &Znodes, is_key: impl Fn(&[u8]) -> bool) -> bool {
    let root = &request.root;
    let fits = |path: &[u8], bytes_max: usize| path.starts_with(b"/") && path.len() <= bytes_max;
    let is_step = |step: &ZnodeStep| {
        let is_path = match step.kind() {
            ZnodeStepKind::Found | ZnodeStepKind::None => return true,
            // An import names a record, which may be an index key.
            ZnodeStepKind::Import => {
                let key = znode::key_of_step(root, step);
                let path = znode::path(root, &key);
                is_key(&key) && path.is_none_or(|path| fits(&path, znode::path_bytes_max(root)))
            }
            ZnodeStepKind::Create => fits(&step.path, znode::new_path_bytes_max(root)),
            ZnodeStepKind::Delete
            | ZnodeStepKind::Set
            | ZnodeStepKind::SetAcl
            | ZnodeStepKind::Check
            | ZnodeStepKind::Expire => fits(&step.path, znode::path_bytes_max(root)),
        };
        let imported = step.record.as_ref().map_or(0, |record| record.value.len());
        is_path && step.data.len().max(imported) <= ZNODE_BYTES_MAX
    };
    znode::is_root(root) && request.steps.iter().all(is_step)
}

/// Whether the sessions of a transaction's znode operations are still attached to the connections that sent them.
pub fn has_current_sessions(txn: &Txn, table: &LeaseTable) -> bool {
    txn.then.iter().all(|step| match &step.operation {
        Some(TxnOp::Znodes(request)) if request.session != 0 => LeaseChanges::default()
            .session(table, request.session, request.attach)
            .is_ok(),
        _ => true,
    })
}

/// Whether any step needs disk space.
pub(super) fn grows(request: &Znodes) -> bool {
    let mut steps = request.steps.iter();
    steps.any(|step| {
        !matches!(
            step.kind(),
            ZnodeStepKind::Delete | ZnodeStepKind::Expire | ZnodeStepKind::Check
        )
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use caucus_api::limits::is_valid_key;

    use super::*;

    fn request(kinds: &[ZnodeStepKind], path: &[u8]) -> Znodes {
        let steps = kinds.iter().map(|kind| ZnodeStep {
            kind: *kind as i32,
            path: Bytes::copy_from_slice(path),
            ..ZnodeStep::default()
        });
        Znodes {
            root: znode::root("t"),
            steps: steps.collect(),
            ..Znodes::default()
        }
    }

    #[test]
    fn the_longest_created_znode_can_be_changed_deleted_and_restored() {
        let accepts =
            |kind: ZnodeStepKind, path: &[u8]| is_valid(&request(&[kind], path), is_valid_key);
        let root = znode::root("t");
        let mut path = b"/".to_vec();
        path.resize(znode::new_path_bytes_max(&root), b'a');
        assert!(accepts(ZnodeStepKind::Create, &path));
        path.extend_from_slice(b"0000000000");
        assert!(!accepts(ZnodeStepKind::Create, &path));
        for expected in [true, false] {
            for kind in [
                ZnodeStepKind::Set,
                ZnodeStepKind::Delete,
                ZnodeStepKind::Expire,
            ] {
                assert_eq!(accepts(kind, &path), expected, "{kind:?}");
            }
            for key in [
                znode::key(&root, &path),
                znode::directory(&root, &path),
                znode::due(&root, &path),
            ] {
                assert_eq!(accepts(ZnodeStepKind::Import, &key[root.len()..]), expected);
            }
            path.push(b'a');
        }
    }

    #[test]
    fn a_check_does_not_make_a_deletion_need_space() {
        let checked = |kind| grows(&request(&[ZnodeStepKind::Check, kind], b"/a"));
        assert!(!checked(ZnodeStepKind::Delete));
        assert!(checked(ZnodeStepKind::Set));
    }
}
