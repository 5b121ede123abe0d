//! Orders a stream's events and progress notifications, so that no watch goes backwards (shard/protocols/watches.md).
//!
//! The response to a progress request covers every watch of the stream. Its revision must therefore be one that all
//! watches have reached, and that none has passed in what the client has received. A request starts a *round* with a
//! target revision. Later events are held back until the other watches have reached the target.
//!
//! A stalled watch must not stall the others, so the hold has limits. Once they are exceeded, events flow again, and a
//! new round with a higher target starts when the stalled watch has caught up.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use caucus_etcd_wire::NO_WATCH;
use caucus_etcd_wire::mvccpb::Event;
use prost::Message as _;
use tokio::time::Instant;

/// The maximum number of pending progress requests. Beyond that, a new request replaces the newest pending one.
const REQUESTS_MAX: usize = 16;
/// The time for which the first round of a request holds an event back. Each further round doubles it.
const HOLD_MIN: Duration = Duration::from_millis(250);
const HOLD_MAX: Duration = Duration::from_secs(4);
/// The maximum size of the events that are held back.
const HELD_BYTES_MAX: usize = 4 << 20;

/// The events of a watch up to a revision. Without events, it is a progress notification.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Update {
    /// The watch, or [`NO_WATCH`] for all watches.
    pub(super) watch: i64,
    pub(super) events: Vec<Event>,
    pub(super) revision: u64,
}

/// The progress of one stream.
#[derive(Default)]
pub(super) struct StreamProgress {
    watches: HashMap<i64, WatchPosition>,
    /// The lowest valid revision of a notification for all watches. It has always been granted.
    floor: u64,
    round: Option<Round>,
    /// The revisions of the requests that wait for their round.
    requests: VecDeque<u64>,
    /// The updates above the round's target, each with the time of its arrival.
    held: VecDeque<(Instant, Update)>,
    held_bytes: usize,
    ready: VecDeque<Update>,
    /// A revision for which the watches have not been asked yet.
    unasked: Option<u64>,
}

struct WatchPosition {
    /// The watch's start revision minus one.
    after: u64,
    /// The revision up to which the watch's events have arrived.
    position: u64,
}

struct Round {
    target: u64,
    /// The number of watches below the target.
    behind: usize,
    hold: Duration,
    is_holding: bool,
}

impl StreamProgress {
    /// Adds a watch for the events above `after`. `granted` is the store's current revision.
    pub(super) fn add(&mut self, watch: i64, after: u64, granted: u64) {
        let position = after;
        self.watches
            .insert(watch, WatchPosition { after, position });
        if after > granted {
            // No valid revision exists until the store reaches the start of the watch.
            self.requests.clear();
            self.round = None;
            return self.release(u64::MAX);
        }
        self.floor = self.floor.max(after);
        if let Some(round) = &mut self.round {
            round.behind += usize::from(after < round.target);
        }
    }

    /// Removes a watch, and discards its held updates.
    pub(super) fn remove(&mut self, watch: i64) {
        let (Some(removed), Some(round)) = (self.watches.remove(&watch), &mut self.round) else {
            return;
        };
        round.behind -= usize::from(removed.position < round.target);
        // Only a watch beyond the target has held updates.
        if removed.position > round.target {
            self.held.retain(|(_, update)| update.watch != watch);
            self.held_bytes = self.held.iter().map(|(_, update)| update.size()).sum();
        }
        self.finish_rounds();
    }

    /// Accepts a progress request at the store's current revision. As in etcd, the request gets no response while a watch
    /// waits for a future revision.
    pub(super) fn request(&mut self, granted: u64) {
        if self.watches.values().any(|watch| watch.after > granted) {
            return;
        }
        self.unasked = self.unasked.max(Some(granted));
        if self.round.is_none() {
            self.start_round(granted, HOLD_MIN);
            return self.finish_rounds();
        }
        self.requests.truncate(REQUESTS_MAX - 2);
        self.requests.push_back(granted);
    }

    /// Returns a granted revision that no sent update exceeds.
    pub(super) fn floor(&self) -> u64 {
        self.floor
    }

