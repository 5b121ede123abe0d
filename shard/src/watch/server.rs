//! The task that serves a group's watches.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use caucus_api::Failure;
use caucus_api::shard::{Event, Followed};
use caucus_planted as planted;
use caucus_state::Scope;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::past::past;
use super::resolve::{confirm_up_to, resolve_up_to};
use super::session::{FollowJob, PendingPoll, Unserved, WatcherSession, interests};
use super::undecided::UndecidedReport;
use crate::replica::LocalReplica;
use crate::scans::Scans;

/// The maximum number of router sessions per group.
const SESSIONS_MAX: usize = 1024;
/// The maximum number of keys and ranges that a router may watch in a group.
const INTERESTS_MAX: usize = 1 << 20;
/// The idle time after which a router's session may be evicted.
const FORGET_AFTER: Duration = Duration::from_secs(30);
/// The maximum duration of a long poll.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The result of a background task.
enum WatchTaskResult {
    Marked(Result<(), Failure>),
    /// The revision that was confirmed during a hold, or 0 after a timeout.
    Confirmed(Result<u64, Failure>),
    /// A history read, with its watcher, its sequence number and the scope of its view.
    Read(u64, u64, Result<(PastEvents, Arc<Scope>), Failure>),
}

/// The result of a history read.
enum PastEvents {
    /// The session's next events, the revision that they reach, and whether resolved changes remain above it.
    Resolved(Vec<Event>, u64, bool),
    /// A page of held changes, which does not advance the session.
    Ahead(UndecidedReport),
}

/// The state of the watch task.
pub(crate) struct WatchServer {
    replica: Arc<LocalReplica>,
    scans: Arc<Scans>,
    sessions: HashMap<u64, WatcherSession>,
    work: JoinSet<WatchTaskResult>,
    marking: bool,
    /// The highest revision that was confirmed without waiting for prepared transactions.
    confirmed: u64,
    is_confirming: bool,
    /// The sequence number of the last history read.
    numbers: u64,
}

impl WatchServer {
    pub(crate) fn new(replica: Arc<LocalReplica>, scans: Arc<Scans>) -> WatchServer {
        WatchServer {
            replica,
            scans,
            sessions: HashMap::new(),
            work: JoinSet::new(),
            marking: false,
            confirmed: 0,
            is_confirming: false,
            numbers: 0,
        }
    }

    /// Runs until the queue is closed.
    pub(crate) async fn run(mut self, mut queue: mpsc::Receiver<FollowJob>) {
        let mut views = self.replica.published.watch();
        let mut leadership = self.replica.group.watch_leadership();
        loop {
            let published = &self.replica.published;
            let needs_values = |session: &WatcherSession| !session.watches_only_the_registry();
            published.set_watched(self.sessions.values().any(needs_values));
            published.expect_watchers(leadership.borrow().here || !self.sessions.is_empty());
            let next = self.next_response();
            tokio::select! {
                job = queue.recv() => match job {
                    Some(job) => self.take(job),
                    None => return,
                },
                Ok(()) = views.changed(), if !self.sessions.is_empty() => self.serve_all(),
                Ok(()) = leadership.changed() => {
                    if !leadership.borrow_and_update().here {
                        let leader = self.replica.group.leadership().leader;
                        self.fail_all(&Failure::NotLeader { leader });
                    }
                }
                // Only a panic, which is logged, or a shutdown leaves a task without a result.
                Some(done) = self.work.join_next() => self.finished(done.ok()),
                () = tokio::time::sleep_until(next) => self.serve_all(),
            }
        }
    }

