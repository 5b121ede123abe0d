//! Model `moved_leases`: a lease ends while its key moves between two groups. The lease's home is one of them or a third
//! group. A move first registers the target group at the home. The revocation queries the home and the registered groups
//! in any order, and repeats the round if a group lost a vnode in the meantime. The target group ignores its copy of the
//! key, which can be outdated for as long as the move lasts.
//!
//! Model `revoke` covers attaching keys and deposed leaders, and model `moves` covers the move protocol.

use crate::case::Expected::*;
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MovedLeases {
    moves: u8,
    /// The number of puts that attach the key.
    attaches: u8,
    /// Whether the lease id is granted again after the lease ends.
    again: bool,
    /// Whether a move registers its target group.
    registers: bool,
    /// Whether a registration identifies the lease by id and grant, rather than by id alone.
    names_grant: bool,
    /// Whether registration is repeated while the vnode is frozen, because a key may have been attached in the
    /// meantime.
    registers_last: bool,
    /// Whether a lease rejects registrations once its revocation has started.
    begin_refuses: bool,
    /// Whether all groups are queried again if one of them lost a vnode.
    queries_again: bool,
    /// The group of the move that is also the lease's home, as a bit set. That group needs no registration.
    home: u8,
    /// Whether the target group reports its copy of the key before Take.
    counts_arriving: bool,
    /// Whether the source group reports the key while its vnode is frozen.
    counts_frozen: bool,
}

