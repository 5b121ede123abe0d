//! Writes that need no revision, because they would change nothing.
//!
//! The leader looks at what it has applied, without a proof that it still leads and without waiting for what is under
//! way: a guess, which costs a write that does change something next to nothing. Who is told "nothing" reads then as of
//! a revision that was granted before, and that is proof.

use caucus_api::shard::{Answer, Prepare, Txn, Write};
use caucus_api::{TxnOpAnswer, WriteAction};
use caucus_raft::Group;
use caucus_ring::VnodeSet;

use crate::state::ReplicaView;
use crate::state::txn::{self, LocalStore, Trouble, View};
use crate::state::versions::{self, ReadAt};

/// More isn't read for a guess.
pub(crate) const LOOKED_BYTES_MAX: usize = 64 << 10;
/// Scans of more vnodes take a while.
const VNODES_MAX: usize = 4;

/// Whether a write would change nothing, as far as is known here. In doubt it is executed, which also says what is
/// wrong with it.
pub(crate) fn changes_nothing(group: &Group, published: &ReplicaView, write: &Write) -> bool {
    match &write.action {
        Some(WriteAction::Delete(_)) if write.condition.is_none() => {
            is_absent(group, published, write).unwrap_or(false)
        }
        Some(WriteAction::Txn(tree)) => {
            let (version, scope) = (write.rules_version, published.scope());
            let vnodes = scope.routing(version).ok();
            let vnodes = vnodes.and_then(|routing| txn::vnodes(tree, routing).ok());
            let writes = vnodes.and_then(|vnodes| {
                look(group, published, version, &vnodes, |view| {
                    would_write(tree, view)
                })
            });
            writes == Some(false)
        }
        Some(WriteAction::Prepare(prepare)) if prepare.guess => {
            fails_here(group, published, write.rules_version, prepare)
        }
        Some(_) | None => false,
    }
}

/// Whether a compare of a transaction over groups fails by what this one has of it.
pub(crate) fn fails_here(
    group: &Group,
    published: &ReplicaView,
    rules_version: u64,
    prepare: &Prepare,
) -> bool {
    let (Some(tree), Some(vnodes)) = (&prepare.txn, txn::share(prepare, group.id())) else {
        return false;
    };
    let fails = |view: &View<'_>| txn::fails(tree, view);
    look(group, published, rules_version, &vnodes, fails) == Some(true)
}

fn is_absent(group: &Group, published: &ReplicaView, write: &Write) -> Option<bool> {
    let vnode = published.scope().vnode(&write.key, write.rules_version);
    let view = group.view();
    let (engine, storage) = (view.engine().as_ref(), view.storage());
    let found = versions::find(engine, storage, vnode.ok()?, &write.key, ReadAt::Now);
    Some(found.ok()?.is_none())
}

/// Looks at what is applied in some vnodes; `None`: not at these, or it would take too long.
fn look(
    group: &Group,
    published: &ReplicaView,
    rules_version: u64,
    vnodes: &VnodeSet,
    at: impl Fn(&View<'_>) -> Result<bool, Trouble>,
) -> Option<bool> {
    let scope = published.scope();
    let routing = scope.routing(rules_version).ok()?;
    if vnodes.len() > VNODES_MAX || !vnodes.is_subset(&scope.owned) {
        return None;
    }
    let view = group.view();
    let occupied = published.occupied();
    let store = LocalStore {
        // Without a snapshot: it is a guess.
        reader: view.engine().as_ref(),
        storage: view.storage(),
        routing,
        vnodes,
        occupied: &occupied,
        compacted: published.compacted(),
        cache: None,
        records: Some(published.records()),
        is_asked: true,
        leases: None,
    };
    at(&View::new(store, ReadAt::Now, u64::MAX).within(LOOKED_BYTES_MAX)).ok()
}

fn would_write(tree: &Txn, view: &View<'_>) -> Result<bool, Trouble> {
    let path = match txn::has_compares(tree) {
        false => txn::path(tree, &[]),
        true => txn::path(tree, &txn::holds(tree, &txn::survey(tree, view)?)),
    };
    txn::would_write(tree, &path, view)
}

/// Whether a transaction has changed anything, by its answers.
pub(crate) fn has_changed(answers: &[Answer]) -> bool {
    answers.iter().any(|answer| match &answer.answer {
        Some(
            TxnOpAnswer::Placed(_)
            | TxnOpAnswer::Changed(_)
            | TxnOpAnswer::Sequenced(_)
            | TxnOpAnswer::Znodes(_)
            | TxnOpAnswer::Lease(_),
        ) => true,
        Some(TxnOpAnswer::Removed(removed)) => removed.count > 0,
        Some(TxnOpAnswer::Ranged(_)) | None => false,
    })
}
