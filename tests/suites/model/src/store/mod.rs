//! Model `store`: strict serializability and two-phase commit (cases B), watches (C) and vnode moves (D), over two groups.
//!
//! A group consists of its applied state machine, a queue of in-flight proposals that commit in order, and the leader's
//! volatile state. A leader change discards the queue and the volatile state. A surviving prefix of the queue is
//! covered, because the prefix may commit just before the change. A deposed leader can still send late messages and
//! respond to a read that it has evaluated. Messages that remain deliverable forever and the `floor`/`rt` bookkeeping
//! cover both. Variants that let it do more keep the state they need in `stale`.
//!
//! The coordinator's part of a transaction takes two entries here, Prepare and Decide. The product combines them in Settle,
//! which [`crate::settle`] checks.
//!
//! The keys are x=0 (in group 0, may move to group 1), y=1 and m=2 (in group 1). Revisions are renumbered densely in
//! each state.
//!
//! Each completed operation has an earliest possible serialization point L. `rt` is the largest L of any completed
//! operation, and a starting operation takes it as its floor. `rf[k]` is the point of a read of k, so a later write of
//! k at or below it is a violation.

use crate::checker::TransitionSystem;

mod action;
mod apply;
mod canon;
mod cases;
mod config;
mod leader;
mod moving;
mod reads;
mod txn;
mod watch;
mod writes;

pub(crate) use action::*;
pub(crate) use cases::cases;
pub(crate) use config::*;

// The kinds of in-flight entries.
const WR: u8 = 1;
const PREP: u8 = 2;
const DECC: u8 = 3;
const DECA: u8 = 4;
const COMM: u8 = 5;
const ABRT: u8 = 6;
const ADOPT: u8 = 7;
const CHUNK: u8 = 8;
const FREEZE: u8 = 9;
const OWN: u8 = 10;
const MABORT: u8 = 11;
const UNFRZ: u8 = 12;
const FORGET: u8 = 13;

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct StoreLogEntry {
    /// One of the entry kinds above, or 0 for no entry.
    kind: u8,
    /// The operation, or the deduplication mask of a content entry.
    op: u8,
    /// The attempt number of a transaction.
    att: u8,
    /// The revision, or the length of the content.
    rev: u8,
}

