//! Reads without a quorum: replicas serve them at a fixed revision, and local replicas are preferred.
//!
//! ```text
//!  round: G = last granted revision ─▶ has every local replica caught up to G? ─▶ G is the *common* revision
//!  read ─▶ next round, or the previous result on timeout ─▶ read the groups at that revision
//! ```
//!
//! Every group with a local replica takes part in each round, whichever keys are read. Clients therefore see only
//! revisions at which this node can later serve any read on its own. These revisions never decrease, either between
//! directories or when the quorum is lost. A read at one revision is a consistent snapshot (see `read::unconfirmed` in
//! `caucus_shard`). Because the round begins after the read arrives, the read includes all previously acknowledged
//! writes while the cluster is healthy.
//!
//! Only these reads and the etcd server's poll, once per second, start rounds in a healthy cluster. A round involves no
//! group unless a revision has been granted since the last one, or a group lags.
//!
//! A group that lags for a long time does not hold back the others: only reads of that group are stale. If no round has
//! succeeded yet and the oracle is unavailable, the router queries the replicas' revisions and reads at the lowest, which
//! again includes every local replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::{Reply, Request, Resolve, Span};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_ring::{GroupId, NodeId, Revision, VnodeRanges};
use futures::future::BoxFuture;
use futures::future::{join_all, select_ok, try_join_all};
use tokio::time::{Instant, timeout_at};

use crate::attempt::{RequestError, Sent};
use crate::retry::{AttemptError, Retry, RetryStep};
use crate::route::RoutingTable;
use crate::state::{BEHIND_MAX, RoundResult};
use crate::{Error, Outcome, Router};

/// The maximum time that a read waits for a round.
const ROUND_WAIT: Duration = Duration::from_millis(250);
/// The maximum duration of a round.
const ROUND_MAX: Duration = Duration::from_secs(1);
/// The timeout for a group that has lagged for more than `BEHIND_MAX` rounds.
const BEHIND_WAIT: Duration = Duration::from_millis(50);
/// The timeout for a remote replica before the next one is tried.
const ATTEMPT_MAX: Duration = Duration::from_millis(250);
/// A slow read leaves this fraction of its time to the caller, which may fall back to an older revision.
const FALLBACK_DIVISOR: u32 = 4;

impl Router {
    /// Runs a new round and returns whether the oracle responded.
    pub async fn has_oracle(&self) -> bool {
        let number = self.begin_round();
        // A round in progress must finish first.
        let until = Instant::now() + 3 * ROUND_MAX;
        let found = self.found(until, |found| found.ended >= number);
        found.await.has_oracle
    }

    /// Like `has_oracle`, but returns a stale result rather than waiting long. While the oracle responds, the call involves
    /// no data group.
    pub async fn had_oracle(&self) -> bool {
        let was_reachable = self.shared.serializable.found.borrow().has_oracle;
        if !was_reachable {
            return self.round_soon().await.has_oracle;
        }
        if self.granted(Instant::now() + ROUND_WAIT).await.is_ok() {
            return true;
        }
        // The round waits longer, and its result decides whether the oracle is lost.
        self.begin_round();
        self.shared.serializable.found.borrow().has_oracle
    }

    /// Returns the result of a new round, or the previous result on timeout. Returns immediately if the oracle is
    /// unavailable.
    async fn round_soon(&self) -> RoundResult {
        let number = self.begin_round();
        let wait = match self.shared.serializable.found.borrow().common {
            // This node has just started.
            0 => ROUND_MAX + ROUND_WAIT,
            _ => ROUND_WAIT,
        };
        let is_enough = |found: &RoundResult| {
            let is_away = found.ended > 0 && !found.has_oracle;
            found.ended >= number || is_away
        };
        self.found(Instant::now() + wait, is_enough).await
    }

    async fn found(
        &self,
        until: Instant,
        is_enough: impl FnMut(&RoundResult) -> bool,
    ) -> RoundResult {
        let mut found = self.shared.serializable.found.subscribe();
        _ = timeout_at(until, found.wait_for(is_enough)).await;
        found.borrow().clone()
    }

    /// Returns the revision of a serializable read, and whether the ranges can be read at it without a quorum, using
    /// [`Listing::prefers_local`](crate::Listing::prefers_local). A quorum is necessary if this node has just started.
    pub async fn common_revision(
        &self,
        spans: &[Span],
        deadline: Instant,
    ) -> Result<(Revision, bool), Error> {
        let found = self.round_soon().await;
        if found.common > 0 {
            let table = self.table();
            let groups = table.map_or_else(BTreeSet::new, |table| groups_of(&table, spans));
            // The first successful round may have begun before a read that was served without one.
            let floor = self.shared.serializable.floor();
            if let Some(revision) = found.common_of(&groups, floor) {
                return Ok((Revision(revision), true));
            }
        }
        match found.common == 0 && (found.ended == 0 || found.has_oracle) {
            true => {
                let granted = self.granted(deadline).await?;
                self.shared.serializable.raise_floor(granted.0);
                Ok((granted, false))
            }
            false => {
                let local = self.lowest_local_revision(deadline).await;
                Ok((self.lowest_up_to(spans, local, deadline).await?, true))
            }
        }
    }

