//! One group's share of a cross-group transaction.

use bytes::Bytes;
use caucus_api::TxnOp;
use caucus_api::shard::{Participant, Prepare, Txn};
use caucus_api::txn::for_each_operation;
use caucus_ring::VnodeRanges;

use crate::scope::Routing;

/// The maximum number of vnodes in a transaction whose participants learn each other's shares.
const FEW_VNODES_MAX: usize = 16;

/// Returns a transaction's vnodes in a group, or `None` if the group is not a participant.
pub fn share(prepare: &Prepare, group: u32) -> Option<VnodeRanges> {
    let mut participants = prepare.participants.iter();
    let own = participants.find(|participant| participant.group == group)?;
    VnodeRanges::from_packed(&own.vnodes).ok()
}

/// Returns a Prepare with its participants but without its operations.
pub fn without_tree(prepare: &Prepare) -> Prepare {
    Prepare {
        txn: None,
        participants: prepare.participants.clone(),
        ..*prepare
    }
}

/// Returns the vnodes of all participants, or `None` if they are many or [omitted](for_participant).
pub fn few_vnodes(prepare: &Prepare) -> Option<VnodeRanges> {
    let mut all = VnodeRanges::new();
    for participant in &prepare.participants {
        // Only the coordinator can participate without any vnode.
        let is_omitted = participant.vnodes.is_empty() && participant.group != prepare.coordinator;
        all.union_with(&VnodeRanges::from_packed(&participant.vnodes).ok()?);
        if is_omitted || all.vnodes().len() > FEW_VNODES_MAX {
            return None;
        }
    }
    Some(all)
}

/// Returns the Prepare for one group. It names all participants, because recoveries need them. If more than two groups
/// share many vnodes, it omits the vnodes of the others, which serve only the colocation of small transactions.
pub fn for_participant(prepare: &Prepare, group: u32, routing: &Routing) -> Prepare {
    let keeps_all = prepare.participants.len() <= 2 || few_vnodes(prepare).is_some();
    let listed = |other: &Participant| Participant {
        group: other.group,
        vnodes: match keeps_all || other.group == group {
            true => other.vnodes.clone(),
            false => Bytes::new(),
        },
    };
    let tree = prepare.txn.as_ref().zip(share(prepare, group));
    Prepare {
        txn: tree.map(|(tree, vnodes)| for_owner(tree, &vnodes, routing)),
        participants: prepare.participants.iter().map(listed).collect(),
        ..*prepare
    }
}

/// Returns a transaction for the owner of `vnodes`, without the values that other groups store. Everything else is
/// kept, because it determines the locks and the path.
fn for_owner(txn: &Txn, vnodes: &VnodeRanges, routing: &Routing) -> Txn {
    let mut txn = txn.clone();
    for_each_operation(&mut txn, &mut |operation| {
        if let TxnOp::Place(place) = operation
            && let Some(put) = &mut place.put
            && !vnodes.contains(routing.vnode(&place.key), &place.key)
        {
            put.value = Bytes::new();
        }
    });
    txn
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use caucus_ring::{Ring, Rules, Vnode, VnodeSet};
    use prost::Message;

    use super::*;

    /// Spreads the first `vnodes` over the groups. Returns the Prepare of group 2, and the whole request.
    fn received(groups: u16, vnodes: u16) -> (Prepare, Prepare) {
        let participant = |index: u16| {
            let own = (index..vnodes).step_by(groups.into()).map(Vnode);
            Participant {
                group: u32::from(index) + 1,
                vnodes: own.collect::<VnodeSet>().to_packed().into(),
            }
        };
        let whole = Prepare {
            txn: Some(Txn::default()),
            coordinator: 1,
            participants: (0..groups).map(participant).collect(),
            ..Prepare::default()
        };
        let routing = Routing {
            ring: Ring::shared(4096).unwrap(),
            rules: Arc::new(Rules::default()),
        };
        (for_participant(&whole, 2, &routing), whole)
    }

    #[test]
    fn wide_prepare_has_only_the_vnodes_of_its_receiver() {
        for groups in [3, 100, 300] {
            let (part, whole) = received(groups, 4096);
            assert_eq!(share(&part, 2), share(&whole, 2));
            assert_eq!(part.participants.len(), whole.participants.len());
            // One bitmap, and the IDs of the groups.
            assert!(part.encoded_len() <= 530 + 5 * usize::from(groups));
            assert_eq!(few_vnodes(&part), None);
        }
    }

    #[test]
    fn small_prepare_has_all_vnodes_for_colocation() {
        let (part, whole) = received(4, 16);
        assert_eq!(part, whole);
        assert_eq!(few_vnodes(&part).map(|all| all.vnodes().len()), Some(16));
        assert_eq!(few_vnodes(&received(4, 17).0), None);
    }
}
