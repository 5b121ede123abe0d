//! Follow and replay requests to a group's leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{Follow, Followed, Interest, List, NoOpMode, Replay};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_node_client::Pending;
use caucus_ring::{ClusterMap, GroupId, NodeId};
use caucus_sync::Backoff;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::attempt::{RequestError, RouteTarget, Sent, learn};
use crate::fan_out::event::{Event, read};
use crate::fan_out::group_watches::read_ahead::HeldPage;
use crate::retry::{AttemptError, Retry};
use crate::router::unexpected_reply;
use crate::{Error, Outcome, Reason, Router};

/// How long the leader holds a long-poll request open when there are no events.
const WAIT: Duration = Duration::from_secs(1);
/// The time after which a response is overdue, and the router probes the leader.
const OVERDUE_AFTER: Duration = Duration::from_millis(1200);
/// The time after which the router abandons a leader that has not passed the probe.
const PROBE_LIMIT: Duration = Duration::from_millis(1900);
/// The time after which the router abandons any leader.
const RESPONSE_LIMIT: Duration = Duration::from_secs(4);
/// The timeout after which a history request is retried.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between the requests to a group that has other routing rules.
const RULES_PAUSE: Duration = Duration::from_millis(20);
/// The delays between the requests that an overloaded group refuses.
const BUSY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// An in-flight follow request.
pub(super) struct PendingFollow {
    pub(super) sent: Sent,
    pending: Pending,
    sent_at: Instant,
    /// The response, if it arrived before that of the previous request.
    early: Option<FollowResponse>,
    /// For an overdue request: completes when the leader should be abandoned.
    abandonment: Option<BoxFuture<'static, ()>>,
}

/// The failure of a follow request.
pub(super) enum WatchError {
    /// The next events of the session are compacted.
    Compacted,
    /// Some watched keys have moved to another group.
    Moved,
    /// A transient failure: retry after a pause, on the given node or any other.
    Other {
        reason: &'static str,
        next: Option<NodeId>,
    },
}

/// The events and position in a leader's response.
pub(super) struct FollowResponse {
    pub(super) events: Vec<Arc<Event>>,
    pub(super) position: u64,
    /// Whether the leader knows that the position should be higher.
    pub(super) is_held: bool,
    /// Whether the leader has resolved changes above the position.
    pub(super) has_more: bool,
    pub(super) held: Option<Box<HeldPage>>,
}

impl Router {
    /// Sends a follow request to the group's leader, or to the `wanted` node. `rules` is the routing rules version that
    /// the request is based on.
    pub(super) fn follow(
        &self,
        group: GroupId,
        rules: u64,
        mut follow: Follow,
        wanted: Option<NodeId>,
    ) -> Result<PendingFollow, WatchError> {
        let table = self.table();
        let Some(table) = table.filter(|table| table.map().rules().version() == rules) else {
            return Err(WatchError::Other {
                reason: AttemptError::NoGroup.label(),
                next: None,
            });
        };
        follow.wait_ms = WAIT.as_millis() as u32;
        let input = (&RequestBody::Follow(follow), NoOpMode::Execute);
        let sent_at = Instant::now();
        let deadline = sent_at + RESPONSE_LIMIT;
        let target = RouteTarget::Group(&table, group);
        match self.submit(target, input, 0, wanted, sent_at, deadline) {
            Ok((sent, pending)) => Ok(PendingFollow {
                sent,
                pending,
                sent_at,
                early: None,
                abandonment: None,
            }),
            Err((sent, error)) => Err(self.watch_error(group, sent.as_ref(), &error)),
        }
    }

    /// Waits for the response to a follow request.
    pub(super) async fn follow_response(
        &self,
        pending: &mut PendingFollow,
    ) -> Result<FollowResponse, WatchError> {
        if let Some(follow_response) = pending.early.take() {
            return Ok(follow_response);
        }
        let mut response = timeout_at(pending.sent_at + OVERDUE_AFTER, &mut pending.pending).await;
        if response.is_err() {
            let abandon = || self.abandonment(pending.sent.clone(), pending.sent_at);
            tokio::select! {
                biased;
                reply = &mut pending.pending => response = Ok(reply),
                () = pending.abandonment.get_or_insert_with(abandon) => {}
            }
        }
        let group = pending.sent.group;
        let failed = |error: &AttemptError| self.watch_error(group, Some(&pending.sent), error);
        let reply = match self.judge(&pending.sent, response, pending.sent_at) {
            Ok(reply) => reply,
            Err(AttemptError::Failure(Failure::Compacted { .. })) => {
                return Err(WatchError::Compacted);
            }
            Err(AttemptError::Failure(Failure::Moved { .. })) => return Err(WatchError::Moved),
            Err(error) => return Err(failed(&error)),
        };
        match reply.body {
            Some(ReplyBody::Followed(followed)) if !followed.out_of_step => {
                follow_response(followed).ok_or_else(|| failed(&AttemptError::NoAnswer))
            }
            Some(_) | None => Err(failed(&AttemptError::NoAnswer)),
        }
    }

