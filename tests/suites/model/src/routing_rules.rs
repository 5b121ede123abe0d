//! Model `routing_rules`: new routing rules take effect while a client writes and reads a key that they relocate. One group owns the
//! key under the old rules, and the other under the new ones. The catalog switches the rules back and forth, and
//! leaders and routers may have stale maps.

use crate::case::Expected::*;
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

/// The number of rule changes.
const CHANGES: u8 = 2;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoutingRules {
    /// Whether a group rejects requests that were routed with a different rules version than its own.
    versions_count: bool,
    /// Whether the vnodes are frozen before the final scan.
    closes: bool,
    /// Whether there is a final scan.
    scans_again: bool,
    /// Whether a group refuses to freeze vnodes for a rule change that is already decided.
    late_is_refused: bool,
}

const CORRECT: RoutingRules = RoutingRules {
    versions_count: true,
    closes: true,
    scans_again: true,
    late_is_refused: true,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Map {
    version: u8,
    /// The group that owns the key.
    owner: u8,
    /// The phase of the change to the next version. In 1, groups scan for affected keys. In 2, they freeze the vnodes
    /// and scan again.
    phase: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct RulesGroup {
    version: u8,
    /// The rules version that the frozen vnodes are waiting for, or 0 if they are not frozen.
    closed: u8,
    has_key: bool,
    /// The leader's map.
    map: Map,
    /// The map of another replica, which may become the next leader.
    other: Map,
}

/// An in-flight request, routed with its router's map.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Request {
    is_sent: bool,
    version: u8,
    group: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    catalog: Map,
    groups: [RulesGroup; 2],
    routers: [Map; 2],
    /// The messages to the catalog, by version. They may arrive at any later time, and more than once.
    looked: [bool; 4],
    closed: [bool; 4],
    found: [bool; 4],
    write: Request,
    is_written: bool,
    /// A read that starts after the write was acknowledged.
    read: Request,
    is_lost: bool,
    /// Whether a leader with a stale map was elected.
    was_stale: bool,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    Begin,
    GiveUp,
    Take { what: &'static str, version: u8 },
    ReceiveMap { group: usize },
    Elect { group: usize },
    Follow { group: usize },
    Scan { group: usize, finds: bool },
    Close { group: usize },
    ScanAgain { group: usize, finds: bool },
    Learn { router: usize },
    Write { router: usize },
    Written { done: bool },
    Read { router: usize },
    IsRead { done: bool },
}

impl RoutingRules {
    fn catalog(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let Map { version, phase, .. } = s.catalog;
        let mut n = *s;
        if phase == 0 {
            if version < CHANGES {
                n.catalog.phase = 1;
                out.push((Action::Begin, n));
            }
            return;
        }
        let next = version + 1;
        let place = usize::from(next);
        let over = Map {
            version: next,
            phase: 0,
            ..s.catalog
        };
        n.catalog = over;
        out.push((Action::GiveUp, n));
        let take = |what| Action::Take {
            what,
            version: next,
        };
        if s.found[place] {
            out.push((take("found"), n));
        }
        if phase == 1 && s.looked[place] {
            n.catalog = Map {
                phase: 2,
                ..s.catalog
            };
            out.push((take("looked"), n));
        }
        if phase == 2 && s.closed[place] {
            n.catalog = Map {
                owner: 1 - s.catalog.owner,
                ..over
            };
            out.push((take("closed"), n));
        }
    }

    fn lead(&self, s: &State, group: usize, out: &mut Vec<(Action, State)>) {
        let one = s.groups[group];
        let map = one.map;
        let mut n = *s;
        if map != s.catalog {
            n.groups[group].map = s.catalog;
            if map.phase == 2 {
                n.groups[group].other = map;
            }
            out.push((Action::ReceiveMap { group }, n));
        }
        if !s.was_stale && map != one.other {
            n = *s;
            (n.groups[group].map, n.was_stale) = (one.other, true);
            out.push((Action::Elect { group }, n));
        }
        n = *s;
        if map.version > one.version {
            n.groups[group].version = map.version;
            if one.closed <= map.version {
                n.groups[group].closed = 0;
            }
            out.push((Action::Follow { group }, n));
        }
        if map.phase == 0 || usize::from(map.owner) != group {
            return;
        }
        let next = map.version + 1;
        let place = usize::from(next);
        let finds = one.has_key;
        if map.phase == 1 && !(s.looked[place] || s.found[place]) {
            n = *s;
            let reports = if finds { &mut n.found } else { &mut n.looked };
            reports[place] = true;
            out.push((Action::Scan { group, finds }, n));
        }
        let is_late = self.late_is_refused && one.version >= next;
        if map.phase == 2 && self.closes && one.closed == 0 && !is_late {
            n = *s;
            n.groups[group].closed = next;
            out.push((Action::Close { group }, n));
        }
        let is_frozen = one.closed == next || !self.closes;
        if map.phase == 2 && is_frozen && !(s.closed[place] || s.found[place]) {
            n = *s;
            let finds = finds && self.scans_again;
            let reports = if finds { &mut n.found } else { &mut n.closed };
            reports[place] = true;
            out.push((Action::ScanAgain { group, finds }, n));
        }
    }

    fn clients(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let serves = |request: Request| {
            let group = s.groups[usize::from(request.group)];
            let is_ruled = group.version == request.version || !self.versions_count;
            group.closed == 0 && is_ruled
        };
        for (router, map) in s.routers.iter().enumerate() {
            let mut n = *s;
            if *map != s.catalog {
                n.routers[router] = s.catalog;
                out.push((Action::Learn { router }, n));
            }
            let sent = Request {
                is_sent: true,
                version: map.version,
                group: map.owner,
            };
            n = *s;
            if !s.is_written && !s.write.is_sent {
                n.write = sent;
                out.push((Action::Write { router }, n));
            } else if s.is_written && !s.read.is_sent {
                n.read = sent;
                out.push((Action::Read { router }, n));
            }
        }
        if s.write.is_sent {
            let (mut n, done) = (*s, serves(s.write));
            n.write = Request::default();
            n.is_written = done;
            n.groups[usize::from(s.write.group)].has_key |= done;
            out.push((Action::Written { done }, n));
        }
        if s.read.is_sent {
            let (mut n, done) = (*s, serves(s.read));
            n.read = Request::default();
            n.is_lost |= done && !s.groups[usize::from(s.read.group)].has_key;
            out.push((Action::IsRead { done }, n));
        }
    }
}

impl TransitionSystem for RoutingRules {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        State::default()
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.is_lost {
            return;
        }
        self.catalog(s, out);
        self.lead(s, 0, out);
        self.lead(s, 1, out);
        self.clients(s, out);
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        let is_over = s.catalog.version == CHANGES;
        let stands = |group: &RulesGroup| group.closed != 0 && group.map == s.catalog;
        let stuck = |group: &RulesGroup| stands(group) && group.version == s.catalog.version;
        if is_over && s.groups.iter().any(stuck) {
            return Some("vnodes stay frozen forever");
        }
        s.is_lost.then_some("a written key is not found")
    }

    fn terminal(&self, _: &State) -> Option<&'static str> {
        None
    }
}

/// Returns the cases of model `routing_rules`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let lost = "a written key is not found";
    cases! {
        "Q correct: rules change while a key is written": Holds, CORRECT;
        "Q wrong: requests with another rules version are served": Fails(lost), CORRECT, versions_count = false;
        "Q wrong: no freeze": Fails(lost), CORRECT, closes = false;
        "Q wrong: no final scan": Fails(lost), CORRECT, scans_again = false;
        "Q wrong: vnodes are frozen for an already decided change": Fails("frozen forever"), CORRECT, late_is_refused = false;
    }
}
