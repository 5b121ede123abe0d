//! Model `lease`: a lease with its home group and two groups that hold its keys. It covers keepalives, checkpoints, expiry,
//! revocation, attaches, leader changes, and the move of a leased key from the first group to the second. Time is a
//! global tick.

use crate::checker::TransitionSystem;

mod apply;
mod cases;
mod groups;
mod home;

pub(crate) use cases::cases;

#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseModel {
    pub(crate) ttl: u8,
    /// The last tick.
    pub(crate) end: u8,
    /// The number of keepalives.
    pub(crate) kas: u8,
    /// The number of checkpoints.
    pub(crate) ckpts: u8,
    pub(crate) revoke: bool,
    /// The number of attaches per group.
    pub(crate) attaches: u8,
    pub(crate) home_changes: u8,
    pub(crate) group_changes: u8,
    pub(crate) mv: bool,
    /// Whether the lease id is granted again after the lease ends.
    pub(crate) regrant: bool,
    // The protocol variants.
    pub(crate) attach: Attach,
    /// Whether keepalives are not acknowledged while a begin is in flight.
    pub(crate) ka_hold: bool,
    /// Whether a keepalive clears an applied checkpoint through the log before it is acknowledged.
    pub(crate) ka_clears: bool,
    /// Whether a keepalive also clears a checkpoint that is still in flight.
    pub(crate) ka_inflight: bool,
    /// Whether checkpoints are withheld while a renewal is in flight.
    pub(crate) serial: bool,
    /// Whether the TTL is promised from the keepalive's arrival, rather than from its response.
    pub(crate) from_arrival: bool,
    /// Whether a new leader starts with the full TTL if there is no checkpoint, rather than with the old remainder of 1
    /// tick.
    pub(crate) new_full: bool,
    /// Whether drops identify the incarnation.
    pub(crate) drop_inc: bool,
    /// When a move's target registers: 0 never, 1 before it owns the key, 2 after it owns the key but before the source
    /// deletes its copy.
    pub(crate) mv_rule: u8,
    /// Whether the end waits until all registered groups have dropped their keys.
    pub(crate) end_waits: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attach {
    /// The group registers once at the home group and then attaches. A drop removes the record.
    Late,
    /// A drop leaves a tombstone in the group.
    Tombstone,
    /// The group first writes an open record, which a drop removes. An attach requires that exact record.
    Open,
    /// Wrong: the group attaches first and registers afterwards.
    NoHome,
}

pub(crate) const NAIVE: LeaseModel = LeaseModel {
    ttl: 2,
    end: 5,
    kas: 2,
    ckpts: 1,
    revoke: true,
    attaches: 1,
    home_changes: 1,
    group_changes: 1,
    mv: false,
    regrant: false,
    attach: Attach::Late,
    ka_hold: false,
    ka_clears: false,
    ka_inflight: false,
    serial: false,
    from_arrival: true,
    new_full: true,
    drop_inc: true,
    mv_rule: 0,
    end_waits: true,
};

pub(crate) const CORRECT: LeaseModel = LeaseModel {
    attach: Attach::Open,
    ka_hold: true,
    ka_clears: true,
    ka_inflight: true,
    serial: true,
    mv_rule: 2,
    ..NAIVE
};

const BEGIN: u8 = 1; // arg: 0 expiry, 1 revoke
const END: u8 = 2;
const REG: u8 = 3; // arg: group | turn << 4
const CKPT: u8 = 4;
const RENEW: u8 = 5; // arg: 0 after the confirmation, 1 on arrival
const MREG: u8 = 6;
const OPEN: u8 = 7;
const ATT: u8 = 8; // arg: turn
const DROP: u8 = 9; // arg: incarnation

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Hash)]
pub(crate) struct LeaseLogEntry {
    /// One of the entry kinds above, or 0 for no entry.
    kind: u8,
    /// The argument, whose meaning depends on the kind.
    arg: u8,
}

