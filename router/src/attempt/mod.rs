//! The retry loop for one request to one group, which runs until a response, a final error or the deadline.

pub(crate) mod progress;
pub(crate) mod repeats;
pub(crate) mod slow;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{NoOpMode, Reply, Request, Write};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_node_client::{CallError, Pending};
use caucus_planted as planted;
use caucus_ring::{Epoch, GroupId, NodeId};
use futures::future::BoxFuture;
use prost::Message;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

use self::repeats::{OverdueAttempt, back_off, pollers_of};
use crate::completion::is_completing;
use crate::failure_streak::TrackedKind;
use crate::retry::{AttemptError, Retry, RetryStep};
use crate::route::{GroupRoute, RoutingTable};
use crate::{Error, Router, authorization, trace};

/// The destination of a request.
#[derive(Clone, Copy)]
pub(crate) enum RouteTarget<'a> {
    /// The owner of the key, resolved with the latest map on each attempt.
    Key(&'a Bytes),
    /// A fixed group in a fixed table, for a request that names vnodes of that map.
    Group(&'a Arc<RoutingTable>, GroupId),
}

impl RouteTarget<'_> {
    /// Returns the target's group, if that group is serving.
    fn group_in(self, table: &RoutingTable) -> Option<&GroupRoute> {
        match self {
            RouteTarget::Key(key) => table.route(key),
            RouteTarget::Group(_, group) => table.group(group).filter(|group| group.can_serve()),
        }
    }
}

/// The failure of a request to one group.
pub(crate) enum RequestError {
    /// A final error.
    Failed(Error),
    /// A request bound to a fixed map needs a newer map. The router has already waited for one.
    Stale {
        /// Whether an earlier attempt may have been executed, regardless of later results.
        is_unknown: bool,
    },
}

impl RequestError {
    /// Returns the error of a request to the owner of a key.
    pub(crate) fn of_key(self) -> Error {
        match self {
            RequestError::Failed(error) => error,
            RequestError::Stale { .. } => {
                unreachable!("only a request bound to a fixed map can be stale")
            }
        }
    }
}

/// An in-flight attempt.
#[derive(Clone)]
pub(crate) struct Sent {
    pub(crate) table: Arc<RoutingTable>,
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) kind: Option<TrackedKind>,
}

/// A failed attempt, with its destination if it had one.
pub(crate) type FailedAttempt = (Option<Sent>, AttemptError);

/// An attempt that is queued on a link, or the reason why it is not.
pub(crate) type Submission = Result<(Sent, Pending), FailedAttempt>;

impl Sent {
    /// Combines the attempt with the result of its submission.
    pub(crate) fn submitted(self, pending: Result<Pending, CallError>) -> Submission {
        match pending {
            Ok(pending) => Ok((self, pending)),
            Err(error) => Err((Some(self), AttemptError::Call(error))),
        }
    }
}

impl Router {
    /// Like [`run_target`](Self::run_target), for the owner of a key.
    pub(crate) async fn run(
        &self,
        key: &Bytes,
        body: &RequestBody,
        at_least: u64,
        retry: Retry,
        deadline: Instant,
    ) -> Result<Reply, Error> {
        let _open = self.count_as_open(1);
        let done = self.run_target(RouteTarget::Key(key), body, at_least, retry, deadline, None);
        done.await.map_err(RequestError::of_key)
    }

