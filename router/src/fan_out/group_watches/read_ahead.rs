//! Advances watches beyond the position of a group that undecided transactions hold back (shard/protocols/watches.md).
//!
//! A synced watch takes its events from pages of the held changes, up to the first revision at which a prepared
//! transaction may write one of its keys. Its `spec.after` records that progress, and filters the events when the feed
//! repeats them. A page without events advances a watch silently, unless a progress request waits for it.

use std::collections::HashMap;
use std::sync::Arc;

use caucus_api::shard::{PreparedRange, Span, Undecided};
use caucus_ring::Vnode;

use super::{GroupWatch, GroupWatchId, GroupWatches};
use crate::fan_out::event::{Event, WatchUpdate, read};
use crate::fan_out::sender::{MergeSignal, Offered};

/// A leader's report of a hold, with the decoded events of its page.
pub(crate) struct HeldPage {
    undecided: Undecided,
    events: Vec<Arc<Event>>,
}

impl HeldPage {
    /// Returns `None` if the events are malformed.
    pub(crate) fn decode(mut undecided: Undecided) -> Option<Box<HeldPage>> {
        let events = read(std::mem::take(&mut undecided.events))?;
        Some(Box::new(HeldPage { undecided, events }))
    }

    /// Returns the revision up to which the history of a span is complete.
    fn resolved(&self, span: &Span) -> u64 {
        let prepared = &self.undecided.prepared;
        let first = prepared.partition_point(|it| !it.end.is_empty() && it.end <= span.start);
        let overlaps = |it: &&PreparedRange| match span.range {
            true => span.end.is_empty() || it.start < span.end,
            false => it.start <= span.start,
        };
        let overlapping = prepared[first..].iter().take_while(overlaps);
        overlapping.fold(self.undecided.highest, |lowest, it| lowest.min(it.floor))
    }
}

/// Chooses the pages that a follower requests. Pages of new changes alternate with those of a *sweep*, which is one
/// pass for all watches that are further behind. An old watch therefore does not delay those that are up to date.
#[derive(Default)]
pub(crate) struct ReadAhead {
    /// The highest end of any page.
    head: u64,
    /// The end of the sweep's last page.
    swept: u64,
    sweeps_next: bool,
    /// The follower's position at the last report, until the follower passes it.
    held_at: Option<u64>,
    next: Option<u64>,
}

impl ReadAhead {
    /// Takes the revision after which the next poll should read ahead.
    pub(crate) fn take_request(&mut self) -> Option<u64> {
        self.next.take()
    }

    /// Signals the release of a hold once the follower's `position` has passed it.
    pub(crate) fn release(&mut self, watches: &mut GroupWatches, position: u64) {
        if self.held_at.take_if(|at| *at < position).is_none() {
            return;
        }
        for watch in watches.all.values_mut() {
            if std::mem::take(&mut watch.knows_hold) {
                watch.spec.sender.signal(MergeSignal::Released, position);
            }
        }
    }

    /// Delivers a page, and chooses the next one. `position` is that of the follower.
    pub(crate) fn advance(
        &mut self,
        watches: &mut GroupWatches,
        page: &HeldPage,
        position: u64,
        vnode: &dyn Fn(&[u8]) -> Vnode,
    ) {
        let covered = page.undecided.after..page.undecided.through;
        if !covered.is_empty() {
            self.sweeps_next = covered.start >= self.head;
            if !self.sweeps_next {
                self.swept = covered.end;
            }
            self.head = self.head.max(covered.end);
        }
        let mut events = watches.events_by_watch(page, position, vnode);
        let mut behind = Vec::new();
        let is_new_hold = self.held_at.replace(position) != Some(position);
        for (id, watch) in &mut watches.all {
            if !std::mem::replace(&mut watch.knows_hold, true) || is_new_hold {
                watch.spec.sender.signal(MergeSignal::Held, position);
            }
            let Some(mut at) = watch.position_ahead(position) else {
                continue;
            };
            let resolved = page.resolved(&watch.spec.span);
            let through = resolved.min(covered.end);
            if (covered.start..through).contains(&at) {
                let mut events = events.remove(id).unwrap_or_default();
                events.retain(|event| event.revision <= through);
                if events.is_empty() || watch.offer_ahead(events, through) {
                    (watch.spec.after, at) = (through, through);
                }
            }
            // A page for a slow consumer would be read in vain.
            if at < resolved && watch.spec.sender.is_drained() {
                behind.push(at);
            }
            watch.report_ahead(position);
        }
        let lowest = |from: u64, to: u64| {
            behind
                .iter()
                .filter(|at| (from..to).contains(*at))
                .min()
                .copied()
        };
        let newest = lowest(self.head, u64::MAX);
        let sweep = lowest(self.swept, self.head).or_else(|| lowest(0, self.head));
        self.next = match self.sweeps_next {
            true => sweep.or(newest),
            false => newest.or(sweep),
        };
    }
}

impl GroupWatch {
    /// Returns the position of a watch that may read ahead of the follower's `position`.
    fn position_ahead(&self, position: u64) -> Option<u64> {
        self.synced.then_some(self.spec.after.max(position))
    }