    /// A probe tells a frozen leader from a busy one, whose session would be expensive to set up again.
    fn abandonment(&self, sent: Sent, sent_at: Instant) -> BoxFuture<'static, ()> {
        let (router, limit) = (self.clone(), sent_at + PROBE_LIMIT);
        Box::pin(async move {
            if timeout_at(limit, router.still_leads(&sent)).await == Ok(true) {
                sleep_until(sent_at + RESPONSE_LIMIT).await;
            }
        })
    }

    /// Waits for a request to fail. A successful response is kept for [`follow_response`](Self::follow_response).
    pub(super) async fn failure(&self, pending: &mut PendingFollow) -> WatchError {
        match self.follow_response(pending).await {
            Ok(follow_response) => pending.early = Some(follow_response),
            Err(error) => return error,
        }
        std::future::pending().await
    }

    /// Reads the events of a group after revision `after`. All revisions up to `through` are known to be applied. Also
    /// returns a map with the routing rules of the read.
    pub(super) async fn replay(
        &self,
        group: GroupId,
        rules: u64,
        interests: Vec<Interest>,
        (after, through): (u64, u64),
    ) -> Result<(FollowResponse, Arc<ClusterMap>), RequestError> {
        let map = self.table().map(|table| table.map().clone());
        let map = map.filter(|map| map.rules().version() == rules);
        let map = map.ok_or(RequestError::Stale { is_unknown: false })?;
        let body = RequestBody::Replay(Replay {
            interests,
            after,
            through,
        });
        match self
            .retry_until_served(group, Some(rules), &body, after)
            .await?
        {
            Some(ReplyBody::Followed(followed)) => follow_response(followed),
            Some(_) | None => None,
        }
        .map(|page| (page, map))
        .ok_or_else(|| RequestError::Failed(unexpected_reply(Outcome::Read)))
    }

    /// Returns the history floor of a group or, with `below_floor`, its compacted revision.
    pub(crate) async fn compacted(
        &self,
        group: GroupId,
        below_floor: bool,
    ) -> Result<u64, RequestError> {
        // The range is empty, because only the response metadata is needed.
        let nowhere = Bytes::from_static(b"\0");
        let body = RequestBody::List(List {
            start: nowhere.clone(),
            end: nowhere,
            limit: 1,
            below_floor,
            ..List::default()
        });
        match self
            .retry_until_served(group, None, &body, u64::from(group.0))
            .await?
        {
            Some(ReplyBody::Listed(listed)) => Ok(listed.compacted),
            Some(_) | None => Err(RequestError::Failed(unexpected_reply(Outcome::Read))),
        }
    }

    /// Sends a request to a group's leader and retries transient errors indefinitely. `salt` seeds the backoff jitter.
    /// `rules` is the routing rules version that the request is based on, if it depends on one. Fails as stale
    /// if the keys have moved to another group or, without `rules`, only if the group has been removed.
    async fn retry_until_served(
        &self,
        group: GroupId,
        rules: Option<u64>,
        body: &RequestBody,
        salt: u64,
    ) -> Result<Option<ReplyBody>, RequestError> {
        let mut backoff = BUSY_BACKOFF;
        loop {
            let deadline = Instant::now() + REPLAY_TIMEOUT;
            let no_map = || RequestError::Failed(Error::no_map(Outcome::Read));
            let table = self.table().ok_or_else(no_map)?;
            if rules.is_some_and(|rules| rules != table.map().rules().version()) {
                return Err(RequestError::Stale { is_unknown: false });
            }
            let target = RouteTarget::Group(&table, group);
            // The previous retry state ended with its deadline.
            let retry = Retry::new(false, salt);
            let call = self.run_target(target, body, 0, retry, deadline, None);
            match call.await {
                Ok(reply) => return Ok(reply.body),
                Err(RequestError::Failed(Error {
                    reason: Reason::Busy(_),
                    ..
                })) => tokio::time::sleep(backoff.next_delay()).await,
                Err(RequestError::Failed(Error {
                    reason: Reason::Unavailable(_) | Reason::Deadline,
                    ..
                })) => {}
                // The group and this router receive new rules at different times.
                Err(RequestError::Stale { .. }) if rules.is_none() && !self.is_gone(group) => {
                    tokio::time::sleep(RULES_PAUSE).await;
                }
                Err(failed) => return Err(failed),
            }
        }
    }

    fn watch_error(&self, group: GroupId, sent: Option<&Sent>, error: &AttemptError) -> WatchError {
        if self.is_gone(group) {
            return WatchError::Moved;
        }
        let next = match error {
            AttemptError::Failure(Failure::NotLeader {
                leader: Some(leader),
            }) => Some(NodeId(*leader)),
            _ => None,
        };
        let other = sent.and_then(|sent| learn(sent, error));
        WatchError::Other {
            reason: error.label(),
            next: next.or(other),
        }
    }
}

fn follow_response(followed: Followed) -> Option<FollowResponse> {
    Some(FollowResponse {
        events: read(followed.events)?,
        position: followed.position,
        is_held: followed.is_held,
        has_more: followed.has_more,
        held: match followed.undecided {
            Some(undecided) => Some(HeldPage::decode(*undecided)?),
            None => None,
        },
    })
}
