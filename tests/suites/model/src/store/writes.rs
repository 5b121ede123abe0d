//! Client operations: their dispatch, writes, and transactions that become single-group after a move.

use super::*;

impl StoreModel {
    pub(crate) fn clients(&self, s: &State, out: &mut Vec<(Action, State)>) {
        for o in 0..NO {
            match self.ops[o] {
                StoreOp::W(_) | StoreOp::RW(..) => self.write(s, o, out),
                StoreOp::R(k, r) => self.read(s, o, 1 << k, r, out),
                StoreOp::D(mask, r) => self.read(s, o, mask, r, out),
                StoreOp::S(mask, r) => self.snapshot(s, o, mask, r, out),
                StoreOp::T => self.moved_txn(s, o, out),
                StoreOp::None => {}
            }
        }
    }

    fn write(&self, s: &State, o: usize, out: &mut Vec<(Action, State)>) {
        let q = s.ops[o];
        if q.ph == 9 && q.tries == 0 || q.tries >= self.tries {
            return;
        }
        for g in 0..2 {
            let k = self.wkey(o as u8);
            let mine = if k == 0 && self.mv {
                true
            } else {
                self.owner(s, k, g)
            };
            if !mine || s.g[g].seq.kind != 0 {
                continue;
            }
            if k == 0 && self.mv && g == 1 && s.dst == 0 {
                continue;
            }
            if self.locked(s, g, k) {
                continue;
            }
            let mut n = *s;
            n.ops[o].tries += 1;
            if q.ph == 0 {
                n.ops[o].ph = 1;
                n.ops[o].floor = s.rt;
            }
            n.g[g].seq = item(WR, o as u8, 0, 0);
            out.push((
                Action::RequestRevision {
                    op: o as u8,
                    group: g as u8,
                },
                n,
            ));
            if self.prefetch && s.g[g].spare != 0 {
                let mut n2 = n;
                n2.g[g].seq.rev = s.g[g].spare;
                n2.g[g].spare = 0;
                out.push((
                    Action::ProposeSpare {
                        group: g as u8,
                        op: o as u8,
                    },
                    n2,
                ));
            }
        }
    }

    fn moved_txn(&self, s: &State, o: usize, out: &mut Vec<(Action, State)>) {
        let q = s.ops[o];
        // After the move, the transaction is one entry in one group. This also covers a retry by a router with the new
        // map.
        if self.mv && s.map == 1 && q.tries < 1 && s.g[1].seq.kind == 0 && !self.locked(s, 1, 1) {
            let mut n = *s;
            n.ops[o].tries += 1;
            if q.ph == 0 {
                n.ops[o].ph = 1;
                n.ops[o].floor = s.rt;
            }
            n.g[1].seq = item(WR, o as u8, 0, 0);
            out.push((
                Action::RequestRevision {
                    op: o as u8,
                    group: 1,
                },
                n,
            ));
        }
    }
}