    /// Returns whether the consumer took the update. A full queue does not make the watch unsynced.
    fn offer_ahead(&mut self, events: Vec<Arc<Event>>, through: u64) -> bool {
        let update = WatchUpdate::Events { events, through };
        let is_taken = self.spec.sender.offer(update) == Offered::Taken;
        if is_taken {
            self.reported = through;
        }
        is_taken
    }

    /// Reports a new position if a progress request waits. If the queue is full, the next report of the hold retries.
    fn report_ahead(&mut self, position: u64) {
        let known = self.reported.max(position);
        if self.synced && self.knows_hold && known < self.requested.min(self.spec.after) {
            self.offer_ahead(Vec::new(), self.spec.after);
        }
    }
}

impl GroupWatches {
    /// Records a progress request that read-ahead may satisfy, and reports a position that was reached silently.
    pub(crate) fn request_ahead(&mut self, id: GroupWatchId, revision: u64, position: u64) {
        let Some(watch) = self.all.get_mut(&id) else {
            return;
        };
        if watch.spec.reports_read_ahead || watch.spec.sender.is_merged() {
            watch.requested = watch.requested.max(revision);
            // A request for a revision that was already reported also receives a response.
            watch.reported = watch.reported.min(revision.saturating_sub(1));
            watch.report_ahead(position);
        }
    }

