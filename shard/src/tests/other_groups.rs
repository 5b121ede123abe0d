//! In-process requests between groups. Like a router, the mock tries each node in turn.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::shard::{Problem, Reply, Request, Txn, TxnDone};
use caucus_api::{Failure, Groups, ProblemKind, RequestBody};
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicU64, Ordering};
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::{OtherGroups, Shard};

/// The mock rejects a cross-group transaction with more operations as too large.
pub(super) const OPERATIONS_MAX: usize = 4;

/// A request filter; `true` lets the request pass.
type Gate = Box<dyn Fn(u32, &RequestBody) -> bool + Send + Sync>;

/// All running nodes.
#[derive(Default)]
pub(super) struct MockGroupClient {
    /// The result of the next cross-group transaction.
    pub(super) next_txn: Mutex<Option<TxnDone>>,
    /// The number of operations in the first cross-group transaction that was not too large.
    pub(super) first_txn_size: Mutex<Option<usize>>,
    shards: Mutex<BTreeMap<u32, Shard>>,
    gate: Mutex<Option<Gate>>,
    rules_version: AtomicU64,
}

impl MockGroupClient {
    pub(super) fn add(&self, node: u32, shard: Shard) {
        self.shards.lock().unwrap().insert(node, shard);
    }

    pub(super) fn remove(&self, node: u32) {
        self.shards.lock().unwrap().remove(&node);
    }

    /// Installs a filter. Blocked requests get no response until their deadline.
    pub(super) fn gate(&self, gate: impl Fn(u32, &RequestBody) -> bool + Send + Sync + 'static) {
        *self.gate.lock().unwrap() = Some(Box::new(gate));
    }

    pub(super) fn open(&self) {
        *self.gate.lock().unwrap() = None;
    }

    /// Sends later requests like a router whose map has routing rules of this version.
    pub(super) fn follow_rules(&self, version: u64) {
        self.rules_version.store(version, Ordering::Relaxed);
    }

    fn passes(&self, group: u32, body: &RequestBody) -> bool {
        let gate = self.gate.lock().unwrap();
        gate.as_ref().is_none_or(|gate| gate(group, body))
    }
}

fn nobody() -> Failure {
    Failure::Unavailable {
        reason: "no leader".to_owned(),
        unknown: true,
    }
}

impl OtherGroups for MockGroupClient {
    /// Executes nothing, because it needs a router. Leases with keys in several groups are tested with real processes.
    fn transact(&self, txn: Txn, _: Instant) -> BoxFuture<'static, Result<TxnDone, Failure>> {
        let size = txn.then.len();
        let done = if size > OPERATIONS_MAX {
            let kind = ProblemKind::TooManyBytes as i32;
            Some(TxnDone {
                problem: Some(Problem { operation: 0, kind }),
                ..TxnDone::default()
            })
        } else {
            self.first_txn_size.lock().unwrap().get_or_insert(size);
            self.next_txn.lock().unwrap().take()
        };
        Box::pin(async move { done.ok_or_else(nobody) })
    }

    fn is_gone(&self, _: u32) -> bool {
        false
    }

    fn call_leader(
        &self,
        group: u32,
        body: RequestBody,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Reply, Failure>> {
        let shards: Vec<Shard> = self.shards.lock().unwrap().values().cloned().collect();
        let passes = self.passes(group, &body);
        let rules_version = self.rules_version.load(Ordering::Relaxed);
        Box::pin(async move {
            while passes && Instant::now() < deadline {
                for shard in &shards {
                    let (reply_sender, response) = oneshot::channel();
                    // Pass the whole remaining time, as a router does: a step may wait for many others.
                    let left = deadline.saturating_duration_since(Instant::now());
                    let request = Request {
                        group,
                        deadline_ms: u32::try_from(left.as_millis()).unwrap().max(1),
                        rules_version,
                        body: Some(body.clone()),
                        ..Request::default()
                    };
                    shard.submit(request, Box::new(move |reply| _ = reply_sender.send(reply)));
                    let Ok(reply) = response.await else { continue };
                    let failure = match &reply.body {
                        Some(caucus_api::shard::reply::Body::Error(error)) => {
                            Failure::from(error.clone())
                        }
                        Some(_) | None => return Ok(reply),
                    };
                    match failure {
                        Failure::NotLeader { .. } | Failure::Unavailable { .. } => {}
                        failure => return Err(failure),
                    }
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            tokio::time::sleep_until(deadline).await;
            Err(nobody())
        })
    }
}
