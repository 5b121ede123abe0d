//! The history pins of a node, which delay the removal of compacted history (placement/protocols/history-holds.md).
//!
//! A pin is local and lives in memory. It changes neither a log entry's effect nor the floor. No reader relies on it for
//! correctness: each one checks the replica's compaction marker. A physical compaction breaks pins through each
//! group's log, so the break reaches a node that was down, and survives a restart.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use caucus_api::ReplyBody;
use caucus_api::shard::PinHistory;
use caucus_sync::Mutex;
use tokio::time::Instant;

use crate::caller::Caller;
use crate::metrics::{count_broken_pins, history_pins};

/// The lifetime of a pin that its holder does not renew.
const PIN_TTL: Duration = Duration::from_secs(8);
/// The maximum number of pins. A node ignores further routers until a pin expires.
const PINS_MAX: usize = 4096;

/// The owner of a pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PinHolder {
    /// The reads and watches of the router with this session. The pin covers all groups.
    Router(u64),
    /// The current move out of this group. The pin covers only that group.
    Move(u32),
}

/// The pins of all replicas of a node.
#[derive(Default)]
pub(crate) struct HistoryPins(Mutex<PinTable>);

#[derive(Default)]
struct PinTable {
    /// The revision and the expiry of each pin.
    pins: BTreeMap<PinHolder, (u64, Instant)>,
    /// No pin keeps the history below this revision.
    broken_below: u64,
}

impl HistoryPins {
    /// Serves the request of a router.
    pub(crate) fn serve(&self, request: &PinHistory, caller: Caller) {
        self.pin(PinHolder::Router(request.router), request.revision);
        caller.respond(ReplyBody::Outcome(Default::default()), 0);
    }

    /// Keeps the changes from a revision on, instead of those that the holder has pinned before.
    pub(crate) fn pin(&self, holder: PinHolder, revision: u64) {
        let mut table = self.lock();
        let has_room = table.pins.len() < PINS_MAX || table.pins.contains_key(&holder);
        if has_room || matches!(holder, PinHolder::Move(_)) {
            let expiry = Instant::now() + PIN_TTL;
            table.pins.insert(holder, (revision, expiry));
        }
    }

    pub(crate) fn release(&self, holder: PinHolder) {
        self.lock().pins.remove(&holder);
    }

    /// Allows the removal of the history below a revision. A broken pin still keeps the later history.
    pub(crate) fn break_below(&self, revision: u64) {
        let mut table = self.lock();
        if revision > table.broken_below {
            table.broken_below = revision;
            let broken = table.pins.values().filter(|(at, _)| *at < revision);
            count_broken_pins(broken.count());
        }
    }

    /// Returns the revision below which a replica may remove history, given its compacted revision.
    pub(crate) fn removable(&self, group: u32, compacted: u64) -> u64 {
        let (mut table, now) = (self.lock(), Instant::now());
        table.pins.retain(|_, (_, expiry)| now < *expiry);
        let (mut lowest, mut moves) = (u64::MAX, 0);
        for (holder, (revision, _)) in &table.pins {
            moves += usize::from(matches!(holder, PinHolder::Move(_)));
            if matches!(holder, PinHolder::Router(_)) || *holder == PinHolder::Move(group) {
                lowest = lowest.min(*revision);
            }
        }
        history_pins("move").set(moves as f64);
        history_pins("router").set((table.pins.len() - moves) as f64);
        compacted.min(lowest.max(table.broken_below))
    }

    fn lock(&self) -> MutexGuard<'_, PinTable> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pin_limits_the_removal_until_it_breaks_or_expires() {
        let pins = HistoryPins::default();
        let removable = || [1, 2].map(|group| pins.removable(group, 100));
        pins.pin(PinHolder::Move(1), 10);
        assert_eq!(removable(), [10, 100]);
        pins.pin(PinHolder::Router(7), 30);
        assert_eq!(removable(), [10, 30]);
        pins.break_below(20);
        assert_eq!(removable(), [20, 30]);
        tokio::time::advance(PIN_TTL / 2).await;
        pins.pin(PinHolder::Router(7), 200);
        assert_eq!(removable(), [20, 100]);
        tokio::time::advance(PIN_TTL / 2).await;
        assert_eq!(removable(), [100, 100]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_table_admits_only_renewals_and_moves() {
        let pins = HistoryPins::default();
        (0..PINS_MAX as u64).for_each(|router| pins.pin(PinHolder::Router(router), 50));
        pins.pin(PinHolder::Router(u64::MAX), 1);
        pins.pin(PinHolder::Router(0), 40);
        pins.pin(PinHolder::Move(1), 30);
        assert_eq!([1, 2].map(|group| pins.removable(group, 100)), [30, 40]);
    }
}
