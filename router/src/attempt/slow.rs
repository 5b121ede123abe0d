//! Distinguishes a slow request from a dead node.
//!
//! An attempt normally ends after the attempt timeout, and the request is retried. Retries alone would never finish a
//! long scan, or a write to a group with slow disks, and they would lengthen a lock queue. For scans, cross-group
//! transactions, and other requests after their first timeout, the router therefore keeps waiting while the node
//! confirms its leadership for cheap reads. A slow quorum also delays these probes, so the timeout follows their latency.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{List, ReadMode, Reply};
use caucus_api::{ReplyBody, RequestBody};
use caucus_node_client::{CallError, Pending};
use caucus_ring::VnodeSet;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};

use super::Sent;
use crate::Router;
use crate::passed_probe::{GROWTH_MAX, PassedProbe};
use crate::retry::Retry;

/// A probe serves all waiting requests for this fraction of the attempt timeout.
const PROBE_SHARING_DIVISOR: u32 = 16;

/// Whether a request's duration depends on the amount of stored data.
pub(crate) fn is_scan(body: &RequestBody) -> bool {
    matches!(
        body,
        RequestBody::List(_)
            | RequestBody::History(_)
            | RequestBody::Evaluate(_)
            | RequestBody::Replay(_)
    )
}

/// The cheapest read that a leader must confirm with a quorum.
pub(crate) fn probe(vnodes: &VnodeSet) -> RequestBody {
    RequestBody::List(List {
        // At most one key lies in this range.
        start: Bytes::new(),
        end: Bytes::from_static(b"\0"),
        vnodes: vnodes.to_packed().into(),
        limit: 1,
        keys_only: true,
        ..List::default()
    })
}

/// Returns the attempt timeout after a request's earlier timeouts. A probe gets half of it.
fn doubled_timeout(retry: &Retry, least: Duration) -> Duration {
    let extended = retry.extended_limit(|| least).unwrap_or(least);
    extended.min(least * GROWTH_MAX)
}

impl Router {
    /// Returns the timeout of an attempt, which is longer if its node has recently passed a slow probe.
    pub(crate) fn attempt_timeout(&self, sent: &Sent, now: Instant) -> Duration {
        let least = self.shared.options.attempt_timeout;
        let group = sent.table.group(sent.group);
        let passed = group.and_then(|group| group.passed_probe(sent.node));
        passed.map_or(least, |passed| passed.attempt_timeout(least, now))
    }

    /// Waits for a response until the attempt timeout. Only a late response costs the lookup of the last probe.
    pub(crate) async fn await_attempt(
        &self,
        sent: &Sent,
        pending: &mut Pending,
        sent_at: Instant,
        deadline: Instant,
    ) -> Result<Result<Reply, CallError>, Elapsed> {
        let mut ends = deadline.min(sent_at + self.shared.options.attempt_timeout);
        loop {
            let elapsed = match timeout_at(ends, &mut *pending).await {
                Ok(response) => return Ok(response),
                Err(elapsed) => elapsed,
            };
            let extended = deadline.min(sent_at + self.attempt_timeout(sent, sent_at));
            if extended <= ends {
                return Err(elapsed);
            }
            ends = extended;
        }
    }

    /// Waits for a response until `deadline`. A failed node is abandoned after the attempt timeout, as for any other
    /// request: half of that time passes before a probe, and the probe gets the other half. Earlier timeouts extend the
    /// probe's half, because a probe that never finishes would never show its latency.
    pub(crate) fn await_slow<'a>(
        &'a self,
        sent: &'a Sent,
        pending: &'a mut Pending,
        retry: &'a mut Retry,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Result<Reply, CallError>, Elapsed>> {
        Box::pin(async move {
            let least = self.shared.options.attempt_timeout;
            let extended = doubled_timeout(retry, least);
            loop {
                let probe_at = deadline.min(Instant::now() + least / 2);
                let response = timeout_at(probe_at, &mut *pending).await;
                if response.is_ok() || probe_at == deadline {
                    return response;
                }
                let limit = extended.max(self.attempt_timeout(sent, probe_at));
                let ends = deadline.min(probe_at + limit / 2);
                tokio::select! {
                    biased;
                    response = timeout_at(ends, &mut *pending) => return response,
                    true = Box::pin(self.still_leads(sent)) => retry.leader_confirmed(),
                }
            }
        })
    }

    /// Whether the node of an attempt confirms its leadership. The caller enforces the deadline.
    pub(crate) async fn still_leads(&self, sent: &Sent) -> bool {
        let group = sent.table.group(sent.group);
        let passed = group.and_then(|group| group.passed_probe(sent.node));
        passed.is_some_and(|passed| passed.sent_at.elapsed() < self.probe_interval())
            || self.passes_probe(sent, ReadMode::Leader).await
    }

    /// Returns the time for which a probe is shared.
    pub(crate) fn probe_interval(&self) -> Duration {
        self.shared.options.attempt_timeout / PROBE_SHARING_DIVISOR
    }

    /// Whether the node of an attempt serves a cheap read in this mode. The caller enforces the deadline.
    pub(crate) async fn passes_probe(&self, sent: &Sent, mode: ReadMode) -> bool {
        let Some(group) = sent.table.group(sent.group).filter(|it| it.can_serve()) else {
            return false;
        };
        let start = || self.clone().send_probe(sent.clone(), mode).boxed();
        let probes = group.open_probes();
        let shared = probes.join((sent.node, mode), self.probe_interval(), start);
        shared.await
    }

    async fn send_probe(self, sent: Sent, mode: ReadMode) -> bool {
        let (table, node, sent_at) = (&sent.table, sent.node, Instant::now());
        let Some((group, (_, handle))) = table.group(sent.group).zip(table.node(node)) else {
            return false;
        };
        // The probe outlasts all of its waiters.
        let deadline = sent_at + self.shared.options.attempt_timeout * GROWTH_MAX;
        let body = probe(&VnodeSet::new());
        let mut request = self.request(table, sent.group, &body, 0, sent_at, deadline);
        request.set_read_mode(mode);
        let Ok(pending) = handle.submit(request) else {
            return false;
        };
        let is_listed = |reply: Reply| matches!(reply.body, Some(ReplyBody::Listed(_)));
        if !pending.await.is_ok_and(is_listed) {
            return false;
        }
        let took = sent_at.elapsed();
        match mode {
            ReadMode::Leader => group.record_probe(PassedProbe {
                node,
                sent_at,
                took,
            }),
            ReadMode::Local | ReadMode::Sequential | ReadMode::Global => {
                group.record_served(node, self.age_ms(sent_at + took));
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::retry::AttemptError;

    #[tokio::test]
    async fn only_timeouts_double_the_limit_of_a_probe() {
        let (now, least) = (Instant::now(), Duration::from_millis(1500));
        let mut retry = Retry::new(true, 1);
        for (error, expected) in [
            (AttemptError::NoGroup, 1500),
            (AttemptError::NoAnswer, 3000),
            (AttemptError::NoAnswer, 4500),
            (AttemptError::NoAnswer, 4500),
        ] {
            _ = retry.step(error, now, now + least);
            assert_eq!(doubled_timeout(&retry, least).as_millis(), expected);
        }
    }
}
