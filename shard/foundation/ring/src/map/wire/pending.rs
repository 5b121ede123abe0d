//! The encoding of changes in progress, shared by the map and the catalog.

use std::collections::{BTreeMap, BTreeSet};

use super::{DecodeError, Move, NextRules, NodeReplacement, WireReplicaChange, unknown};
use crate::{
    GroupId, NodeId, PendingChanges, PlannedMove, ReplicaChange, ReplicaId, Revision, RulesChange,
    StopReservation, VnodeMove, VnodeRanges, VnodeSet,
};

/// The encoding of a [`StopReservation`].
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct WireStop {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(uint32, tag = "2")]
    node: u32,
    #[prost(uint32, tag = "3")]
    seconds: u32,
}

impl From<StopReservation> for WireStop {
    fn from(stop: StopReservation) -> WireStop {
        WireStop {
            number: stop.number,
            node: stop.node.0,
            seconds: stop.seconds,
        }
    }
}

impl From<WireStop> for StopReservation {
    fn from(stop: WireStop) -> StopReservation {
        StopReservation {
            number: stop.number,
            node: NodeId(stop.node),
            seconds: stop.seconds,
        }
    }
}

/// Encodes the format level of a [`PendingChanges`]. The first level takes no bytes.
pub fn level_number(pending: &PendingChanges) -> u32 {
    match pending.level {
        1 => 0,
        level => level,
    }
}

/// Encodes the membership changes.
pub fn changes(pending: &PendingChanges) -> Vec<WireReplicaChange> {
    let changes = pending.replicas.iter();
    let number = |replica: Option<ReplicaId>| replica.map_or(0, |replica| replica.0);
    changes
        .map(|(group, change)| WireReplicaChange {
            group: group.0,
            number: change.number,
            joins: number(change.joins),
            leaves: number(change.leaves),
        })
        .collect()
}

/// Encodes a set of node or group ids.
pub fn ids<T: Copy + Into<u32>>(ids: &BTreeSet<T>) -> Vec<u32> {
    ids.iter().map(|id| (*id).into()).collect()
}

/// Encodes the replacements of draining nodes.
pub fn heirs(pending: &PendingChanges) -> Vec<NodeReplacement> {
    let heirs = pending.heirs.iter();
    let heirs = heirs.map(|(of, heir)| NodeReplacement {
        of: of.0,
        heir: heir.0,
    });
    heirs.collect()
}

/// Decodes the output of [`heirs`].
pub fn decode_heirs(heirs: Vec<NodeReplacement>) -> BTreeMap<NodeId, NodeId> {
    let heirs = heirs.into_iter();
    let heirs = heirs.map(|encoded| (NodeId(encoded.of), NodeId(encoded.heir)));
    heirs.collect()
}

/// Encodes the vnode moves in progress.
pub fn moves(pending: &PendingChanges) -> Vec<Move> {
    let moves = pending.moves.iter();
    moves
        .map(|(number, known)| Move {
            number: *number,
            from: known.from.0,
            to: known.to.0,
            vnodes: known.vnodes.to_packed(),
            is_flipped: known.is_flipped,
        })
        .collect()
}

/// Decodes the output of [`moves`].
pub fn decode_moves(moves: Vec<Move>) -> Result<BTreeMap<u64, VnodeMove>, DecodeError> {
    let known = moves.into_iter().map(|encoded| {
        let vnodes = VnodeRanges::from_packed(&encoded.vnodes);
        let known = VnodeMove {
            from: GroupId(encoded.from),
            to: GroupId(encoded.to),
            vnodes: vnodes.map_err(|invalid| unknown("move.vnodes", invalid.bytes as u64))?,
            is_flipped: encoded.is_flipped,
        };
        Ok((encoded.number, known))
    });
    known.collect()
}

/// Encodes the state of routing rule changes, or returns `None` for the default state.
pub fn next_rules(pending: &PendingChanges) -> Option<NextRules> {
    let known = &pending.rules;
    if *known == crate::NextRules::default() {
        return None;
    }
    let encoded = known.change.as_ref().map(|change| NextRules {
        rules: Some((&change.rules).into()),
        vnodes: change.vnodes.to_packed(),
        is_closing: change.is_closing,
        done: ids(&change.done),
        closed_at: change.since.0,
        ..NextRules::default()
    });
    Some(NextRules {
        since: known.since.0,
        refused: known.refused.clone(),
        ..encoded.unwrap_or_default()
    })
}

/// Decodes the output of [`next_rules`].
pub fn decode_next_rules(encoded: Option<NextRules>) -> Result<crate::NextRules, DecodeError> {
    let encoded = encoded.unwrap_or_default();
    let vnodes = VnodeSet::from_packed(&encoded.vnodes);
    let vnodes = vnodes.map_err(|invalid| unknown("next_rules.vnodes", invalid.bytes as u64))?;
    let rules: Option<crate::Rules> = encoded.rules.map(TryInto::try_into).transpose()?;
    let change = rules.map(|rules| RulesChange {
        rules,
        vnodes,
        is_closing: encoded.is_closing,
        done: encoded.done.into_iter().map(GroupId).collect(),
        since: Revision(encoded.closed_at),
    });
    Ok(crate::NextRules {
        change,
        since: Revision(encoded.since),
        refused: encoded.refused,
    })
}

/// Encodes planned moves, which have no number yet.
pub fn planned(moves: &[PlannedMove]) -> Vec<Move> {
    moves.iter().map(Move::from).collect()
}

/// Decodes the output of [`planned`].
pub fn decode_planned(moves: Vec<Move>) -> Result<Vec<PlannedMove>, DecodeError> {
    moves.into_iter().map(TryInto::try_into).collect()
}

impl From<&PlannedMove> for Move {
    fn from(planned: &PlannedMove) -> Move {
        Move {
            from: planned.from.0,
            to: planned.to.0,
            vnodes: planned.vnodes.to_packed(),
            ..Move::default()
        }
    }
}

impl TryFrom<Move> for PlannedMove {
    type Error = DecodeError;

    fn try_from(encoded: Move) -> Result<PlannedMove, DecodeError> {
        let vnodes = VnodeSet::from_packed(&encoded.vnodes);
        Ok(PlannedMove {
            from: GroupId(encoded.from),
            to: GroupId(encoded.to),
            vnodes: vnodes.map_err(|invalid| unknown("move.vnodes", invalid.bytes as u64))?,
        })
    }
}

/// Decodes the output of [`level_number`] and `changes`, and the draining nodes.
pub fn pending(level: u32, changes: Vec<WireReplicaChange>, draining: Vec<u32>) -> PendingChanges {
    let replica = |id: u64| Some(ReplicaId(id)).filter(|id| id.0 != 0);
    let change = |change: WireReplicaChange| {
        let known = ReplicaChange {
            number: change.number,
            joins: replica(change.joins),
            leaves: replica(change.leaves),
        };
        (GroupId(change.group), known)
    };
    PendingChanges {
        level: level.max(1),
        draining: draining.into_iter().map(NodeId).collect(),
        replicas: changes.into_iter().map(change).collect(),
        ..PendingChanges::default()
    }
}
