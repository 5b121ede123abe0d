//! A router's watch session on the group's leader.

use std::sync::Arc;

use caucus_api::interests::Interests;
use caucus_api::shard::{Event, Follow, Followed, Interest, Span};
use caucus_api::{Failure, ReplyBody, registry};
use caucus_planted as planted;
use caucus_ring::{Vnode, VnodeRanges};
use caucus_state::Scope;
use caucus_state::feed::{FeedChange, Since};
use tokio::time::Instant;

use super::undecided::{UndecidedReport, UndecidedReports};
use crate::caller::Caller;
use crate::replica::LocalReplica;

/// The size limit of the events in one response. A revision is never split.
pub(super) const ANSWER_BYTES_MAX: usize = 1 << 20;

/// A router's poll request.
pub(crate) struct FollowJob {
    pub(crate) caller: Caller,
    pub(crate) rules_version: u64,
    pub(crate) follow: Follow,
}

/// A pending poll.
pub(super) struct PendingPoll {
    pub(super) caller: Caller,
    /// The time at which the poll completes, with or without events.
    pub(super) until: Instant,
    /// The poll completes once the position reaches this revision; 0 means that it waits for events.
    pub(super) reach: u64,
    /// The revision after which the router wants to read ahead.
    pub(super) ahead_after: Option<u64>,
}

impl PendingPoll {
    pub(super) fn respond(self, followed: Followed) {
        let ahead = followed
            .undecided
            .as_ref()
            .map_or(0, |undecided| undecided.through);
        let revision = followed.position.max(ahead);
        self.caller.respond(ReplyBody::Followed(followed), revision);
    }
}

/// A router's interest in a key or a range.
#[derive(Debug, Clone)]
pub(crate) struct WatchInterest {
    /// Whether events include the previous record.
    previous: bool,
    /// For a range, the vnodes that the router expects in this group. Other groups report the remaining vnodes.
    vnodes: Option<VnodeRanges>,
}

/// The reason a poll cannot be served from memory.
pub(super) enum Unserved {
    /// The changes are no longer in memory.
    Older,
    /// The poll requests the held changes after this revision.
    Ahead(u64),
    /// Some watched keys have left this group.
    Moved,
}

/// The watch session of one router.
pub(super) struct WatcherSession {
    /// The sequence number of the last poll.
    pub(super) turn: u64,
    /// The watched keys and ranges.
    pub(super) interests: Arc<Interests<WatchInterest>>,
    /// The group's scope when all watched keys were last known to be local.
    scope: Arc<Scope>,
    /// The revision up to which all events were delivered.
    pub(super) at: u64,
    /// The position of the last response.
    reported: u64,
    /// Whether a size limit ended the last read below the resolved revision.
    pub(super) has_more: bool,
    pub(super) waiting: Option<PendingPoll>,
    /// The sequence number of the history read in progress, if any.
    pub(super) reading: Option<u64>,
    /// The next poll, while it waits for the history read.
    pub(super) deferred: Option<FollowJob>,
    /// The time of the last poll.
    pub(super) last_poll: Instant,
    /// Present while undecided transactions hold changes back.
    undecided: Option<UndecidedReports>,
}

impl WatcherSession {
    pub(super) fn new(
        follow: &Follow,
        scope: Arc<Scope>,
        position: u64,
        now: Instant,
    ) -> WatcherSession {
        let after = follow.after + u64::from(planted::is(planted::RESUMED_TOO_FAR));
        let at = if follow.now { position } else { after };
        WatcherSession {
            turn: follow.turn,
            interests: Arc::default(),
            scope,
            at,
            reported: at,
            has_more: false,
            waiting: None,
            reading: None,
            deferred: None,
            last_poll: now,
            undecided: None,
        }
    }

