//! Identifies the transactions and attaches that keep a freeze from completing (shard/protocols/moves.md).

use caucus_api::WriteAction;
use caucus_api::shard::{PreparedTxn, Put, Txn, Write};
use caucus_ring::VnodeRanges;

use crate::scope::Routing;
use crate::txn;

/// The keys and leases that a group is about to stop serving.
pub struct MovingKeys<'a> {
    /// The vnodes and key ranges.
    pub vnodes: &'a VnodeRanges,
    /// The group's routing.
    pub routing: &'a Routing,
}

impl MovingKeys<'_> {
    /// Whether a freeze must wait for an attempt.
    pub fn are_held_by(&self, attempt: &PreparedTxn) -> bool {
        let tree = attempt.prepare.as_ref().and_then(|it| it.txn.as_ref());
        attempt.revision == 0 && self.are_used_by(tree, &attempt.key)
    }

    /// Whether a write may become such an attempt, or attach a key to a lease with which the move must register.
    pub fn are_delayed_by(&self, write: &Write) -> bool {
        let lease_stays = |put: &Put| put.lease != 0 && !self.include_lease(put.lease);
        let attaches = |tree: &Txn| {
            txn::attaching(tree).any(lease_stays) && txn::touches(tree, self.routing, self.vnodes)
        };
        match &write.action {
            Some(WriteAction::Prepare(prepare)) => {
                self.are_used_by(prepare.txn.as_ref(), &write.key)
            }
            Some(WriteAction::Put(put)) => {
                lease_stays(put) && self.routing.has_home(self.vnodes, &write.key)
            }
            Some(WriteAction::Txn(tree)) => attaches(tree),
            Some(WriteAction::Settle(settle)) => {
                let tree = settle.prepare.as_ref().and_then(|it| it.txn.as_ref());
                tree.is_some_and(attaches)
            }
            Some(_) | None => false,
        }
    }

    fn are_used_by(&self, tree: Option<&Txn>, home: &[u8]) -> bool {
        // Include puts that were made while the lease was homed elsewhere: the home tracks which groups have its keys.
        let mut puts = tree.into_iter().flat_map(txn::attaching);
        tree.is_some_and(|tree| txn::touches(tree, self.routing, self.vnodes))
            || puts.any(|put| self.include_lease(put.lease))
            || self.routing.has_home(self.vnodes, home)
    }

    fn include_lease(&self, id: u64) -> bool {
        self.vnodes.has_leases(self.routing.ring.lease_vnode(id))
    }
}
