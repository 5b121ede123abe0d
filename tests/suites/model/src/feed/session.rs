//! The life cycle of `Follow` calls, and the session that a replica keeps in memory.

use super::*;

/// The result of looking up changes in a replica's ring.
pub(super) enum RingLookup {
    Ring(u16),
    /// The index must be read.
    Index,
}

impl Feed {
    /// Looks up changes in the ring.
    pub(super) fn look(&self, s: &State, r: u8, after: u8, through: u8, keys: u8) -> RingLookup {
        let replica = s.replica[usize::from(r)];
        if after < replica.ring_from {
            return RingLookup::Index;
        }
        let through = if self.cut { through } else { u8::MAX };
        let all = self.events(s, replica.applied, after, through, keys);
        let held = (0..8).filter(|revision| replica.memory >> revision & 1 == 1);
        let memory = held.fold(0, |bits, revision| bits | 0b11 << (2 * revision));
        RingLookup::Ring(all & memory)
    }

    /// Reads changes from the index. Returns `None` if the range is compacted.
    pub(super) fn index(&self, s: &State, r: u8, after: u8, through: u8, keys: u8) -> Option<u16> {
        let replica = s.replica[usize::from(r)];
        let through = if self.cut { through } else { u8::MAX };
        if after >= replica.compacted {
            return Some(self.events(s, replica.applied, after, through, keys));
        }
        if self.reports_compacted {
            return None;
        }
        let after = replica.compacted;
        Some(self.events(s, replica.applied, after, through, keys))
    }

    /// Returns a free call slot if the interests have changed or no call is outstanding.
    fn may_send(s: &State) -> Option<usize> {
        let out = s
            .calls
            .iter()
            .filter(|call| !matches!(call.state, FREE | GHOST));
        let newest = out.map(|call| call.version).max();
        if newest.is_some_and(|version| version >= s.follower.version) {
            return None;
        }
        s.calls.iter().position(|call| call.state == FREE)
    }

    pub(super) fn calling(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if let Some(slot) = Self::may_send(s) {
            let led = self.left.changes > s.left.changes;
            for to in (0..2).filter(|to| *to == s.leader || led) {
                self.send(s, slot, to, 0, out);
                if s.left.marks > 0 && s.granted > s.follower.position {
                    self.send(s, slot, to, s.granted, out);
                }
            }
        }
        for slot in 0..CALLS {
            let call = s.calls[slot];
            match call.state {
                SENT | GHOST => self.arrive(s, slot, out),
                WAITS | READING => self.answer(s, slot, out),
                _ => {}
            }
            let mut n = *s;
            if call.state == GHOST {
                n.calls[slot] = FollowCallState::default();
                out.push((Action::TimeOut, n));
            } else if call.state != FREE && s.left.timeouts > 0 {
                n.left.timeouts -= 1;
                if call.state == SENT {
                    n.calls[slot].state = GHOST;
                } else {
                    n.calls[slot] = FollowCallState::default();
                }
                out.push((Action::TimeOut, n));
            }
        }
    }

    fn send(&self, s: &State, slot: usize, to: u8, mark: u8, out: &mut Vec<(Action, State)>) {
        let mut n = *s;
        let follower = &mut n.follower;
        let (base, version, full) = (follower.sent_version, follower.version, follower.full);
        let known = if full { 0 } else { follower.sent_interests };
        let after = follower.position;
        n.calls[slot] = FollowCallState {
            state: SENT,
            to,
            base,
            version,
            full,
            add: follower.interests & !known,
            remove: known & !follower.interests,
            after,
            mark,
            ..FollowCallState::default()
        };
        (
            follower.sent_version,
            follower.sent_interests,
            follower.full,
        ) = (version, follower.interests, false);
        n.left.marks -= u8::from(mark > 0);
        out.push((
            Action::Follow {
                to,
                base,
                version,
                full,
                after,
                mark,
            },
            n,
        ));
    }

    fn arrive(&self, s: &State, slot: usize, out: &mut Vec<(Action, State)>) {
        let mut n = *s;
        let call = s.calls[slot];
        let session = &mut n.replica[usize::from(call.to)];
        let kept = if call.full {
            let kept = call.version >= session.version || !self.full_rises;
            if kept {
                session.interests = call.add;
            }
            kept
        } else if session.version == call.version {
            true
        } else {
            let kept = session.version == call.base || !self.versions;
            if kept {
                session.interests = (session.interests | call.add) & !call.remove;
            }
            kept
        };
        if kept {
            session.version = call.version;
        }
        n.calls[slot] = match (call.state, kept) {
            (GHOST, _) => FollowCallState::default(),
            (_, true) => FollowCallState {
                state: WAITS,
                to: call.to,
                version: call.version,
                after: call.after,
                mark: call.mark,
                ..FollowCallState::default()
            },
            (_, false) => FollowCallState {
                state: RESYNC,
                version: call.version,
                ..FollowCallState::default()
            },
        };
        let (at, version) = (call.to, call.version);
        out.push((Action::Arrives { at, version, kept }, n));
    }

    /// Responds to a call, in one step from the ring or in two steps from the index (the position, then the changes).
    fn answer(&self, s: &State, slot: usize, out: &mut Vec<(Action, State)>) {
        let call = s.calls[slot];
        let (r, replica) = (call.to, s.replica[usize::from(call.to)]);
        let resolved = self.resolved(s, replica.applied);
        if call.state == READING {
            let mut answer = call;
            let found = if self.position_first {
                self.index(s, r, call.after, call.resolved, replica.interests)
            } else {
                (answer.position, answer.resolved) = (resolved, resolved);
                Some(call.events)
            };
            self.reply(s, slot, answer, found, out);
            return;
        }
        let marked = self.may_mark(s, r, call.mark);
        let position = if marked {
            resolved.max(call.mark)
        } else {
            resolved
        };
        // The call waits until there is progress or a newer call supersedes it.
        if position <= call.after && replica.version <= call.version {
            return;
        }
        let answer = FollowCallState {
            position,
            resolved,
            ..call
        };
        match self.look(s, r, call.after, resolved, replica.interests) {
            RingLookup::Ring(events) => self.reply(s, slot, answer, Some(events), out),
            RingLookup::Index => {
                let mut n = *s;
                n.calls[slot] = FollowCallState {
                    state: READING,
                    ..answer
                };
                if !self.position_first {
                    let read = self.index(s, r, call.after, u8::MAX, replica.interests);
                    n.calls[slot].events = read.unwrap_or(0);
                }
                out.push((Action::Loads(r), n));
            }
        }
    }

    fn reply(
        &self,
        s: &State,
        slot: usize,
        answer: FollowCallState,
        found: Option<u16>,
        out: &mut Vec<(Action, State)>,
    ) {
        let mut n = *s;
        let by = answer.to;
        let used = s.replica[usize::from(by)].version;
        let version = if self.names_used {
            used
        } else {
            answer.version
        };
        n.calls[slot] = FollowCallState {
            state: if found.is_some() { EVENTS } else { COMPACTED },
            version,
            position: answer.position,
            resolved: answer.resolved,
            events: found.unwrap_or(0),
            ..FollowCallState::default()
        };
        let events = found.map_or("compacted".to_owned(), listed);
        let position = answer.position;
        out.push((
            Action::Respond {
                by,
                version,
                position,
                events,
            },
            n,
        ));
    }
}
