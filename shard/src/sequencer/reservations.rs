//! The keys that waiting writes have reserved (shard/protocols/transactions.md).
//!
//! Without a reservation, overlapping transactions could keep a key locked forever. A Prepare that conflicts with a
//! reservation inherits the waiter's obstacle. Every wait therefore still has a lock holder or a log entry as its target,
//! and the usual deadlock prevention applies.

use std::collections::BTreeMap;

use caucus_state::Holder;
use tokio::time::{Duration, Instant};

use super::batch_order::ClaimedKeys;
use crate::write::job::WriteJob;

/// The reason why a write cannot enter the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LockObstacle {
    /// A prepared transaction holds a conflicting lock.
    Holder(Holder),
    /// An entry that has no result yet will take a conflicting lock.
    Entry,
}

/// The reservations of one group.
#[derive(Default)]
pub(super) struct KeyReservations {
    keys: BTreeMap<LockObstacle, ClaimedKeys>,
    timeout: Duration,
    /// The time from which a holder counts as stalled, by attempt. Its waiters then reserve nothing, so that a failed
    /// coordinator does not block keys that it has not locked.
    stalled_from: BTreeMap<u64, Instant>,
    expiry: Option<Instant>,
}

impl KeyReservations {
    pub(super) fn new(timeout: Duration) -> KeyReservations {
        KeyReservations {
            timeout,
            ..KeyReservations::default()
        }
    }

    pub(super) fn add(&mut self, waiter: &WriteJob, obstacle: LockObstacle, now: Instant) {
        if let LockObstacle::Holder(holder) = obstacle {
            let expiry = *self
                .stalled_from
                .entry(holder.attempt)
                .or_insert(now + self.timeout);
            if expiry <= now {
                return;
            }
            self.expiry = Some(expiry.min(self.expiry.unwrap_or(expiry)));
        }
        if !caucus_planted::is(caucus_planted::PREPARE_PASSES_WAITERS) {
            self.keys.entry(obstacle).or_default().add(waiter);
        }
    }

    /// Returns the obstacle of a waiter with which a write conflicts.
    pub(super) fn obstacle(&self, job: &WriteJob) -> Option<LockObstacle> {
        let conflicting = self.keys.iter().find(|(_, keys)| keys.blocks(job))?;
        caucus_planted::Mark::Reservation.reach();
        Some(*conflicting.0)
    }

    /// Returns the time at which the reservations must be rebuilt, because one of them expires.
    pub(super) fn expiry(&self) -> Option<Instant> {
        self.expiry
    }

    /// Removes all reservations, and the timers of the attempts that have ended.
    pub(super) fn clear(&mut self, is_prepared: impl Fn(u64) -> bool) {
        self.keys.clear();
        self.expiry = None;
        self.stalled_from.retain(|attempt, _| is_prepared(*attempt));
    }
}