    /// Counts requests in the gauge of open requests until the guard is dropped.
    pub(crate) fn count_as_open(&self, count: usize) -> OpenRequestGuard<'_> {
        self.shared.metrics.open.increment(count as f64);
        OpenRequestGuard(self, count)
    }

    /// Sends the request and retries until it gets a response. `first` is an attempt that has already failed.
    pub(crate) async fn run_target(
        &self,
        target: RouteTarget<'_>,
        body: &RequestBody,
        at_least: u64,
        mut retry: Retry,
        deadline: Instant,
        first: Option<Box<(FailedAttempt, OverdueAttempt)>>,
    ) -> Result<Reply, RequestError> {
        let mut body = std::borrow::Cow::Borrowed(body);
        let (mut failed, overdue) = first.map(|first| *first).unzip();
        let mut overdue = overdue.unwrap_or_default();
        loop {
            let mut wanted = None;
            if let Some((sent, error)) = failed {
                let is_rules_mismatch = matches!(error, AttemptError::Failure(Failure::Rules));
                let next = self.after_error(target, &body, sent, error, &mut retry, deadline);
                wanted = next.await?;
                if is_rules_mismatch {
                    body = std::borrow::Cow::Owned(self.with_current_rules(&body));
                }
                if planted::is(planted::RETRIED_UNDER_NEW_ID) {
                    body = std::borrow::Cow::Owned(self.renamed(&body));
                }
            }
            let (now, input) = (Instant::now(), (&*body, retry.no_op_mode()));
            if now >= deadline {
                return Err(RequestError::Failed(retry.expired()));
            }
            let submission = match self.resume_overdue(&mut overdue, target, &body, &mut wanted) {
                Some(attempt) => Ok(attempt),
                None => self.submit(target, input, at_least, wanted, now, deadline),
            };
            failed = match submission {
                Err(failed) => Some(failed),
                Ok((sent, mut pending)) => {
                    let extended = match slow::is_scan(&body) || retry.may_queue() {
                        true => Some(deadline),
                        false => retry
                            .extended_limit(|| self.attempt_timeout(&sent, now))
                            .map(|it| deadline.min(now + it)),
                    };
                    let response = match extended {
                        Some(ends) => self.await_slow(&sent, &mut pending, &mut retry, ends).await,
                        None => self.await_attempt(&sent, &mut pending, now, deadline).await,
                    };
                    let is_open = response.is_err();
                    match self.judge(&sent, response, now) {
                        Ok(reply) => return Ok(reply),
                        Err(error) => {
                            overdue.record((&sent, pending), is_open, &error);
                            Some((Some(sent), error))
                        }
                    }
                }
            };
        }
    }

    /// Returns the write with the routing rules version of the latest map.
    fn with_current_rules(&self, body: &RequestBody) -> RequestBody {
        let Some(write) = decode_write(body) else {
            return body.clone();
        };
        let rules_version = self.rules_version();
        let write = Write {
            rules_version,
            ..write
        };
        RequestBody::Write(write.encode_to_vec().into())
    }

    /// Returns the routing rules version of the latest map.
    pub(crate) fn rules_version(&self) -> u64 {
        self.table()
            .map_or(0, |table| table.map().rules().version())
    }

    /// Returns the same write with a new request id, for a planted bug.
    fn renamed(&self, body: &RequestBody) -> RequestBody {
        // A write with an idempotency key keeps its id.
        let Some(write) = decode_write(body).filter(|write| write.fingerprint == 0) else {
            return body.clone();
        };
        let ticket = self.begin(1);
        let id = Some(ticket.id(0));
        // The ticket is never finished, because the group might reject a finished sequence number.
        std::mem::forget(ticket);
        RequestBody::Write(Write { id, ..write }.encode_to_vec().into())
    }

    fn table_of(&self, target: RouteTarget<'_>) -> Option<Arc<RoutingTable>> {
        match target {
            RouteTarget::Key(_) => self.table(),
            RouteTarget::Group(table, _) => Some(table.clone()),
        }
    }

    /// Selects the group and node, and queues the request on that node's link.
    pub(crate) fn submit(
        &self,
        target: RouteTarget<'_>,
        (body, no_op_mode): (&RequestBody, NoOpMode),
        at_least: u64,
        wanted: Option<NodeId>,
        now: Instant,
        deadline: Instant,
    ) -> Submission {
        let table = self.table_of(target).ok_or((None, AttemptError::NoGroup))?;
        let group = target.group_in(&table);
        let group = group.ok_or((None, AttemptError::NoGroup))?;
        let picked = table.pick(group, wanted);
        let (node, handle) = picked.ok_or((None, AttemptError::NoGroup))?;
        let mut request = self.request(&table, group.id(), body, at_least, now, deadline);
        request.set_no_op_mode(no_op_mode);
        // A read-only transaction names its revision, and needs no grant.
        if matches!(body, RequestBody::Write(_)) && at_least == 0 && !table.is_local(node) {
            self.attach_early_grant(&mut request, group);
        }
        if matches!(target, RouteTarget::Key(_)) && !table.is_local(node) {
            self.shared.metrics.forwarded.increment(1);
        }
        let submitted = handle.submit(request);
        let (group, kind) = (group.id(), TrackedKind::of(body));
        let sent = Sent {
            table,
            group,
            node,
            kind,
        };
        sent.submitted(submitted)
    }

    /// Lets the hop to the leader carry half of the oracle round, if the leader has invited that (shard/protocols/sequencer.md).
    fn attach_early_grant(&self, request: &mut Request, group: &GroupRoute) {
        let Some(mark) = group.take_read_mark() else {
            return;
        };
        // A write that may be skipped must not consume a revision.
        let may_grant = request.no_op_mode() == NoOpMode::Execute;
        let offer = self.shared.placement.offer_early_grant(may_grant);
        (request.read_mark, request.early_grant) = (Some(Box::new(mark)), offer.map(Box::new));
    }

    /// Builds the wire request. The link fills in the call number.
    pub(crate) fn request(
        &self,
        table: &RoutingTable,
        group: GroupId,
        body: &RequestBody,
        at_least: u64,
        now: Instant,
        deadline: Instant,
    ) -> Request {
        let left = deadline.saturating_duration_since(now);
        Request {
            group: group.0,
            epoch: table.epoch().0,
            at_least: at_least.max(self.highest().0),
            deadline_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1),
            rules_version: table.map().rules().version(),
            auth_version: authorization::auth_version(body),
            timed_from_us: trace::timed_from_us(),
            body: Some(body.clone()),
            ..Request::default()
        }
    }

    /// Classifies the result of an attempt as a reply or an error. `now` is the time at which the attempt was sent.
    pub(crate) fn judge(
        &self,
        sent: &Sent,
        response: Result<Result<Reply, CallError>, Elapsed>,
        now: Instant,
    ) -> Result<Reply, AttemptError> {
        let judged = self.judged(sent, response, now);
        self.note_progress(sent, judged.as_ref().err(), now);
        trace::record((sent.group, sent.node), now, judged.as_ref());
        judged
    }

    fn judged(
        &self,
        sent: &Sent,
        response: Result<Result<Reply, CallError>, Elapsed>,
        now: Instant,
    ) -> Result<Reply, AttemptError> {
        let mut reply = match response {
            Ok(Ok(_)) if planted::fails(planted::ROUTER_ANSWERED) => {
                return Err(AttemptError::NoAnswer);
            }
            Ok(Ok(reply)) => reply,
            Ok(Err(error)) => return Err(AttemptError::Call(error)),
            Err(Elapsed { .. }) => return Err(AttemptError::NoAnswer),
        };
        self.observe_revision(reply.revision);
        if let Some(ReplyBody::Error(error)) = &mut reply.body {
            return Err(AttemptError::Failure(Failure::from(std::mem::take(error))));
        }
        if let Some(group) = sent.table.group(sent.group) {
            group.answered(sent.node, self.age_ms(now));
            // A write to a local leader has no hop, so its mark would stay until another node leads.
            if let Some(mark) = reply.read_mark.take()
                && !sent.table.is_local(sent.node)
            {
                group.keep_read_mark(*mark);
            }
        }
        locate_position(&mut reply, &sent.table, sent.group);
        Ok(reply)
    }

    /// Updates the leader hint after a failed attempt, backs off if necessary, and returns the node to try next.
    /// This rare path is boxed to keep the common future small.
    fn after_error<'a>(
        &'a self,
        target: RouteTarget<'a>,
        body: &'a RequestBody,
        sent: Option<Sent>,
        error: AttemptError,
        retry: &'a mut Retry,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<NodeId>, RequestError>> {
        Box::pin(async move {
            let _pause = trace::Pause::begin();
            self.shared.metrics.retry(error.label());
            planted::at(planted::ROUTER_RETRYING);
            let used = sent.as_ref().map(|sent| sent.table.epoch());
            let next = sent.as_ref().and_then(|sent| learn(sent, &error));
            let pollers = sent
                .as_ref()
                .and_then(|sent| pollers_of(sent, body, &error));
            let is_unavailable =
                matches!(error, AttemptError::Failure(Failure::Unavailable { .. }));
            let is_outdated = error.is_outdated_accounts();
            retry.set_completing(is_completing());
            let mut step = retry.step(error, Instant::now(), deadline);
            if is_unavailable && let Some(refusal) = self.shared.following.load_full() {
                step = retry.refuse_write(step, &refusal);
            }
            if is_outdated && let Some(denial) = authorization::denial() {
                step = retry.give_up(denial);
            }
            let is_unknown = retry.is_unknown();
            let is_gone = match target {
                RouteTarget::Group(_, group) => self.is_gone(group),
                RouteTarget::Key(_) => false,
            };
            match step {
                RetryStep::GiveUp(error) => Err(RequestError::Failed(error)),
                _ if is_gone => Err(RequestError::Stale { is_unknown }),
                RetryStep::Redirect(leader) => Ok(leader.or(next)),
                RetryStep::Pause(pause) if is_outdated => {
                    sleep(pause).await;
                    authorization::await_check(&self.shared.placement, deadline).await;
                    Ok(next)
                }
                RetryStep::Pause(pause) => {
                    back_off(pause, pollers, retry, deadline).await;
                    Ok(next)
                }
                RetryStep::Refresh(epoch, pause) => {
                    match used {
                        // The error does not name the required epoch.
                        Some(used) if epoch == Epoch(0) => self.await_newer(used, pause).await,
                        _ => self.refresh(epoch, pause).await,
                    }
                    match target {
                        RouteTarget::Key(_) => Ok(None),
                        RouteTarget::Group(..) => Err(RequestError::Stale { is_unknown }),
                    }
                }
            }
        })
    }

    /// Returns whether the latest map shows the group as removed, with its data moved to other groups. Keys that were
    /// routed before the first data group existed have left the placement group in the same way.
    pub(crate) fn is_gone(&self, group: GroupId) -> bool {
        self.table().is_some_and(|table| match group {
            GroupId::PLACEMENT => table.map().has_owners(),
            _ => table.map().is_gone(group),
        })
    }

    /// Backs off before a request bound to a fixed map is rebuilt with the latest map. Returns an error if the request
    /// must not be retried.
    pub(crate) async fn pause_for_map(
        &self,
        failed: RequestError,
        retry: &mut Retry,
        deadline: Instant,
    ) -> Result<(), Error> {
        match failed {
            RequestError::Failed(error) => return Err(error),
            RequestError::Stale { is_unknown } => retry.merge_unknown(is_unknown),
        }
        // The request has already waited for the map; this step counts the retry.
        match retry.step(AttemptError::NoGroup, Instant::now(), deadline) {
            RetryStep::GiveUp(error) => return Err(error),
            RetryStep::Refresh(_, pause) | RetryStep::Pause(pause) => sleep(pause).await,
            RetryStep::Redirect(_) => {}
        }
        Ok(())
    }

    /// Waits at most `pause` for a map newer than `used`. The router already subscribes to maps, so an explicit request
    /// would only delay the update.
    pub(crate) async fn await_newer(&self, used: Epoch, pause: std::time::Duration) {
        _ = timeout(pause, self.shared.maps.reach(Epoch(used.0 + 1))).await;
    }

    /// Waits for a map of `epoch`. If the router already has one, the group is lagging, and this only backs off.
    async fn refresh(&self, epoch: Epoch, pause: std::time::Duration) {
        let maps = &self.shared.maps;
        if maps.epoch() >= epoch {
            sleep(pause).await;
            return;
        }
        maps.refresh(epoch);
        _ = timeout(pause, maps.reach(epoch)).await;
    }
}