    /// Returns the time at which the pending poll completes without events.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let until = self.waiting.as_ref()?.until;
        Some(
            self.undecided
                .as_ref()
                .map_or(until, |undecided| undecided.due.min(until)),
        )
    }

    /// Returns the revision that the pending poll awaits during a reported hold.
    pub(super) fn held_reach(&self) -> Option<u64> {
        let is_reported = self.undecided.as_ref()?.is_reported();
        is_reported.then_some(self.waiting.as_ref()?.reach)
    }

    /// Whether the session watches only the service registry, as the health checks of every group do. Such a session must
    /// not make the replica copy the large values of all other keys, so it reads its own from the history.
    pub(super) fn watches_only_the_registry(&self) -> bool {
        let mut spans = self.interests.iter().map(|(span, _)| span);
        self.interests.len() == 1 && spans.all(|span| span.start == registry::PREFIX)
    }

    /// Adds and removes interests.
    pub(super) fn adjust(&mut self, remove: &[Span], add: Interests<WatchInterest>) {
        if remove.is_empty() && add.is_empty() {
            return;
        }
        let interests = Arc::make_mut(&mut self.interests);
        for span in remove {
            interests.remove(span);
        }
        for (span, watched) in add.iter() {
            interests.insert(&span, watched.clone());
        }
    }

    /// Whether all watched keys are in the scope of the view from which changes were read.
    /// Another group delivers the changes after a vnode has left.
    pub(super) fn is_here(&mut self, scope: &Arc<Scope>) -> bool {
        if Arc::ptr_eq(&self.scope, scope) || planted::is(planted::LEFT_NOT_TOLD) {
            return true;
        }
        let Some(routing) = &scope.routing else {
            return false;
        };
        let known = self.scope.routing.as_ref();
        if known.is_some_and(|known| known.rules.version() != routing.rules.version()) {
            // Under new rules, the watched ranges may have keys in other groups.
            self.scope = scope.clone();
            return false;
        }
        let is_here = |(span, watched): (Span, &WatchInterest)| match &watched.vnodes {
            Some(vnodes) => vnodes.is_subset(&scope.owned),
            None => scope
                .owned
                .contains(routing.vnode(&span.start), &span.start),
        };
        let all = self.interests.iter().all(is_here);
        self.scope = scope.clone();
        all
    }

    /// Completes the pending poll if there is something to report or its time has expired.
    pub(super) fn serve(
        &mut self,
        replica: &LocalReplica,
        confirmed: u64,
        now: Instant,
    ) -> Result<(), Unserved> {
        if self.reading.is_some() {
            return Ok(());
        }
        let Some(waiting) = &self.waiting else {
            return Ok(());
        };
        let (reach, until, ahead_after) = (waiting.reach, waiting.until, waiting.ahead_after);
        let is_wanted = |it: &FeedChange| wants(&self.interests, &it.key, it.vnode).is_some();
        let (view, since) = replica.published.changes_since(self.at, &is_wanted);
        if !self.is_here(&view.scope) {
            return Err(Unserved::Moved);
        }
        let events = self.gather(since)?;
        // An idle watch must learn at once that it has passed a compaction, or it could not resume elsewhere.
        let has_passed = self.reported < view.compacted && view.compacted <= self.at;
        let reached = has_passed || (reach > 0 && self.at >= reach);
        let is_idle = events.is_empty() && !reached;
        self.undecided = UndecidedReports::update(self.undecided.take(), &view, reach, now);
        if let Some(after) = ahead_after.filter(|after| *after < view.highest.max(confirmed))
            && is_idle
            && self.undecided.is_some()
        {
            return Err(Unserved::Ahead(after));
        }
        let reports = self
            .undecided
            .as_ref()
            .is_some_and(|undecided| undecided.due <= now);
        if is_idle && !reports && now < until {
            return Ok(());
        }
        match is_idle && replica.group.lacks_quorum() {
            // Another replica may lead by now.
            true => self.fail(Failure::NotLeader { leader: None }),
            false => self.respond_with(
                replica,
                events,
                reports.then(|| UndecidedReport::of(&view, confirmed)),
            ),
        }
        Ok(())
    }

    /// Returns as many undelivered events as fit, and advances past them.
    fn gather(&mut self, since: Since) -> Result<Vec<Event>, Unserved> {
        let (changes, position) = match since {
            Since::Changes(changes, position) => (changes, position),
            Since::Older => return Err(Unserved::Older),
        };
        let mut events = Vec::new();
        let mut bytes = 0;
        for change in changes {
            if bytes >= ANSWER_BYTES_MAX && change.revision > self.at {
                self.has_more = true;
                return Ok(events);
            }
            if change.revision == self.at && planted::is(planted::REVISION_CUT) {
                continue;
            }
            caucus_sync::invariant!(
                planted::any() || change.revision >= self.at,
                "the position of a watch session must never decrease (shard/protocols/watches.md)"
            );
            self.at = change.revision;
            let Some(with_previous) = wants(&self.interests, &change.key, change.vnode) else {
                continue;
            };
            let previous = change.previous.as_ref().filter(|_| with_previous);
            let event = Event {
                revision: change.revision,
                key: change.key.clone(),
                record: change.record.clone().unwrap_or_default(),
                previous: previous.cloned().unwrap_or_default(),
                event_order: change.event_order,
            };
            bytes += size(&event);
            events.push(event);
        }
        (self.at, self.has_more) = (self.at.max(position), false);
        Ok(events)
    }

    /// Completes the pending poll with these events.
    pub(super) fn respond(&mut self, replica: &LocalReplica, events: Vec<Event>) {
        self.respond_with(replica, events, None);
    }

    /// Completes the pending poll with these events, and with the report of a hold.
    pub(super) fn respond_with(
        &mut self,
        replica: &LocalReplica,
        events: Vec<Event>,
        report: Option<UndecidedReport>,
    ) {
        caucus_sync::invariant!(
            events.last().is_none_or(|last| last.revision <= self.at),
            "the position of a response must cover its events (shard/protocols/watches.md)"
        );
        if let Some(waiting) = self.waiting.take() {
            if !events.is_empty() && planted::fails(planted::WATCH_TELLING) {
                return waiting.caller.fail(Failure::NotLeader { leader: None });
            }
            self.reported = self.at;
            let is_held = || replica.published.is_holding() || replica.group.is_stalled();
            let undecided = self.undecided.as_mut().zip(report);
            let undecided =
                undecided.map(|(it, report)| it.send(report, self.interests.len(), Instant::now()));
            waiting.respond(Followed {
                undecided,
                is_held: events.is_empty() && is_held(),
                events,
                position: self.at,
                out_of_step: false,
                has_more: self.has_more,
            });
        }
    }

    pub(super) fn fail(&mut self, failure: Failure) {
        if let Some(waiting) = self.waiting.take() {
            waiting.caller.fail(failure.clone());
        }
        if let Some(job) = self.deferred.take() {
            job.caller.fail(failure);
        }
    }
}

