//! Lease expiry: the remaining TTL of each lease under one leader. Pure: callers pass in the current time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::time::Duration;

use caucus_api::shard::Lease;
use caucus_planted as planted;
use tokio::time::Instant;

/// The minimum grace period after the TTL, which allows for clock drift between clients and servers.
const MARGIN_MIN: Duration = Duration::from_millis(100);
/// The grace period as a fraction of the TTL: 1/64, which exceeds the drift of any working clock.
const MARGIN_PART: u32 = 64;
/// The minimum interval between checkpoints of a lease.
const CHECKPOINT_MIN: Duration = Duration::from_secs(1);
/// The number of stale heap entries that are tolerated in addition to one per lease.
const DUE_SPARE: usize = 1024;
/// After a stall, a lease gets its full TTL, or at least this much of it. A short stall thus cannot add hours to a long lease.
const EXTENSION_MIN: Duration = Duration::from_secs(60);
/// A timer that is this late shows that the process was paused or starved, so it could not receive keepalives either.
const LATENESS_MAX: Duration = Duration::from_millis(1500);
/// The cap on TTLs, which keeps `Instant` from overflowing.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The leases of a group in one term of its leader.
pub(super) struct ExpiryQueue {
    pub(super) term: u64,
    leases: HashMap<u64, LeaseTimer>,
    /// Timers by time, id and grant. An entry is valid only if it matches the lease's `place`.
    due: BinaryHeap<Reverse<(Instant, u64, u64)>>,
    /// The start of the leader's current stall, during which no task is due.
    stalled_since: Option<Instant>,
    /// The earliest timer that was pending when no task was due.
    wakes_at: Option<Instant>,
}

struct LeaseTimer {
    grant: u64,
    ttl: Duration,
    until: Instant,
    /// The remaining TTL that a new leader would use: the full TTL or the last checkpoint.
    recorded: Duration,
    /// Whether less than the full TTL is recorded, so that a renewal must go through the log.
    is_checkpointed: bool,
    /// Whether a stall has extended the lease since its last keepalive.
    is_extended: bool,
    /// The start of the freeze of the lease's home vnode, during which no task is due.
    frozen_since: Option<Instant>,
    /// Whether a log operation on the lease is in flight.
    busy: bool,
    /// Whether the lease has started to end.
    ends: bool,
    /// The time of the lease's heap entry; never later than its next due time.
    place: Option<Instant>,
}

/// A task that is due for a lease.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Due {
    Checkpoint { grant: u64, rest: Duration },
    End { grant: u64 },
}

/// The result of a keepalive.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum KeepAliveResult {
    /// The lease has its full TTL again.
    Renewed { ttl: Duration },
    /// The lease has its full TTL again once a renewal is logged.
    Renew { grant: u64 },
    /// Another operation is in flight; retry later.
    Busy,
    /// The lease does not exist or is ending.
    Gone,
}

impl LeaseTimer {
    fn new(lease: &Lease, now: Instant) -> LeaseTimer {
        let ttl = Duration::from_secs(lease.ttl_s).min(FOREVER);
        let recorded = match lease.rest_ms {
            0 => ttl,
            rest => Duration::from_millis(rest).min(ttl),
        };
        LeaseTimer {
            grant: lease.grant,
            ttl,
            // A lease that is ending has no time left.
            until: match lease.ends {
                true => now,
                false => now + recorded,
            },
            recorded,
            is_checkpointed: lease.rest_ms != 0,
            is_extended: false,
            frozen_since: None,
            busy: false,
            ends: lease.ends,
            place: None,
        }
    }

    fn ends_at(&self) -> Instant {
        if self.ends {
            return self.until;
        }
        self.until + MARGIN_MIN.max(self.ttl / MARGIN_PART)
    }

    /// Returns the time at which half of the recorded TTL has passed.
    fn checkpoint_at(&self) -> Option<Instant> {
        let half = self.recorded / 2;
        (half >= CHECKPOINT_MIN && !self.ends).then(|| self.until - half)
    }