    fn take(&mut self, job: FollowJob) {
        let follow = &job.follow;
        // A history read uses the interests of its poll. If the next poll interrupted it, watch churn would starve it.
        if let Some(session) = self.sessions.get_mut(&follow.watcher)
            && session.reading.is_some()
            && !follow.reset
            && follow.turn == session.turn.wrapping_add(1)
        {
            session.deferred = Some(job);
            return;
        }
        let now = Instant::now();
        let waiting = PendingPoll {
            caller: job.caller,
            until: now + WAIT_MAX.min(Duration::from_millis(u64::from(follow.wait_ms))),
            reach: follow.reach,
            ahead_after: follow.ahead_after,
        };
        let view = self.replica.published.view();
        let added = match interests(&view.scope, &follow.add, job.rules_version) {
            Ok(added) => added,
            Err(failure) => return waiting.caller.fail(failure),
        };
        let known = self.sessions.get(&follow.watcher).map(|known| known.turn);
        let in_step = match (follow.reset, known) {
            // A delayed request must not undo later ones.
            (true, Some(turn)) => turn < follow.turn,
            (true, None) => true,
            (false, Some(turn)) => turn.wrapping_add(1) == follow.turn,
            (false, None) => false,
        };
        if !in_step {
            return waiting.respond(Followed {
                out_of_step: true,
                ..Followed::default()
            });
        }
        if follow.reset {
            if let Err(failure) = self.make_room(follow.watcher, now) {
                return waiting.caller.fail(failure);
            }
            planted::at(planted::WATCH_RESUMING);
            let session = WatcherSession::new(follow, view.scope.clone(), view.resolved, now);
            self.sessions.insert(follow.watcher, session);
        }
        let Some(session) = self.sessions.get_mut(&follow.watcher) else {
            return;
        };
        // Complete the previous poll without events; this poll delivers them.
        session.respond(&self.replica, Vec::new());
        session.turn = follow.turn;
        session.last_poll = now;
        session.adjust(&follow.remove, added);
        if session.interests.len() > INTERESTS_MAX {
            self.sessions.remove(&follow.watcher);
            let what = format!("a router's watches (at most {INTERESTS_MAX} per group)");
            return waiting.caller.fail(Failure::Busy(what));
        }
        session.waiting = Some(waiting);
        if follow.partial {
            // Do not advance until all interests have arrived.
            return session.respond(&self.replica, Vec::new());
        }
        self.serve(follow.watcher, now);
        self.mark_if_wanted();
        self.confirm_if_held();
    }

    fn serve_all(&mut self) {
        let now = Instant::now();
        let waiting = self.sessions.iter().filter(|(_, s)| s.waiting.is_some());
        let watchers: Vec<u64> = waiting.map(|(watcher, _)| *watcher).collect();
        for watcher in watchers {
            self.serve(watcher, now);
        }
    }

    fn serve(&mut self, watcher: u64, now: Instant) {
        let Some(session) = self.sessions.get_mut(&watcher) else {
            return;
        };
        let ahead_after = match session.serve(&self.replica, self.confirmed, now) {
            Ok(()) => return,
            Err(Unserved::Older) => None,
            Err(Unserved::Ahead(after)) => Some(after),
            Err(Unserved::Moved) => return self.lose(watcher),
        };
        if planted::is(planted::COMPACTION_NOT_TOLD) {
            session.at = session.at.max(self.replica.published.view().compacted);
        }
        self.numbers += 1;
        let number = self.numbers;
        session.reading = Some(number);
        let (after, confirmed) = (session.at, self.confirmed);
        let interests = session.interests.clone();
        let (replica, scans) = (self.replica.clone(), self.scans.clone());
        self.replica.meters.watch_past.increment(1);
        self.work.spawn(async move {
            // Not paced: a router has one such read at a time, and all of its watches wait for it.
            let permit = scans.admit_short().await;
            let reader = replica.clone();
            let read = replica.blocking(move |_| {
                let _permit = permit;
                let view = reader.published.view();
                let events = if let Some(after) = ahead_after {
                    // The page and the prepared writes must come from the same view.
                    let mut report = UndecidedReport::of(&view, confirmed);
                    let page = past(&view, &interests, (after, report.undecided.highest))?;
                    (report.undecided.after, report.undecided.through) = (after, page.position);
                    report.undecided.events = page.events;
                    PastEvents::Ahead(report)
                } else {
                    let page = past(&view, &interests, (after, view.resolved))?;
                    PastEvents::Resolved(page.events, page.position, page.position < view.resolved)
                };
                Ok((events, view.scope.clone()))
            });
            let stopped = |_| {
                Err(Failure::Internal(
                    "the history read was interrupted".to_owned(),
                ))
            };
            WatchTaskResult::Read(watcher, number, read.await.unwrap_or_else(stopped))
        });
    }

