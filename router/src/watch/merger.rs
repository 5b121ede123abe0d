//! Merges a watch across groups: a revision's events are delivered once all groups have reached that revision.
//!
//! Events that wait for a lagging group keep holding the credits of their group watch. A group watch that runs out of
//! credits is therefore paused, and later catches up from history. The slowest group watch has no waiting events, so it
//! always makes progress.
//!
//! Lagging groups are asked for progress notifications in *rounds*. One round runs at a time, and the next one starts
//! after the watch's pacing interval, or as soon as a group watch is running out of credits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caucus_planted as planted;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::fan_out::Command;
use crate::fan_out::event::{End, Event, GroupWatchEnd, WatchUpdate};
use crate::fan_out::group_watches::GroupWatchId;
use crate::fan_out::sender::{Credit, Offered, WatchMessage, WatchSender};

/// The maximum number of pending progress requests. Beyond it, a new request merges with the highest one.
const WANTED_MAX: usize = 16;

/// The merger's input from one group.
struct MergeInput {
    follower: mpsc::UnboundedSender<Command>,
    group_watch: GroupWatchId,
    /// The revision up to which this group has delivered all events.
    position: u64,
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
    /// The revision that the last round has requested.
    requested: u64,
    /// The minimum time between the starts of two rounds.
    interval: Duration,
    next_round_at: Instant,
}

/// Buffered events by revision, and the credits that they hold, keyed by the last revision of each message.
#[derive(Debug, Default)]
struct MergeBuffer {
    events: BTreeMap<u64, Vec<Arc<Event>>>,
    shares: BTreeMap<u64, Vec<Credit>>,
}