/// Adds the group and the map's epoch to the log position of a reply.
pub(crate) fn locate_position(reply: &mut Reply, table: &RoutingTable, group: GroupId) {
    if let Some(position) = &mut reply.position {
        (position.group, position.epoch) = (group.0, table.epoch().0);
    }
}

fn decode_write(body: &RequestBody) -> Option<Write> {
    match body {
        RequestBody::Write(encoded) => Write::decode(encoded.clone()).ok(),
        _ => None,
    }
}

/// Updates the group's leader hint from a failed attempt, and returns the node to try instead.
pub(crate) fn learn(sent: &Sent, error: &AttemptError) -> Option<NodeId> {
    let group = sent.table.group(sent.group)?;
    match error {
        AttemptError::Failure(Failure::NotLeader {
            leader: Some(leader),
        }) => {
            group.named(NodeId(*leader));
            None
        }
        AttemptError::Failure(
            Failure::NotLeader { leader: None } | Failure::NoReplica | Failure::Internal(_),
        )
        | AttemptError::Call(CallError::Unreachable { .. } | CallError::Broken { .. })
        | AttemptError::NoAnswer => {
            group.failed(sent.node);
            group.after(sent.node)
        }
        // The node may be a leader that has lost its quorum and does not know its successor. If the oracle is
        // unavailable to all nodes instead, the next replica immediately redirects back to this one.
        AttemptError::Failure(Failure::Unavailable { .. }) => group.after(sent.node),
        AttemptError::Failure(
            Failure::Moved { .. }
            | Failure::Busy(_)
            | Failure::NoSpace(_)
            | Failure::Expired
            | Failure::FutureRevision
            | Failure::Compacted { .. }
            | Failure::Conflict
            | Failure::IdempotencyKeyReused
            | Failure::Invalid(_)
            | Failure::Deadline { .. }
            | Failure::Rules,
        )
        | AttemptError::Call(CallError::Busy { .. })
        | AttemptError::NoGroup => None,
    }
}

/// Decrements the gauge of open requests on drop.
pub(crate) struct OpenRequestGuard<'a>(&'a Router, usize);

impl Drop for OpenRequestGuard<'_> {
    fn drop(&mut self) {
        self.0.shared.metrics.open.decrement(self.1 as f64);
    }
}