    /// Returns the new events of each watch whose position lies within the page.
    fn events_by_watch(
        &self,
        page: &HeldPage,
        position: u64,
        vnode: &dyn Fn(&[u8]) -> Vnode,
    ) -> HashMap<GroupWatchId, Vec<Arc<Event>>> {
        let mut events: HashMap<GroupWatchId, Vec<Arc<Event>>> = HashMap::new();
        for event in &page.events {
            let vnode = vnode(&event.key);
            self.interests.each(&event.key, |watched| {
                let receives = |watch: &GroupWatch| {
                    let (span, at) = (&watch.spec.span, watch.position_ahead(position));
                    at.is_some_and(|at| (page.undecided.after..event.revision).contains(&at))
                        && (!span.range || watched.receives(&span.vnodes, vnode, &event.key))
                };
                for id in &watched.group_watches {
                    if self.all.get(id).is_some_and(receives) {
                        events.entry(*id).or_default().push(event.clone());
                    }
                }
            });
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use caucus_api::txn::{below, only};
    use tokio::sync::mpsc;

    use super::*;
    use crate::fan_out::group_watches::GroupWatchSpec;
    use crate::fan_out::sender::{WatchMessage, WatchSender};

    const KEY: Bytes = Bytes::from_static(b"k");
    /// The position of the follower.
    const HELD_AT: u64 = 10;

    /// A held group, whose key changes at every tenth revision. A page covers ten revisions.
    #[derive(Default)]
    struct HeldGroup {
        watches: GroupWatches,
        ahead: ReadAhead,
        prepared: Vec<PreparedRange>,
    }

    fn change_at(revision: u64) -> Arc<Event> {
        Arc::new(Event {
            revision,
            key: KEY,
            record: None,
            previous: None,
            event_order: 0,
        })
    }

    fn prepared(start: &'static str, end: &'static str, floor: u64) -> PreparedRange {
        let (start, end) = (start.into(), end.into());
        PreparedRange { start, end, floor }
    }

    fn received(queue: &mut mpsc::UnboundedReceiver<WatchMessage>) -> Vec<u64> {
        let mut revisions = Vec::new();
        while let Ok(WatchUpdate::Events { events, .. }) = queue.try_recv().map(|it| it.update) {
            revisions.extend(events.iter().map(|event| event.revision));
        }
        revisions
    }

    /// Returns the signal and the position of each queued message.
    fn messages(
        queue: &mut mpsc::UnboundedReceiver<WatchMessage>,
    ) -> Vec<(Option<MergeSignal>, u64)> {
        let mut messages = Vec::new();
        while let Ok(message) = queue.try_recv() {
            if let WatchUpdate::Events { through, .. } = message.update {
                messages.push((message.signal, through));
            }
        }
        messages
    }

    impl HeldGroup {
        /// Delivers a page without events.
        fn empty_page(&mut self, after: u64, through: u64) {
            let undecided = Undecided {
                highest: through,
                after,
                through,
                ..Undecided::default()
            };
            let page = HeldPage::decode(undecided).unwrap();
            self.ahead
                .advance(&mut self.watches, &page, HELD_AT, &|_| Vnode(0));
        }

        fn watch(&mut self, after: u64, is_merged: bool) -> mpsc::UnboundedReceiver<WatchMessage> {
            let (messages, queue) = mpsc::unbounded_channel();
            let id = self.watches.len() as u64;
            let sender = WatchSender::new((id, 1), 1, messages);
            let spec = GroupWatchSpec {
                span: only(&KEY),
                rules: 0,
                previous: false,
                after,
                start_bound: None,
                poll_interval: Duration::ZERO,
                reports_read_ahead: false,
                sender: if is_merged {
                    sender.for_merger()
                } else {
                    sender
                },
            };
            self.watches.add(id, spec);
            assert_eq!(self.watches.promote(id, after, HELD_AT), None);
            queue
        }

        /// Responds to polls until none requests a page. Returns the starts of the pages.
        fn serve(&mut self, highest: u64) -> Vec<u64> {
            let mut starts: Vec<u64> = Vec::new();
            loop {
                let (after, through) = starts.last().map_or((0, 0), |at| (*at, at + 10));
                let undecided = Undecided {
                    highest,
                    prepared: self.prepared.clone(),
                    after,
                    through,
                    events: Vec::new(),
                };
                let events = Vec::from_iter((through > 0).then(|| change_at(through)));
                let page = HeldPage { undecided, events };
                self.ahead
                    .advance(&mut self.watches, &page, HELD_AT, &|_| Vnode(0));
                match self.ahead.take_request() {
                    Some(after) => starts.push(after),
                    None => return starts,
                }
                assert!(starts.len() < 100, "{starts:?}");
            }
        }
    }

    #[test]
    fn only_overlapping_writes_hold_a_span_back() {
        let undecided = Undecided {
            highest: 9,
            prepared: vec![
                prepared("b1", "b2", 5),
                prepared("b3", "c", 3),
                prepared("x", "", 4),
            ],
            ..Undecided::default()
        };
        let page = HeldPage::decode(undecided).unwrap();
        let keys = ["b", "b1", "b2", "c", "z"].map(|key| page.resolved(&only(&key.into())));
        assert_eq!(keys, [9, 5, 9, 9, 4]);
        let prefixes = ["", "b", "b1", "b2", "w"].map(|key| page.resolved(&below(&key.into())));
        assert_eq!(prefixes, [3, 3, 5, 9, 9]);
    }

    #[test]
    fn watch_reads_ahead_up_to_a_prepared_write_and_receives_each_event_once() {
        let mut group = HeldGroup::default();
        let (mut single, mut merged) = (group.watch(10, false), group.watch(10, true));
        group.prepared = vec![prepared("a", "b", 10), prepared("k", "l", 25)];
        assert_eq!(group.serve(20), [10]);
        assert_eq!(received(&mut single), [20]);
        assert_eq!(received(&mut merged), [20]);
        assert_eq!(group.serve(30), [20]);
        assert!(received(&mut single).is_empty() && received(&mut merged).is_empty());
        assert!(group.serve(40).is_empty(), "a blocked watch causes no read");
        group
            .watches
            .deliver(&[20, 27, 30].map(change_at), 30, &|_| None);
        assert_eq!(received(&mut single), [27, 30]);
        assert_eq!(received(&mut merged), [27, 30]);
    }

    #[test]
    fn empty_pages_send_only_requested_positions() {
        let mut group = HeldGroup::default();
        let mut merged = group.watch(10, true);
        assert_eq!(messages(&mut merged), [(Some(MergeSignal::Synced), 10)]);
        (10..50).for_each(|at| group.empty_page(at, at + 1));
        assert_eq!(messages(&mut merged), [(Some(MergeSignal::Held), 10)]);
        group.watches.request_ahead(0, 30, HELD_AT);
        assert_eq!(messages(&mut merged), [(None, 50)]);
        group.watches.request_ahead(0, 55, HELD_AT);
        assert!(messages(&mut merged).is_empty());
        group.empty_page(50, 60);
        group.empty_page(60, 70);
        assert_eq!(messages(&mut merged), [(None, 60)]);
    }

    #[test]
    fn idle_input_receives_one_release() {
        let mut group = HeldGroup::default();
        let mut merged = group.watch(10, true);
        group.empty_page(10, 20);
        assert_eq!(messages(&mut merged).len(), 2);
        for position in [HELD_AT, 20, 30] {
            group.ahead.release(&mut group.watches, position);
        }
        assert_eq!(messages(&mut merged), [(Some(MergeSignal::Released), 20)]);
    }

    #[test]
    fn resumed_watches_share_a_sweep_beside_the_new_changes() {
        let mut group = HeldGroup::default();
        let mut live = group.watch(40, false);
        assert_eq!(group.serve(50), [40]);
        assert_eq!(received(&mut live), [50]);
        let mut resumed = [10, 10].map(|after| group.watch(after, false));
        for (old, new) in [(10, 50), (20, 60), (30, 70)] {
            assert_eq!(group.serve(new + 10), [old, new]);
            assert_eq!(received(&mut live), [new + 10]);
            assert_eq!(resumed.each_mut().map(received), [[old + 10]; 2]);
        }
    }

    #[test]
    fn slow_consumer_causes_no_read_and_misses_nothing() {
        let mut group = HeldGroup::default();
        let (mut fast, mut slow) = (group.watch(10, false), group.watch(10, false));
        let all = Vec::from_iter((2..=20_u64).map(|number| 10 * number));
        for revision in &all {
            assert_eq!(group.serve(*revision), [revision - 10]);
            assert_eq!(received(&mut fast), [*revision]);
        }
        let mut revisions = received(&mut slow);
        assert!(revisions.len() < all.len());
        while !group.serve(200).is_empty() {
            revisions.extend(received(&mut slow));
        }
        assert_eq!(revisions, all);
    }
}