const CORRECT: MovedLeases = MovedLeases {
    moves: 2,
    attaches: 2,
    again: true,
    registers: true,
    names_grant: true,
    registers_last: true,
    begin_refuses: true,
    queries_again: true,
    home: 0,
    counts_arriving: false,
    counts_frozen: true,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Life {
    #[default]
    Live,
    Begun,
    Ended,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum KeyMovePhase {
    #[default]
    Idle,
    /// The vnode is being copied and is still served.
    Copies,
    /// The vnode is frozen.
    Frozen,
    /// The target group owns the vnode, and the source has not deleted its copy yet.
    Taken,
}

/// The state of the revocation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Revocation {
    /// The groups that were registered when the revocation started.
    groups: u8,
    /// The groups that have responded. `found` says whether one of them has the key.
    queried: u8,
    found: bool,
    /// The last move in which each group lost a vnode, as reported in this round. `before` holds the previous round's
    /// values.
    left: [u8; 2],
    before: Option<[u8; 2]>,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    /// The number of times that the lease id was granted.
    grant: u8,
    life: Life,
    /// The registered groups, as a bit set.
    registered: u8,
    revocation: Revocation,
    /// The grant that the key is attached to, or 0 for none.
    key: u8,
    /// The group that owns the key.
    owner: u8,
    phase: KeyMovePhase,
    /// The move number. `known` holds the grants that this move has registered.
    number: u8,
    known: u8,
    /// The copy of the key that the source group has not deleted yet.
    copy: u8,
    /// The copy of the key in the target group, before Take.
    arriving: u8,
    /// Whether the target group's copy of a deleted key has made the revocation wait for the move.
    awaits_move: bool,
    left: [u8; 2],
    attaches: u8,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    Attach { group: u8 },
    Overwrite,
    BeginMove { to: u8 },
    Register { group: u8, grant: u8 },
    CopyKey,
    Freeze,
    Unfreeze,
    Take { group: u8 },
    Forget { group: u8 },
    Begin,
    Query { group: u8, found: bool },
    QueryAgain,
    End { removes: bool },
    GrantAgain,
}

impl MovedLeases {
    fn client(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if matches!(s.phase, KeyMovePhase::Frozen) {
            return;
        }
        if s.life == Life::Live && s.attaches < self.attaches {
            let mut n = *s;
            n.attaches += 1;
            n.registered |= 1 << s.owner;
            n.key = s.grant;
            out.push((Action::Attach { group: s.owner }, n));
        }
        if s.key > 0 {
            let mut n = *s;
            n.key = 0;
            out.push((Action::Overwrite, n));
        }
    }

    fn moving(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let to = 1 - s.owner;
        let mut n = *s;
        match s.phase {
            KeyMovePhase::Idle if s.number < self.moves => {
                n.number += 1;
                n.phase = KeyMovePhase::Copies;
                n.known = 0;
                out.push((Action::BeginMove { to }, n));
            }
            KeyMovePhase::Idle => {}
            KeyMovePhase::Copies => {
                if s.arriving != s.key {
                    let arriving = s.key;
                    out.push((Action::CopyKey, State { arriving, ..*s }));
                }
                n.phase = KeyMovePhase::Frozen;
                out.push((Action::Freeze, n));
            }
            KeyMovePhase::Frozen => {
                n.phase = KeyMovePhase::Idle;
                n.arriving = 0;
                out.push((Action::Unfreeze, n));
                let is_known = match self.names_grant {
                    true => s.known >> s.key & 1 == 1,
                    false => s.known != 0,
                };
                let is_known = is_known || self.home >> to & 1 == 1;
                if s.key == 0 || is_known || !self.registers || !self.registers_last {
                    n.phase = KeyMovePhase::Taken;
                    n.copy = s.key;
                    n.owner = to;
                    out.push((Action::Take { group: to }, n));
                }
            }
            KeyMovePhase::Taken => {
                let group = 1 - s.owner;
                n.phase = KeyMovePhase::Idle;
                n.copy = 0;
                n.left[usize::from(group)] = s.number;
                out.push((Action::Forget { group }, n));
            }
        }
        let moves = match s.phase {
            KeyMovePhase::Copies => true,
            KeyMovePhase::Frozen => self.registers_last,
            KeyMovePhase::Idle | KeyMovePhase::Taken => false,
        };
        let is_named = s.key == s.grant || !self.names_grant;
        let takes = s.life == Life::Live || s.life == Life::Begun && !self.begin_refuses;
        if moves && self.registers && s.key > 0 && is_named && takes && s.known >> s.grant & 1 == 0
        {
            let mut n = *s;
            n.known |= 1 << s.grant;
            n.registered |= 1 << to;
            let grant = s.grant;
            out.push((Action::Register { group: to, grant }, n));
        }
    }

    fn ending(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let mut n = *s;
        match s.life {
            Life::Live => {
                n.life = Life::Begun;
                n.revocation.groups = s.registered | self.home;
                out.push((Action::Begin, n));
            }
            Life::Ended if self.again && s.grant == 1 => {
                n = State {
                    grant: 2,
                    life: Life::Live,
                    registered: 0,
                    ..*s
                };
                out.push((Action::GrantAgain, n));
            }
            Life::Ended => {}
            Life::Begun => self.querying(s, out),
        }
    }

    fn querying(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let revocation = s.revocation;
        for group in
            (0..2).filter(|group| (revocation.groups & !revocation.queried) >> group & 1 == 1)
        {
            let key = match (s.owner == group, s.phase) {
                (true, KeyMovePhase::Frozen) if !self.counts_frozen => 0,
                (true, _) => s.key,
                (false, KeyMovePhase::Copies) if self.counts_arriving => s.arriving,
                (false, _) => s.copy,
            };
            let mut n = *s;
            let found = key == s.grant;
            n.awaits_move |= found && s.key != s.grant && s.phase == KeyMovePhase::Copies;
            n.revocation.queried |= 1 << group;
            n.revocation.found |= found;
            n.revocation.left[usize::from(group)] = s.left[usize::from(group)];
            out.push((Action::Query { group, found }, n));
        }
        if revocation.groups & !revocation.queried != 0 {
            return;
        }
        let is_same = revocation.left == [0, 0] || revocation.before == Some(revocation.left);
        let mut n = *s;
        n.revocation = Revocation::default();
        if !is_same && self.queries_again {
            n.revocation.groups = revocation.groups;
            n.revocation.before = Some(revocation.left);
            out.push((Action::QueryAgain, n));
            return;
        }
        // The deletion is a single transaction, which waits for a frozen vnode.
        let removes = revocation.found;
        if removes && s.phase == KeyMovePhase::Frozen {
            return;
        }
        if removes && s.key == s.grant {
            n.key = 0;
        }
        n.life = Life::Ended;
        out.push((Action::End { removes }, n));
    }
}

impl TransitionSystem for MovedLeases {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        State {
            grant: 1,
            ..State::default()
        }
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        self.client(s, out);
        self.moving(s, out);
        self.ending(s, out);
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        if s.awaits_move {
            return Some("a copy delays the end of a lease");
        }
        let is_over = s.key < s.grant || s.life == Life::Ended;
        (s.key > 0 && is_over).then_some("a key outlives its lease")
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        (s.life != Life::Ended).then_some("a lease never ends")
    }
}

/// Returns the cases of model `moved_leases`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let outlives = "a key outlives its lease";
    let delays = "a copy delays the end of a lease";
    cases! {
        "O correct: a key moves there and back while its lease ends": Holds, CORRECT;
        "O correct: three moves": Holds, CORRECT, moves = 3;
        "O correct: the key leaves the home and returns": Holds, CORRECT, home = 1;
        "O correct: the key enters the home and leaves": Holds, CORRECT, home = 2;
        "O wrong: the target group counts its copy": Fails(delays), CORRECT, counts_arriving = true;
        "O wrong: the source group omits a frozen key": Fails(outlives), CORRECT, counts_frozen = false;
        "O wrong: the target group is not registered": Fails(outlives), CORRECT, registers = false;
        "O wrong: registered by lease id alone": Fails(outlives), CORRECT, names_grant = false;
        "O wrong: no registration after the freeze": Fails(outlives), CORRECT, registers_last = false;
        "O wrong: registered after the revocation has started": Fails(outlives), CORRECT, begin_refuses = false;
        "O wrong: each group is queried only once": Fails(outlives), CORRECT, queries_again = false;
    }
}
