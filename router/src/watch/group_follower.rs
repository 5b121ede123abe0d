//! The per-group watch task, which follows the group's leader and forwards its events to group watches.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use caucus_api::shard::{Follow, Span};
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_ring::{ClusterMap, GroupId, NodeId, VnodeRanges};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::catch_up::CatchUp;
use super::follow::{FollowResponse, PendingFollow, WatchError};
use crate::Router;
use crate::fan_out::event::GroupWatchEnd;
use crate::fan_out::group_watches::{GroupWatchId, GroupWatchSpec, GroupWatches};
use crate::fan_out::sender::CREDIT_BYTES;
use crate::fan_out::{Command, GroupFollowers, Promoted};
use crate::router::WeakRouter;

/// The maximum number of span updates in one follow request.
const SPAN_UPDATES_MAX: usize = 10_000;
/// The maximum mean number of pending progress requests per group watch.
const PROGRESS_REQUESTS_MAX: usize = 16;
/// The delay between attempts to find the leader.
const PAUSE: Duration = Duration::from_millis(50);
/// The first delay while keys are moving, which grows up to [`PAUSE`]. It holds up all watches of the group.
const MOVE_PAUSE_MIN: Duration = Duration::from_millis(2);
/// The time without progress after which the watches of a group count as stalled. A change of leader takes less.
const STALLED_AFTER: Duration = Duration::from_secs(5);

impl GroupFollowers {
    /// Returns the command channel of a group's follower, spawning the follower if necessary.
    pub(super) fn of(&self, router: &Router, group: GroupId) -> mpsc::UnboundedSender<Command> {
        let mut followers = self.followers.lock().expect("the mutex is not poisoned");
        if let Some(follower) = followers
            .get(&group)
            .filter(|follower| !follower.is_closed())
        {
            return follower.clone();
        }
        let (sender, commands) = mpsc::unbounded_channel();
        let follower = GroupFollower {
            router: router.downgrade(),
            group,
            rules: 0,
            watcher: router.session_number(),
            to_self: sender.downgrade(),
            group_watches: GroupWatches::default(),
            turn: 0,
            answered: 0,
            position: None,
            pending_follows: VecDeque::new(),
            requested_reach: 0,
            in_session: false,
            sending_all: false,
            wanted: None,
            not_before: Instant::now(),
            paced_from: None,
            move_pause: MOVE_PAUSE_MIN,
            promoting: Vec::new(),
            reaching: BTreeSet::new(),
            progress_at: Instant::now(),
            is_stalled: false,
        };
        tokio::spawn(follower.run(commands));
        followers.insert(group, sender.clone());
        sender
    }
}

/// The follower task of one group.
struct GroupFollower {
    router: WeakRouter,
    group: GroupId,
    /// The routing rules version under which all current group watches were routed here.
    rules: u64,
    watcher: u64,
    to_self: mpsc::WeakUnboundedSender<Command>,
    group_watches: GroupWatches,
    /// The sequence numbers of the last request sent and of the last one that got a response.
    turn: u64,
    answered: u64,
    /// The revision up to which all events have been forwarded to the synced group watches, or `None` if not yet known.
    position: Option<u64>,
    /// The in-flight requests with their sequence numbers. There are at most two: the second makes the leader respond
    /// to the first immediately.
    pending_follows: VecDeque<(u64, PendingFollow)>,
    /// The progress revision requested by the last request.
    requested_reach: u64,
    /// Whether the leader has the set of watched spans, or is being sent the full set.
    in_session: bool,
    sending_all: bool,
    /// The node to try next instead of the known leader.
    wanted: Option<NodeId>,
    /// The earliest time of the next request after a failure.
    not_before: Instant,
    /// The time of the last request, or `None` after a large response, which more events are likely to follow.
    paced_from: Option<Instant>,
    move_pause: Duration,
    promoting: Vec<Promoting>,
    /// Requested progress revisions with their group watches, some of which may have been removed.
    reaching: BTreeSet<(u64, GroupWatchId)>,
    /// The last time at which the position advanced, or had no reason to.
    progress_at: Instant,
    is_stalled: bool,
}

