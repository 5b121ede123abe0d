//! Detects no-op writes, which need no revision.
//!
//! The leader checks its applied state without confirming its leadership or waiting for in-flight writes. The check is
//! only a prediction, and adds almost no cost to writes that do change something. After a no-op verdict, the caller
//! confirms it with a snapshot read at a previously granted revision.

use caucus_api::WriteAction;
use caucus_api::shard::{Prepare, Txn, Write};
use caucus_engine::Reader;
use caucus_ring::VnodeRanges;
use caucus_state::ReplicaView;
use caucus_state::txn::{self, ExecError, LocalStore, View};
use caucus_state::versions::{self, ReadAt};

/// The maximum bytes that a no-op check reads.
pub(crate) const NO_OP_CHECK_BYTES_MAX: usize = 64 << 10;
/// The maximum number of vnodes in a no-op check; scanning more would be slow.
const VNODES_MAX: usize = 4;

/// Whether a write appears to be a no-op on the local state. If unsure, returns `false`, so that the write is executed
/// and any problem is reported.
pub(crate) fn changes_nothing(group: u32, replica: &ReplicaView, write: &Write) -> bool {
    match &write.action {
        Some(WriteAction::Delete(_)) if write.condition.is_none() => {
            is_absent(replica, write).unwrap_or(false)
        }
        Some(WriteAction::Txn(tree)) => {
            let (version, scope) = (write.rules_version, &replica.scope);
            let vnodes = scope.routing(version).ok();
            let vnodes = vnodes.and_then(|routing| txn::vnodes(tree, routing, &scope.owned).ok());
            let writes = vnodes
                .and_then(|vnodes| look(replica, version, &vnodes, |view| would_write(tree, view)));
            writes == Some(false)
        }
        Some(WriteAction::Prepare(prepare)) if prepare.guess => {
            fails_here(group, replica, write.rules_version, prepare)
        }
        Some(_) | None => false,
    }
}

/// Whether a compare of a cross-group transaction fails on this group's share alone.
pub(crate) fn fails_here(
    group: u32,
    replica: &ReplicaView,
    rules_version: u64,
    prepare: &Prepare,
) -> bool {
    let (Some(tree), Some(vnodes)) = (&prepare.txn, txn::share(prepare, group)) else {
        return false;
    };
    let fails = |view: &View<'_>| txn::fails(tree, view);
    look(replica, rules_version, &vnodes, fails) == Some(true)
}

fn is_absent(replica: &ReplicaView, write: &Write) -> Option<bool> {
    let (storage, key) = (replica.storage, &write.key);
    let vnode = replica.scope.vnode(key, write.rules_version).ok()?;
    let find = |reader: &dyn Reader| versions::find(reader, storage, vnode, key, ReadAt::Now);
    let found = replica.engine.read(find);
    Some(found.ok()?.is_none())
}

/// Runs a check on the applied state of some vnodes. Returns `None` if they cannot be read here or the check is too
/// expensive.
fn look(
    replica: &ReplicaView,
    rules_version: u64,
    vnodes: &VnodeRanges,
    at: impl Fn(&View<'_>) -> Result<bool, ExecError>,
) -> Option<bool> {
    let scope = &replica.scope;
    let routing = scope.routing(rules_version).ok()?;
    if vnodes.vnodes().len() > VNODES_MAX || !vnodes.is_subset(&scope.owned) {
        return None;
    }
    replica.engine.read(|reader| {
        let store = LocalStore {
            reader,
            storage: replica.storage,
            routing,
            vnodes,
            occupied: &replica.occupied,
            compacted: replica.history_floor,
            cache: None,
            records: Some(replica.records()),
            needs_response: true,
            charges_unused_values: true,
            charges_metadata: true,
            unix_ms: None,
            clears_content_type: false,
            leases: None,
            ownership: None,
        };
        at(&View::new(store, ReadAt::Now, u64::MAX).within(NO_OP_CHECK_BYTES_MAX)).ok()
    })
}

fn would_write(tree: &Txn, view: &View<'_>) -> Result<bool, ExecError> {
    let path = match txn::has_compares(tree) {
        false => txn::path(tree, &[]),
        true => txn::path(tree, &txn::holds(tree, &txn::survey(tree, view)?)),
    };
    txn::would_write(tree, &path, view)
}
