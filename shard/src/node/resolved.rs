//! Stores a revision that all local replicas have resolved, for serializable reads after a restart without a quorum.
//!
//! A log alone proves only that its group is complete up to its own last change (`read::unconfirmed`). A snapshot of
//! several groups could therefore be no newer than the last change of the least active one. Within seconds of a change
//! in any local group, the other local replicas resolve its revision with their leaders, and the node stores the result.
//! An idle node sends and writes nothing.
//!
//! A node with a router already resolves all its replicas once per second (`serializable` in `caucus_router`). A round here
//! therefore covers only the changes that the previous round saw, and sends nothing if the router has been faster.
//!
//! A stored position is valid only for a replica that has applied its log entry. After a crash, a replica reapplies its
//! log up to the synced mark, which lags by a second, so the record keeps several positions for each replica.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use caucus_engine::{Engine, WriteBatch};
use caucus_metrics::BackgroundTask;
use caucus_raft::Group;
use caucus_state::PublishedState;
use caucus_state::resolved::{ResolvedPosition, ResolvedReplica, ResolvedReplicas};
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::handle::ReplicaHandle;
use super::shard::Shard;

/// The minimum pause between rounds, and the timeout of a round.
const INTERVAL: Duration = Duration::from_secs(1);
/// A round costs a request for each idle replica, so the pause grows by one interval for this many replicas.
const REPLICAS_PER_INTERVAL: usize = 32;
/// The pause between syncs of the record, as a multiple of the last sync's duration. On a slow disk, frequent syncs would
/// double the latency of the Raft log, whose own syncs cover the record anyway.
const SYNC_PAUSE_FACTOR: u32 = 20;
/// The number of positions that are kept for each replica.
const POSITIONS_MAX: usize = 4;

/// Returns the stored positions of a replica together with its current one.
fn advanced(stored: &ResolvedReplicas, handle: &ReplicaHandle) -> ResolvedReplica {
    let (group, view) = (&handle.replica.group, handle.replica.published.view());
    let mut positions = stored.positions(group.id(), group.replica()).to_vec();
    let (revision, index) = (view.resolved, view.applied.index);
    let known = positions.last().map_or(0, |last| last.revision);
    if revision > known.max(view.highest) {
        positions.push(ResolvedPosition { revision, index });
        positions.drain(..positions.len().saturating_sub(POSITIONS_MAX));
    }
    ResolvedReplica {
        group: group.id(),
        replica: group.replica(),
        positions,
    }
}

/// Raises the resolved revision of a replica that has just started to the best stored position that it has applied.
pub(super) fn restore(group: &Group, published: &PublishedState) {
    let stored = ResolvedReplicas::load(group.view().engine().as_ref());
    let applied = published.view().applied.index;
    if let Some(revision) = stored.revision(group.id(), group.replica(), applied) {
        published.resolve_up_to(revision);
    }
}

impl Shard {
    /// Returns the number of running replicas.
    pub fn replica_count(&self) -> usize {
        self.replicas().len()
    }

    /// Keeps the stored resolved revisions of the local replicas up to date. Never completes.
    pub async fn persist_resolved(&self, engine: &dyn Engine) {
        let mut stored = ResolvedReplicas::load(engine);
        let (mut needs_sync, mut next_sync, mut due) = (false, Instant::now(), 0);
        loop {
            sleep(INTERVAL * (1 + self.replica_count() / REPLICAS_PER_INTERVAL) as u32).await;
            due = self.resolve_replicas(due).await;
            let replicas = self.replicas();
            let handles = by_group(&replicas);
            let now = ResolvedReplicas {
                replicas: handles.iter().map(|it| advanced(&stored, it)).collect(),
            };
            let is_new = |replica| !stored.replicas.contains(replica);
            if now.replicas.iter().any(is_new) {
                let mut batch = WriteBatch::new();
                now.store(&mut batch);
                match engine.write(batch.essential()) {
                    Ok(()) => (stored, needs_sync) = (now, true),
                    Err(error) => BackgroundTask::NodeState
                        .retries(format_args!("resolved revisions: {error}")),
                }
            }
            if needs_sync && Instant::now() >= next_sync {
                let took = timed_sync(engine).await;
                (needs_sync, next_sync) = (false, Instant::now() + SYNC_PAUSE_FACTOR * took);
            }
        }
    }

    /// Brings every replica that has a leader up to the revision `due`. Returns the revision for the next round: the
    /// highest that any replica has applied or compacted.
    pub(crate) async fn resolve_replicas(&self, due: u64) -> u64 {
        let replicas = self.replicas();
        let handles = by_group(&replicas);
        let views = handles.iter().map(|handle| handle.replica.published.view());
        let highest = views.map(|view| view.highest.max(view.compacted)).max();
        let highest = highest.unwrap_or(0);
        // A recovery may have replaced the replica from which `due` came.
        let (revision, deadline) = (due.min(highest), Instant::now() + INTERVAL);
        let has_leader = |it: &&&ReplicaHandle| it.replica.group.leadership().leader.is_some();
        let led = handles.iter().filter(has_leader);
        // The next round retries the replicas that fail.
        join_all(led.map(|it| it.reading.reach(revision, deadline))).await;
        highest
    }
}

/// Syncs the engine and returns the duration. A failed sync stops the node elsewhere, so the result is ignored.
async fn timed_sync(engine: &dyn Engine) -> Duration {
    let (begun, (sender, synced)) = (Instant::now(), oneshot::channel());
    engine.sync(Box::new(move |result| drop(sender.send(result))));
    drop(synced.await);
    begun.elapsed()
}

/// Returns the replicas in the order of their groups.
fn by_group(replicas: &HashMap<u32, Arc<ReplicaHandle>>) -> Vec<&ReplicaHandle> {
    let mut handles: Vec<&ReplicaHandle> = replicas.values().map(|it| &**it).collect();
    handles.sort_unstable_by_key(|handle| handle.replica.group.id());
    handles
}
