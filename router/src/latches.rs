//! Acquires, renews and releases latches at the leaders of their groups (router/protocols/latches.md).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caucus_api::latches::{LatchStep, RENEWAL_INTERVAL};
use caucus_api::shard::{LatchCall, NoOpMode};
use caucus_api::{ReplyBody, RequestBody};
use caucus_ring::GroupId;
use caucus_sync::atomic::Ordering;
use caucus_sync::watch;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::Router;
use crate::attempt::RouteTarget;
use crate::retry::Retry;

/// How a request holds a latch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LatchMode {
    /// Alone.
    Exclusive,
    /// Together with other shared holders.
    Shared,
}

/// The progress of a request for latches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LatchProgress {
    /// A group has not responded yet.
    Requested,
    /// An earlier request holds or awaits one of the latches.
    Waiting,
    /// The request holds all latches.
    Held {
        /// Whether an earlier request held one of them first.
        has_waited: bool,
    },
}

/// A request's entry in the queues of one group, or in the router's own queues if it has no map with data groups.
struct GroupLatches {
    group: Option<GroupId>,
    call: LatchCall,
}

impl GroupLatches {
    fn call(&self, step: LatchStep) -> LatchCall {
        LatchCall {
            step: step.into(),
            ..self.call.clone()
        }
    }
}

impl Router {
    /// Requests the latches of keys in the background, and releases them when the receiver is dropped or the deadline
    /// passes. A latch does not guarantee mutual exclusion, so its holder must still make its write conditional.
    /// Keys with the same `hash` share a latch.
    pub fn latch(
        &self,
        keys: &BTreeSet<(Bytes, LatchMode)>,
        hash: fn(&[u8]) -> u64,
        deadline: Instant,
    ) -> watch::Receiver<LatchProgress> {
        let (progress, receiver) = watch::channel(LatchProgress::Requested);
        let (router, parts) = (self.clone(), self.latches_by_group(keys, hash));
        tokio::spawn(async move {
            // A request that a rate limit has refused sends nothing to the groups.
            if progress.is_closed() {
                return;
            }
            tokio::select! {
                biased;
                () = progress.closed() => {}
                _ = timeout_at(deadline, router.hold_latches(&parts, &progress, deadline)) => {}
            }
            router.post_latch_step(&parts, LatchStep::Release);
        });
        receiver
    }

    /// Returns the entries in ascending order of their groups.
    fn latches_by_group(
        &self,
        keys: &BTreeSet<(Bytes, LatchMode)>,
        hash: fn(&[u8]) -> u64,
    ) -> Vec<GroupLatches> {
        let map = self.map().filter(|map| map.has_owners());
        let mut calls = BTreeMap::new();
        for (key, mode) in keys {
            let group = map.as_ref().map(|map| map.locate(key).1);
            let call = calls.entry(group).or_insert_with(|| LatchCall {
                session: self.session_number(),
                sequence: self.shared.latch_sequence.fetch_add(1, Ordering::Relaxed),
                ..LatchCall::default()
            });
            // The groups of a node share one table. The ID separates them, even if routers disagree on a key's group.
            let name = hash(key) ^ group.map_or(0, |group| u64::from(group.0));
            match mode {
                LatchMode::Exclusive => call.exclusive.push(name),
                LatchMode::Shared => call.shared.push(name),
            }
        }
        let parts = calls.into_iter();
        parts
            .map(|(group, call)| GroupLatches { group, call })
            .collect()
    }

    /// Acquires the latches, and renews them until it is cancelled.
    async fn hold_latches(
        &self,
        parts: &[GroupLatches],
        progress: &watch::Sender<LatchProgress>,
        deadline: Instant,
    ) {
        let mut entries = Vec::with_capacity(parts.len());
        for part in parts {
            entries.push(self.call_latch_step(part, LatchStep::Enter, deadline));
        }
        let granted = join_all(entries).await;
        let mut held = granted.into_iter().take_while(|it| *it).count();
        let has_waited = held < parts.len();
        if has_waited {
            progress.send_replace(LatchProgress::Waiting);
            // A request that waits in one group has no entry in a later group, which prevents deadlocks.
            self.post_latch_step(&parts[held + 1..], LatchStep::Release);
        }
        while let Some(part) = parts.get(held) {
            let is_granted = self.call_latch_step(part, LatchStep::Wait, deadline).await;
            self.post_latch_step(&parts[..held], LatchStep::Enter);
            held += usize::from(is_granted);
        }
        progress.send_replace(LatchProgress::Held { has_waited });
        loop {
            sleep(RENEWAL_INTERVAL).await;
            self.post_latch_step(parts, LatchStep::Enter);
        }
    }

    /// Returns `false` if the entry must wait. A failure counts as a grant, because the update is safe without the
    /// latch, and its own requests report the group's errors.
    async fn call_latch_step(
        &self,
        part: &GroupLatches,
        step: LatchStep,
        deadline: Instant,
    ) -> bool {
        let call = part.call(step);
        let Some((group, table)) = part.group.zip(self.table()) else {
            let own = &self.shared.latches;
            return own.apply(&call, Instant::now().into_std())
                || step == LatchStep::Wait
                    && timeout(RENEWAL_INTERVAL, own.granted(&call)).await.is_ok();
        };
        let retry = Retry::new(false, call.sequence);
        let (target, body) = (RouteTarget::Group(&table, group), RequestBody::Latch(call));
        let reply = self
            .run_target(target, &body, 0, retry, deadline, None)
            .await;
        !reply.is_ok_and(|reply| reply.body == Some(ReplyBody::Latched(false)))
    }

    /// Sends a step once, and ignores the result: a renewal is repeated, and an entry whose release is lost expires.
    fn post_latch_step(&self, parts: &[GroupLatches], step: LatchStep) {
        let now = Instant::now();
        for part in parts {
            let Some((group, table)) = part.group.zip(self.table()) else {
                self.shared.latches.apply(&part.call(step), now.into_std());
                continue;
            };
            let body = RequestBody::Latch(part.call(step));
            let (target, input) = (
                RouteTarget::Group(&table, group),
                (&body, NoOpMode::Execute),
            );
            drop(self.submit(target, input, 0, None, now, now + RENEWAL_INTERVAL));
        }
    }
}
