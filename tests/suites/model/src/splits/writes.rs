//! The put and the transaction. A router may resend either at any time, because a response may be lost.

use super::{APPLIED_TWICE, Action, PUT, SplitGroup, SplitModel, State, TXN, indexes};

/// The maximum number of attempts that prepare.
const ATTEMPTS: u8 = 2;

/// The current cross-group attempt of the transaction, which has two keys and therefore one participant.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) enum SplitAttempt {
    #[default]
    Idle,
    Prepared {
        coordinator: usize,
        participant: usize,
    },
    Committed {
        participant: usize,
    },
}

impl SplitGroup {
    /// Whether the group would execute its part of a request.
    fn accepts(&self, request: usize, keys: u8) -> bool {
        self.owns(keys) && self.executed & (1 << request) == 0 && self.locked & keys == 0
    }

    fn write(&mut self, request: usize, keys: u8) {
        indexes(keys).for_each(|index| self.histories[index] |= 1 << request);
    }
}

impl State {
    /// Commits a request in its home group, which writes `keys`. Returns `None` if the group rejects the request or
    /// responds with a recorded outcome.
    fn execute(mut self, request: usize, home: usize, keys: u8) -> Option<State> {
        if !self.groups[home].accepts(request, keys) {
            return None;
        }
        if self.commits[request] != 0 {
            self.violation = Some(APPLIED_TWICE);
        }
        self.revision += 1;
        self.commits[request] = self.revision;
        self.groups[home].executed |= 1 << request;
        self.groups[home].write(request, keys);
        Some(self)
    }
}

impl SplitModel {
    pub(super) fn write_steps(&self, s: &State, out: &mut Vec<(Action, State)>) {
        for epoch in 0..=s.epoch {
            for request in [PUT, TXN] {
                let keys = self.requests[request];
                let group = s.home(epoch, keys);
                if s.maps[epoch][group] & keys == keys {
                    let written = s.execute(request, group, keys);
                    out.extend(written.map(|n| (Action::Write { request, group }, n)));
                } else {
                    out.extend(self.prepare(s, epoch));
                }
            }
        }
        self.decision_steps(s, out);
    }

    fn prepare(&self, s: &State, epoch: usize) -> Option<(Action, State)> {
        let coordinator = s.home(epoch, self.requests[TXN]);
        let remote = self.requests[TXN] & !s.maps[epoch][coordinator];
        let participant = s.home(epoch, remote);
        let may_start = matches!(s.attempt, SplitAttempt::Idle) && s.attempts < ATTEMPTS;
        if !may_start || !s.groups[participant].owns(remote) {
            return None;
        }
        let mut n = *s;
        n.attempts += 1;
        n.groups[participant].locked = remote;
        n.attempt = SplitAttempt::Prepared {
            coordinator,
            participant,
        };
        Some((Action::Prepare { epoch }, n))
    }

    fn decision_steps(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let unlocked = |participant: usize| {
            let mut n = *s;
            n.groups[participant].locked = 0;
            n.attempt = SplitAttempt::Idle;
            n
        };
        match s.attempt {
            SplitAttempt::Prepared {
                coordinator,
                participant,
            } if self.decides => {
                let local = self.requests[TXN] & !s.groups[participant].locked;
                if let Some(mut n) = s.execute(TXN, coordinator, local) {
                    n.attempt = SplitAttempt::Committed { participant };
                    out.push((Action::Settle, n));
                }
                out.push((Action::Abort, unlocked(participant)));
            }
            SplitAttempt::Committed { participant } => {
                let mut n = unlocked(participant);
                n.groups[participant].write(TXN, s.groups[participant].locked);
                out.push((Action::Commit, n));
            }
            SplitAttempt::Idle | SplitAttempt::Prepared { .. } => {}
        }
    }
}
