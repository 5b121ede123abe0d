//! The per-group watch task, which follows the group's leader and forwards its events to group watches.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use caucus_api::shard::{Follow, Span};
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_ring::{ClusterMap, GroupId, NodeId, Revision, VnodeRanges};
use caucus_sync::Backoff;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::catch_up::CatchUp;
use super::follow::{FollowResponse, PendingFollow, WatchError};
use super::progress_requests::ProgressRequests;
use crate::fan_out::event::GroupWatchEnd;
use crate::fan_out::group_watches::read_ahead::ReadAhead;
use crate::fan_out::group_watches::{GroupWatchId, GroupWatchSpec, GroupWatches, SPAN_UPDATES_MAX};
use crate::fan_out::sender::{CREDIT_BYTES, MergeSignal};
use crate::fan_out::{Command, GroupFollowers, Promoted};
use crate::router::WeakRouter;
use crate::{HistoryPin, Router};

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
            read_ahead: ReadAhead::default(),
            turn: 0,
            answered: 0,
            position: None,
            pin: None,
            frontier: 0,
            pending_follows: VecDeque::new(),
            requested_reach: 0,
            in_session: false,
            sending_all: false,
            wanted: None,
            not_before: Instant::now(),
            paced_from: None,
            move_backoff: Backoff::gradual(MOVE_PAUSE_MIN, PAUSE),
            promoting: Vec::new(),
            unregistered: BTreeMap::new(),
            reviewed: (0, 0, 0),
            reaching: ProgressRequests::default(),
            progress_at: Instant::now(),
            is_stalled: false,
            behind_since: None,
            reports_lag: false,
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
    read_ahead: ReadAhead,
    /// The sequence numbers of the last request sent and of the last one that got a response.
    turn: u64,
    answered: u64,
    /// The revision up to which all events have been forwarded to the synced group watches, or `None` if not yet known.
    position: Option<u64>,
    /// Keeps the history above the position while the follower is disconnected or behind.
    pin: Option<HistoryPin>,
    /// The highest position so far. A new session starts no lower, because mergers may have received it.
    frontier: u64,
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
    move_backoff: Backoff,
    promoting: Vec<Promoting>,
    /// The promotions that wait for the leader.
    unregistered: BTreeMap<GroupWatchId, Promoting>,
    /// The values of `turn`, `answered` and `rules` at their last review.
    reviewed: (u64, u64, u64),
    reaching: ProgressRequests,
    /// The last time at which the position advanced, or had no reason to.
    progress_at: Instant,
    is_stalled: bool,
    /// The time since which every advance has left resolved changes unread. This is lag, but not a stall.
    behind_since: Option<Instant>,
    /// Whether the lag table has an entry for the group.
    reports_lag: bool,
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
                    let Some(command) = command else { break };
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
        // A removed group must not remain in the lag table or among the stalled groups.
        self.group_watches = GroupWatches::default();
        if let Some(router) = self.router.upgrade() {
            self.review_progress(&router);
        }
    }

    /// Publishes whether the watches are behind or stalled. Every poll ends within seconds, so this needs no timer.
    fn review_progress(&mut self, router: &Router) {
        let is_stalled =
            !self.group_watches.is_empty() && self.progress_at.elapsed() >= STALLED_AFTER;
        if self.group_watches.is_empty() {
            self.behind_since = None;
        }
        let stalled_since = is_stalled.then_some(self.progress_at);
        let since = self.behind_since.into_iter().chain(stalled_since).min();
        if std::mem::replace(&mut self.reports_lag, since.is_some()) || since.is_some() {
            let lag = since.map(|since| (self.group_watches.len(), since));
            router.shared.followers.lag.set_feed_lag(self.group, lag);
        }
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
                self.reaching
                    .add(group_watch, revision, &self.group_watches);
                let position = self.position.unwrap_or(0);
                self.group_watches
                    .request_ahead(group_watch, revision, position);
            }
            Command::Advance(request) => self.reaching.add_frontier(request),
            Command::Remove(group_watch) => {
                if let Some(spec) = self.group_watches.remove(group_watch) {
                    spec.sender.close();
                }
                self.unregistered.remove(&group_watch);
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
            self.reaching.clear_watches();
            self.in_session = false;
            (self.position, self.pin) = (None, None);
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
        follow.ahead_after = self.read_ahead.take_request();
        self.sending_all = follow.partial;
        self.send(router, follow);
    }

    /// Returns the earliest time of the next request. Only a poll that merely waits for events is paced.
    fn next_request_at(&self) -> Instant {
        let is_plain_poll = self.in_session
            && self.reaching.highest().is_none()
            && !self.group_watches.has_unsent();
        let paced_from = self.paced_from.filter(|_| is_plain_poll);
        let paced = paced_from.map(|sent| sent + self.group_watches.poll_interval());
        paced.map_or(self.not_before, |paced| paced.max(self.not_before))
    }

    /// Returns the highest requested progress revision above the position, or 0.
    fn reach(&self) -> u64 {
        let reach = self.reaching.highest();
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
    fn on_response(&mut self, turn: u64, mut response: FollowResponse, map: &ClusterMap) {
        caucus_sync::invariant!(
            turn > self.answered,
            "the responses of a leader must be handled once and in order (shard/protocols/watches.md)"
        );
        self.answered = turn;
        self.move_backoff.reset();
        let is_behind = response.is_held || self.requested_reach > response.position;
        if !is_behind || self.position < Some(response.position) {
            self.progress_at = Instant::now();
        }
        let Some(before) = self.position else {
            self.frontier = self.frontier.max(response.position);
            self.position = Some(self.frontier);
            return self.notify_progress();
        };
        // The responses that set up a session do not advance, and do not show whether the feed has caught up.
        if response.position > before {
            let since = self.behind_since.unwrap_or_else(Instant::now);
            self.behind_since = response.has_more.then_some(since);
            match response.has_more {
                true => self.pin_position(),
                false => self.pin = None,
            }
        }
        // The leader's session may have started below the frontier.
        response.events.retain(|event| event.revision > before);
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
        (self.position, self.frontier) = (Some(through), through);
        for group_watch in gone {
            watches.remove(group_watch);
        }
        self.catch_up(&full, before, false);
        if let Some(page) = &response.held {
            let watches = &mut self.group_watches;
            self.read_ahead
                .advance(watches, page, through, &|key| map.vnode(key));
        } else {
            self.read_ahead.release(&mut self.group_watches, through);
        }
        self.notify_progress();
    }

    /// Sends a progress notification to the group watches whose requested revision has been reached.
    fn notify_progress(&mut self) {
        let Some(position) = self.position else {
            return;
        };
        let reached = self.reaching.take_reached(position);
        self.deliver_position(&reached, position);
        self.reaching.report_frontier(self.group.0, position);
    }

    fn deliver_position(&mut self, group_watches: &[GroupWatchId], position: u64) {
        let full = self.group_watches.deliver_position(group_watches, position);
        // The requests are no longer pending, so these notifications must not be dropped.
        self.catch_up(&full, position, true);
    }

    /// Demotes slow group watches to catch up after revision `from`. With `marks`, each first receives a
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
                    "a live watch must not also read the history (shard/protocols/watches.md)"
                );
                spec.sender.signal(MergeSignal::Unsynced, from);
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
                    is_start_trusted: true,
                };
                catch_up.spawn(marks);
            }
        }
    }

    fn review_unregistered(&mut self) {
        self.reviewed = (self.turn, self.answered, self.rules);
        let waiting = std::mem::take(&mut self.unregistered);
        self.promoting.extend(waiting.into_values());
    }

    /// Marks the group watches that have caught up as synced, and sends the others the revision to reach.
    fn promote(&mut self) {
        if self.reviewed != (self.turn, self.answered, self.rules) {
            self.review_unregistered();
        }
        for promoting in std::mem::take(&mut self.promoting) {
            let (id, watches) = (promoting.group_watch, &mut self.group_watches);
            let outcome = match self
                .position
                .filter(|_| watches.is_registered(id, self.answered))
            {
                Some(position) => {
                    let behind = watches.promote(id, promoting.at, position);
                    if watches.owes_progress(id) {
                        self.deliver_position(&[id], position);
                    }
                    behind.map_or(Promoted::Synced, Promoted::Behind)
                }
                None if watches.spec(id).is_none() => Promoted::Moved,
                None => {
                    self.unregistered.insert(id, promoting);
                    continue;
                }
            };
            if promoting.reply_sender.send(outcome).is_err() {
                self.group_watches.remove(id);
            }
        }
    }

    fn pin_position(&mut self) {
        if let Some((position, router)) = self.position.zip(self.router.upgrade()) {
            let new = || router.pin(Revision(position));
            self.pin.get_or_insert_with(new).advance(position);
        }
    }

    fn failed(&mut self, error: WatchError) {
        self.pin_position();
        self.pending_follows.clear();
        self.in_session = false;
        self.not_before = Instant::now() + PAUSE;
        self.review_unregistered();
        match error {
            WatchError::Compacted => {
                // A watch may start above the compaction, so each one restarts and checks its own history.
                let position = self.position.take().unwrap_or(0);
                end_moved(self.group_watches.take_all(), position);
            }
            WatchError::Moved => {
                if self.end_moved_watches() {
                    self.move_backoff.reset();
                }
                self.not_before = Instant::now() + self.move_backoff.next_delay();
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