    /// Returns the lowest revision up to which the running local replicas are complete, or `u64::MAX` if there is none.
    async fn lowest_local_revision(&self, deadline: Instant) -> u64 {
        let Some(table) = self.table() else {
            return u64::MAX;
        };
        let body = RequestBody::Resolve(Resolve { revision: 0 });
        let calls = table.local_replicas();
        let calls = calls.map(|local| self.send_to_replica(&table, local, &body, deadline));
        let replies = join_all(calls).await.into_iter().flatten();
        replies.fold(u64::MAX, |lowest, reply| lowest.min(reply.revision))
    }

    /// Returns the lowest revision up to which one replica of each group of the ranges is complete. The result never
    /// decreases, whichever replicas respond.
    pub async fn lowest_revision(
        &self,
        spans: &[Span],
        deadline: Instant,
    ) -> Result<Revision, Error> {
        self.lowest_up_to(spans, u64::MAX, deadline).await
    }

    /// Like [`Router::lowest_revision`], but exceeds `ceiling` only if an earlier result did.
    async fn lowest_up_to(
        &self,
        spans: &[Span],
        ceiling: u64,
        deadline: Instant,
    ) -> Result<Revision, Error> {
        let table = self.serving_table(deadline).await?;
        let serializable = &self.shared.serializable;
        let floor = serializable.floor();
        let body = RequestBody::Resolve(Resolve { revision: floor });
        let groups = groups_of(&table, spans);
        let calls = groups.iter();
        let calls = calls.map(|group| self.send_to_any_replica(&table, *group, &body, deadline));
        let replies = try_join_all(calls).await.map_err(|failed| match failed {
            RequestError::Failed(error) => error,
            RequestError::Stale { .. } => given_up(AttemptError::NoGroup),
        })?;
        let lowest = replies.iter().map(|reply| reply.revision).min();
        let lowest = lowest.map(|lowest| lowest.min(ceiling.max(floor)));
        if let Some(lowest) = lowest {
            serializable.raise_floor(lowest);
        }
        Ok(lowest.map_or(self.highest(), Revision))
    }

    /// Tries the replicas of a group in order of proximity until one serves the request locally.
    ///
    /// The short attempts only skip failed replicas. A lock or a long scan delays all replicas alike, so the request then
    /// waits at the leader. Without a leader, no replica can catch up, and the request fails early.
    pub(crate) async fn send_to_any_replica(
        &self,
        table: &Arc<RoutingTable>,
        group: GroupId,
        body: &RequestBody,
        deadline: Instant,
    ) -> Result<Reply, RequestError> {
        let (mut failed, mut overloaded, mut is_slow) = (AttemptError::NoGroup, None, false);
        for node in table.nearest(group) {
            let until = match table.is_local(node) {
                true => deadline,
                false => deadline.min(Instant::now() + ATTEMPT_MAX),
            };
            let sent = self.send_to_replica(table, (group, node), body, until);
            failed = match sent.await {
                Ok(reply) => return Ok(reply),
                Err(failed) => failed,
            };
            match &failed {
                AttemptError::Failure(
                    Failure::Moved { .. }
                    | Failure::Rules
                    | Failure::Compacted { .. }
                    | Failure::Invalid(_),
                ) => return Err(request_error(failed)),
                AttemptError::Failure(failure)
                    if failure.is_too_many_listings() || failure.is_overloaded() =>
                {
                    overloaded.get_or_insert(node);
                }
                AttemptError::NoAnswer | AttemptError::Failure(Failure::Deadline { .. }) => {
                    is_slow = true;
                }
                _ => {}
            }
        }
        let left = deadline.saturating_duration_since(Instant::now());
        let last = match overloaded {
            // No replica had capacity within a short attempt, so the listing queues at the nearest one until its deadline.
            Some(node) => Some((node, deadline)),
            None if is_slow && !left.is_zero() => {
                let until = deadline - left / FALLBACK_DIVISOR;
                let leader = self.confirmed_leader(table, group, until).await;
                leader.map(|node| (node, until))
            }
            None => None,
        };
        let (node, until) = last.ok_or_else(|| request_error(failed))?;
        let queued = self.send_to_replica(table, (group, node), body, until);
        queued.await.map_err(request_error)
    }

    /// Probes all replicas of a group, which must have some, and returns the one that confirms its leadership.
    fn confirmed_leader<'a>(
        &'a self,
        table: &'a Arc<RoutingTable>,
        group: GroupId,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<NodeId>> {
        Box::pin(async move {
            let mut probes = Vec::new();
            for node in table.nearest(group) {
                let sent = Sent {
                    table: table.clone(),
                    group,
                    node,
                    kind: None,
                };
                let now = Instant::now();
                let until = deadline.min(now + self.attempt_timeout(&sent, now) / 2);
                probes.push(Box::pin(async move {
                    match timeout_at(until, self.still_leads(&sent)).await {
                        Ok(true) => Ok(node),
                        Ok(false) | Err(_) => Err(()),
                    }
                }));
            }
            select_ok(probes).await.ok().map(|(node, _)| node)
        })
    }