const NO_ITEM: StoreLogEntry = item(0, 0, 0, 0);
const fn item(kind: u8, op: u8, att: u8, rev: u8) -> StoreLogEntry {
    StoreLogEntry { kind, op, att, rev }
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct OpState {
    /// The phase: 0 not started, 1 started, 2 at the leader (`R`) or revision assigned (`S`), 9 done.
    ph: u8,
    /// The highest completed revision when the operation started.
    floor: u8,
    /// The `at_least` revision of the operation's router.
    al: u8,
    /// For `R`, the number of outstanding writes ahead of the read. For `S`, the snapshot revision.
    aux: u8,
    /// For `S`, the version read for each key.
    v: [u8; NK],
    /// For `S`, the groups that have been read.
    got: u8,
    /// The number of times that the operation was sent.
    tries: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct StoreGroup {
    /// The in-flight proposals.
    q: [StoreLogEntry; Q],
    /// The number of in-flight proposals.
    qn: u8,
    /// The leader's pending revision request, or the grant that it holds.
    seq: StoreLogEntry,
    /// A prefetched revision left over from an old block.
    spare: u8,
    /// A write that waits in the state machine for an unlock (variants only).
    parked: StoreLogEntry,
    /// The number of leader changes so far.
    lc: u8,
    /// The highest revision applied.
    maxrev: u8,
    /// The progress revision of this group's watch stream.
    p: u8,
    /// The operations in the deduplication table.
    dd: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct ModelRecord {
    /// The state: 0 none, 1 prepared, 2 committed.
    st: u8,
    /// The attempt number.
    att: u8,
    /// The aborted attempts that have a tombstone.
    tomb: u8,
    /// The revision of the key at Prepare.
    rv: u8,
    /// The attempts for which a yes vote was ever sent.
    yes: u8,
    /// The attempts whose Prepare message was lost.
    lost: u8,
    /// The group's last applied revision at Prepare, used by watches.
    lo: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    /// The violation, 0 for none.
    bad: u8,
    /// The last revision granted.
    next: u8,
    /// The largest serialization point of any completed operation.
    rt: u8,
    /// The highest revision that each router has seen.
    seen: [u8; 2],
    /// The operations.
    ops: [OpState; NO],
    /// The groups.
    g: [StoreGroup; 2],
    /// The revisions of each key.
    hist: [[u8; H]; NK],
    /// The number of revisions of each key.
    hn: [u8; NK],
    /// The serialization point of the latest completed read of each key.
    rf: [u8; NK],
    /// The length of each key's history at the last leader change (variants only).
    stale: [u8; NK],
    /// The record of each transaction in each group.
    rec: [[ModelRecord; NT]; 2],
    /// Each driver's state, attempt and commit revision. The states are 0 idle, 1 running, 2 revision requested, 3
    /// revision granted and 4 deciding.
    drv: [[u8; 3]; NT],
    /// Each attempt's decision (0 none, 1 commit, 2 abort) and commit revision.
    dec: [[[u8; 2]; 2]; NT],
    /// The number of attempts started.
    sent: [u8; NT],
    /// The votes that each driver has collected, for `fresh_votes`.
    votes: [u8; NT],
    // The vnode move.
    /// The source's state: 0 owned, 1 frozen, 2 deleted.
    src: u8,
    /// The target's state: 0 none, 1 receiving, 2 owned, 3 aborted.
    dst: u8,
    /// The length of x's history at the target.
    cp: u8,
    /// The deduplication entries copied to the target.
    cpd: u8,
    /// Whether routers have the new map.
    map: u8,
    /// 1 + the length of x's history that the `own` message specifies.
    own_sent: u8,
    /// The revision that `own` carries.
    own_rev: u8,
    /// The group from which the watch reads x.
    sub: u8,
    /// Whether the source has decided to unfreeze.
    mvab: u8,
}

const BAD: [&str; 16] = [
    "",
    "order by key: a write of the key is applied below an earlier one",
    "a completed read should have seen this write (or its response revision is too high)",
    "watch: an event at or below a progress revision already reported",
    "a write's revision is not above an operation that completed before it started",
    "a snapshot's revision is below an operation that completed before it started",
    "snapshot: not the state at R",
    "transaction: its read set changed before its commit revision",
    "transaction partially applied: committed without a prepared participant",
    "transaction partially applied: a participant aborts a committed transaction",
    "applied twice",
    "read is stale",
    "two owners",
    "moved content incomplete: writes lost",
    "single-group transaction read from the future",
    "an operation is applied by a group that does not own the key",
];

impl StoreModel {
    /// Returns the number of transactions. They are the first operations of a case, so a transaction's index is its
    /// operation's index.
    fn ts(&self) -> usize {
        self.ops.iter().take_while(|o| **o == StoreOp::T).count()
    }

    fn prepared(s: &State, g: usize) -> bool {
        s.rec[g].iter().any(|r| r.st == 1)
    }

    fn owner(&self, s: &State, k: usize, g: usize) -> bool {
        if k != 0 {
            return g == 1;
        }
        if !self.mv {
            return g == 0;
        }
        if g == 0 { s.src == 0 } else { s.dst == 2 }
    }

    fn locked(&self, s: &State, g: usize, k: usize) -> bool {
        Self::prepared(s, g) && k == g
    }

    fn wkey(&self, op: u8) -> usize {
        match self.ops[op as usize] {
            StoreOp::W(k) | StoreOp::RW(_, k) => k as usize,
            _ => 1,
        }
    }

    fn lastv(s: &State, k: usize) -> u8 {
        if s.hn[k] == 0 {
            0
        } else {
            s.hist[k][s.hn[k] as usize - 1]
        }
    }

    fn push(&self, s: &mut State, g: usize, k: usize, rev: u8) {
        if rev <= Self::lastv(s, k) {
            s.bad = 1;
            return;
        }
        if rev <= s.rf[k] {
            s.bad = 2;
        }
        let stream = if k == 0 { 0 } else { 1 };
        let given = if self.eager_merge {
            s.g[0].p.max(s.g[1].p)
        } else {
            s.g[stream].p
        };
        if self.watch && rev <= given {
            s.bad = 3;
        }
        if s.hn[k] as usize == H {
            // `canon()` keeps histories short. Drop the oldest version if a snapshot pins more.
            s.hist[k].copy_within(1.., 0);
            s.hn[k] -= 1;
        }
        s.hist[k][s.hn[k] as usize] = rev;
        s.hn[k] += 1;
        s.g[g].maxrev = s.g[g].maxrev.max(rev);
    }

    fn done_write(&self, s: &mut State, op: usize, rev: u8) {
        if rev <= s.ops[op].floor {
            s.bad = 4;
        }
        s.rt = s.rt.max(rev);
        s.seen[op % self.routers as usize] = s.seen[op % self.routers as usize].max(rev);
        s.ops[op].ph = 9;
    }

    /// Executes a write whose key is unlocked and owned, and which is not a duplicate.
    fn execute(&self, s: &mut State, g: usize, op: usize, rev: u8) {
        if s.ops[op].ph == 9 {
            s.bad = 10;
            return;
        }
        s.g[g].dd |= 1 << op;
        match self.ops[op] {
            StoreOp::W(k) => self.push(s, g, k as usize, rev),
            StoreOp::RW(a, b) => {
                if Self::lastv(s, a as usize) >= rev {
                    s.bad = 14;
                }
                s.rf[a as usize] = s.rf[a as usize].max(rev);
                self.push(s, g, b as usize, rev);
            }
            StoreOp::T => {
                self.push(s, g, 0, rev);
                self.push(s, g, 1, rev);
            }
            _ => unreachable!(),
        }
        self.done_write(s, op, rev);
    }

    fn keys_of(&self, op: usize) -> u8 {
        match self.ops[op] {
            StoreOp::W(k) => 1 << k,
            StoreOp::RW(a, b) => 1 << a | 1 << b,
            StoreOp::T => 3,
            _ => 0,
        }
    }

    fn unpark(&self, s: &mut State, g: usize) {
        let it = s.g[g].parked;
        if it.kind == WR && !Self::prepared(s, g) {
            s.g[g].parked = NO_ITEM;
            if s.g[g].dd >> it.op & 1 == 0 {
                self.execute(s, g, it.op as usize, it.rev);
            }
        }
    }

    fn enqueue(&self, s: &State, g: usize, it: StoreLogEntry) -> Option<State> {
        let q = &s.g[g];
        if q.qn >= self.qcap || q.q[..q.qn as usize].contains(&it) {
            return None;
        }
        let mut n = *s;
        n.g[g].q[q.qn as usize] = it;
        n.g[g].qn += 1;
        Some(n)
    }

    fn outstanding_le(&self, s: &State, g: usize, r: u8, is_requested: bool) -> bool {
        let q = &s.g[g];
        q.q[..q.qn as usize]
            .iter()
            .any(|i| i.kind == WR && i.rev <= r)
            || is_requested && q.seq.kind == WR && q.seq.rev > 0 && q.seq.rev <= r
            || q.parked.kind == WR && q.parked.rev <= r
    }

    fn version_at(s: &State, k: usize, r: u8, len: u8) -> u8 {
        s.hist[k][..len as usize]
            .iter()
            .rev()
            .find(|v| **v <= r)
            .copied()
            .unwrap_or(0)
    }
}

impl TransitionSystem for StoreModel {
    type State = State;
    type Action = Action;
    fn init(&self) -> State {
        State::default()
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        (s.bad != 0).then(|| BAD[s.bad as usize])
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        if Self::prepared(s, 0) || Self::prepared(s, 1) {
            return Some("a transaction stays prepared forever");
        }
        for o in 0..NO {
            if matches!(
                self.ops[o],
                StoreOp::R(..) | StoreOp::D(..) | StoreOp::S(..)
            ) && s.ops[o].ph != 9
            {
                return Some("a read waits forever");
            }
        }
        if self.watch
            && self.f_index
            && (Self::lastv(s, 0) > s.g[0].p || Self::lastv(s, 1).max(Self::lastv(s, 2)) > s.g[1].p)
        {
            return Some("watch: an event is never delivered");
        }
        if self.mv && (s.src == 1 || s.dst == 1 && s.mvab == 0) {
            return Some("a move never completes");
        }
        None
    }

    fn show(&self, s: &State) -> String {
        format!(
            "hist x={:?} y={:?} m={:?} rf={:?}",
            &s.hist[0][..s.hn[0] as usize],
            &s.hist[1][..s.hn[1] as usize],
            &s.hist[2][..s.hn[2] as usize],
            s.rf
        )
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.bad != 0 {
            return;
        }
        let first = out.len();
        self.clients(s, out);
        for g in 0..2 {
            self.group(s, g, out);
        }
        for t in 0..self.ts() {
            self.txn(s, t, out);
        }
        if self.watch {
            self.watching(s, out);
        }
        if self.mv {
            self.moving(s, out);
        }
        for (_, n) in &mut out[first..] {
            if n.bad == 0 {
                self.canon(n);
            }
        }
    }
}
