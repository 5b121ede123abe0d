//! The set of watches on one group, and event dispatch to them.

pub(crate) mod read_ahead;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::interests::Interests;
use caucus_api::shard::{Interest, Span};
use caucus_ring::{Vnode, VnodeRanges};

use super::backlog::EventBacklog;
use super::event::{Event, WatchUpdate};
use super::pacing::PollIntervals;
use super::sender::{MergeSignal, Offered, WatchSender};

/// The size of the keys after which a request takes no further span. Watched keys can be far larger than stored ones.
pub(crate) const UPDATE_BYTES_MAX: usize = 4 << 20;
/// The maximum number of spans in one request.
pub(crate) const SPAN_UPDATES_MAX: usize = 10_000;

/// The id of a group watch, which a follower never reuses.
pub(crate) type GroupWatchId = u64;

/// The keys and start revision of a group watch.
#[derive(Debug, Clone)]
pub(crate) struct GroupWatchSpec {
    /// The watched keys. A range also lists its vnodes in this group.
    pub(crate) span: Span,
    /// The routing rules version under which the keys were routed to this group.
    pub(crate) rules: u64,
    /// Whether events include the previous record.
    pub(crate) previous: bool,
    /// Only events above this revision are delivered.
    pub(crate) after: u64,
    /// The bound below which a start revision ends the watch, even if the group has removed none of its changes.
    pub(crate) start_bound: Option<StartBound>,
    /// The time that may pass between two polls of the group.
    pub(crate) poll_interval: Duration,
    /// Whether read-ahead also satisfies progress requests, as it always does for the input of a merger.
    pub(crate) reports_read_ahead: bool,
    pub(crate) sender: WatchSender,
}

/// The lowest revision at which a group watch may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum StartBound {
    /// The group's history floor, for a revision that a client chose.
    Floor,
    /// The group's compacted revision, for a start before a change of the routing rules. That change may have relocated
    /// keys with compacted history, which the current rules cannot locate.
    Compacted,
}

/// A watch in one group.
struct GroupWatch {
    spec: GroupWatchSpec,
    /// Whether the follower forwards the leader's events to this watch. Otherwise the watch is catching up.
    synced: bool,
    /// Whether the follower reached a requested revision while the watch was catching up.
    owes_progress: bool,
    /// Whether the watch has received the current hold.
    knows_hold: bool,
    /// The highest requested revision that read-ahead may satisfy.
    requested: u64,
    /// The revision up to which read-ahead has satisfied the progress requests.
    reported: u64,
    backlog: Option<Box<EventBacklog>>,
    /// The events queued for the next delivery.
    ready: Vec<Arc<Event>>,
}

impl GroupWatch {
    /// Offers an update to the consumer. A full queue makes the group watch unsynced.
    fn offer(&mut self, events: Vec<Arc<Event>>, through: u64) -> Offered {
        caucus_sync::invariant!(
            self.synced,
            "a watch that is catching up must receive no live update (shard/protocols/watches.md)"
        );
        let through = through.max(self.spec.after);
        let update = WatchUpdate::Events { events, through };
        let offered = self.spec.sender.offer(update);
        self.synced &= offered != Offered::Full;
        offered
    }
}

/// The watches of one span.
#[derive(Default)]
struct WatchedSpan {
    /// The span, without vnodes.
    span: Span,
    group_watches: HashSet<GroupWatchId>,
    /// The vnode sets that the watches expect in this group. The sets differ only for watches opened before a vnode
    /// move, so nearly every span has one.
    vnodes: Vec<ExpectedVnodes>,
    previous: bool,
    /// The number of the request that registers the span with the leader. 0 means a request before the last response,
    /// or that the span is still waiting to be sent.
    since_turn: u64,
}

/// A vnode set that some group watches expect in this group.
struct ExpectedVnodes {
    packed: Bytes,
    vnodes: VnodeRanges,
    /// The number of those group watches.
    by: usize,
}

