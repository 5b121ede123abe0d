//! The steps of a move, which are the same for a split, a merge and a move of the vnode.

use super::{Action, FreezeScope, LEASE, MOVES, SplitGroup, SplitModel, State, VNODE, indexes};

/// A planned move. Its source is the owner of its smallest key.
#[derive(Clone, Copy, Debug)]
pub(super) struct RangeMove {
    /// A range of the directory, or the vnode.
    pub(super) keys: u8,
    pub(super) to: usize,
}

/// The next step of a move.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) enum RangeMovePhase {
    #[default]
    Adopt,
    Freeze,
    Content,
    Flip,
    Take,
    LetGo,
}

impl SplitGroup {
    fn clear(&mut self, keys: u8) {
        indexes(keys).for_each(|index| self.histories[index] = 0);
    }
}

impl SplitModel {
    pub(super) fn move_step(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.moved == MOVES {
            return;
        }
        // Each flip raises the epoch, so a move starts under the map whose epoch is the number of completed moves.
        let RangeMove { keys: planned, to } = self.moves[s.moved];
        let from = s.home(s.moved, planned);
        let keys = match self.omits_foreign_ranges {
            true => planned & s.maps[s.moved][from],
            false => planned,
        };
        // The keys that the target receives, and those that a group deletes.
        let received = if self.omits_lease { keys } else { keys | LEASE };
        let cleared = |is_exact| if is_exact { keys } else { VNODE };
        let mut n = *s;
        n.phase = match s.phase {
            RangeMovePhase::Adopt => {
                n.groups[to].clear(cleared(self.adopt_clears_ranges));
                RangeMovePhase::Freeze
            }
            RangeMovePhase::Freeze => {
                n.groups[from].owned &= !keys;
                RangeMovePhase::Content
            }
            RangeMovePhase::Content if self.must_wait(&s.groups[from], keys) => return,
            RangeMovePhase::Content => {
                self.copy(&s.groups[from], &mut n.groups[to], received);
                RangeMovePhase::Flip
            }
            RangeMovePhase::Flip => {
                n.epoch += 1;
                n.maps[n.epoch] = s.maps[s.epoch].map(|of| of & !keys);
                n.maps[n.epoch][to] |= keys;
                RangeMovePhase::Take
            }
            RangeMovePhase::Take => {
                n.groups[to].owned |= received;
                RangeMovePhase::LetGo
            }
            RangeMovePhase::LetGo => {
                n.groups[from].clear(cleared(self.let_go_clears_ranges));
                n.moved += 1;
                RangeMovePhase::Adopt
            }
        };
        out.push((Action::Move(s.phase), n));
    }

    /// Whether a prepared transaction delays the copy of frozen keys.
    fn must_wait(&self, source: &SplitGroup, frozen: u8) -> bool {
        match self.freeze_waits_for {
            FreezeScope::Nothing => false,
            FreezeScope::MovingRanges => source.locked & frozen != 0,
            FreezeScope::WholeVnode => source.locked != 0,
        }
    }

    fn copy(&self, source: &SplitGroup, target: &mut SplitGroup, keys: u8) {
        for index in indexes(keys) {
            target.histories[index] = source.histories[index];
        }
        // An outcome records its vnode but not its key, so a range takes the outcomes of the whole vnode.
        if self.copies_requests || keys & LEASE != 0 {
            target.executed |= source.executed;
        }
    }
}