    fn next(&self) -> Instant {
        let ends = self.ends_at();
        self.checkpoint_at().map_or(ends, |at| at.min(ends))
    }
}

impl ExpiryQueue {
    pub(super) fn new(term: u64, leases: Vec<(u64, Lease)>, now: Instant) -> ExpiryQueue {
        let mut expiry = ExpiryQueue {
            term,
            leases: HashMap::with_capacity(leases.len()),
            due: BinaryHeap::with_capacity(leases.len()),
            stalled_since: None,
            wakes_at: None,
        };
        for (id, lease) in leases {
            let mut live = LeaseTimer::new(&lease, now);
            if planted::is(planted::LEASE_SHORTENED_BY_NEW_LEADER) {
                live.until = now + live.recorded / 2;
            }
            expiry.take(id, live);
        }
        expiry
    }

    fn take(&mut self, id: u64, live: LeaseTimer) {
        self.leases.insert(id, live);
        self.place(id);
    }

    /// Schedules the lease's next timer, unless it already has one that is early enough.
    fn place(&mut self, id: u64) {
        let Some(live) = self.leases.get_mut(&id) else {
            return;
        };
        let next = live.next();
        if live.place.is_none_or(|place| next < place) {
            live.place = Some(next);
            self.due.push(Reverse((next, id, live.grant)));
        }
        // Purge stale entries: those of revoked leases would otherwise stay until they are due.
        if self.due.len() > 2 * self.leases.len() + DUE_SPARE {
            let leases = &self.leases;
            self.due.retain(|Reverse((at, id, grant))| {
                let live = leases.get(id);
                live.is_some_and(|live| live.grant == *grant && live.place == Some(*at))
            });
        }
    }

    pub(super) fn len(&self) -> usize {
        self.leases.len()
    }

    /// Updates the queue with applied lease changes.
    pub(super) fn apply_changes(&mut self, updates: Vec<(u64, Option<Lease>)>, now: Instant) {
        for (id, lease) in updates {
            match lease {
                None => _ = self.leases.remove(&id),
                Some(lease) => match self.leases.get_mut(&id) {
                    // Other changes to the lease were proposed by this leader and are recorded when they complete.
                    Some(known) if known.grant == lease.grant => {
                        if lease.ends && !known.ends {
                            known.ends = true;
                            // The task that began the revocation may not finish it, and the lease already counts as
                            // gone.
                            known.until = known.until.min(now);
                            self.place(id);
                        }
                    }
                    Some(_) | None => self.take(id, LeaseTimer::new(&lease, now)),
                },
            }
        }
    }

    /// Suspends the timers while the leader is stalled, and extends the leases afterwards. A lease is extended only once
    /// between two keepalives, so repeated stalls cannot keep it alive.
    pub(super) fn set_stalled(&mut self, is_stalled: bool, now: Instant) {
        let missed = self.wakes_at.take().filter(|at| *at + LATENESS_MAX <= now);
        self.stalled_since = self.stalled_since.or(missed);
        if is_stalled {
            self.stalled_since.get_or_insert(now);
        } else if let Some(since) = self.stalled_since.take() {
            let extension = (now - since).max(EXTENSION_MIN);
            for live in self
                .leases
                .values_mut()
                .filter(|it| !it.ends && !it.is_extended)
            {
                let until = now + live.ttl.min(extension);
                live.is_extended = until > live.until;
                live.until = live.until.max(until);
            }
        }
    }

    /// Pauses the timers of the frozen leases, and resumes the others with the time that they had left.
    pub(super) fn set_frozen(&mut self, is_frozen: impl Fn(u64) -> bool, now: Instant) {
        let mut thawed = Vec::new();
        for (id, live) in &mut self.leases {
            if is_frozen(*id) {
                live.frozen_since.get_or_insert(now);
            } else if let Some(since) = live.frozen_since.take() {
                // A keepalive may have arrived since the thaw.
                live.until = (live.until + (now - since)).min(now + live.ttl);
                thawed.push(*id);
            }
        }
        for id in thawed {
            self.place(id);
        }
    }

