//! Erases a follower's obsolete secrets from this node's files (router/protocols/follower-mode.md).
//!
//! The secrets are in the placement group's log, and in old versions of the catalog and of the stored accounts. Those may lie
//! under an earlier storage ID or in any blob file, so only a defragmentation reaches all of them.

use std::sync::Arc;
use std::time::Duration;

use caucus_engine::{Engine, Error, Space, SpaceState, WriteBatch, keys};
use caucus_metrics::BackgroundTask;
use caucus_node_client::Maps;
use caucus_raft::run_blocking;
use caucus_ring::{Epoch, GroupId, NodeId};
use caucus_sync::Backoff;
use tokio::time::{sleep, timeout};

use crate::context::NodeContext;

/// The `record` of [`keys::node`] that stores the last completed epoch. This value is persisted and must never change.
const ERASED: u8 = keys::NodeRecordId::Erased as u8;
/// The time in which competing proposals, which may hold the old secrets, reach the log.
const SETTLE_FOR: Duration = Duration::from_secs(2);
/// The interval between two checks of the log or of the snapshots.
const POLL_EVERY: Duration = Duration::from_millis(250);
/// The time after which a wait for the log or for the snapshots counts as a failure.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The assumed throughput of a defragmentation, which determines the length of a node's turn.
const REWRITE_BYTES_PER_MS: u64 = 16_000;
/// The limits of the backoff after a failure.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(3600);

