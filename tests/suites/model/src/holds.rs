//! Model `holds`: a client's compaction raises the floor, while a hold is taken and a vnode moves to a new group.
//!
//! The client compacts to revision 2, and the hold is at revision 1. The collector reads the catalog, has it authorize a
//! removal, and compacts the groups, each in a separate step. Group 1 joins the map at any time, and then takes the vnode.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const REMOVED: &str = "held history is removed";
const VISIBLE: &str = "a client reads below an acknowledged floor";
const HELD: u8 = 1;
const FLOOR: u8 = 2;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct HoldRules {
    /// Whether the collector compacts only as far as the catalog has authorized.
    obeys_catalog: bool,
    /// Whether the catalog applies the holds, rather than the collector to its earlier reading.
    limits_in_catalog: bool,
    /// Whether the catalog refuses a hold below an authorized removal.
    refuses_late_hold: bool,
    /// Whether a move carries the floor.
    moves_floor: bool,
    /// Whether the client looks for new groups before it returns.
    checks_map: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct HoldState {
    /// The catalog's floor, its authorized removal, and its hold.
    floor: u8,
    removable: u8,
    is_held: bool,
    was_taken: bool,
    has_new_group: bool,
    /// The floor and the compacted revision that the last part of the move carries.
    copied: Option<(u8, u8)>,
    owner: usize,
    floors: [u8; 2],
    compacted: [u8; 2],
    /// Whether the client's map has the new group.
    knows_new_group: bool,
    is_acknowledged: bool,
    /// The revision that the collector wants to remove, and the one that it sends to the groups.
    wanted: u8,
    sent: u8,
}

impl TransitionSystem for HoldRules {
    type State = HoldState;
    type Action = &'static str;

    fn init(&self) -> HoldState {
        HoldState::default()
    }

    fn next(&self, s: &HoldState, out: &mut Vec<(&'static str, HoldState)>) {
        let mut step = |is_enabled: bool, action, change: &dyn Fn(&mut HoldState)| {
            let mut next = *s;
            change(&mut next);
            out.extend(is_enabled.then_some((action, next)));
        };
        let may_take = !s.was_taken && (s.removable <= HELD || !self.refuses_late_hold);
        step(may_take, "take", &|it| {
            (it.is_held, it.was_taken) = (true, true)
        });
        step(s.is_held, "release", &|it| it.is_held = false);

        step(!s.has_new_group, "add a group", &|it| {
            it.has_new_group = true
        });
        step(s.has_new_group && s.copied.is_none(), "copy", &|it| {
            it.copied = Some((s.floors[0], s.compacted[0]));
        });
        step(s.copied.is_some() && s.owner == 0, "flip", &|it| {
            let (floor, compacted) = s.copied.unwrap_or_default();
            let floor = if self.moves_floor { floor } else { compacted };
            (it.owner, it.floors[1]) = (1, s.floors[1].max(floor));
            it.compacted[1] = s.compacted[1].max(compacted);
        });

        let known = 1 + usize::from(s.knows_new_group);
        let behind = s.floors[..known].iter().position(|floor| *floor < FLOOR);
        step(behind.is_some(), "raise a group's floor", &|it| {
            it.floors[behind.unwrap_or(0)] = FLOOR;
        });
        step(behind.is_none() && !s.is_acknowledged, "record", &|it| {
            it.floor = FLOOR;
            it.knows_new_group = s.has_new_group && self.checks_map;
            it.is_acknowledged = it.knows_new_group == s.knows_new_group;
        });

        let limit = if s.is_held { HELD } else { FLOOR };
        let (read, allowed) = match self.limits_in_catalog {
            true => (s.floor, s.wanted.min(limit)),
            false => (s.floor.min(limit), s.wanted),
        };
        step(read > s.wanted, "read the catalog", &|it| it.wanted = read);
        let sent = if self.obeys_catalog {
            allowed
        } else {
            s.wanted
        };
        step(sent > s.sent, "authorize", &|it| {
            (it.removable, it.sent) = (s.removable.max(allowed), sent);
        });
        for group in 0..=usize::from(s.has_new_group) {
            step(s.sent > s.compacted[group], "compact a group", &|it| {
                it.compacted[group] = s.sent;
                it.floors[group] = s.floors[group].max(s.sent);
            });
        }
    }

    fn violation(&self, s: &HoldState) -> Option<&'static str> {
        let is_visible = s.is_acknowledged && s.floors[s.owner] < FLOOR;
        (s.is_held && s.compacted[s.owner] > HELD)
            .then_some(REMOVED)
            .or(is_visible.then_some(VISIBLE))
    }

    fn terminal(&self, s: &HoldState) -> Option<&'static str> {
        (s.compacted != [FLOOR; 2]).then_some("history stays without a hold")
    }
}

/// Returns the cases of model `holds`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = HoldRules {
        obeys_catalog: true,
        limits_in_catalog: true,
        refuses_late_hold: true,
        moves_floor: true,
        checks_map: true,
    };
    cases! {
        "AA correct: a floor, a hold and a move": Holds, correct;
        "AA wrong: the collector ignores holds": Fails(REMOVED), correct, obeys_catalog = false;
        "AA wrong: the collector applies the holds that it has read": Fails(REMOVED), correct, limits_in_catalog = false;
        "AA wrong: a hold is taken below an authorized removal": Fails(REMOVED), correct, refuses_late_hold = false;
        "AA wrong: a move drops the floor": Fails(VISIBLE), correct, moves_floor = false;
        "AA wrong: a compaction misses a new group": Fails(VISIBLE), correct, checks_map = false;
    }
}