    /// Returns the next lease with a due task and marks it busy.
    pub(super) fn next_due(&mut self, now: Instant) -> Option<(u64, Due)> {
        if self.stalled_since.is_some() {
            return None;
        }
        while let Some(Reverse((at, id, grant))) = self.due.peek().copied() {
            if at > now {
                self.wakes_at = Some(at);
                return None;
            }
            self.due.pop();
            let live = self.leases.get_mut(&id);
            let is_place = |live: &&mut LeaseTimer| live.grant == grant && live.place == Some(at);
            let Some(live) = live.filter(is_place) else {
                continue;
            };
            live.place = None;
            if live.busy || live.frozen_since.is_some() {
                // The end of the operation or of the freeze reschedules the lease.
                continue;
            }
            if live.ends_at() <= now {
                live.busy = true;
                return Some((id, Due::End { grant: live.grant }));
            }
            if live.checkpoint_at().is_some_and(|at| at <= now) {
                live.busy = true;
                let due = Due::Checkpoint {
                    grant: live.grant,
                    rest: live.until.saturating_duration_since(now),
                };
                return Some((id, due));
            }
            self.place(id);
        }
        None
    }

    /// Returns the earliest time at which `next_due` may return a task.
    pub(super) fn next_at(&self) -> Option<Instant> {
        let next = self.due.peek().filter(|_| self.stalled_since.is_none());
        next.map(|Reverse((at, _, _))| *at)
    }

    /// Handles a keepalive. The result may be reported only if leadership was confirmed after `arrived`.
    pub(super) fn keep_alive(&mut self, id: u64, arrived: Instant) -> KeepAliveResult {
        let Some(live) = self.leases.get_mut(&id) else {
            return KeepAliveResult::Gone;
        };
        if (live.ends || live.busy) && planted::is(planted::KEEPALIVE_OF_ENDING) {
            return KeepAliveResult::Renewed { ttl: live.ttl };
        }
        if live.ends {
            return KeepAliveResult::Gone;
        }
        live.is_extended = false;
        // Only the acknowledgement needs the log. The lease must not expire while its keepalive waits for it.
        live.until = live.until.max(arrived + live.ttl);
        if live.busy {
            return KeepAliveResult::Busy;
        }
        if live.is_checkpointed && !planted::is(planted::RENEWAL_NOT_LOGGED) {
            live.busy = true;
            return KeepAliveResult::Renew { grant: live.grant };
        }
        KeepAliveResult::Renewed { ttl: live.ttl }
    }

    /// Completes a logged renewal. Returns whether the lease has its full TTL again.
    pub(super) fn renewed(&mut self, id: u64, grant: u64, arrived: Instant, applied: bool) -> bool {
        self.end_turn(id, grant, |live| {
            if applied {
                live.is_checkpointed = false;
                live.recorded = live.ttl;
                live.until = live.until.max(arrived + live.ttl);
            }
        });
        applied
    }

    /// Completes a checkpoint. `None` means that the outcome is unknown, so the checkpoint may have been applied.
    pub(super) fn checkpointed(&mut self, id: u64, grant: u64, recorded: Option<Duration>) {
        self.end_turn(id, grant, |live| {
            live.is_checkpointed = true;
            live.recorded = recorded.unwrap_or(live.recorded / 2);
        });
    }

    /// Claims a lease for revocation and returns its grant. Returns `None` if the lease does not exist, and
    /// `Some(None)` if another operation is in flight.
    pub(super) fn claim(&mut self, id: u64) -> Option<Option<u64>> {
        let live = self.leases.get_mut(&id)?;
        if live.busy {
            return Some(None);
        }
        live.busy = true;
        Some(Some(live.grant))
    }

