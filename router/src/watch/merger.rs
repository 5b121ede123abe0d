//! Merges a watch across groups: a revision's events are delivered once all groups have reached that revision.
//!
//! Events that wait for a lagging group keep holding the credits of their group watch. A group watch that runs out of
//! credits is therefore paused, and later catches up from history. The slowest group watch has no waiting events, so it
//! always makes progress.
//!
//! A synced group watch sends nothing while it has no events. The shared frontier stands in for its position, so that an
//! event costs a merger no work for each group. The frontier arrives through the same queue as the events that it covers.
//!
//! A held group would stop the frontier, so its input reads ahead instead. The merger asks only the held inputs for their
//! positions, and shares the frontier of the other groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caucus_planted as planted;
use tokio::sync::mpsc;

use crate::fan_out::Command;
use crate::fan_out::event::{End, Event, GroupWatchEnd, WatchUpdate};
use crate::fan_out::frontier::{ProgressDemand, SharedFrontiers};
use crate::fan_out::group_watches::GroupWatchId;
use crate::fan_out::sender::{Credit, MergeSignal, Offered, WatchMessage, WatchSender};

/// The maximum number of pending progress requests. Beyond it, a new request merges with the highest one.
const WANTED_MAX: usize = 16;

/// The merger's input from one group.
struct MergeInput {
    follower: mpsc::UnboundedSender<Command>,
    group_watch: GroupWatchId,
    /// The revision up to which this group has delivered all events.
    position: u64,
    is_synced: bool,
}

/// Merges the group watches of one watch in revision order.
pub(super) struct Merger {
    /// The inputs by group.
    parts: BTreeMap<u32, MergeInput>,
    /// The position of each input with its group, so that no message requires a scan of all inputs.
    positions: BTreeSet<(u64, u32)>,
    sender: WatchSender,
    pending: MergeBuffer,
    /// The revision up to which all events have been delivered.
    delivered: u64,
    /// The revisions for which a progress notification is requested, even if they are already reached.
    wanted: BTreeSet<u64>,
    /// The lowest position of an input whose keys have moved. The other groups reach it before the watch resumes,
    /// because the last delivery of an idle watch may be compacted.
    moved_at: Option<u64>,
    /// The entries of `positions` to which the frontier does not apply, because they are unsynced or held.
    uncovered: BTreeSet<(u64, u32)>,
    /// The revision that all other inputs have reached.
    frontier: u64,
    frontiers: SharedFrontiers,
    /// The pacing interval of the frontier's rounds.
    interval: Duration,
    /// The frontier of the groups that are not held. The first demand of a generation selects it.
    rounds: Option<mpsc::UnboundedSender<ProgressDemand>>,
    /// The number of changes to the set of held groups, which identifies the signals of the current frontier.
    generation: u64,
    own_queue: WatchSender,
    /// The lowest revision for which the frontier is awaited, and the highest one that has been demanded.
    awaited: Option<u64>,
    demanded: u64,
    /// Whether an input is running out of credits.
    is_urgent: bool,
    /// The held groups, each with the position of its follower.
    held: BTreeMap<u32, u64>,
    /// The last revision that the held inputs were asked to reach.
    requested: u64,
    /// Whether read-ahead also satisfies progress requests.
    pub(super) reports_read_ahead: bool,
}

/// Buffered events by revision, and the credits that they hold, keyed by the last revision of each message.
#[derive(Debug, Default)]
struct MergeBuffer {
    events: BTreeMap<u64, Vec<Arc<Event>>>,
    shares: BTreeMap<u64, Vec<Credit>>,
}

