//! Model `oracle`: the revision oracle, with two nodes and up to four terms. The leaders of all terms keep acting on their
//! in-memory state, but a deposed leader can neither commit nor get a quorum's confirmation.

use crate::case::{Expected::*, ModelCase, cases};
use crate::checker::TransitionSystem;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flags {
    /// Wrong: the leader grants without a quorum round.
    pub(crate) no_confirm: bool,
    /// Wrong: a round that started before the request arrived confirms the request.
    pub(crate) late_join: bool,
    /// Variant: the revision is assigned on arrival and confirmed by a later round.
    pub(crate) assign_first: bool,
    /// Wrong: a re-elected node resumes from its old in-memory state.
    pub(crate) mem_kept: bool,
    /// Wrong: a new leader starts at the ceiling that it had applied when elected, before applying its blank entry.
    pub(crate) stale_ceiling: bool,
    /// Wrong: the leader grants under a ceiling that is proposed but not committed.
    pub(crate) eager_raise: bool,
    /// Safe variant: a confirmation from an old term is used after the same node is re-elected.
    pub(crate) old_replies: bool,
    /// Whether a request carries the term of the voter on its node. With three voters, any new leader needs the vote of
    /// that voter or of the old leader.
    pub(crate) backed: bool,
    /// Wrong: a leader accepts that term as confirmation even after it has voted in a later term.
    pub(crate) own_vote_ignored: bool,
    /// Wrong: the voter's term was read before the request was created.
    pub(crate) backing_kept: bool,
}

pub(crate) struct OracleModel {
    /// The protocol variants.
    pub(crate) f: Flags,
    /// The block size of each request. 0 requests a read revision.
    pub(crate) want: [u8; N],
    /// The number of leader terms.
    pub(crate) terms: u8,
    /// The amount by which each raise increases the ceiling.
    pub(crate) step: u8,
}

const T: usize = 4;
pub(crate) const N: usize = 4;
#[derive(Clone, Copy, Default, Hash)]
pub(crate) struct OracleTermLeader {
    /// The next revision to grant.
    next: u8,
    /// The ceiling known to be committed.
    known: u8,
    /// The proposed ceiling that is in flight.
    raise: u8,
    /// The committed ceiling that the leader has not learned yet.
    raised: u8,
    /// The state of the quorum round: 0 none, 1 started, 2 confirmed.
    round: u8,
    /// Whether this leader has voted in a later term.
    outvoted: bool,
}

#[derive(Clone, Copy, Default, Hash)]
pub(crate) struct Request {
    /// The phase: 0 idle, 1 sent, 2 arrived, 3 in a round, 5 response sent, 6 done.
    ph: u8,
    /// The term of the leader that holds the request.
    term: u8,
    /// The highest completed revision when the request was sent.
    floor: u8,
    /// The term of the voter on the requesting node when the request was sent.
    backing: u8,
    /// The first revision granted.
    rev: u8,
}

#[derive(Clone, Copy, Default, Hash)]
pub(crate) struct State {
    /// The violation, 0 for none.
    bad: u8,
    /// The latest term.
    cur: u8,
    /// The term of the voter on the requesting node.
    voter: u8,
    /// The committed ceiling.
    ceil: u8,
    /// The previous committed ceiling.
    prev: u8,
    /// The highest revision of any completed request.
    rt: u8,
    /// The leaders, by term.
    l: [OracleTermLeader; T],
    /// The requests.
    r: [Request; N],
    /// Whether each revision has been granted.
    used: [u8; 32],
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    Elect(u8),
    ElectWithoutVoter(u8),
    AnswerBacked(u8),
    ProposeRaise(u8),
    CommitRaise(u8),
    LearnRaise(u8),
    Send(u8),
    Arrive { req: u8, term: u8, rev_if_first: u8 },
    BeginRound(u8),
    QuorumConfirms(u8),
    FinishRound(u8),
    Receive { req: u8, rev: u8 },
}

impl OracleModel {
    fn assign(&self, s: &mut State, t: usize, i: usize) -> bool {
        let n = self.want[i];
        let l = &mut s.l[t];
        let lim = if self.f.eager_raise {
            l.known.max(l.raise)
        } else {
            l.known
        };
        if n == 0 {
            s.r[i].rev = l.next - 1;
            return true;
        }
        if l.next + n > lim {
            return false;
        }
        s.r[i].rev = l.next;
        l.next += n;
        true
    }

    fn answer(&self, s: &mut State, i: usize) {
        let (rev, n) = (s.r[i].rev, self.want[i]);
        for k in 0..n {
            if s.used[(rev + k) as usize] != 0 {
                s.bad = 1;
            }
            s.used[(rev + k) as usize] = 1;
        }
        if n > 0 && rev <= s.r[i].floor || n == 0 && rev < s.r[i].floor {
            s.bad = if n > 0 { 2 } else { 3 };
        }
        s.r[i].ph = 5;
    }
}