impl Merger {
    /// Creates a merger without inputs, which delivers the events above revision `after`.
    pub(super) fn new(sender: WatchSender, after: u64, interval: Duration) -> Merger {
        Merger {
            parts: BTreeMap::new(),
            positions: BTreeSet::new(),
            sender,
            pending: MergeBuffer::default(),
            delivered: after,
            wanted: BTreeSet::new(),
            moved_at: None,
            requested: 0,
            interval,
            next_round_at: Instant::now(),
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
        };
        self.parts.insert(group, input);
        self.positions.insert((self.delivered, group));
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
                () = sleep_until(self.next_round_at), if self.next_round().is_some() => None,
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
        }
    }

    fn take(&mut self, message: WatchMessage) -> Result<(), GroupWatchEnd> {
        let (events, through) = match message.update {
            WatchUpdate::Events { events, through } => (events, through),
            WatchUpdate::Ended(End::Lagging { resume }) if message.has_moved => {
                let resume = planted::unless(planted::IDLE_WATCH_REWOUND, resume, self.delivered);
                let through = resume.saturating_sub(1);
                self.moved_at = Some(self.moved_at.map_or(through, |at| at.min(through)));
                self.next_round_at = Instant::now();
                (Vec::new(), through)
            }
            // This group may be ahead of the merged stream, so the watch resumes from the merged position.
            WatchUpdate::Ended(End::Lagging { .. }) => return Err(self.lagging()),
            WatchUpdate::Ended(end) => return Err(end.into()),
        };
        if !events.is_empty() && message.credit.as_ref().is_some_and(Credit::is_scarce) {
            self.next_round_at = Instant::now();
        }
        self.pending.add(events, message.credit);
        let part = self.parts.get_mut(&message.group);
        if let Some(part) = part.filter(|part| part.position < through) {
            self.positions.remove(&(part.position, message.group));
            self.positions.insert((through, message.group));
            part.position = through;
        }
        Ok(())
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
        let through = through.map_or(0, |(position, _)| *position);
        caucus_sync::invariant!(
            self.parts.is_empty() || through >= self.delivered,
            "the position of a merged watch must never decrease (protocols.md §7)"
        );
        caucus_sync::invariant!(
            self.positions.len() == self.parts.len(),
            "a merged watch must wait for each of its groups (protocols.md §7)"
        );
        let events = self.pending.up_to(through);
        caucus_sync::invariant!(
            events.is_sorted_by_key(|event| event.revision),
            "a watch must deliver events in revision order (protocols.md §7)"
        );
        planted::check_invariant!(
            planted::any()
                || events.last().is_none_or(|last| self
                    .parts
                    .values()
                    .all(|part| part.position >= last.revision)),
            "an event must wait until all groups have reached it (protocols.md §7)"
        );
        let later = self.wanted.split_off(&through.saturating_add(1));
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

    /// Returns the revision of the next round, if the last round is complete and a group still lags.
    fn next_round(&self) -> Option<u64> {
        let (slowest, _) = *self.positions.first()?;
        let newest = self.pending.events.keys().next_back();
        let wanted = self.moved_at.or(newest.max(self.wanted.last()).copied())?;
        (self.requested <= slowest && slowest < wanted).then_some(wanted)
    }

    /// Starts the next round if it is due.
    fn request_progress(&mut self) {
        let Some(wanted) = self.next_round() else {
            return;
        };
        let now = Instant::now();
        if now < self.next_round_at {
            return;
        }
        (self.requested, self.next_round_at) = (wanted, now + self.interval);
        for part in self.parts.values().filter(|part| part.position < wanted) {
            // A closed channel means that the router is shutting down.
            let _ = part.follower.send(Command::Reach(part.group_watch, wanted));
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
mod tests {
    use bytes::Bytes;
    use tokio::time::sleep;

    use super::*;

    const INTERVAL: Duration = Duration::from_millis(50);
    const MOMENT: Duration = Duration::from_millis(1);

    /// A running merger of the groups 1 and 2. The group watch ids are the group numbers.
    struct MergerRig {
        inputs: [WatchSender; 2],
        commands: mpsc::UnboundedReceiver<Command>,
        merged: mpsc::UnboundedReceiver<WatchMessage>,
        _wants: mpsc::UnboundedSender<u64>,
    }

    impl MergerRig {
        fn start() -> MergerRig {
            let ((outlet, merged), (inlet, messages)) =
                (mpsc::unbounded_channel(), mpsc::unbounded_channel());
            let (follower, commands) = mpsc::unbounded_channel();
            let (wants, wanted) = mpsc::unbounded_channel();
            let mut merger = Merger::new(WatchSender::new((1, 1), 0, outlet), 0, INTERVAL);
            let inputs = [1, 2].map(|group| {
                merger.add(group, follower.clone(), group.into());
                WatchSender::new((1, 1), group, inlet.clone())
            });
            tokio::spawn(merger.run(messages, wanted));
            MergerRig {
                inputs,
                commands,
                merged,
                _wants: wants,
            }
        }

        /// Group 1 sends an event, and group 2 a progress notification.
        fn send(&self, group: usize, revision: u64) {
            let event = Arc::new(Event {
                revision,
                key: Bytes::new(),
                record: None,
                previous: None,
                event_order: 0,
            });
            let update = WatchUpdate::Events {
                events: Vec::from_iter((group == 1).then_some(event)),
                through: revision,
            };
            assert_eq!(self.inputs[group - 1].offer(update), Offered::Taken);
        }

        /// Waits, and returns the progress requests and the revisions of the delivered events.
        async fn after(&mut self, time: Duration) -> (Vec<(u64, u64)>, Vec<u64>) {
            sleep(time).await;
            let (mut requests, mut revisions) = (Vec::new(), Vec::new());
            while let Ok(Command::Reach(group_watch, revision)) = self.commands.try_recv() {
                requests.push((group_watch, revision));
            }
            while let Ok(message) = self.merged.try_recv() {
                if let WatchUpdate::Events { events, .. } = message.update {
                    revisions.extend(events.iter().map(|event| event.revision));
                }
            }
            (requests, revisions)
        }
    }

    #[test]
    fn order_within_a_revision_does_not_depend_on_arrival() {
        let event = |(key, event_order): (&'static str, u32)| {
            Arc::new(Event {
                revision: 7,
                key: key.into(),
                record: None,
                previous: None,
                event_order,
            })
        };
        let parts = [[("d", 0), ("b", 1)], [("c", 0), ("a", 2)]];
        for arrival in [[0, 1], [1, 0]] {
            let mut buffer = MergeBuffer::default();
            for part in arrival {
                buffer.add(parts[part].map(event).into(), None);
            }
            let keys: Vec<Bytes> = buffer.up_to(7).iter().map(|it| it.key.clone()).collect();
            assert_eq!(keys, ["c", "d", "b", "a"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn events_within_an_interval_share_a_round() {
        let mut rig = MergerRig::start();
        rig.send(1, 10);
        assert_eq!(rig.after(MOMENT).await, (vec![(2, 10)], vec![]));
        rig.send(2, 10);
        rig.send(1, 11);
        rig.send(1, 12);
        assert_eq!(rig.after(MOMENT).await, (vec![], vec![10]));
        assert_eq!(rig.after(INTERVAL).await, (vec![(2, 12)], vec![]));
        rig.send(1, 13);
        let during_a_round = rig.after(2 * INTERVAL).await;
        assert_eq!(during_a_round, (vec![], vec![]));
        rig.send(2, 12);
        assert_eq!(rig.after(MOMENT).await, (vec![(2, 13)], vec![11, 12]));
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_watch_resumes_at_the_position_of_the_move() {
        for (other_moves, resume) in [(false, 91), (true, 81)] {
            let mut rig = MergerRig::start();
            rig.inputs[0].end(GroupWatchEnd::moved(91));
            assert_eq!(rig.after(MOMENT).await, (vec![(2, 90)], vec![]));
            match other_moves {
                true => rig.inputs[1].end(GroupWatchEnd::moved(81)),
                false => rig.send(2, 95),
            }
            let message = rig.merged.recv().await.unwrap();
            assert!(message.has_moved);
            let expected = End::Lagging { resume };
            assert!(matches!(message.update, WatchUpdate::Ended(end) if end == expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn round_starts_early_before_the_credits_run_out() {
        let mut rig = MergerRig::start();
        rig.send(1, 10);
        rig.send(2, 10);
        assert_eq!(rig.after(MOMENT).await, (vec![(2, 10)], vec![10]));
        for revision in 11..18 {
            rig.send(1, revision);
            assert_eq!(rig.after(MOMENT).await, (vec![], vec![]));
        }
        rig.send(1, 18);
        assert_eq!(rig.after(MOMENT).await, (vec![(2, 18)], vec![]));
    }
}
