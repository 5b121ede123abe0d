//! The steps of a group's leader: grants, proposals, commits and leader changes.

use super::*;

impl StoreModel {
    pub(crate) fn group(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let gr = &s.g[g];
        if gr.seq.kind == WR && gr.seq.rev == 0 {
            let mut n = *s;
            n.next += 1;
            n.g[g].seq.rev = n.next;
            if self.prefetch && gr.spare == 0 {
                n.next += 1;
                n.g[g].spare = n.next;
            }
            out.push((
                Action::Grant {
                    group: g as u8,
                    rev: n.g[g].seq.rev,
                },
                n,
            ));
        }
        if gr.seq.kind == WR && gr.seq.rev > 0 && gr.qn < self.qcap {
            let mut n = *s;
            n.g[g].q[gr.qn as usize] = gr.seq;
            n.g[g].qn += 1;
            n.g[g].seq = NO_ITEM;
            out.push((Action::Propose { group: g as u8 }, n));
        }
        if gr.qn > 0 {
            let mut n = *s;
            let it = gr.q[0];
            n.g[g].q.copy_within(1.., 0);
            n.g[g].q[Q - 1] = NO_ITEM;
            n.g[g].qn -= 1;
            self.apply(&mut n, g, it);
            out.push((
                Action::Commit {
                    group: g as u8,
                    entry: it,
                },
                n,
            ));
        }
        if gr.lc < self.changes[g] {
            self.leader_change(s, g, out);
        }
        if self.keep_grant && gr.spare != 0 && gr.seq.kind == 0 {
            self.propose_spare(s, g, out);
        }
    }

    fn leader_change(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let gr = &s.g[g];
        let mut n = *s;
        n.g[g].lc += 1;
        n.g[g].q = [NO_ITEM; Q];
        n.g[g].qn = 0;
        if !self.keep_grant || gr.seq.rev == 0 {
            n.g[g].seq = NO_ITEM;
        }
        if self.keep_grant && gr.seq.rev > 0 {
            // The old node keeps the grant, and uses it after the next leader's writes.
            n.g[g].spare = gr.seq.rev;
            n.g[g].parked = NO_ITEM;
            n.g[g].seq = NO_ITEM;
        } else {
            n.g[g].spare = 0;
        }
        if g == 0 {
            n.drv = [[0; 3]; NT];
        }
        for o in 0..NO {
            if let StoreOp::R(..) | StoreOp::D(..) = self.ops[o]
                && n.ops[o].ph == 2
                && n.ops[o].got as usize == g
            {
                if self.deposed_dead {
                    n.ops[o].aux = 0;
                } else {
                    n.ops[o] = OpState {
                        ph: 1,
                        ..OpState::default()
                    };
                }
            }
        }
        if !self.snap_index || !self.f_index {
            for k in 0..NK {
                if (k == 0) == (g == 0) {
                    n.stale[k] = n.hn[k];
                }
            }
        }
        out.push((Action::LeaderChange { group: g as u8 }, n));
        if self.deposed_dead && gr.qn > 0 {
            self.step_down(s, g, out);
        }
    }

    /// Models a step-down that a waiting snapshot read observes. The read ignores the in-flight proposals, which then
    /// commit anyway.
    fn step_down(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let mut n = *s;
        let gr = s.g[g];
        for o in 0..NO {
            if let StoreOp::S(mask, _) = self.ops[o] {
                let k = if g == 0 { 0 } else { 1 };
                if s.ops[o].ph == 2
                    && s.ops[o].got >> k & 1 == 0
                    && mask >> k & 1 == 1
                    && !self.locked(s, g, k)
                {
                    n.ops[o].v[k] = Self::version_at(s, k, s.ops[o].aux, s.hn[k]);
                    n.ops[o].got |= 1 << k;
                }
            }
        }
        n.g[g].lc += 1;
        n.g[g].seq = NO_ITEM;
        for it in &gr.q[..gr.qn as usize] {
            n.g[g].q.copy_within(1.., 0);
            n.g[g].q[Q - 1] = NO_ITEM;
            n.g[g].qn -= 1;
            self.apply(&mut n, g, *it);
        }
        if g == 0 {
            n.drv = [[0; 3]; NT];
        }
        out.push((
            Action::LeaderChange {
                group: g as u8 + 10,
            },
            n,
        ));
    }

    fn propose_spare(&self, s: &State, g: usize, out: &mut Vec<(Action, State)>) {
        let gr = &s.g[g];
        for o in 0..NO {
            if matches!(self.ops[o], StoreOp::W(_))
                && self.wkey(o as u8) == g
                && s.ops[o].ph <= 1
                && s.ops[o].tries < self.tries
            {
                let mut n = *s;
                if n.ops[o].ph == 0 {
                    n.ops[o].ph = 1;
                    n.ops[o].floor = s.rt;
                }
                n.g[g].spare = 0;
                n.ops[o].tries += 1;
                n.g[g].seq = item(WR, o as u8, 0, gr.spare);
                out.push((
                    Action::ProposeSpare {
                        group: g as u8,
                        op: o as u8,
                    },
                    n,
                ));
            }
        }
    }
}