    /// Whether the store has reached the start of a watch, given that it has reached `granted`.
    pub(super) fn has_started(&self, watch: i64, granted: u64) -> bool {
        let watch = self.watches.get(&watch);
        watch.is_some_and(|watch| watch.after <= granted.max(self.floor))
    }

    /// Records that a watch has reached the update's revision. An update without events is sent only with `notifies`.
    pub(super) fn advance(&mut self, mut update: Update, notifies: bool, now: Instant) {
        let Some(watch) = self.watches.get_mut(&update.watch) else {
            return;
        };
        update.revision = update.revision.max(watch.position);
        let before = std::mem::replace(&mut watch.position, update.revision);
        if let Some(round) = &mut self.round {
            round.behind -= usize::from(before < round.target && round.target <= update.revision);
        }
        if notifies || !update.events.is_empty() {
            let holding = self.round.as_ref().filter(|round| round.is_holding);
            self.pass(update, now, holding.map_or(u64::MAX, |round| round.target));
        }
        self.finish_rounds();
        if self.held_bytes > HELD_BYTES_MAX {
            self.stop_holding();
        }
    }

    /// Returns the time at which [`stop_holding`](Self::stop_holding) is due.
    pub(super) fn hold_deadline(&self) -> Option<Instant> {
        let ((since, _), round) = (self.held.front()?, self.round.as_ref()?);
        Some(*since + round.hold)
    }

    /// Lets events flow for the rest of the round.
    pub(super) fn stop_holding(&mut self) {
        if let Some(round) = &mut self.round {
            round.is_holding = false;
        }
        self.release(u64::MAX);
    }

    /// Returns the revision that a new or reopened watch must be asked to reach.
    pub(super) fn wanted(&self) -> Option<u64> {
        let target = self.round.as_ref().map(|round| round.target);
        target.max(self.requests.back().copied())
    }

    /// Takes the revision that all watches must be asked to reach.
    pub(super) fn take_unasked(&mut self) -> Option<u64> {
        self.unasked.take()
    }

    /// Takes the next update for the client.
    pub(super) fn pop(&mut self) -> Option<Update> {
        self.ready.pop_front()
    }

    /// Responds to the requests whose target all watches have reached.
    fn finish_rounds(&mut self) {
        while let Some(round) = self.round.take_if(|round| round.behind == 0) {
            if self.floor > round.target {
                self.start_round(self.floor, (2 * round.hold).min(HOLD_MAX));
                self.unasked = self.unasked.max(Some(self.floor));
                continue;
            }
            self.send(Update {
                watch: NO_WATCH,
                events: Vec::new(),
                revision: round.target,
            });
            match self.requests.pop_front() {
                Some(granted) => self.start_round(granted, HOLD_MIN),
                None => self.release(u64::MAX),
            }
        }
    }

    fn start_round(&mut self, target: u64, hold: Duration) {
        let behind = self.watches.values();
        self.round = Some(Round {
            target,
            behind: behind.filter(|watch| watch.position < target).count(),
            hold,
            is_holding: true,
        });
        self.release(target);
    }

    /// Sends the held updates up to a revision.
    fn release(&mut self, through: u64) {
        self.held_bytes = 0;
        for (since, update) in std::mem::take(&mut self.held) {
            self.pass(update, since, through);
        }
    }

    /// Sends the part of an update up to a revision, and holds the rest back.
    fn pass(&mut self, mut update: Update, since: Instant, through: u64) {
        if update.revision <= through {
            return self.send(update);
        }
        let has_events = !update.events.is_empty();
        let is_due =
            |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision as u64) <= Some(through);
        let due = update.events.partition_point(is_due);
        if due > 0 {
            self.send(Update {
                watch: update.watch,
                events: update.events.drain(..due).collect(),
                revision: through,
            });
        }
        if !has_events || !update.events.is_empty() {
            self.held_bytes += update.size();
            self.held.push_back((since, update));
        }
    }

    fn send(&mut self, update: Update) {
        self.floor = self.floor.max(update.revision);
        self.ready.push_back(update);
    }
}

impl Update {
    /// Returns the approximate memory size in bytes.
    fn size(&self) -> usize {
        let events = self.events.iter();
        let events = events.map(|event| size_of::<Event>() + event.encoded_len());
        size_of::<Update>() + events.sum::<usize>()
    }
}

#[cfg(test)]
mod tests;
