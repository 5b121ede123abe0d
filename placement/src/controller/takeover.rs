//! Replacement of a silent node by a new node at the same peer address.
//!
//! A machine that loses its disk rejoins under a new node ID and keeps its address. The old node cannot return there, so
//! the controller does not wait for `dead_after`:
//!
//! ```text
//!   empty new node at the address of a silent one ─▶ Replace ─▶ repair moves the replicas ─▶ Remove
//! ```
//!
//! Only a newer node without replicas starts a replacement. Nodes that exchange addresses and restart at different times
//! therefore keep their replicas. The catalog records the replacement, so the next placement leader continues it.
//!
//! If the old disk returns before the replacement is complete, the new node falls silent, and the replacement is reversed.

use std::collections::BTreeMap;

use caucus_ring::{Node, NodeId};

use crate::catalog::{Catalog, Command, NodeChange};
use crate::scheduler::Health;

/// Two nodes with the same peer address.
struct Takeover {
    old: NodeId,
    /// The recorded replacement, or else the newest node at that address.
    new: NodeId,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The old node has reported recently, or the new one has not. A replica on the new node would prevent the replacement.
    Undecided,
    /// The old node is silent, and the new node is empty.
    Due,
    /// The catalog has recorded the replacement.
    Replacing,
    /// The old node reports again, and its replacement is silent.
    Returned,
}

/// Returns the next command that starts or completes a replacement.
pub(super) fn next(catalog: &Catalog, health: &Health) -> Option<Command> {
    takeovers(catalog, health).find_map(|takeover| step(catalog, &takeover))
}

fn step(catalog: &Catalog, takeover: &Takeover) -> Option<Command> {
    let change = match takeover.stage {
        Stage::Undecided => return None,
        Stage::Due => NodeChange::Replace(takeover.new),
        Stage::Replacing if has_replicas(catalog, takeover.old) => return None,
        Stage::Replacing => NodeChange::Remove,
        Stage::Returned => NodeChange::Reinstate,
    };
    let command = Command::ChangeNode(takeover.old, change);
    // The new node may lack a role. `next` returns one command, so a rejected one would hide the other replacements.
    let is_accepted = catalog.refusal(&command).is_none();
    is_accepted.then_some(command)
}

/// Returns the new nodes whose replacement is not recorded yet, each with the node that it may replace. An operator's
/// command must not give them a replica, because the old node's groups would then wait for `dead_after`.
pub(crate) fn reserved(catalog: &Catalog, health: &Health) -> BTreeMap<NodeId, NodeId> {
    let open = takeovers(catalog, health).filter(|takeover| match takeover.stage {
        Stage::Undecided => true,
        Stage::Due => step(catalog, takeover).is_some(),
        Stage::Replacing | Stage::Returned => false,
    });
    open.map(|takeover| (takeover.new, takeover.old)).collect()
}

/// Returns the node that is replacing `old` at its address. The old node cannot return while that node runs.
pub(crate) fn successor(catalog: &Catalog, health: &Health, old: NodeId) -> Option<NodeId> {
    let found = takeovers(catalog, health).find(|it| it.old == old && it.stage == Stage::Replacing);
    found.map(|takeover| takeover.new)
}

/// Returns the node health to use for replica placement: a node that is being replaced counts as dead, and its
/// successor gets no replicas until the replacement is decided.
pub(super) fn adjust(catalog: &Catalog, health: &Health) -> Health {
    let mut adjusted = health.clone();
    adjusted.reserved = reserved(catalog, health);
    for new in adjusted.reserved.keys() {
        adjusted.usable.remove(new);
    }
    for Takeover { old, .. } in takeovers(catalog, health).filter(|it| it.stage == Stage::Replacing)
    {
        adjusted.usable.remove(&old);
        adjusted.dead.insert(old);
    }
    adjusted
}

fn takeovers<'a>(catalog: &'a Catalog, health: &'a Health) -> impl Iterator<Item = Takeover> + 'a {
    let nodes = || catalog.nodes().map(|record| &record.node);
    // Nodes are ordered by ID, so the newest node of each address remains.
    let newest: BTreeMap<&str, NodeId> =
        nodes().map(|node| (&*node.peer_address, node.id)).collect();
    let heirs = catalog.pending().heirs;
    nodes().filter_map(move |node: &Node| {
        let old = node.id;
        let heir = heirs.get(&old).and_then(|heir| catalog.node(*heir));
        let heir = heir.filter(|heir| heir.node.peer_address == node.peer_address);
        let new = match heir.map(|heir| heir.node.id) {
            Some(new) if health.silent.contains(&new) && !health.silent.contains(&old) => {
                let stage = Stage::Returned;
                return Some(Takeover { old, new, stage });
            }
            Some(new) if !health.silent.contains(&new) => new,
            Some(_) | None => newest[&*node.peer_address],
        };
        if old == new {
            return None;
        }
        let is_recorded = heirs.get(&old) == Some(&new);
        let is_new_silent = health.silent.contains(&new);
        let stage = match (health.silent.contains(&old), is_recorded) {
            (_, true) if is_new_silent => return None,
            (true, true) => Stage::Replacing,
            (false, true) => return None,
            (_, false) if has_replicas(catalog, new) => return None,
            (true, false) if !is_new_silent => Stage::Due,
            (_, false) => Stage::Undecided,
        };
        Some(Takeover { old, new, stage })
    })
}

pub(crate) fn has_replicas(catalog: &Catalog, node: NodeId) -> bool {
    let placement = catalog.placement();
    let mut groups = catalog.groups().chain(&placement);
    groups.any(|group| group.replica_on(node).is_some())
}