impl WatchedSpan {
    /// Returns whether a group watch with the vnode set `packed` receives events for a key of `vnode` from this group. The
    /// leader sends the events of all watches, but a watch routed by an older map gets the same key's events from
    /// another group.
    fn receives(&self, packed: &Bytes, vnode: Vnode, key: &[u8]) -> bool {
        let known = self.vnodes.iter().find(|it| it.packed == packed);
        known.is_some_and(|known| known.vnodes.contains(vnode, key))
    }

    /// Counts a group watch with this vnode set, and returns whether the set is new.
    fn add_vnodes(&mut self, packed: &Bytes) -> bool {
        if let Some(known) = self.vnodes.iter_mut().find(|it| it.packed == packed) {
            known.by += 1;
            return false;
        }
        self.vnodes.reserve_exact(1);
        self.vnodes.push(ExpectedVnodes {
            packed: packed.clone(),
            vnodes: vnodes(packed),
            by: 1,
        });
        true
    }

    /// Returns the interest to register with the leader.
    fn interest(&self) -> Interest {
        let vnodes = match self.vnodes.len() {
            1 => self.vnodes[0].packed.clone(),
            _ => {
                let mut all = VnodeRanges::new();
                let sets = self.vnodes.iter();
                sets.for_each(|known| all.union_with(&known.vnodes));
                all.to_packed().into()
            }
        };
        Interest {
            span: Some(Span {
                vnodes,
                ..self.span.clone()
            }),
            previous: self.previous,
        }
    }
}

fn vnodes(packed: &[u8]) -> VnodeRanges {
    VnodeRanges::from_packed(packed).unwrap_or_default()
}

/// All group watches of a group.
#[derive(Default)]
pub(crate) struct GroupWatches {
    all: HashMap<GroupWatchId, GroupWatch>,
    interests: Interests<WatchedSpan>,
    /// The spans, without vnodes, that were added, changed or removed since they were last sent to the leader.
    unsent: HashSet<Span>,
    poll_intervals: PollIntervals,
}

/// Updates to the watched spans, to be sent to the leader.
#[derive(Default)]
pub(crate) struct SpanUpdates {
    pub(crate) add: Vec<Interest>,
    pub(crate) remove: Vec<Span>,
}

impl GroupWatches {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Returns the time that may pass between two polls of the group.
    pub(crate) fn poll_interval(&self) -> Duration {
        self.poll_intervals.shortest()
    }

    /// Adds a group watch, which begins by catching up.
    pub(crate) fn add(&mut self, id: GroupWatchId, spec: GroupWatchSpec) {
        self.poll_intervals.add(spec.poll_interval);
        let span = without_vnodes(&spec.span);
        if self.interests.get_mut(&span).is_none() {
            let watched = WatchedSpan {
                span: span.clone(),
                ..WatchedSpan::default()
            };
            self.interests.insert(&span, watched);
        }
        let watched = self.interests.get_mut(&span).expect("the span is present");
        watched.group_watches.insert(id);
        if watched.add_vnodes(&spec.span.vnodes) || spec.previous && !watched.previous {
            self.unsent.insert(span);
        }
        watched.previous |= spec.previous;
        let group_watch = GroupWatch {
            spec,
            synced: false,
            owes_progress: false,
            knows_hold: false,
            requested: 0,
            reported: 0,
            backlog: None,
            ready: Vec::new(),
        };
        self.all.insert(id, group_watch);
    }

    pub(crate) fn remove(&mut self, id: GroupWatchId) -> Option<GroupWatchSpec> {
        let group_watch = self.all.remove(&id)?;
        self.poll_intervals.remove(group_watch.spec.poll_interval);
        let span = &group_watch.spec.span;
        if let Some(watched) = self.interests.get_mut(span) {
            watched.group_watches.remove(&id);
            if let Some(known) = watched
                .vnodes
                .iter_mut()
                .find(|it| it.packed == span.vnodes)
            {
                known.by -= 1;
                if known.by == 0 {
                    watched.vnodes.retain(|it| it.by > 0);
                    self.unsent.insert(without_vnodes(span));
                }
            }
            if watched.group_watches.is_empty() {
                self.interests.remove(span);
            }
        }
        Some(group_watch.spec)
    }

