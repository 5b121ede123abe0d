//! The groups that hold keys: open records, registrations, attaches, drops and the move of a key.

use super::*;

impl LeaseModel {
    pub(crate) fn group(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let mut add = |a, n: Option<State>| out.extend(n.map(|n| (a, n)));
        let q = s.g[g];
        if q.lc < self.group_changes {
            let mut n = *s;
            n.g[g].lc += 1;
            n.g[g].q = [LeaseLogEntry::default(); 2];
            n.g[g].qn = 0;
            n.g[g].wait = 0;
            add(Action::GroupLeaderChange(g as u8), Some(n));
        }
        if q.qn > 0 {
            let mut n = *s;
            let e = q.q[0];
            n.g[g].q = [q.q[1], LeaseLogEntry::default()];
            n.g[g].qn -= 1;
            self.group_apply(&mut n, g, e);
            add(Action::GroupCommit(g as u8, e), Some(n));
        }
    }

    pub(crate) fn attaching(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let mut add = |a, n: Option<State>| out.extend(n.map(|n| (a, n)));
        let q = s.g[g];
        if q.left > 0 && !(g == 0 && s.mv > 0) {
            if q.rec == 2 || self.attach == Attach::NoHome {
                add(
                    Action::Propose("attach"),
                    self.gpush(s, g, entry(ATT, q.turn)),
                );
            } else if self.attach == Attach::Open && q.rec == 0 && q.turn < 3 {
                add(Action::Propose("open"), self.gpush(s, g, entry(OPEN, 0)));
            } else if q.wait == 0
                && q.rec != 3
                && (self.attach != Attach::Open || q.rec == 1)
                && q.sent >> q.turn & 1 == 0
            {
                let mut n = *s;
                n.g[g].wait = 1 + q.turn;
                n.g[g].sent |= 1 << q.turn;
                add(Action::SendRegister(g as u8), Some(n));
            } else if q.wait == 0
                && q.sent >> q.turn & 1 == 1
                && q.rec != 3
                && (self.attach != Attach::Open || q.rec == 1)
            {
                let mut n = *s;
                n.g[g].wait = 1 + q.turn; // The registration is resent after a leader change.
                add(Action::SendRegister(g as u8), Some(n));
            }
            if q.wait > 0 && q.ok >> (q.wait - 1) & 1 == 1 {
                add(
                    Action::Propose("attach (registered)"),
                    self.gpush(s, g, entry(ATT, q.wait - 1)),
                );
            }
        }
    }

    pub(crate) fn registering(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let mut add = |a, n: Option<State>| out.extend(n.map(|n| (a, n)));
        let q = s.g[g];
        if self.attach == Attach::NoHome && q.key == 1 && q.sent & 1 == 0 {
            let mut n = *s;
            n.g[g].sent |= 1;
            add(Action::SendRegister(g as u8), Some(n));
        }
        for turn in 0..4u8 {
            if q.sent >> turn & 1 == 1 && q.ok >> turn & 1 == 0 && s.st == 1 {
                add(
                    Action::Propose("register"),
                    self.push(s, entry(REG, g as u8 | turn << 4)),
                );
            }
        }
        if s.st == 2 && s.mask >> g & 1 == 1 && s.acked >> g & 1 == 0
            || self.regrant && s.inc == 2 && s.mask >> g & 1 == 1
        {
            let inc = if s.st == 2 { s.inc } else { 1 };
            add(
                Action::ProposeDrop(g as u8),
                self.gpush(s, g, entry(DROP, inc)),
            );
        }
    }

    /// Moves group 0's leased key to group 1. Each step stands for a log entry and is atomic.
    pub(crate) fn moving(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let mut add = |a, n: Option<State>| out.extend(n.map(|n| (a, n)));
        if s.mv == 0 && s.g[0].key == 1 && s.g[0].qn == 0 {
            let mut n = *s;
            n.mv = 1;
            n.content = s.g[0].key;
            add(Action::Move("freeze, last content sent"), Some(n));
        }
        if s.mv == 1 && self.mv_rule == 1 && s.mask & 2 == 0 {
            add(
                Action::Move("target registers"),
                self.push(s, entry(MREG, 0)),
            );
        }
        if s.mv == 1 && (self.mv_rule != 1 || s.mask & 2 != 0) {
            let mut n = *s;
            n.mv = 2;
            n.g[0].key = 0;
            n.g[1].key |= n.content;
            if n.content != 0 && n.g[1].rec != 3 {
                n.g[1].rec = 2;
            }
            self.visible(&mut n);
            add(Action::Move("target owns"), Some(n));
        }
        if s.mv == 2 && self.mv_rule == 2 && s.st != 3 {
            add(
                Action::Move("target registers"),
                self.push(s, entry(MREG, 0)),
            );
        }
        if s.mv == 3 || s.mv == 2 && self.mv_rule != 2 {
            let mut n = *s;
            n.mv = 4;
            add(Action::Move("source deletes its copy"), Some(n));
        }
    }
}