impl Merger {
    /// Creates a merger without inputs, which delivers the events above revision `after`.
    pub(super) fn new(
        sender: WatchSender,
        after: u64,
        (frontiers, interval): (SharedFrontiers, Duration),
        own_queue: WatchSender,
    ) -> Merger {
        Merger {
            parts: BTreeMap::new(),
            positions: BTreeSet::new(),
            sender,
            pending: MergeBuffer::default(),
            delivered: after,
            wanted: BTreeSet::new(),
            moved_at: None,
            uncovered: BTreeSet::new(),
            frontier: 0,
            frontiers,
            interval,
            rounds: None,
            generation: 0,
            own_queue,
            awaited: None,
            demanded: 0,
            is_urgent: false,
            held: BTreeMap::new(),
            requested: 0,
            reports_read_ahead: false,
        }
    }

    /// Adds the watch of a group as an input.
    pub(super) fn add(
        &mut self,
        group: u32,
        follower: mpsc::UnboundedSender<Command>,
        group_watch: GroupWatchId,
    ) {
        let input = MergeInput {
            follower,
            group_watch,
            position: self.delivered,
            is_synced: false,
        };
        self.parts.insert(group, input);
        self.positions.insert((self.delivered, group));
        self.uncovered.insert((self.delivered, group));
    }

    /// Runs until the watch ends. `wants` receives the revisions of progress requests.
    pub(super) async fn run(
        mut self,
        mut messages: mpsc::UnboundedReceiver<WatchMessage>,
        mut wants: mpsc::UnboundedReceiver<u64>,
    ) {
        loop {
            let message = tokio::select! {
                message = messages.recv() => message,
                wanted = wants.recv() => match wanted {
                    Some(wanted) => {
                        let is_full = self.wanted.len() >= WANTED_MAX;
                        let replaced = is_full.then(|| self.wanted.pop_last()).flatten();
                        self.wanted.insert(wanted.max(replaced.unwrap_or(0)));
                        None
                    }
                    // The watch was closed.
                    None => return,
                },
            };
            if let Err(ending) = message.map_or(Ok(()), |message| self.take(message)) {
                return self.sender.end(ending);
            }
            if let Err(ending) = self.deliver_ready().await {
                return self.sender.end(ending);
            }
            if self.moved_at.is_some_and(|at| at <= self.delivered) {
                return self.sender.end(GroupWatchEnd::moved(self.delivered + 1));
            }
            self.request_progress();
            self.request_positions();
        }
    }

    fn take(&mut self, message: WatchMessage) -> Result<(), GroupWatchEnd> {
        let (events, through, signal) = match message.update {
            WatchUpdate::Events { events, through } => (events, through, message.signal),
            WatchUpdate::Ended(End::Lagging { resume }) if message.has_moved => {
                let resume = planted::unless(planted::IDLE_WATCH_REWOUND, resume, self.delivered);
                let through = resume.saturating_sub(1);
                self.note_move(message.group, through);
                (Vec::new(), through, Some(MergeSignal::Unsynced))
            }
            // This group may be ahead of the merged stream, so the watch resumes from the merged position.
            WatchUpdate::Ended(End::Lagging { .. }) => return Err(self.lagging()),
            WatchUpdate::Ended(end) => return Err(end.into()),
        };
        let group = message.group;
        match signal {
            Some(MergeSignal::Frontier) if message.from == self.generation => {
                self.frontier = through;
                self.awaited.take_if(|awaited| *awaited <= through);
            }
            // The frontier of an earlier generation covers other groups.
            Some(MergeSignal::Frontier) => {}
            Some(MergeSignal::Held) => self.note_hold(group, through, true),
            Some(MergeSignal::Released) => self.note_hold(group, through, false),
            Some(MergeSignal::Synced) => self.advance(group, through, Some(true)),
            Some(MergeSignal::Unsynced) => self.advance(group, through, Some(false)),
            None => {
                self.is_urgent |=
                    !events.is_empty() && message.credit.as_ref().is_some_and(Credit::is_scarce);
                self.pending.add(events, message.credit);
                self.advance(group, through, None);
            }
        }
        Ok(())
    }

