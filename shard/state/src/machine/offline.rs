//! Inspection of a replica's state outside a running node, for offline recovery.

use caucus_ring::Vnode;

use super::GroupState;
use crate::record::{ARRIVING, CLOSED, FROZEN, LEFT, OWNED};

/// The relation of a group to the data of a vnode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VnodeHolding {
    /// The group has no complete copy.
    Nothing,
    /// The group owns the vnode.
    Owned,
    /// The group has frozen the vnode for the move with this number, which may have completed elsewhere.
    Frozen(u64),
    /// The group has received the whole vnode in a move, but has not taken ownership.
    Arrived {
        /// The number of the move.
        number: u64,
        /// The revision below which the copy lacks history.
        compacted: u64,
    },
    /// The group dropped its copy in the move with this number.
    Left(u64),
}

impl GroupState {
    /// Returns the nonempty keys at which the group's relation to a vnode may change. An undivided vnode has none.
    pub fn range_starts(&self, vnode: Vnode) -> impl Iterator<Item = &[u8]> {
        self.vnodes.range_starts(vnode)
    }

    /// Returns the group's relation to the range of a vnode that contains a key. Leases go with the empty key.
    pub fn holding(&self, vnode: Vnode, key: &[u8]) -> VnodeHolding {
        match self.vnodes.state(vnode, key) {
            (OWNED | CLOSED, _) => VnodeHolding::Owned,
            (FROZEN, number) => VnodeHolding::Frozen(number),
            (LEFT, number) => VnodeHolding::Left(number),
            (ARRIVING, number) => {
                let mut arrivals = self.arrivals.arrivals.iter();
                match arrivals.find(|arrival| arrival.number == number && arrival.is_complete) {
                    Some(arrival) => VnodeHolding::Arrived {
                        number,
                        compacted: arrival.compacted.max(self.compacted),
                    },
                    None => VnodeHolding::Nothing,
                }
            }
            _ => VnodeHolding::Nothing,
        }
    }
}