    /// Starts resolving the highest revision that a poll is waiting for.
    fn mark_if_wanted(&mut self) {
        let waiting = self.sessions.values().filter_map(|s| s.waiting.as_ref());
        let wanted = waiting.map(|waiting| waiting.reach).max().unwrap_or(0);
        if self.marking || wanted <= self.replica.published.view().resolved {
            return;
        }
        self.marking = true;
        let replica = self.replica.clone();
        self.replica.meters.watch_marks.increment(1);
        self.work.spawn(async move {
            let marking = resolve_up_to(&replica, wanted);
            let marked = tokio::time::timeout(WAIT_MAX, marking).await;
            WatchTaskResult::Marked(marked.unwrap_or(Ok(())))
        });
    }

    /// Starts confirming the highest revision that a poll awaits during a hold, so that a quiet group can report it.
    fn confirm_if_held(&mut self) {
        let reaches = self
            .sessions
            .values()
            .filter_map(WatcherSession::held_reach);
        let wanted = reaches.max().unwrap_or(0);
        if self.is_confirming || wanted <= self.confirmed {
            return;
        }
        self.is_confirming = true;
        let replica = self.replica.clone();
        self.work.spawn(async move {
            let done = tokio::time::timeout(WAIT_MAX, confirm_up_to(&replica, wanted)).await;
            WatchTaskResult::Confirmed(done.map_or(Ok(0), |done| done.map(|()| wanted)))
        });
    }

    fn finished(&mut self, done: Option<WatchTaskResult>) {
        match done {
            Some(WatchTaskResult::Marked(marked)) => {
                self.marking = false;
                match marked {
                    Ok(()) => self.mark_if_wanted(),
                    Err(failure) => self.fail_reaching(&failure),
                }
            }
            Some(WatchTaskResult::Confirmed(confirmed)) => {
                self.is_confirming = false;
                match confirmed {
                    Ok(revision) => self.confirmed = self.confirmed.max(revision),
                    Err(failure) => self.fail_reaching(&failure),
                }
            }
            Some(WatchTaskResult::Read(watcher, number, read)) => {
                let Some(session) = self.sessions.get_mut(&watcher) else {
                    return;
                };
                // Discard the result if the session has restarted since the read began.
                if session.reading.take_if(|it| *it == number).is_none() {
                    return;
                }
                match read {
                    Ok((_, scope)) if !session.is_here(&scope) => return self.lose(watcher),
                    Ok((PastEvents::Resolved(events, position, has_more), _)) => {
                        (session.at, session.has_more) = (position, has_more);
                        // An empty page is reported too, because the router restarts a silent session.
                        session.respond(&self.replica, events);
                    }
                    Ok((PastEvents::Ahead(report), _)) => {
                        session.respond_with(&self.replica, Vec::new(), Some(report));
                    }
                    Err(failure) => session.fail(failure),
                }
                if let Some(job) = session.deferred.take() {
                    self.take(job);
                }
            }
            None => {}
        }
    }

    /// Returns the earliest deadline of any poll.
    fn next_response(&self) -> Instant {
        let waiting = self
            .sessions
            .values()
            .filter(|session| session.reading.is_none());
        let untils = waiting.filter_map(WatcherSession::deadline);
        let far = Instant::now() + WAIT_MAX;
        untils.min().unwrap_or(far)
    }

    fn make_room(&mut self, watcher: u64, now: Instant) -> Result<(), Failure> {
        self.sessions
            .retain(|_, s| s.waiting.is_some() || now < s.last_poll + FORGET_AFTER);
        match self.sessions.len() >= SESSIONS_MAX && !self.sessions.contains_key(&watcher) {
            true => Err(Failure::Busy("routers watching the group".to_owned())),
            false => Ok(()),
        }
    }

    fn fail_all(&mut self, failure: &Failure) {
        for (_, mut session) in self.sessions.drain() {
            session.fail(failure.clone());
        }
    }

    /// Ends a session whose keys have moved. The router then locates them and starts a new session.
    fn lose(&mut self, watcher: u64) {
        if let Some(mut session) = self.sessions.remove(&watcher) {
            session.fail(Failure::Moved { epoch: 0 });
        }
    }

    fn fail_reaching(&mut self, failure: &Failure) {
        for session in self.sessions.values_mut() {
            if session
                .waiting
                .as_ref()
                .is_some_and(|w| w.reach > session.at)
            {
                session.fail(failure.clone());
            }
        }
    }
}