    /// Removes and returns the group watches whose keys have moved, each with whether it was synced.
    pub(crate) fn take_moved(
        &mut self,
        is_here: impl Fn(&Span) -> bool,
    ) -> Vec<(GroupWatchSpec, bool)> {
        let mut gone = HashSet::new();
        for (_, watched) in self.interests.iter() {
            let sets = watched.vnodes.iter().map(|known| Span {
                vnodes: known.packed.clone(),
                ..watched.span.clone()
            });
            let left: HashSet<Bytes> = sets
                .filter(|span| !is_here(span))
                .map(|span| span.vnodes)
                .collect();
            if !left.is_empty() {
                let of = |id: &&GroupWatchId| {
                    let spec = self.all.get(id).map(|one| &one.spec.span.vnodes);
                    spec.is_some_and(|vnodes| left.contains(vnodes))
                };
                gone.extend(watched.group_watches.iter().filter(of).copied());
            }
        }
        self.take_matching(|id| gone.contains(&id))
    }

    /// Removes and returns all group watches, each with whether it was synced.
    pub(crate) fn take_all(&mut self) -> Vec<(GroupWatchSpec, bool)> {
        self.take_matching(|_| true)
    }

    /// Removes and returns the group watches whose ids match, each with whether it was synced.
    fn take_matching(
        &mut self,
        matches: impl Fn(GroupWatchId) -> bool,
    ) -> Vec<(GroupWatchSpec, bool)> {
        let all = self.all.iter().map(|(id, it)| (*id, it.synced));
        let matching = Vec::from_iter(all.filter(|(id, _)| matches(*id)));
        let remove = |(id, is_synced)| Some((self.remove(id)?, is_synced));
        matching.into_iter().filter_map(remove).collect()
    }

    pub(crate) fn spec(&self, id: GroupWatchId) -> Option<&GroupWatchSpec> {
        self.all.get(&id).map(|group_watch| &group_watch.spec)
    }

    /// Returns whether the leader will send all events for the group watch's keys that follow its response to request
    /// `answered`.
    pub(crate) fn is_registered(&mut self, id: GroupWatchId, answered: u64) -> bool {
        let Some(group_watch) = self.all.get(&id) else {
            return false;
        };
        let span = without_vnodes(&group_watch.spec.span);
        if self.unsent.contains(&span) {
            return false;
        }
        let watched = self.interests.get_mut(&span);
        watched.is_some_and(|watched| watched.since_turn <= answered + 1)
    }

    /// Marks a registered group watch as synced, or returns the revision up to which it must first read the history.
    /// The watch has read up to `at`, which may be ahead of the follower's `position`.
    pub(crate) fn promote(&mut self, id: GroupWatchId, at: u64, position: u64) -> Option<u64> {
        let watch = self.all.get_mut(&id)?;
        let live_after = watch.backlog.as_ref().map_or(position, |it| it.after);
        if at >= live_after {
            let events = watch
                .backlog
                .take()
                .map_or_else(Vec::new, |it| it.above(at));
            (watch.spec.after, watch.synced) = (watch.spec.after.max(at), true);
            if events.is_empty() || watch.offer(events, position) != Offered::Full {
                watch.spec.sender.signal(MergeSignal::Synced, position);
                return None;
            }
        }
        Some(
            watch
                .backlog
                .get_or_insert_with(|| EventBacklog::new(position))
                .after,
        )
    }

    pub(crate) fn owes_progress(&self, id: GroupWatchId) -> bool {
        self.all.get(&id).is_some_and(|it| it.owes_progress)
    }

    pub(crate) fn is_synced(&self, id: GroupWatchId) -> bool {
        self.all
            .get(&id)
            .is_some_and(|group_watch| group_watch.synced)
    }