impl TransitionSystem for OracleModel {
    type State = State;
    type Action = Action;
    fn init(&self) -> State {
        let lead = OracleTermLeader {
            next: 1,
            known: 1,
            ..OracleTermLeader::default()
        };
        State {
            ceil: 1,
            prev: 1,
            l: [lead; T],
            r: self.want.map(|want| Request {
                ph: if want == 255 { 6 } else { 0 },
                ..Request::default()
            }),
            ..State::default()
        }
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        [
            None,
            Some("a revision is granted twice"),
            Some("a grant violates real-time order"),
            Some("a read revision is below an acknowledged revision"),
        ][s.bad as usize]
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        s.r.iter()
            .any(|r| r.ph != 6)
            .then_some("a request never completes")
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.cur + 1 < self.terms {
            let (action, mut n) = self.elect(s);
            if self.f.backed {
                let mut without = n;
                // Without that voter, both other nodes voted, including whichever was the previous leader.
                let before = &mut without.l[..n.cur as usize];
                before.iter_mut().for_each(|l| l.outvoted = true);
                out.push((Action::ElectWithoutVoter(n.cur), without));
                n.voter = n.cur;
            }
            out.push((action, n));
        }
        for t in 0..=s.cur as usize {
            self.lead(s, t, out);
            self.finish_round(s, t, out);
        }
        for i in 0..N {
            self.request(s, i, out);
            self.answer_backed(s, i, out);
        }
    }
}

impl OracleModel {
    fn elect(&self, s: &State) -> (Action, State) {
        let f = &self.f;
        let mut n = *s;
        n.cur += 1;
        let c = n.cur as usize;
        n.l[c] = OracleTermLeader {
            next: n.ceil,
            known: n.ceil,
            ..OracleTermLeader::default()
        };
        if f.stale_ceiling {
            n.l[c].next = n.prev;
        }
        if f.mem_kept && c >= 2 {
            n.l[c] = OracleTermLeader {
                known: n.ceil,
                raise: 0,
                raised: 0,
                round: 0,
                ..n.l[c - 2]
            };
        }
        if f.old_replies && c >= 2 {
            n.l[c].round = n.l[c - 2].round;
            for r in
                n.r.iter_mut()
                    .filter(|r| r.ph == 3 && r.term as usize == c - 2)
            {
                r.term = c as u8;
            }
            n.l[c - 2].round = 0;
        }
        (Action::Elect(n.cur), n)
    }

    fn lead(&self, s: &State, t: usize, out: &mut Vec<(Action, State)>) {
        let f = &self.f;
        let l = s.l[t];
        let live = t as u8 == s.cur;
        if l.raise == 0
            && l.raised == 0
            && (live || f.eager_raise)
            && l.known.saturating_sub(l.next) < 4
            && l.known + self.step < 24
        {
            let mut n = *s;
            n.l[t].raise = l.known + self.step;
            out.push((Action::ProposeRaise(t as u8), n));
        }
        if l.raise != 0 && live {
            let mut n = *s;
            n.prev = n.ceil;
            n.ceil = n.ceil.max(l.raise);
            n.l[t].raised = l.raise;
            n.l[t].raise = 0;
            out.push((Action::CommitRaise(t as u8), n));
        }
        if l.raised != 0 {
            let mut n = *s;
            n.l[t].known = l.raised;
            n.l[t].raised = 0;
            out.push((Action::LearnRaise(t as u8), n));
        }
        if l.round == 0 && s.r.iter().any(|r| r.ph == 2 && r.term as usize == t) {
            let mut n = *s;
            n.l[t].round = 1;
            for r in n.r.iter_mut().filter(|r| r.ph == 2 && r.term as usize == t) {
                r.ph = 3;
            }
            out.push((Action::BeginRound(t as u8), n));
        }
        if l.round == 1 && (live || f.no_confirm) {
            let mut n = *s;
            n.l[t].round = 2;
            out.push((Action::QuorumConfirms(t as u8), n));
        }
    }

    fn finish_round(&self, s: &State, t: usize, out: &mut Vec<(Action, State)>) {
        let (f, l) = (&self.f, s.l[t]);
        if l.round == 2 {
            let mut n = *s;
            n.l[t].round = 0;
            let mut ok = true;
            for i in 0..N {
                let r = n.r[i];
                if r.term as usize == t && (r.ph == 3 || f.late_join && r.ph == 2) {
                    if !f.assign_first || r.rev == 0 {
                        ok &= self.assign(&mut n, t, i);
                    }
                    if ok {
                        self.answer(&mut n, i);
                    }
                }
            }
            if ok {
                out.push((Action::FinishRound(t as u8), n));
            }
        }
    }

