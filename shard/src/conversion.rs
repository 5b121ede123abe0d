//! Drives the conversion of a group to separately stored values, once the cluster's format level allows it.
//!
//! The leader proposes one bounded step at a time and rests between steps, so writes continue. `state/layout.rs` applies them.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::Convert;
use caucus_api::{CommandBody, Failure};
use caucus_engine::{Engine, Space, SpaceState, keys};
use caucus_raft::run_blocking;
use caucus_ring::{ClusterMap, FormatLevel, GroupId};
use caucus_state::layout;
use metrics::Gauge;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::failure::engine_failure;
use crate::replica::LocalReplica;

/// The size of the records in one step. Replicas apply a step in a few milliseconds.
const STEP_BYTES: usize = 1 << 20;
/// The pause after a failed step, and while a replica is short of disk space.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The interval of progress messages in the log.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// The conversion task of one replica.
pub(crate) struct Conversion {
    pub(crate) replica: Arc<LocalReplica>,
    pub(crate) maps: watch::Receiver<Option<Arc<ClusterMap>>>,
}

impl Conversion {
    /// Runs until this replica, as the leader, finds the conversion complete.
    pub(crate) async fn run(mut self) {
        let group = self.replica.group.id();
        let mut leadership = self.replica.group.watch_leadership();
        loop {
            let now = *leadership.borrow_and_update();
            let is_due = self.maps.borrow_and_update().as_ref().is_some_and(|map| {
                let known = map.group(GroupId(group));
                map.pending().supports(FormatLevel::SeparateValues)
                    && known.is_some_and(|known| known.state.can_serve())
            });
            let mut pause = Duration::MAX;
            if now.here && is_due {
                match self.convert(now.term).await {
                    Ok(()) => return,
                    Err(failure) => tracing::debug!(group, ?failure, "data conversion paused"),
                }
                pause = RETRY_AFTER;
            }
            let changed = async {
                tokio::select! {
                    biased;
                    changed = self.maps.changed() => changed,
                    changed = leadership.changed() => changed,
                }
            };
            if let Ok(Err(_)) = timeout(pause, changed).await {
                return;
            }
        }
    }

    async fn convert(&self, term: u64) -> Result<(), Failure> {
        let group = self.replica.group.id();
        let mut remaining = Remaining(self.replica.meters.unconverted_bytes.clone(), 0);
        let (mut report_at, mut steps) = (Instant::now() + REPORT_EVERY, 0_u64);
        loop {
            let begun = Instant::now();
            let Some((step, remaining_bytes)) = self.plan().await? else {
                if steps > 1 {
                    tracing::info!(group, "data conversion complete");
                }
                return Ok(());
            };
            remaining.set(remaining_bytes);
            if begun >= report_at {
                tracing::info!(group, remaining_bytes, "converting data to format level 7");
                report_at = begun + REPORT_EVERY;
            }
            let space = self.replica.group.space();
            if space.quorum.max(space.leader) != SpaceState::Ok {
                return Err(Failure::NoSpace(caucus_api::FullNodes(space.short_nodes)));
            }
            let step = CommandBody::Convert(step);
            self.replica.propose(term, step).await?;
            self.replica.meters.conversion_steps.increment(1);
            steps += 1;
            sleep(begun.elapsed().min(RETRY_AFTER)).await;
        }
    }

    async fn plan(&self) -> Result<Option<(Convert, u64)>, Failure> {
        let view = self.replica.group.view();
        let (engine, storage) = (view.engine().clone(), view.storage());
        let plan = run_blocking(view.engine().as_ref(), move || plan(&*engine, storage)).await;
        let plan = plan.map_err(|error| Failure::Internal(error.to_string()))?;
        plan.map_err(engine_failure)
    }
}

/// Returns the next step and the estimated disk usage of the remaining records.
fn plan(
    engine: &dyn Engine,
    storage: keys::StorageId,
) -> Result<Option<(Convert, u64)>, caucus_engine::Error> {
    let Some(step) = layout::next_step(engine, storage, STEP_BYTES)? else {
        return Ok(None);
    };
    let rest = layout::unconverted(engine, storage)?;
    let bytes: u64 = engine.sizes(Space::State, &[rest]).iter().sum();
    // The estimate omits memtables and blob files, and zero would mean that the conversion is complete.
    Ok(Some((step, bytes.max(1))))
}

/// One group's share of the node's gauge.
struct Remaining(Gauge, u64);

impl Remaining {
    fn set(&mut self, bytes: u64) {
        self.0.increment(bytes as f64 - self.1 as f64);
        self.1 = bytes;
    }
}

impl Drop for Remaining {
    fn drop(&mut self) {
        self.set(0);
    }
}