    /// Takes up to `max` pending updates, to be sent in request `turn`.
    pub(crate) fn take_unsent(&mut self, max: usize, turn: u64) -> SpanUpdates {
        let mut changes = SpanUpdates::default();
        let mut bytes = 0;
        for span in self.unsent.extract_if(|_| true).take(max) {
            bytes += span.start.len() + span.end.len();
            match self.interests.get_mut(&span) {
                Some(watched) => {
                    watched.since_turn = turn;
                    changes.add.push(watched.interest());
                }
                None => changes.remove.push(span),
            }
            if bytes >= UPDATE_BYTES_MAX {
                break;
            }
        }
        changes
    }

    /// Marks all spans as unsent, so that the leader receives the full set.
    pub(crate) fn resend_all(&mut self) {
        let all = self.interests.iter();
        self.unsent = all.map(|(_, watched)| watched.span.clone()).collect();
    }

    /// Dispatches the leader's events up to `through`. Returns the group watches whose queues are full, which become
    /// unsynced, and those whose consumer is gone, which must be removed. `vnode` maps a key to its vnode.
    pub(crate) fn deliver(
        &mut self,
        events: &[Arc<Event>],
        through: u64,
        vnode: &dyn Fn(&[u8]) -> Option<Vnode>,
    ) -> (Vec<GroupWatchId>, Vec<GroupWatchId>) {
        let mut touched = Vec::new();
        let all = &mut self.all;
        for event in events {
            let mut of_key = None;
            self.interests.each(&event.key, |watched| {
                let vnode = match watched.span.range {
                    true => *of_key.get_or_insert_with(|| vnode(&event.key)),
                    false => None,
                };
                // Usually all watches have the same vnode set, so one check covers them all.
                let same_vnodes = watched.vnodes.len() == 1;
                let receives = |packed: &Bytes| {
                    vnode.is_none_or(|vnode| watched.receives(packed, vnode, &event.key))
                };
                if same_vnodes && !receives(&watched.vnodes[0].packed) {
                    return;
                }
                for id in &watched.group_watches {
                    let Some(group_watch) = all.get_mut(id) else {
                        continue;
                    };
                    let own = &group_watch.spec.span.vnodes;
                    if event.revision <= group_watch.spec.after {
                        continue;
                    }
                    if !same_vnodes && !receives(own) {
                        continue;
                    }
                    if !group_watch.synced {
                        group_watch.backlog.take_if(|backlog| !backlog.push(event));
                        continue;
                    }
                    if group_watch.ready.is_empty() {
                        touched.push(*id);
                    }
                    group_watch.ready.push(event.clone());
                }
            });
        }
        let (mut full, mut gone) = (Vec::new(), Vec::new());
        for id in touched {
            let Some(group_watch) = self.all.get_mut(&id) else {
                continue;
            };
            let events = std::mem::take(&mut group_watch.ready);
            caucus_sync::invariant!(
                events
                    .iter()
                    .all(|event| event.revision > group_watch.spec.after),
                "a watch must not repeat events that it has caught up on (shard/protocols/watches.md)"
            );
            match group_watch.offer(events, through) {
                Offered::Taken => {}
                Offered::Full => full.push(id),
                Offered::Gone => gone.push(id),
            }
        }
        (full, gone)
    }

    /// Sends a progress notification to the given group watches, once they are synced. Returns those whose queues are
    /// full, as [`deliver`](Self::deliver) does.
    pub(crate) fn deliver_position(
        &mut self,
        group_watches: &[GroupWatchId],
        through: u64,
    ) -> Vec<GroupWatchId> {
        let is_full = |id: &GroupWatchId| {
            self.all.get_mut(id).is_some_and(|it| {
                it.owes_progress = !it.synced;
                it.synced && it.offer(Vec::new(), through) == Offered::Full
            })
        };
        group_watches.iter().copied().filter(is_full).collect()
    }
}

fn without_vnodes(span: &Span) -> Span {
    Span {
        vnodes: Bytes::new(),
        ..span.clone()
    }
}

#[cfg(test)]
mod tests;