    fn answer_backed(&self, s: &State, i: usize, out: &mut Vec<(Action, State)>) {
        let (f, r) = (&self.f, s.r[i]);
        let leads = f.own_vote_ignored || !s.l[r.term as usize].outvoted;
        let mut n = *s;
        if f.backed
            && r.ph == 2
            && r.backing == r.term
            && leads
            && self.assign(&mut n, r.term as usize, i)
        {
            self.answer(&mut n, i);
            out.push((Action::AnswerBacked(i as u8), n));
        }
    }

    fn request(&self, s: &State, i: usize, out: &mut Vec<(Action, State)>) {
        let f = &self.f;
        let r = s.r[i];
        if r.ph == 0 {
            let mut n = *s;
            n.r[i].ph = 1;
            n.r[i].floor = s.rt;
            n.r[i].backing = if f.backing_kept { 0 } else { s.voter };
            out.push((Action::Send(i as u8), n));
        }
        // The request was sent, or was abandoned at an old leader and retried. The old copy is discarded.
        for t in 0..=s.cur {
            if r.ph == 1 || (r.ph == 2 || r.ph == 3) && r.term < t && t == s.cur {
                let mut n = *s;
                n.r[i] = Request {
                    ph: 2,
                    term: t,
                    rev: 0,
                    ..r
                };
                let mut ok = true;
                if f.assign_first {
                    ok = self.assign(&mut n, t as usize, i);
                }
                if ok {
                    out.push((
                        Action::Arrive {
                            req: i as u8,
                            term: t,
                            rev_if_first: n.r[i].rev,
                        },
                        n,
                    ));
                }
            }
        }
        if r.ph == 5 {
            let mut n = *s;
            n.rt = n.rt.max(r.rev + self.want[i].saturating_sub(1));
            n.r[i] = Request {
                ph: 6,
                ..Request::default()
            };
            out.push((
                Action::Receive {
                    req: i as u8,
                    rev: r.rev,
                },
                n,
            ));
        }
    }
}

/// Returns the cases of model `oracle`. A block size of 255 marks an unused request slot.
pub(crate) fn cases() -> Vec<ModelCase> {
    let d = Flags::default();
    let oracle = |want, terms| OracleModel {
        f: d,
        want,
        terms,
        step: 4,
    };
    let small = [1, 0, 2, 255];
    let full = [1, 0, 2, 1];
    cases! {
        "A natural, 3 requests, 3 terms": HoldsSlow, oracle(small, 3);
        "A natural, 2 requests, 4 terms": HoldsSlow, oracle([1, 0, 255, 255], 4);
        "A natural, 4 requests, 2 terms": HoldsSlow, oracle(full, 2);
        "A revision assigned on arrival, 3 requests, 3 terms": HoldsSlow, oracle(small, 3), f = Flags { assign_first: true, ..d };
        "A revision assigned on arrival, 4 requests, 2 terms": HoldsSlow, oracle(full, 2), f = Flags { assign_first: true, ..d };
        "A wrong: no quorum round": Fails("a grant violates real-time order"), oracle(small, 3), f = Flags { no_confirm: true, ..d };
        "A wrong: round started before arrival": Fails("a grant violates real-time order"), oracle(small, 3), f = Flags { late_join: true, ..d };
        "A wrong: a re-elected leader keeps its old state": Fails("a revision is granted twice"), oracle(small, 3), f = Flags { mem_kept: true, ..d };
        "A wrong: starts at applied ceiling": Fails("a revision is granted twice"), oracle(small, 3), f = Flags { stale_ceiling: true, ..d };
        "A wrong: grants under uncommitted ceiling": Fails("a revision is granted twice"), oracle(small, 3), f = Flags { eager_raise: true, ..d };
        "A backed by a voter, 2 requests, 3 terms": Holds, oracle([1, 0, 255, 255], 3), f = Flags { backed: true, ..d };
        "A backed by a voter, 3 requests, 2 terms": Holds, oracle(small, 2), f = Flags { backed: true, ..d };
        "A wrong: backed, own vote ignored": Fails("a grant violates real-time order"), oracle([1, 2, 255, 255], 2), f = Flags { backed: true, own_vote_ignored: true, ..d };
        "A wrong: voter's term read before the request": Fails("a grant violates real-time order"), oracle([1, 2, 255, 255], 2), f = Flags { backed: true, backing_kept: true, ..d };
        "A variant: old term's confirmation reused": Holds, oracle([1, 0, 255, 255], 4), f = Flags { old_replies: true, ..d };
    }
}