fn entry(kind: u8, arg: u8) -> LeaseLogEntry {
    LeaseLogEntry { kind, arg }
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct LeaseKeyGroup {
    /// The in-flight proposals.
    q: [LeaseLogEntry; 2],
    /// The number of in-flight proposals.
    qn: u8,
    /// The lease record: 0 none, 1 open, 2 registered, 3 tombstone.
    rec: u8,
    /// The number of open records written so far.
    turn: u8,
    /// Whether the leased key exists.
    key: u8,
    /// 1 + the open record whose registration the leader is waiting for, or 0 for none.
    wait: u8,
    /// The registration requests, by open record.
    sent: u8,
    /// The registration responses, by open record.
    ok: u8,
    /// The number of leader changes so far.
    lc: u8,
    /// The number of remaining attaches.
    left: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    /// The violation, 0 for none.
    bad: u8,
    /// The current tick.
    now: u8,
    /// The lease state: 1 live, 2 ending, 3 ended.
    st: u8,
    /// The incarnation.
    inc: u8,
    /// The groups registered at the home group.
    mask: u8,
    /// The groups whose drop is acknowledged.
    acked: u8,
    /// The remaining TTL stored by a checkpoint, or 0 for none.
    ckpt: u8,
    /// The in-flight proposals of the home group.
    q: [LeaseLogEntry; 2],
    /// The number of in-flight proposals.
    qn: u8,
    /// The tick at which the home leader expires the lease.
    deadline: u8,
    /// Whether a begin is in flight.
    begin_fl: u8,
    /// Whether a checkpoint is in flight.
    ck_fl: u8,
    /// The number of leader changes in the home group so far.
    lc: u8,
    /// The keepalive's phase: 0 none, 1 arrived, 2 leadership confirmed, 3 waiting for its entry.
    ka: u8,
    /// The arrival time of the keepalive.
    ka_t: u8,
    /// Whether the leader that holds the keepalive is deposed.
    ka_old: u8,
    /// The number of remaining keepalives.
    kas: u8,
    /// The number of remaining checkpoints.
    ckpts: u8,
    /// Whether explicit revocation is disabled.
    revoked: u8,
    /// The tick until which clients were promised the lease.
    promise: u8,
    /// The groups that hold keys.
    g: [LeaseKeyGroup; 2],
    /// The move's phase: 0 none, 1 frozen, 2 owned by the target, 3 registered, 4 deleted at the source.
    mv: u8,
    /// Whether the moved content includes the key.
    content: u8,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    Tick(u8),
    HomeLeaderChange { deadline: u8 },
    GroupLeaderChange(u8),
    HomeCommit(LeaseLogEntry),
    GroupCommit(u8, LeaseLogEntry),
    Propose(&'static str),
    KeepaliveArrives,
    KeepaliveConfirmed,
    KeepaliveAnswered { promised_until: u8 },
    KeepaliveRefused,
    SendRegister(u8),
    ProposeDrop(u8),
    Move(&'static str),
    Regrant,
}

const BAD: [&str; 5] = [
    "",
    "a key of an ended lease is visible",
    "expired before the TTL after an acknowledged keepalive",
    "a drop of an earlier incarnation removes a key of the new one",
    "the lease ended before a group dropped its keys",
];
impl TransitionSystem for LeaseModel {
    type State = State;
    type Action = Action;
    fn init(&self) -> State {
        let group = LeaseKeyGroup {
            left: self.attaches,
            ..LeaseKeyGroup::default()
        };
        State {
            st: 1,
            inc: 1,
            deadline: self.ttl,
            kas: self.kas,
            ckpts: self.ckpts,
            revoked: !self.revoke as u8,
            promise: self.ttl,
            g: [group; 2],
            ..State::default()
        }
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        (s.bad != 0).then(|| BAD[s.bad as usize])
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        (s.st != 3).then_some("the lease never ends")
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.bad != 0 {
            return;
        }
        self.time(s, out);
        self.keepalive(s, out);
        self.home(s, out);
        for g in 0..2 {
            self.group(s, g, out);
            self.attaching(s, g, out);
            self.registering(s, g, out);
        }
        if self.mv {
            self.moving(s, out);
        }
    }
}