    /// Raises the position of an input to `through`, and to the frontier if that has covered the input so far.
    fn advance(&mut self, group: u32, through: u64, is_synced: Option<bool>) {
        let new = (through.max(self.position(group)), group);
        let Some(part) = self.parts.get_mut(&group) else {
            return;
        };
        let old = (std::mem::replace(&mut part.position, new.0), group);
        part.is_synced = is_synced.unwrap_or(part.is_synced);
        self.positions.remove(&old);
        self.positions.insert(new);
        self.uncovered.remove(&old);
        if !part.is_synced || self.held.contains_key(&group) {
            self.uncovered.insert(new);
        }
    }

    /// Records the hold or the release of a group whose follower is at `position`.
    fn note_hold(&mut self, group: u32, position: u64, is_held: bool) {
        if self.held.contains_key(&group) != is_held {
            self.leave_frontier();
        }
        match is_held {
            true => self.held.insert(group, position),
            false => self.held.remove(&group),
        };
        let is_synced = self.parts.get(&group).is_some_and(|part| part.is_synced);
        self.advance(group, if is_synced { position } else { 0 }, None);
    }

    /// Stores the frontier in the positions of the inputs that it covers, and starts a new generation.
    fn leave_frontier(&mut self) {
        let behind = self.positions.range(..(self.frontier, 0));
        let behind: Vec<u32> = behind.map(|(_, group)| *group).collect();
        for group in behind {
            self.advance(group, 0, None);
        }
        self.generation += 1;
        (self.rounds, self.awaited) = (None, None);
        (self.frontier, self.demanded, self.requested) = (0, 0, 0);
    }

    /// Returns the revision up to which a group has delivered all events.
    fn position(&self, group: u32) -> u64 {
        let own = self.parts.get(&group).map_or(0, |part| part.position);
        match self.uncovered.contains(&(own, group)) {
            true => own,
            false => own.max(self.frontier),
        }
    }

    /// Asks the other groups to reach the position of a move. The frontier cannot, because the source's follower may stop.
    fn note_move(&mut self, source: u32, at: u64) {
        if self.moved_at.is_none() {
            let others = self.parts.iter().filter(|(group, _)| **group != source);
            for (_, part) in others.filter(|(_, part)| part.position < at) {
                // A closed channel means that the router is shutting down.
                let _ = part.follower.send(Command::Reach(part.group_watch, at));
            }
        }
        self.moved_at = Some(self.moved_at.map_or(at, |earlier| earlier.min(at)));
    }

    fn lagging(&self) -> GroupWatchEnd {
        let resume = self.delivered + 1;
        End::Lagging { resume }.into()
    }

    /// Delivers the events up to the revision that all groups have reached.
    async fn deliver_ready(&mut self) -> Result<(), GroupWatchEnd> {
        let through = match planted::is(planted::GROUPS_NOT_MERGED) {
            true => self.positions.last(),
            false => self.positions.first(),
        };
        let uncovered = self
            .uncovered
            .first()
            .map_or(u64::MAX, |(position, _)| *position);
        let through = through.map_or(0, |(position, _)| *position);
        let through = through.max(self.frontier.min(uncovered));
        caucus_sync::invariant!(
            self.parts.is_empty() || through >= self.delivered,
            "the position of a merged watch must never decrease (shard/protocols/watches.md)"
        );
        caucus_sync::invariant!(
            self.positions.len() == self.parts.len(),
            "a merged watch must wait for each of its groups (shard/protocols/watches.md)"
        );
        let events = self.pending.up_to(through);
        caucus_sync::invariant!(
            events.is_sorted_by_key(|event| event.revision),
            "a watch must deliver events in revision order (shard/protocols/watches.md)"
        );
        planted::check_invariant!(
            planted::any()
                || events.last().is_none_or(|last| self
                    .parts
                    .keys()
                    .all(|group| self.position(*group) >= last.revision)),
            "an event must wait until all groups have reached it (shard/protocols/watches.md)"
        );
        let progress = match self.reports_read_ahead {
            true => through,
            false => self.held.values().copied().fold(through, u64::min),
        };
        let later = self.wanted.split_off(&progress.saturating_add(1));
        let reached = std::mem::replace(&mut self.wanted, later);
        if events.is_empty() && reached.is_empty() {
            self.delivered = self.delivered.max(through);
            return Ok(());
        }
        match self
            .sender
            .send(WatchUpdate::Events { events, through })
            .await
        {
            Offered::Taken => {
                self.delivered = through;
                Ok(())
            }
            Offered::Full | Offered::Gone => Err(self.lagging()),
        }
    }