/// A group watch that has caught up to a revision.
struct Promoting {
    group_watch: GroupWatchId,
    at: u64,
    reply_sender: oneshot::Sender<Promoted>,
}

impl GroupFollower {
    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        loop {
            let Some(router) = self.router.upgrade() else {
                return;
            };
            self.send_follow(&router);
            self.review_progress(&router);
            // The request registers new group watches with the leader. Those already at the follower's position need
            // not wait for the response, which may take long.
            self.promote();
            // The router is held only while a request is in flight, so that an unused router can be dropped.
            let router = (!self.pending_follows.is_empty()).then_some(router);
            let pauses = !self.group_watches.is_empty() && router.is_none();
            let not_before = self.next_request_at();
            tokio::select! {
                command = commands.recv() => {
                    let Some(command) = command else { return };
                    self.take(command);
                    while let Ok(command) = commands.try_recv() {
                        self.take(command);
                    }
                    // The follower may already have reached a requested revision.
                    self.notify_progress();
                }
                follow_response = next(router.as_ref(), &mut self.pending_follows) => {
                    let (turn, request) = self.pending_follows.pop_front().expect("a request is in flight");
                    match follow_response {
                        Ok(response) => self.on_response(turn, response, request.sent.table.map()),
                        Err(error) => self.failed(error),
                    }
                }
                () = sleep_until(not_before), if pauses => {}
            }
            self.promote();
        }
    }

    /// Publishes whether the watches are stalled. Every poll ends within seconds, so this needs no timer.
    fn review_progress(&mut self, router: &Router) {
        let is_stalled =
            !self.group_watches.is_empty() && self.progress_at.elapsed() >= STALLED_AFTER;
        if std::mem::replace(&mut self.is_stalled, is_stalled) == is_stalled {
            return;
        }
        router.shared.followers.stalled.send_modify(|groups| {
            match is_stalled {
                true => groups.insert(self.group),
                false => groups.remove(&self.group),
            };
            let gauge = &router.shared.metrics.stalled_watch_groups;
            gauge.set(groups.len() as f64);
        });
    }

    fn take(&mut self, command: Command) {
        match command {
            Command::Add(group_watch, spec) => {
                if self.group_watches.is_empty() {
                    self.progress_at = Instant::now();
                }
                self.follow_rules(spec.rules);
                // A group watch with outdated rules learns of the change when it has caught up.
                if spec.rules == self.rules {
                    self.group_watches.add(group_watch, spec);
                }
            }
            Command::Promote(group_watch, at, reply_sender) => {
                self.promoting.push(Promoting {
                    group_watch,
                    at,
                    reply_sender,
                });
            }
            Command::Reach(group_watch, revision) => {
                self.reaching.insert((revision, group_watch));
                if self.reaching.len() > PROGRESS_REQUESTS_MAX * self.group_watches.len() {
                    self.reaching
                        .retain(|(_, id)| self.group_watches.spec(*id).is_some());
                    self.reaching = first_and_last(&self.reaching);
                }
            }
            Command::Remove(group_watch) => {
                if let Some(spec) = self.group_watches.remove(group_watch) {
                    spec.sender.close();
                }
                self.promoting
                    .retain(|other| other.group_watch != group_watch);
            }
        }
    }

    /// Restarts all group watches that were routed by older rules, because their keys may now be in other groups.
    fn follow_rules(&mut self, version: u64) {
        if version <= self.rules {
            return;
        }
        self.rules = version;
        let position = self.position.unwrap_or(0);
        let all = self.group_watches.take_all();
        end_moved(all, position);
    }

    /// Sends the next follow request, if one is needed.
    fn send_follow(&mut self, router: &Router) {
        self.follow_rules(router.rules_version());
        if self.group_watches.is_empty() {
            // The leader will drop this router's session. No events are needed until the next watch is added.
            self.pending_follows.clear();
            self.reaching.clear();
            self.in_session = false;
            self.position = None;
            return;
        }
        if Instant::now() < self.next_request_at() {
            return;
        }
        if !self.in_session {
            return self.begin(router);
        }
        let reach = self.reach();
        let has_updates = self.group_watches.has_unsent() || reach > self.requested_reach;
        match self.pending_follows.len() {
            0 => {}
            1 if has_updates && self.position.is_some() => {}
            _ => return,
        }
        let turn = if self.sending_all { 0 } else { self.turn + 1 };
        let mut follow = self.build_request(turn);
        follow.partial = self.sending_all && self.group_watches.has_unsent();
        follow.reach = reach;
        self.sending_all = follow.partial;
        self.send(router, follow);
    }

    /// Returns the earliest time of the next request. Only a poll that merely waits for events is paced.
    fn next_request_at(&self) -> Instant {
        let is_plain_poll =
            self.in_session && self.reaching.is_empty() && !self.group_watches.has_unsent();
        let paced_from = self.paced_from.filter(|_| is_plain_poll);
        let paced = paced_from.map(|sent| sent + self.group_watches.poll_interval());
        paced.map_or(self.not_before, |paced| paced.max(self.not_before))
    }

    /// Returns the highest requested progress revision above the position, or 0.
    fn reach(&self) -> u64 {
        let reach = self.reaching.last().map(|(revision, _)| *revision);
        let reach = reach.filter(|reach| Some(*reach) > self.position);
        reach.unwrap_or(0)
    }

    /// Starts a session with the leader, sending all watched spans and resuming from the position. If the position is
    /// unknown, the first request only fetches it, and later requests send the spans.
    fn begin(&mut self, router: &Router) {
        self.in_session = true;
        // A new session has no state, so all spans are sent again.
        self.group_watches.resend_all();
        let mut follow = match self.position {
            None => {
                self.turn += 1;
                self.bare()
            }
            Some(_) => self.build_request(0),
        };
        follow.reset = true;
        follow.now = self.position.is_none();
        follow.after = self.position.unwrap_or(0);
        follow.partial = follow.now || self.group_watches.has_unsent();
        // The leader holds a complete request open, so it must name the revision that watches are waiting for.
        if !follow.partial {
            follow.reach = self.reach();
        }
        self.sending_all = follow.partial && !follow.now;
        self.send(router, follow);
    }

    /// Builds a request with the span updates that the leader lacks. `of` is the request number from which the group
    /// watches count as registered.
    fn build_request(&mut self, of: u64) -> Follow {
        let changes = self.group_watches.take_unsent(SPAN_UPDATES_MAX, of);
        self.turn += 1;
        Follow {
            add: changes.add,
            remove: changes.remove,
            ..self.bare()
        }
    }

    fn bare(&self) -> Follow {
        Follow {
            watcher: self.watcher,
            turn: self.turn,
            ..Follow::default()
        }
    }

    fn send(&mut self, router: &Router, follow: Follow) {
        (self.requested_reach, self.paced_from) = (follow.reach, Some(Instant::now()));
        match router.follow(self.group, self.rules, follow, self.wanted.take()) {
            Ok(pending) => self.pending_follows.push_back((self.turn, pending)),
            Err(error) => self.failed(error),
        }
    }

    /// `map` is the map of the request, because newer routing rules may assign the events to unwatched vnodes.
    fn on_response(&mut self, turn: u64, response: FollowResponse, map: &ClusterMap) {
        caucus_sync::invariant!(
            turn > self.answered,
            "the responses of a leader must be handled once and in order (protocols.md §7)"
        );
        (self.answered, self.move_pause) = (turn, MOVE_PAUSE_MIN);
        let is_behind = response.is_held || self.requested_reach > response.position;
        if !is_behind || self.position < Some(response.position) {
            self.progress_at = Instant::now();
        }
        let Some(before) = self.position else {
            self.position = Some(response.position);
            return;
        };
        let sizes = response.events.iter().map(|event| event.size());
        if sizes.sum::<usize>() >= CREDIT_BYTES {
            self.paced_from = None;
        }
        let through = response.position.max(before);
        let vnode = |key: &[u8]| match planted::is(planted::EVENTS_BY_NEWER_RULES) {
            true => Some(self.router.upgrade()?.table()?.map().vnode(key)),
            false => Some(map.vnode(key)),
        };
        let watches = &mut self.group_watches;
        let (full, gone) = watches.deliver(&response.events, through, &vnode);
        self.position = Some(through);
        for group_watch in gone {
            watches.remove(group_watch);
        }
        self.catch_up(&full, before, false);
        self.notify_progress();
    }

    /// Sends a progress notification to the group watches whose requested revision has been reached.
    fn notify_progress(&mut self) {
        let Some(position) = self.position else {
            return;
        };
        if self
            .reaching
            .first()
            .is_none_or(|(first, _)| *first > position)
        {
            return;
        }
        let later = self.reaching.split_off(&(position + 1, 0));
        let reached = std::mem::replace(&mut self.reaching, later);
        let mut replies = Vec::new();
        for (revision, group_watch) in reached {
            if self.group_watches.is_synced(group_watch) {
                replies.push(group_watch);
            } else if self.group_watches.spec(group_watch).is_some() {
                // A group watch that is still catching up has not reached the position.
                self.reaching.insert((revision, group_watch));
            }
        }
        let full = self.group_watches.deliver_position(&replies, position);
        // The requests are no longer pending, so these notifications must not be dropped.
        self.catch_up(&full, position, true);
    }

    /// Demotes slow group watches to catch up on their own after revision `from`. With `marks`, each first receives a
    /// progress notification.
    fn catch_up(&self, group_watches: &[GroupWatchId], from: u64, marks: bool) {
        if group_watches.is_empty() {
            return;
        }
        let (Some(router), Some(follower)) = (self.router.upgrade(), self.to_self.upgrade()) else {
            return;
        };
        for group_watch in group_watches {
            if let Some(spec) = self.group_watches.spec(*group_watch) {
                caucus_sync::invariant!(
                    !self.group_watches.is_synced(*group_watch),
                    "a live watch must not also read the history (protocols.md §7)"
                );
                router.shared.metrics.watch_demoted.increment(1);
                // The start revision was checked when the watch began.
                let spec = GroupWatchSpec {
                    after: from.max(spec.after),
                    start_bound: None,
                    ..spec.clone()
                };
                let catch_up = CatchUp {
                    router: router.clone(),
                    group: self.group,
                    follower: follower.clone(),
                    group_watch: *group_watch,
                    spec,
                };
                catch_up.spawn(marks);
            }
        }
    }

    /// Marks the group watches that have caught up as synced, and sends the others the position to reach.
    fn promote(&mut self) {
        let group_watches = &self.group_watches;
        let is_there = |one: &mut Promoting| group_watches.spec(one.group_watch).is_some();
        let there: Vec<Promoting> = self.promoting.extract_if(.., is_there).collect();
        for moved in std::mem::replace(&mut self.promoting, there) {
            // A closed group watch has dropped its receiver.
            let _ = moved.reply_sender.send(Promoted::Moved);
        }
        let Some(position) = self.position else {
            return;
        };
        let mut synced = false;
        for promoting in std::mem::take(&mut self.promoting) {
            if !self
                .group_watches
                .is_registered(promoting.group_watch, self.answered)
            {
                self.promoting.push(promoting);
                continue;
            }
            let up_to_date = promoting.at >= position;
            if up_to_date {
                self.group_watches
                    .set_synced(promoting.group_watch, promoting.at);
                synced = true;
            }
            let outcome = match up_to_date {
                true => Promoted::Synced,
                false => Promoted::Behind(position),
            };
            if promoting.reply_sender.send(outcome).is_err() {
                self.group_watches.remove(promoting.group_watch);
            }
        }
        if synced {
            self.notify_progress();
        }
    }

    fn failed(&mut self, error: WatchError) {
        self.pending_follows.clear();
        self.in_session = false;
        self.not_before = Instant::now() + PAUSE;
        match error {
            WatchError::Compacted => {
                // A watch may start above the compaction, so each one restarts and checks its own history.
                let position = self.position.take().unwrap_or(0);
                end_moved(self.group_watches.take_all(), position);
            }
            WatchError::Moved => {
                if self.end_moved_watches() {
                    self.move_pause = MOVE_PAUSE_MIN;
                }
                self.not_before = Instant::now() + self.move_pause;
                self.move_pause = (self.move_pause * 3 / 2).min(PAUSE);
            }
            WatchError::Other { reason, next } => {
                BackgroundTask::WatchFeed.retries(format_args!("group {}: {reason}", self.group.0));
                self.wanted = next;
            }
        }
    }

    /// Ends the group watches whose keys have moved, so that they resume in the new groups. Returns whether there were
    /// any.
    fn end_moved_watches(&mut self) -> bool {
        let Some(table) = self.router.upgrade().and_then(|router| router.table()) else {
            return false;
        };
        let (map, group) = (table.map(), self.group);
        let owned = map.owned_by(group);
        let is_here = |span: &Span| match span.range {
            false => map.locate(&span.start).1 == group,
            true => VnodeRanges::from_packed(&span.vnodes).is_ok_and(|keys| keys.is_subset(&owned)),
        };
        let position = self.position.unwrap_or(0);
        let moved = self.group_watches.take_moved(is_here);
        let has_any = !moved.is_empty();
        end_moved(moved, position);
        has_any
    }
}