/// Runs one erasure for each new epoch. Never completes.
pub(crate) async fn run(context: Arc<NodeContext>, node: NodeId, maps: Maps) {
    // An unreadable record only repeats the erasure.
    let stored = context
        .engine
        .get(Space::State, &keys::node(ERASED))
        .unwrap_or_default();
    let stored = stored.and_then(|bytes| bytes.first_chunk::<8>().copied());
    let mut erased = stored.map_or(0, u64::from_be_bytes);
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    // The node's turn depends on the map.
    maps.reach(Epoch(1)).await;
    loop {
        let epoch = context.last_known.erasure_epoch_after(erased).await;
        let earlier = maps.current().map_or(0, |map| {
            map.nodes().iter().filter(|it| it.id.0 < node.0).count()
        });
        let wait = time_to_turn(earlier, context.engine.recent_stats().disk_bytes);
        tracing::info!(?wait, "scheduled the erasure of obsolete secrets");
        sleep(wait).await;
        match erase(&context, epoch).await {
            Ok(()) => {
                tracing::info!("erased the obsolete secrets of follower mode");
                erased = epoch;
                backoff.reset();
            }
            Err(error) => {
                BackgroundTask::Storage
                    .failed(format_args!("cannot erase the source's secrets: {error}"));
                sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Returns the delay that staggers the nodes' rewrites. The first turn stays free for the load that follows a failover.
fn time_to_turn(earlier_nodes: usize, disk_bytes: u64) -> Duration {
    let turn_ms = disk_bytes / REWRITE_BYTES_PER_MS;
    Duration::from_millis(turn_ms.saturating_mul(earlier_nodes as u64 + 1))
}

async fn erase(context: &NodeContext, epoch: u64) -> Result<(), Error> {
    let purged = timeout(WAIT_MAX, purge_placement_log(context, epoch)).await;
    purged.map_err(|_| postponed("the placement replica has not purged its log"))??;
    rewrite_files(&context.engine, epoch).await
}

/// Defragments the engine, and records the epoch only if the defragmentation was complete.
async fn rewrite_files(engine: &Arc<dyn Engine>, epoch: u64) -> Result<(), Error> {
    let last = engine.pinned_writes().end;
    let unpinned = async {
        while engine.pinned_writes().start < last {
            sleep(POLL_EVERY).await;
        }
    };
    let unpinned = timeout(WAIT_MAX, unpinned).await;
    unpinned.map_err(|_| postponed("a long read still needs the old files"))?;
    // A compaction that reaches a corrupt block stops all writes.
    if engine.space() != SpaceState::Ok || engine.recent_stats().corruption.is_some() {
        return Err(postponed("the disk is nearly full, or a file is corrupt"));
    }
    let compacting = engine.clone();
    let compacted = run_blocking(engine.as_ref(), move || compacting.compact()).await;
    // A join error means that the runtime is shutting down.
    if !compacted.unwrap_or(Err(Error::Closed))? {
        return Err(postponed(
            "the disk has no room for a copy of the Raft logs",
        ));
    }
    let mut batch = WriteBatch::new();
    batch.put(
        Space::State,
        keys::node(ERASED),
        epoch.to_be_bytes().to_vec(),
    );
    engine.write(batch.essential())
}

/// Purges the entries before an epoch, if this node stores a placement replica.
async fn purge_placement_log(context: &NodeContext, epoch: u64) -> Result<(), Error> {
    let is_placement = |(group, _): (u32, u64)| group == GroupId::PLACEMENT.0;
    while context.host.stored().into_iter().any(is_placement) {
        let own = context.own.now().clone();
        let own =
            own.filter(|it| it.view().accounts().following().facts().erasure_epoch() >= epoch);
        sleep(SETTLE_FOR).await;
        if let Some(own) = own {
            let applied = own.group().progress().applied;
            while !own.group().purge_before(applied).await? {
                sleep(POLL_EVERY).await;
            }
            break;
        }
    }
    Ok(())
}

fn postponed(cause: &str) -> Error {
    let context = cause.to_owned();
    Error::Io { context }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use caucus_engine::memory::MemoryEngine;
    use caucus_engine::{Direction, Reader, Scan, Snapshot, Stats, SyncDone};

    use super::*;

    /// An engine whose defragmentation skips the Raft logs.
    struct SkipsLogs(MemoryEngine);

    impl Reader for SkipsLogs {
        fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, Error> {
            self.0.get(space, key)
        }

        fn scan<'a>(
            &'a self,
            space: Space,
            start: &[u8],
            end: &[u8],
            direction: Direction,
        ) -> Result<Box<dyn Scan + Send + 'a>, Error> {
            self.0.scan(space, start, end, direction)
        }
    }

    impl Engine for SkipsLogs {
        fn compact(&self) -> Result<bool, Error> {
            Ok(false)
        }

        fn write(&self, batch: WriteBatch) -> Result<(), Error> {
            self.0.write(batch)
        }

        fn sync(&self, done: SyncDone) {
            self.0.sync(done);
        }

        fn flush(&self) -> Result<(), Error> {
            self.0.flush()
        }

        fn flushed(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
            self.0.flushed(key)
        }

        fn snapshot(&self) -> Arc<dyn Snapshot> {
            self.0.snapshot()
        }

        fn space(&self) -> SpaceState {
            self.0.space()
        }

        fn stats(&self) -> Stats {
            self.0.stats()
        }
    }

    #[tokio::test]
    async fn skipped_raft_logs_postpone_the_erasure() {
        let memory = MemoryEngine::new();
        let recorded = || memory.get(Space::State, &keys::node(ERASED)).unwrap();

        let skipping: Arc<dyn Engine> = Arc::new(SkipsLogs(memory.clone()));
        let no_room = postponed("the disk has no room for a copy of the Raft logs");
        assert_eq!(rewrite_files(&skipping, 7).await, Err(no_room));
        assert_eq!(recorded(), None);

        let complete: Arc<dyn Engine> = Arc::new(memory.clone());
        rewrite_files(&complete, 7).await.unwrap();
        assert_eq!(recorded().unwrap().to_vec(), 7_u64.to_be_bytes());
    }

    #[test]
    fn large_stores_are_rewritten_in_turns() {
        let waits_s = |bytes| [0, 1, 2].map(|earlier| time_to_turn(earlier, bytes).as_secs());
        assert_eq!(waits_s(8_000_000_000), [500, 1000, 1500]);
        assert_eq!(waits_s(1_000_000), [0; 3]);
    }
}