    /// Releases a claimed lease.
    pub(super) fn release(&mut self, id: u64, grant: u64) {
        self.end_turn(id, grant, |_| {});
    }

    fn end_turn(&mut self, id: u64, grant: u64, change: impl FnOnce(&mut LeaseTimer)) {
        if let Some(live) = self.leases.get_mut(&id).filter(|live| live.grant == grant) {
            change(live);
            live.busy = false;
            self.place(id);
        }
    }

    /// Returns the remaining TTL of a lease.
    pub(super) fn rest(&self, id: u64, now: Instant) -> Option<Duration> {
        let live = self.leases.get(&id)?;
        Some(live.until.saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);
    const MS: Duration = Duration::from_millis(1);

    fn lease(grant: u64, ttl_s: u64) -> Lease {
        Lease {
            grant,
            ttl_s,
            ..Lease::default()
        }
    }

    fn expiry(leases: &[(u64, Lease)]) -> (ExpiryQueue, Instant) {
        let begun = Instant::now();
        (ExpiryQueue::new(5, leases.to_vec(), begun), begun)
    }

    #[test]
    fn lease_expires_after_its_ttl_and_not_before() {
        let (mut expiry, begun) = expiry(&[(7, lease(3, 1))]);
        assert_eq!(expiry.next_due(begun + S), None);
        assert_eq!(expiry.next_due(begun + S + 99 * MS), None);
        let end = Due::End { grant: 3 };
        assert_eq!(expiry.next_due(begun + S + 100 * MS), Some((7, end)));
        assert_eq!(
            expiry.next_due(begun + 10 * S),
            None,
            "the expiry is already in flight"
        );
        assert_eq!(expiry.keep_alive(7, begun + 2 * S), KeepAliveResult::Busy);
        // The expiry failed, so the lease is due again.
        expiry.release(7, 3);
        let again = expiry.next_due(begun + 10 * S);
        assert_eq!(again, Some((7, Due::End { grant: 3 })));
        expiry.apply_changes(vec![(7, None)], begun);
        assert_eq!(expiry.keep_alive(7, begun), KeepAliveResult::Gone);
        assert_eq!(expiry.len(), 0);
    }

    #[test]
    fn keepalive_counts_from_its_arrival() {
        let (mut expiry, begun) = expiry(&[(7, lease(3, 1))]);
        let prolonged = KeepAliveResult::Renewed { ttl: S };
        assert_eq!(expiry.keep_alive(7, begun + 900 * MS), prolonged);
        // An earlier keepalive that is processed late does not shorten the lease.
        assert_eq!(expiry.keep_alive(7, begun + 100 * MS), prolonged);
        assert_eq!(expiry.next_due(begun + 1900 * MS), None);
        assert_eq!(expiry.rest(7, begun + 1000 * MS), Some(900 * MS));
        let due = expiry.next_due(begun + 2000 * MS);
        assert_eq!(due, Some((7, Due::End { grant: 3 })));
    }

    #[test]
    fn checkpointed_ttl_stays_below_twice_the_remaining_ttl() {
        let (mut expiry, begun) = expiry(&[(7, lease(3, 8))]);
        let checkpoint = |rest| Some((7, Due::Checkpoint { grant: 3, rest }));
        assert_eq!(expiry.next_due(begun + 4 * S), checkpoint(4 * S));
        assert_eq!(expiry.keep_alive(7, begun), KeepAliveResult::Busy);
        expiry.checkpointed(7, 3, Some(4 * S));
        assert_eq!(expiry.next_due(begun + 6 * S), checkpoint(2 * S));
        expiry.checkpointed(7, 3, Some(2 * S));
        // The renewal is logged, because a new leader would use the checkpoint.
        assert_eq!(
            expiry.keep_alive(7, begun + 7 * S),
            KeepAliveResult::Renew { grant: 3 }
        );
        assert!(expiry.renewed(7, 3, begun + 7 * S, true));
        assert_eq!(expiry.next_due(begun + 10 * S), None);
        assert_eq!(expiry.next_due(begun + 11 * S), checkpoint(4 * S));
        expiry.checkpointed(7, 3, None);
        // The checkpoint may have been applied.
        assert_eq!(
            expiry.keep_alive(7, begun + 12 * S),
            KeepAliveResult::Renew { grant: 3 }
        );
        assert!(!expiry.renewed(7, 3, begun + 12 * S, false));
        assert_eq!(expiry.rest(7, begun + 12 * S), Some(8 * S));
    }

    #[test]
    fn a_keepalive_behind_a_slow_checkpoint_prevents_the_expiry() {
        let (mut expiry, begun) = expiry(&[(7, lease(3, 10))]);
        assert!(expiry.next_due(begun + 5 * S).is_some());
        assert_eq!(expiry.keep_alive(7, begun + 6 * S), KeepAliveResult::Busy);
        expiry.checkpointed(7, 3, Some(5 * S));
        assert_eq!(expiry.next_due(begun + 11 * S), None);
    }

    #[test]
    fn new_leader_uses_the_checkpointed_ttl() {
        let half = Lease {
            rest_ms: 1500,
            ..lease(3, 8)
        };
        let ending = Lease {
            ends: true,
            ..lease(4, 8)
        };
        let (mut expiry, begun) = expiry(&[(7, half), (8, ending), (9, lease(5, 8))]);
        assert_eq!(expiry.rest(7, begun), Some(1500 * MS));
        assert_eq!(expiry.rest(9, begun), Some(8 * S));
        assert_eq!(expiry.keep_alive(8, begun), KeepAliveResult::Gone);
        assert_eq!(
            expiry.keep_alive(7, begun),
            KeepAliveResult::Renew { grant: 3 }
        );
        let ended = expiry.next_due(begun + 200 * MS);
        assert_eq!(ended, Some((8, Due::End { grant: 4 })));
    }

    /// A revocation may be interrupted between its steps. The keys must not stay until the TTL expires.
    #[test]
    fn a_revoked_lease_ends_even_if_its_ttl_remains() {
        let day = lease(3, 86_400);
        let ending = Lease {
            ends: true,
            ..day.clone()
        };
        for claimed_for_long in [true, false] {
            let (mut expiry, begun) = expiry(&[(7, day.clone())]);
            assert_eq!(expiry.claim(7), Some(Some(3)));
            if !claimed_for_long {
                expiry.release(7, 3);
            }
            expiry.apply_changes(vec![(7, Some(ending.clone()))], begun + S);
            assert_eq!(expiry.keep_alive(7, begun + S), KeepAliveResult::Gone);
            if claimed_for_long {
                assert_eq!(expiry.next_due(begun + 2 * S), None);
                expiry.release(7, 3);
            }
            let due = expiry.next_due(begun + 2 * S);
            assert_eq!(due, Some((7, Due::End { grant: 3 })));
        }
    }

    #[test]
    fn regranted_id_is_a_different_lease() {
        let (mut expiry, begun) = expiry(&[(7, lease(3, 1))]);
        assert_eq!(expiry.claim(7), Some(Some(3)));
        assert_eq!(expiry.claim(7), Some(None));
        expiry.apply_changes(vec![(7, Some(lease(9, 1)))], begun + S);
        // These calls refer to the previous grant.
        expiry.release(7, 3);
        expiry.checkpointed(7, 3, Some(MS));
        assert_eq!(expiry.rest(7, begun + S), Some(S));
        assert_eq!(expiry.next_due(begun + 1500 * MS), None);
        let due = expiry.next_due(begun + 2200 * MS);
        assert_eq!(due, Some((7, Due::End { grant: 9 })));
        assert_eq!(expiry.next_due(begun + 20 * S), None);
        assert_eq!(expiry.claim(8), None);
    }

    #[test]
    fn timers_of_removed_leases_are_purged() {
        let (mut expiry, begun) = expiry(&[(7, lease(3, 86_400))]);
        for grant in 0..10_000 {
            expiry.apply_changes(vec![(8, Some(lease(grant, 86_400)))], begun);
            expiry.apply_changes(vec![(8, None)], begun);
        }
        assert!(expiry.due.len() <= DUE_SPARE + 3, "{}", expiry.due.len());
        let due = expiry.next_due(begun + 100_000 * S);
        assert_eq!(due, Some((7, Due::End { grant: 3 })));
    }

    #[test]
    fn each_lease_has_one_timer() {
        let (mut expiry, begun) = expiry(&[(7, lease(3, 4))]);
        for second in 0..100 {
            let now = begun + second * S;
            assert_eq!(
                expiry.keep_alive(7, now),
                KeepAliveResult::Renewed { ttl: 4 * S }
            );
            assert_eq!(expiry.next_due(now), None);
            assert_eq!(expiry.due.len(), 1);
        }
    }

    #[test]
    fn a_freeze_pauses_only_the_timers_of_its_leases() {
        let (mut expiry, begun) = expiry(&[(7, lease(3, 1)), (8, lease(4, 1))]);
        expiry.set_frozen(|id| id == 7, begun + 400 * MS);
        expiry.set_frozen(|id| id == 7, begun + 2 * S);
        let thaw = begun + 5 * S;
        assert_eq!(expiry.next_due(thaw), Some((8, Due::End { grant: 4 })));
        assert_eq!(expiry.next_due(thaw), None);
        expiry.set_frozen(|_| false, thaw);
        assert_eq!(expiry.next_due(thaw + 699 * MS), None);
        let due = expiry.next_due(thaw + 700 * MS);
        assert_eq!(due, Some((7, Due::End { grant: 3 })));
    }

    /// Lets a stall last from `from` to `to`, and returns the remaining TTL of lease 1 afterwards.
    fn rest_after_stall(expiry: &mut ExpiryQueue, from: Instant, to: Instant) -> Option<Duration> {
        expiry.set_stalled(true, from);
        assert_eq!((expiry.next_due(to), expiry.next_at()), (None, None));
        expiry.set_stalled(false, to);
        expiry.rest(1, to)
    }

    #[test]
    fn a_stall_extends_a_lease_once_between_keepalives() {
        let start = Instant::now();
        let at = |seconds| start + S * seconds;
        let mut expiry = ExpiryQueue::new(1, vec![(1, lease(5, 10))], start);
        assert_eq!(rest_after_stall(&mut expiry, at(2), at(30)), Some(10 * S));
        assert_eq!(expiry.next_due(at(31)), None);
        expiry.keep_alive(1, at(31));
        assert_eq!(rest_after_stall(&mut expiry, at(32), at(60)), Some(10 * S));
        assert_eq!(
            rest_after_stall(&mut expiry, at(61), at(90)),
            Some(Duration::ZERO)
        );
        assert_eq!(expiry.next_due(at(90)), Some((1, Due::End { grant: 5 })));
    }

    #[test]
    fn a_pause_of_the_process_counts_as_a_stall() {
        let (mut expiry, begun) = expiry(&[(1, lease(5, 1))]);
        for (from, to, rest) in [(0, 2, 0), (0, 9, 1), (9, 20, 0)] {
            assert_eq!(expiry.next_due(begun + S * from), None);
            expiry.set_stalled(false, begun + S * to);
            assert_eq!(expiry.rest(1, begun + S * to), Some(S * rest));
        }
    }

    #[test]
    fn a_long_lease_is_extended_by_the_stall_or_a_minute() {
        let start = Instant::now();
        let at = |seconds| start + S * seconds;
        for (from, to, rest) in [(100, 102, 3498), (3590, 3592, 60), (3000, 3900, 900)] {
            let mut expiry = ExpiryQueue::new(1, vec![(1, lease(5, 3600))], start);
            assert_eq!(
                rest_after_stall(&mut expiry, at(from), at(to)),
                Some(S * rest)
            );
        }
    }
}