    /// Asks the held inputs to reach the buffered events and the progress requests, one revision at a time.
    fn request_positions(&mut self) {
        if self.held.is_empty() || self.delivered < self.requested {
            return;
        }
        let event = self.pending.events.keys().next_back();
        let target = event.max(self.wanted.last()).copied().unwrap_or(0);
        if target <= self.requested {
            return;
        }
        self.requested = target;
        // An input that has read ahead is also asked, because only its follower's progress releases the hold.
        let behind = self.held.iter().filter(|(_, at)| **at < target);
        for part in behind.filter_map(|(group, _)| self.parts.get(group)) {
            // A closed channel means that the router is shutting down.
            let _ = part.follower.send(Command::Reach(part.group_watch, target));
        }
    }

    /// Demands the progress that the buffered events and the progress requests need.
    fn request_progress(&mut self) {
        let (above, is_urgent) = (self.frontier + 1, std::mem::take(&mut self.is_urgent));
        let mut events = self.pending.events.range(above..).map(|(at, _)| at);
        let mut wanted = self.wanted.range(above..);
        let ends = [
            events.next(),
            events.next_back(),
            wanted.next(),
            wanted.next_back(),
        ];
        let ends = ends.into_iter().flatten().copied();
        let Some((first, target)) = ends.clone().min().zip(ends.max()) else {
            return;
        };
        let waiter = self.awaited.is_none_or(|awaited| first < awaited).then(|| {
            self.awaited = Some(first);
            (first, self.own_queue.clone().of(self.generation))
        });
        if waiter.is_some() || is_urgent || target > self.demanded {
            self.demanded = target;
            let rounds = self.rounds.get_or_insert_with(|| {
                let parts = self.parts.iter();
                let free = parts.filter(|(group, _)| !self.held.contains_key(*group));
                let followers = free.map(|(group, part)| (*group, part.follower.clone()));
                self.frontiers.of(followers.collect(), self.interval)
            });
            // A closed channel means that the router is shutting down.
            let _ = rounds.send(ProgressDemand {
                target,
                is_urgent,
                waiter,
            });
        }
    }
}

impl Drop for Merger {
    fn drop(&mut self) {
        for part in self.parts.values() {
            let _ = part.follower.send(Command::Remove(part.group_watch));
        }
    }
}

impl MergeBuffer {
    fn add(&mut self, events: Vec<Arc<Event>>, share: Option<Credit>) {
        // Events arrive in revision order. A message without events releases its credit immediately.
        if let (Some(last), Some(share)) = (events.last(), share) {
            self.shares.entry(last.revision).or_default().push(share);
        }
        for event in events {
            self.events.entry(event.revision).or_default().push(event);
        }
    }

    fn up_to(&mut self, through: u64) -> Vec<Arc<Event>> {
        let later = self.events.split_off(&through.saturating_add(1));
        let ready = std::mem::replace(&mut self.events, later);
        self.shares = self.shares.split_off(&through.saturating_add(1));
        let mut ready: Vec<Arc<Event>> = ready.into_values().flatten().collect();
        // The groups' parts of a revision arrive in any order.
        ready.sort_by(|one, other| one.place().cmp(&other.place()));
        ready
    }
}

#[cfg(test)]
mod tests;
