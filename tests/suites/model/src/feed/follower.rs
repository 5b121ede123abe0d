//! The router's follower: its position, its handling of responses, and its watches.

use super::*;
use session::RingLookup;

impl Feed {
    /// Verifies a watch's claim that `got` contains exactly its events after `from` and up to `to`.
    fn claim(&self, s: &mut State, keys: u8, from: u8, to: u8, got: u16) {
        let mask = (0..8).fold(0u16, |bits, revision| {
            bits | u16::from(keys) << (2 * revision)
        });
        let wanted = self.events(s, s.length, from, to, keys);
        if wanted & !got != 0 {
            s.bad = MISSING;
        } else if got & mask & !wanted != 0 {
            s.bad = EXTRA;
        }
    }

    pub(super) fn follower(&self, s: &State, out: &mut Vec<(Action, State)>) {
        for slot in 0..CALLS {
            let call = s.calls[slot];
            let mut n = *s;
            n.calls[slot] = FollowCallState::default();
            match call.state {
                EVENTS if self.older == Older::Dropped && call.version < s.follower.version => {
                    out.push((Action::FollowerDrops, n));
                }
                EVENTS => {
                    self.take(&mut n, call);
                    let (version, position) = (call.version, call.position);
                    out.push((Action::FollowerTakes { version, position }, n));
                }
                RESYNC => {
                    n.follower.full = true;
                    out.push((Action::FollowerResyncs, n));
                }
                COMPACTED => {
                    // Live watches are at the follower's position, which has been compacted.
                    if n.follower.first == FeedWatchPhase::Live {
                        n.follower.first = FeedWatchPhase::Cut;
                    }
                    if n.follower.second.phase == FeedWatchPhase::Live {
                        n.follower.second = FeedWatch {
                            phase: FeedWatchPhase::Cut,
                            ..FeedWatch::default()
                        };
                    }
                    n.follower.position = n.follower.position.max(call.position);
                    n.follower.resolved = n.follower.resolved.max(call.resolved);
                    out.push((
                        Action::FollowerTakes {
                            version: call.version,
                            position: call.position,
                        },
                        n,
                    ));
                }
                _ => {}
            }
        }
        self.coming(s, out);
        self.catching(s, out);
    }

    fn take(&self, n: &mut State, call: FollowCallState) {
        let from = n.follower.position;
        n.follower.resolved = n.follower.resolved.max(call.resolved);
        if self.rises && call.position <= from {
            return;
        }
        let to = call.position;
        let below = if self.filters {
            (1u16 << (2 * (from + 1))) - 1
        } else {
            0
        };
        let events = call.events & !below;
        n.follower.position = to;
        if n.follower.first == FeedWatchPhase::Live {
            self.claim(n, self.first, from, to, events);
        }
        let mut watch = n.follower.second;
        if watch.phase != FeedWatchPhase::Live {
            return;
        }
        let mine = (0..8).fold(0u16, |bits, r| bits | u16::from(self.second) << (2 * r)) & events;
        let unknown = self.older == Older::Demotes && watch.since > call.version;
        let slow = mine != 0 && watch.full;
        if unknown || slow {
            watch.phase = FeedWatchPhase::Catching;
            watch.claimed = match self.demoted {
                Demoted::Read if slow => watch.read,
                Demoted::Position if slow => to,
                _ => from,
            };
            n.follower.second = watch;
            if watch.claimed != from {
                // Resuming anywhere but at the end of the queue skips or repeats these events.
                let (low, high) = (watch.claimed.min(from), watch.claimed.max(from));
                if self.events(n, n.length, low, high, self.second) != 0 {
                    n.bad = if watch.claimed > from { MISSING } else { EXTRA };
                }
            }
            return;
        }
        self.claim(n, self.second, from, to, events);
        watch.claimed = to;
        watch.full |= self.slow && mine != 0;
        n.follower.second = watch;
    }

    /// Generates the opening and closing of the second watch, and its client's reads.
    fn coming(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let watch = s.follower.second;
        let free = matches!(watch.phase, FeedWatchPhase::None | FeedWatchPhase::Cut);
        if free && s.left.watches > 0 {
            for start in 1..=s.granted + 1 {
                let mut n = *s;
                n.left.watches -= 1;
                let follower = &mut n.follower;
                let interests = follower.interests | self.second;
                if interests != follower.interests {
                    (follower.interests, follower.version) = (interests, follower.version + 1);
                }
                let live = start > follower.position;
                follower.second = FeedWatch {
                    phase: if live {
                        FeedWatchPhase::Live
                    } else {
                        FeedWatchPhase::Catching
                    },
                    claimed: if live { follower.position } else { start - 1 },
                    read: start - 1,
                    since: if self.first & self.second == self.second {
                        1
                    } else {
                        follower.version
                    },
                    ..FeedWatch::default()
                };
                // A start beyond the next revision is deferred until the position reaches it, since no older event
                // matters.
                if start <= follower.position + 1 {
                    out.push((Action::WatchOpens { start }, n));
                }
            }
        }
        if !free && s.left.watches > 0 {
            let mut n = *s;
            let follower = &mut n.follower;
            follower.second = FeedWatch::default();
            if follower.interests != self.first {
                (follower.interests, follower.version) = (self.first, follower.version + 1);
            }
            out.push((Action::WatchCloses, n));
        }
        if watch.full {
            let mut n = *s;
            n.follower.second.full = false;
            n.follower.second.read = watch.claimed;
            out.push((Action::ClientReads, n));
        }
    }