/// Returns two progress requests of each group watch. The last covers the others, and the first prevents starvation.
fn first_and_last(requests: &BTreeSet<(u64, GroupWatchId)>) -> BTreeSet<(u64, GroupWatchId)> {
    let (mut has_first, mut has_last) = (BTreeSet::new(), BTreeSet::new());
    let first = requests.iter().filter(|(_, id)| has_first.insert(*id));
    let last = requests.iter().rev().filter(|(_, id)| has_last.insert(*id));
    first.chain(last).copied().collect()
}

/// Notifies synced group watches that their keys have moved. Unsynced ones detect the move themselves.
fn end_moved(gone: Vec<(GroupWatchSpec, bool)>, position: u64) {
    for (spec, _) in gone.into_iter().filter(|(_, is_synced)| *is_synced) {
        let resume = position.max(spec.after) + 1;
        spec.sender.end(GroupWatchEnd::moved(resume));
    }
}

/// The response to the first request, or the failure of either. A leader that refuses the second request, for example
/// because a vnode is moving, keeps the first one open until its wait time ends.
async fn next(
    router: Option<&Router>,
    pending_follows: &mut VecDeque<(u64, PendingFollow)>,
) -> Result<FollowResponse, WatchError> {
    let mut pending_follows = pending_follows
        .iter_mut()
        .map(|(_, pending_follows)| pending_follows);
    match (router, pending_follows.next(), pending_follows.next()) {
        (Some(router), Some(first), None) => router.follow_response(first).await,
        (Some(router), Some(first), Some(second)) => tokio::select! {
            biased;
            follow_response = router.follow_response(first) => follow_response,
            error = router.failure(second) => Err(error),
        },
        _ => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_progress_requests_keep_both_ends_of_each_watch() {
        let requests = BTreeSet::from([(5, 1), (6, 1), (6, 2), (7, 1), (8, 1)]);
        let expected = BTreeSet::from([(5, 1), (6, 2), (8, 1)]);
        assert_eq!(first_and_last(&requests), expected);
    }
}