/// Parses a router's interests, and checks that this group owns all their vnodes.
pub(crate) fn interests(
    scope: &Scope,
    requested: &[Interest],
    rules_version: u64,
) -> Result<Interests<WatchInterest>, Failure> {
    let mut interests = Interests::default();
    for interest in requested {
        let Some(span) = &interest.span else {
            return Err(Failure::Invalid("a watch interest has no span".to_owned()));
        };
        let vnodes = match span.range {
            true => Some(scope.vnodes(&span.vnodes, rules_version)?),
            false => scope.vnode(&span.start, rules_version).map(|_| None)?,
        };
        let watched = WatchInterest {
            previous: interest.previous,
            vnodes,
        };
        interests.insert(span, watched);
    }
    Ok(interests)
}

/// Returns `None` if a key is not watched, and otherwise whether its events include the previous record.
pub(crate) fn wants(
    interests: &Interests<WatchInterest>,
    key: &[u8],
    vnode: Vnode,
) -> Option<bool> {
    let mut wanted = None;
    interests.each(key, |watched| {
        let vnodes = watched.vnodes.as_ref();
        if vnodes.is_none_or(|vnodes| vnodes.contains(vnode, key)) {
            wanted = Some(wanted.unwrap_or(false) || watched.previous);
        }
    });
    wanted
}

fn size(event: &Event) -> usize {
    64 + event.key.len() + event.record.len() + event.previous.len()
}