    fn promotes(&self, s: &State) -> bool {
        let (follower, watch) = (s.follower, s.follower.second);
        match self.promoted {
            Promoted::Resolved => watch.claimed >= follower.resolved,
            Promoted::Position => watch.claimed == follower.position,
            Promoted::LastPage => watch.claimed >= follower.position,
        }
    }

    fn catching(&self, s: &State, out: &mut Vec<(Action, State)>) {
        let (follower, watch) = (s.follower, s.follower.second);
        if watch.phase != FeedWatchPhase::Catching {
            return;
        }
        let mut n = *s;
        let page = &mut n.follower.second.page;
        match watch.page.state {
            FREE if self.promotes(s) => {
                n.follower.second.phase = FeedWatchPhase::Live;
                self.claim(&mut n, self.second, watch.claimed, follower.position, 0);
                // Events claimed above the position would be delivered again.
                let again = self.events(s, s.length, follower.position, watch.claimed, self.second);
                if again != 0 {
                    n.bad = EXTRA;
                }
                n.follower.second.claimed = follower.position;
                out.push((
                    Action::GoesLive {
                        at: follower.position,
                    },
                    n,
                ));
            }
            FREE if !watch.full => {
                (page.state, page.through) = (SENT, follower.position);
                if !self.page_capped {
                    page.through = u8::MAX;
                }
                let (from, through) = (watch.claimed, page.through);
                out.push((Action::RequestPage { from, through }, n));
            }
            SENT => {
                let led = self.left.changes > s.left.changes;
                for r in (0..2).filter(|r| *r == s.leader || led) {
                    self.page(s, r, out);
                }
            }
            READING => self.page(s, watch.page.replica, out),
            EVENTS => {
                let got = watch.page.events;
                let to = watch.page.through;
                *page = CatchUpPageState::default();
                self.claim(&mut n, self.second, watch.claimed, to, got);
                let watch = &mut n.follower.second;
                watch.full |= self.slow && got != 0;
                watch.claimed = to;
                out.push((Action::TakePage, n));
            }
            COMPACTED => {
                n.follower.second = FeedWatch {
                    phase: FeedWatchPhase::Cut,
                    ..FeedWatch::default()
                };
                out.push((Action::TakePage, n));
            }
            _ => {}
        }
    }

    /// Generates page responses. A page has all changes up to its end, or only those of one revision if that fills it.
    fn page(&self, s: &State, r: u8, out: &mut Vec<(Action, State)>) {
        let (watch, keys) = (s.follower.second, self.second);
        let page = watch.page;
        let mut n = *s;
        let resolved = self.resolved(s, s.replica[usize::from(r)].applied);
        let mut through = page.through.min(resolved).max(watch.claimed);
        if page.state == READING {
            through = page.through;
        }
        let found = match self.look(s, r, watch.claimed, through, keys) {
            RingLookup::Ring(events) if page.state == SENT => Some(events),
            _ if page.state == SENT => {
                n.follower.second.page = CatchUpPageState {
                    state: READING,
                    replica: r,
                    through,
                    events: 0,
                };
                out.push((Action::Loads(r), n));
                return;
            }
            _ => self.index(s, r, watch.claimed, through, keys),
        };
        // A lagging replica has nothing to return, so the page is requested from another replica.
        if through == watch.claimed && found == Some(0) && page.through > through {
            if self.promoted != Promoted::LastPage {
                return;
            }
            through = s.follower.position;
        }
        let mut ends = vec![(through, found.unwrap_or(0))];
        let (_, events) = ends[0];
        if events.count_ones() > 1 {
            // The page is full.
            let first = events.trailing_zeros() as u8;
            let whole = if self.page_whole {
                0b11 << (first / 2 * 2)
            } else {
                1 << first
            };
            ends.push((first / 2, events & whole));
        }
        for (through, events) in ends {
            n.follower.second.page = CatchUpPageState {
                state: if found.is_some() { EVENTS } else { COMPACTED },
                replica: 0,
                through,
                events,
            };
            let events = found.map_or("compacted".to_owned(), |_| listed(events));
            let by = r;
            out.push((
                Action::ReturnPage {
                    by,
                    through,
                    events,
                },
                n,
            ));
        }
    }
}
