//! The encoding of changes in progress, shared by the map and the catalog.

use std::collections::BTreeMap;

use super::{Change, DecodeError, Heir, Move, NextRules, unknown};
use crate::{
    FormatLevel, GroupId, NodeId, PlannedMove, ReplicaChange, ReplicaId, Revision, RulesChange,
    UnderWay, VnodeMove, VnodeSet,
};

/// Encodes the format level of an [`UnderWay`]. As with its other fields, the default value takes no bytes.
pub fn level_number(under_way: &UnderWay) -> u32 {
    match under_way.level {
        1 => 0,
        level => level,
    }
}

/// Encodes the membership changes.
pub fn changes(under_way: &UnderWay) -> Vec<Change> {
    let changes = under_way.replicas.iter();
    let number = |replica: Option<ReplicaId>| replica.map_or(0, |replica| replica.0);
    changes
        .map(|(group, change)| Change {
            group: group.0,
            number: change.number,
            joins: number(change.joins),
            leaves: number(change.leaves),
        })
        .collect()
}

/// Encodes the draining nodes.
pub fn draining(under_way: &UnderWay) -> Vec<u32> {
    under_way.draining.iter().map(|node| node.0).collect()
}

/// Encodes the replacements of draining nodes.
pub fn heirs(under_way: &UnderWay) -> Vec<Heir> {
    let heirs = under_way.heirs.iter();
    let heirs = heirs.map(|(of, heir)| Heir {
        of: of.0,
        heir: heir.0,
    });
    heirs.collect()
}

/// Decodes the output of [`heirs`].
pub fn known_heirs(heirs: Vec<Heir>) -> BTreeMap<NodeId, NodeId> {
    let heirs = heirs.into_iter();
    let heirs = heirs.map(|told| (NodeId(told.of), NodeId(told.heir)));
    heirs.collect()
}

/// Encodes the vnode moves in progress.
pub fn moves(under_way: &UnderWay) -> Vec<Move> {
    let moves = under_way.moves.iter();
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

/// Encodes the groups that are being emptied.
pub fn emptying(under_way: &UnderWay) -> Vec<u32> {
    under_way.emptying.iter().map(|group| group.0).collect()
}

/// Decodes the output of [`moves`].
pub fn known_moves(moves: Vec<Move>) -> Result<BTreeMap<u64, VnodeMove>, DecodeError> {
    let known = moves.into_iter().map(|told| {
        let (number, is_flipped) = (told.number, told.is_flipped);
        let PlannedMove { from, to, vnodes } = told.try_into()?;
        let known = VnodeMove {
            from,
            to,
            vnodes,
            is_flipped,
        };
        Ok((number, known))
    });
    known.collect()
}

/// Encodes the state of routing rule changes, or returns `None` for the default state.
pub fn next_rules(under_way: &UnderWay) -> Option<NextRules> {
    let known = &under_way.rules;
    if *known == crate::NextRules::default() {
        return None;
    }
    let told = known.change.as_ref().map(|change| NextRules {
        rules: Some((&change.rules).into()),
        vnodes: change.vnodes.to_packed(),
        is_closing: change.is_closing,
        done: change.done.iter().map(|group| group.0).collect(),
        closed_at: change.since.0,
        ..NextRules::default()
    });
    Some(NextRules {
        since: known.since.0,
        refused: known.refused.clone(),
        ..told.unwrap_or_default()
    })
}

/// Decodes the output of [`next_rules`].
pub fn known_next_rules(told: Option<NextRules>) -> Result<crate::NextRules, DecodeError> {
    let told = told.unwrap_or_default();
    let vnodes = VnodeSet::from_packed(&told.vnodes);
    let vnodes = vnodes.map_err(|invalid| unknown("next_rules.vnodes", invalid.bytes as u64))?;
    let rules: Option<crate::Rules> = told.rules.map(TryInto::try_into).transpose()?;
    let change = rules.map(|rules| RulesChange {
        rules,
        vnodes,
        is_closing: told.is_closing,
        done: told.done.into_iter().map(GroupId).collect(),
        since: Revision(told.closed_at),
    });
    Ok(crate::NextRules {
        change,
        since: Revision(told.since),
        refused: told.refused,
    })
}

/// Encodes planned moves, which have no number yet.
pub fn planned(moves: &[PlannedMove]) -> Vec<Move> {
    moves.iter().map(Move::from).collect()
}

/// Decodes the output of [`planned`].
pub fn known_planned(moves: Vec<Move>) -> Result<Vec<PlannedMove>, DecodeError> {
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

    fn try_from(told: Move) -> Result<PlannedMove, DecodeError> {
        let vnodes = VnodeSet::from_packed(&told.vnodes);
        Ok(PlannedMove {
            from: GroupId(told.from),
            to: GroupId(told.to),
            vnodes: vnodes.map_err(|invalid| unknown("move.vnodes", invalid.bytes as u64))?,
        })
    }
}

/// Decodes the output of [`level_number`], `changes` and `draining`.
pub fn under_way(level: u32, changes: Vec<Change>, draining: Vec<u32>) -> UnderWay {
    let replica = |id: u64| Some(ReplicaId(id)).filter(|id| id.0 != 0);
    let change = |change: Change| {
        let known = ReplicaChange {
            number: change.number,
            joins: replica(change.joins),
            leaves: replica(change.leaves),
        };
        (GroupId(change.group), known)
    };
    UnderWay {
        level: level.max(FormatLevel::Initial.number()),
        draining: draining.into_iter().map(NodeId).collect(),
        replicas: changes.into_iter().map(change).collect(),
        ..UnderWay::default()
    }
}
