//! Reads of the latest state from any replica of a group. A node without a replica spreads its reads over those of others.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::{ReadMode, Reply};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_node_client::Pending;
use caucus_ring::{GroupId, Revision};
use tokio::time::{Instant, timeout_at};

use crate::attempt::{Sent, locate_position};
use crate::route::{GroupRoute, RoutingTable};
use crate::{Error, Outcome, Reason, Router, trace};

/// The time for which a replica on another node may serve neither a read nor a probe.
const REMOTE_TIMEOUT: Duration = Duration::from_millis(250);
/// The time for which the leader serves all reads after a replica has not responded, in milliseconds.
const LEADER_ONLY_MS: u64 = 10_000;

impl Router {
    /// Makes one attempt on a replica. Returns `None` if the caller must send the read to the leader, which
    /// satisfies every mode and reports any error other than overload.
    pub(crate) async fn read_locally(
        &self,
        (table, group): (&Arc<RoutingTable>, GroupId),
        body: &RequestBody,
        mode: ReadMode,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<Option<Reply>, Error> {
        if mode == ReadMode::Leader {
            return Ok(None);
        }
        let now = Instant::now();
        let route = table.group(group).filter(|_| now < deadline);
        let reader = route.and_then(|route| table.reader(route, self.age_ms(now)));
        let Some((route, (node, handle))) = route.zip(reader) else {
            return Ok(None);
        };
        let half_timeout = match table.is_local(node) {
            true => self.shared.options.attempt_timeout / 2,
            false => REMOTE_TIMEOUT / 2,
        };
        let mut request = self.request(table, group, body, at_least.0, now, deadline);
        request.set_read_mode(mode);
        if mode == ReadMode::Sequential {
            // The revisions that other clients of this router have seen do not matter.
            request.at_least = at_least.0;
        }
        let _open = self.count_as_open(1);
        let Ok(mut pending) = handle.submit(request) else {
            return Ok(None);
        };
        let reply = match timeout_at(deadline.min(now + half_timeout), &mut pending).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(_)) => Err(Fallback::AllReads),
            Err(_) => {
                let sent = Sent {
                    table: table.clone(),
                    group,
                    node,
                    kind: None,
                };
                let slow =
                    self.await_replica((&sent, route), pending, (now, half_timeout), deadline);
                Box::pin(slow).await
            }
        };
        let now_ms = self.age_ms(Instant::now());
        let mut reply = match reply {
            Ok(reply) => reply,
            Err(Fallback::ThisRead) => return Ok(None),
            Err(Fallback::AllReads) => {
                route.read_from_leader_until(now_ms + LEADER_ONLY_MS);
                return Ok(None);
            }
        };
        if let Some(ReplyBody::Error(error)) = &mut reply.body {
            return overload_error(&Failure::from(std::mem::take(error))).map_or(Ok(None), Err);
        }
        route.record_served(node, now_ms);
        trace::record((group, node), now, Ok(&reply));
        self.observe_revision(reply.revision);
        locate_position(&mut reply, table, group);
        Ok(Some(reply))
    }

    /// Waits for a read that has used half of its timeout. The wait continues while the replica serves another read or a
    /// probe in each further half, unless the budget allows a hedge: the replica may lag behind a lock's release.
    async fn await_replica(
        &self,
        (sent, route): (&Sent, &GroupRoute),
        mut pending: Pending,
        (sent_at, half_timeout): (Instant, Duration),
        deadline: Instant,
    ) -> Result<Reply, Fallback> {
        let has_served = |since| route.has_served_since(sent.node, self.age_ms(since));
        let shared_for = self.probe_interval().min(half_timeout / 2);
        loop {
            let now = Instant::now();
            let (since, ends) = (now - shared_for, deadline.min(now + half_timeout));
            let needs_probe = now < ends && !has_served(since);
            let response = tokio::select! {
                biased;
                response = timeout_at(ends, &mut pending) => response,
                _ = self.passes_probe(sent, ReadMode::Local), if needs_probe => {
                    timeout_at(ends, &mut pending).await
                }
            };
            if let Ok(response) = response {
                return response.map_err(|_| Fallback::AllReads);
            }
            let is_expired = ends == deadline;
            let has_failed = match is_expired {
                // The deadline has cut the probe short, and a very short read says nothing about the replica.
                true => deadline - sent_at >= half_timeout / 3 && !has_served(sent_at),
                false => !has_served(since),
            };
            if has_failed {
                return Err(Fallback::AllReads);
            }
            if is_expired || route.budget().try_repeat(Instant::now()) {
                return Err(Fallback::ThisRead);
            }
        }
    }
}

/// The reads that go to the leader after a replica has not responded.
enum Fallback {
    /// The replica is busy.
    ThisRead,
    /// The replica has failed.
    AllReads,
}

/// Returns the error of a read that a replica has shed. The leader must not receive the excess of all its followers.
fn overload_error(failure: &Failure) -> Option<Error> {
    match failure {
        Failure::Busy(queue) if failure.is_overloaded() => Some(Error {
            reason: Reason::Busy(queue.clone()),
            outcome: Outcome::Read,
        }),
        _ => None,
    }
}
