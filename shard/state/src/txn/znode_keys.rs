//! The properties of znode operations that are known before they execute: their keys, their validity and their need for space.

use caucus_api::limits::ZNODE_BYTES_MAX;
use caucus_api::range::prefix_end;
use caucus_api::shard::{Span, Txn, ZnodeStep, Znodes};
use caucus_api::{TxnOp, ZnodeStepKind, znode};

use super::journal;
use super::locks::ReadWriteSet;
use crate::leases::{self, LeaseChanges, LeaseTable};

/// Adds the keys that the steps read and write to `set`. `is_release_0_5` is false for a log entry below format level 13.
pub(super) fn touch(request: &Znodes, is_release_0_5: bool, set: &mut ReadWriteSet) {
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
                    true if is_release_0_5 && step.path == "/" => {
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
    let is_step = |step: &ZnodeStep| {
        let is_path = match step.kind() {
            ZnodeStepKind::Found => return true,
            ZnodeStepKind::Import => true,
            ZnodeStepKind::None => return true,
            _ => step.path.starts_with(b"/"),
        };
        // Check the path with the longest key prefix and a sequence suffix.
        let longest = [&znode::due(&request.root, &step.path)[..], &[b'0'; 10]].concat();
        let imported = step.record.as_ref().map_or(0, |record| record.value.len());
        is_path && is_key(&longest) && step.data.len().max(imported) <= ZNODE_BYTES_MAX
    };
    znode::is_root(&request.root) && request.steps.iter().all(is_step)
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
    steps.any(|step| !matches!(step.kind(), ZnodeStepKind::Delete | ZnodeStepKind::Expire))
}