    pub(crate) async fn send_to_replica(
        &self,
        table: &RoutingTable,
        (group, node): (GroupId, NodeId),
        body: &RequestBody,
        deadline: Instant,
    ) -> Result<Reply, AttemptError> {
        let (_, handle) = table.node(node).ok_or(AttemptError::NoGroup)?;
        let now = Instant::now();
        if now >= deadline {
            return Err(AttemptError::NoAnswer);
        }
        let request = Request {
            any_replica: true,
            ..self.request(table, group, body, 0, now, deadline)
        };
        let pending = handle.submit(request).map_err(AttemptError::Call)?;
        match timeout_at(deadline, pending).await {
            Ok(Ok(Reply {
                body: Some(ReplyBody::Error(error)),
                ..
            })) => Err(AttemptError::Failure(error.into())),
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(AttemptError::Call(error)),
            Err(_) => Err(AttemptError::NoAnswer),
        }
    }

    /// Schedules a round, which starts as soon as no other is running, and returns its number.
    fn begin_round(&self) -> u64 {
        let mut rounds = self.shared.serializable.rounds();
        if std::mem::replace(&mut rounds.runs, true) {
            rounds.wanted = true;
            return rounds.begun + 1;
        }
        rounds.begun += 1;
        tokio::spawn(self.clone().run_rounds());
        rounds.begun
    }

    async fn run_rounds(self) {
        loop {
            let found = self.find(Instant::now() + ROUND_MAX).await;
            self.shared.serializable.found.send_replace(found);
            let mut rounds = self.shared.serializable.rounds();
            if !std::mem::take(&mut rounds.wanted) {
                rounds.runs = false;
                return;
            }
            rounds.begun += 1;
        }
    }

    /// Runs one round.
    async fn find(&self, deadline: Instant) -> RoundResult {
        let before = self.shared.serializable.found.borrow().clone();
        let ended = before.ended + 1;
        let granted = self.granted(deadline).await;
        let found = RoundResult {
            ended,
            has_oracle: granted.is_ok(),
            ..before.clone()
        };
        let (Ok(granted), Some(table)) = (granted, self.table()) else {
            return found;
        };
        if granted.0 == before.common && before.behind.is_empty() {
            // Nothing can have changed.
            return found;
        }
        let body = &RequestBody::Resolve(Resolve {
            revision: granted.0,
        });
        let calls = table.local_replicas().map(|(group, node)| {
            let known = before.behind.get(&group).copied();
            let deadline = match known {
                Some((rounds, _)) if rounds > BEHIND_MAX => Instant::now() + BEHIND_WAIT,
                Some(_) | None => deadline,
            };
            let call = self.send_to_replica(&table, (group, node), body, deadline);
            async move { (group, known, call.await) }
        });
        let mut behind = BTreeMap::new();
        for (group, known, call) in join_all(calls).await {
            if call.is_err() {
                let (rounds, common) = known.unwrap_or((0, before.common));
                behind.insert(group, (rounds.saturating_add(1), common));
            }
        }
        let common = match behind.values().any(|(rounds, _)| *rounds <= BEHIND_MAX) {
            true => before.common,
            false => granted.0,
        };
        RoundResult {
            common,
            behind: Arc::new(behind),
            ..found
        }
    }
}

/// Returns the groups that can hold keys of the ranges.
fn groups_of(table: &RoutingTable, spans: &[Span]) -> BTreeSet<GroupId> {
    let (map, mut groups, mut ranges) = (table.map(), BTreeSet::new(), VnodeRanges::new());
    for span in spans {
        match span.range {
            true => ranges.union_with(&map.route_range(&span.start, &span.end)),
            false => _ = groups.insert(map.locate(&span.start).1),
        }
    }
    groups.extend(
        map.split_by_group(&ranges)
            .into_iter()
            .map(|(group, _)| group),
    );
    groups
}

fn request_error(failed: AttemptError) -> RequestError {
    match failed {
        AttemptError::Failure(Failure::Moved { .. } | Failure::Rules) => {
            RequestError::Stale { is_unknown: false }
        }
        failed => RequestError::Failed(given_up(failed)),
    }
}

/// Converts the error of the last attempt into the caller's error.
fn given_up(failed: AttemptError) -> Error {
    let now = Instant::now();
    match Retry::new(false, 0).step(failed, now, now) {
        RetryStep::GiveUp(error) => error,
        RetryStep::Redirect(_) | RetryStep::Refresh(..) | RetryStep::Pause(_) => {
            Error::no_map(Outcome::Read)
        }
    }
}
