//! The part of model `read_ahead` in which a watch across two groups advances beside an undecided transaction.
//!
//! The transaction prepares and commits in each group separately, and may write watched keys in either. Each group's
//! position depends only on its own locks. A quiet group passes its highest revision by a confirmation.

use super::{BLOCKED, LAST};
use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::{TransitionSystem, steps};

const LATE: &str = "a change arrives below the position of a multi-group watch";

/// The rules that a case can remove.
#[derive(Clone, Copy, Debug, PartialEq)]
enum MergedHoldRule {
    ConfirmsDuringHold,
    SettlesWrites,
    StopsAtFloor,
    WaitsForEachGroup,
}

#[derive(Clone, Copy, Debug)]
struct MergedHoldModel {
    without: Option<MergedHoldRule>,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct ParticipantState {
    highest: u8,
    confirmed: u8,
    /// The granted revision of a put that is not yet applied.
    in_flight: Option<u8>,
    has_prepared: bool,
    /// The floor of the undecided transaction, and whether it writes a watched key here.
    lock: Option<(u8, bool)>,
    /// The position of the merger's input.
    position: u8,
}

impl ParticipantState {
    fn overlapping_floor(&self) -> Option<u8> {
        let (floor, overlaps) = self.lock?;
        overlaps.then_some(floor)
    }
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct MergedHoldState {
    granted: u8,
    groups: [ParticipantState; 2],
    commit: Option<u8>,
    has_lost_coordinator: bool,
    delivered: u8,
    is_late: bool,
}

impl MergedHoldState {
    fn apply(&mut self, group: usize, revision: u8, is_watched: bool) {
        self.groups[group].highest = self.groups[group].highest.max(revision);
        self.is_late |= is_watched && revision <= self.delivered;
    }

    fn write_steps(&self, group: usize, out: &mut Vec<(&'static str, Self)>) {
        let (mut step, own, next) = (steps(self, out), self.groups[group], self.granted + 1);
        if let Some(revision) = own.in_flight {
            return step(true, "apply a put", &|it| {
                it.groups[group].in_flight = None;
                it.apply(group, revision, true);
            });
        }
        let may_put = next <= LAST && own.overlapping_floor().is_none();
        step(may_put, "grant a put", &|it| {
            (it.granted, it.groups[group].in_flight) = (next, Some(next));
        });
        for (action, overlaps) in [
            ("prepare other keys", false),
            ("prepare a watched key", true),
        ] {
            step(!own.has_prepared, action, &|it| {
                it.groups[group].has_prepared = true;
                it.groups[group].lock = Some((own.highest, overlaps));
            });
        }
        if let (Some(revision), Some((_, overlaps))) = (self.commit, own.lock) {
            step(!self.has_lost_coordinator, "commit", &|it| {
                it.groups[group].lock = None;
                it.apply(group, revision, overlaps);
            });
        }
    }
}

impl MergedHoldModel {
    fn has(&self, rule: MergedHoldRule) -> bool {
        self.without != Some(rule)
    }
}

impl TransitionSystem for MergedHoldModel {
    type State = MergedHoldState;
    type Action = &'static str;

    fn init(&self) -> MergedHoldState {
        MergedHoldState::default()
    }

    fn next(&self, s: &MergedHoldState, out: &mut Vec<(&'static str, MergedHoldState)>) {
        s.write_steps(0, out);
        s.write_steps(1, out);
        let (mut step, next) = (steps(s, out), s.granted + 1);
        step(!s.has_lost_coordinator, "lose the coordinator", &|it| {
            it.has_lost_coordinator = true;
        });
        let is_prepared = s.groups.iter().all(|it| it.has_prepared);
        let may_decide = is_prepared && s.commit.is_none() && !s.has_lost_coordinator;
        step(
            may_decide && next <= LAST,
            "grant the commit revision",
            &|it| {
                (it.granted, it.commit) = (next, Some(next));
            },
        );
        for (group, own) in s.groups.into_iter().enumerate() {
            let may_confirm = own.confirmed < s.granted
                && (own.in_flight.is_none() || !self.has(MergedHoldRule::SettlesWrites))
                && (own.lock.is_none() || self.has(MergedHoldRule::ConfirmsDuringHold));
            step(may_confirm, "confirm", &|it| {
                it.groups[group].confirmed = s.granted
            });
            let floor = own
                .overlapping_floor()
                .filter(|_| self.has(MergedHoldRule::StopsAtFloor));
            let position = own.highest.max(own.confirmed).min(floor.unwrap_or(LAST));
            step(position > own.position, "advance an input", &|it| {
                it.groups[group].position = position;
                let [first, second] = it.groups.map(|input| input.position);
                it.delivered = match self.has(MergedHoldRule::WaitsForEachGroup) {
                    true => first.min(second),
                    false => first.max(second),
                };
            });
        }
    }

    fn violation(&self, s: &MergedHoldState) -> Option<&'static str> {
        s.is_late.then_some(LATE)
    }

    fn terminal(&self, s: &MergedHoldState) -> Option<&'static str> {
        let is_unrelated = s.groups.iter().all(|it| it.overlapping_floor().is_none());
        (is_unrelated && s.delivered < s.granted).then_some(BLOCKED)
    }
}

/// Returns the cases with two groups.
pub(super) fn cases() -> Vec<ModelCase> {
    use MergedHoldRule::*;
    let without = |rule| MergedHoldModel {
        without: Some(rule),
    };
    cases! {
        "AH correct: a multi-group watch beside an undecided transaction": Holds, MergedHoldModel { without: None };
        "AH wrong: a held group confirms no revision": Fails(BLOCKED), without(ConfirmsDuringHold);
        "AH wrong: a held group confirms a revision above a write in flight": Fails(LATE), without(SettlesWrites);
        "AH wrong: an input passes the floor of an overlapping lock": Fails(LATE), without(StopsAtFloor);
        "AH wrong: one group's read-ahead advances the merged watch": Fails(LATE), without(WaitsForEachGroup);
    }
}
