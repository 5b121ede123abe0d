//! Drives the conversion of a group to separately stored values. A new group takes one step.
//!
//! The leader proposes one bounded step at a time and rests between steps, so writes continue. `state/layout.rs` applies them.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::Convert;
use caucus_api::{CommandBody, Failure};
use caucus_engine::{Engine, Space, keys};
use caucus_metrics::BackgroundTask;
use caucus_ring::{ClusterMap, GroupId};
use caucus_state::layout;
use caucus_sync::watch;
use metrics::Gauge;
use tokio::time::{Instant, sleep};

use crate::failure::engine_failure;
use crate::replica::{LocalReplica, await_change};

/// The size of the records in one step. Replicas apply a step in a few milliseconds.
const STEP_BYTES: usize = 1 << 20;
/// The pause after a failed step, and while a replica is short of disk space.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The interval of progress messages in the log.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// Runs until this replica, as the leader, finds the conversion complete.
pub(crate) async fn run(
    replica: Arc<LocalReplica>,
    mut maps: watch::Receiver<Option<Arc<ClusterMap>>>,
) {
    let group = replica.group.id();
    let mut leadership = replica.group.watch_leadership();
    loop {
        let now = *leadership.borrow_and_update();
        let is_due = maps.borrow_and_update().as_ref().is_some_and(|map| {
            let known = map.group(GroupId(group));
            known.is_some_and(|known| known.state.can_serve())
        });
        let mut pause = Duration::MAX;
        if now.here && is_due {
            match convert(&replica, now.term).await {
                Ok(()) => return,
                Err(failure) => {
                    BackgroundTask::Conversion.retries(format_args!("group {group}: {failure}"))
                }
            }
            pause = RETRY_AFTER;
        }
        if !await_change(&mut maps, &mut leadership, pause).await {
            return;
        }
    }
}

async fn convert(replica: &LocalReplica, term: u64) -> Result<(), Failure> {
    let group = replica.group.id();
    let mut remaining = Remaining(replica.meters.unconverted_bytes.clone(), 0);
    let (mut report_at, mut steps) = (Instant::now() + REPORT_EVERY, 0_u64);
    loop {
        let begun = Instant::now();
        let storage = replica.group.view().storage();
        let plan = replica.blocking(move |engine| plan(engine, storage));
        let Some((step, remaining_bytes)) = plan.await?.map_err(engine_failure)? else {
            if steps > 1 {
                tracing::info!(group, "data conversion complete");
            }
            return Ok(());
        };
        remaining.set(remaining_bytes);
        if begun >= report_at {
            tracing::info!(
                group,
                remaining_bytes,
                "converting data to separately stored values"
            );
            report_at = begun + REPORT_EVERY;
        }
        replica.check_space()?;
        let step = CommandBody::Convert(step);
        replica.propose(term, step).await?;
        replica.meters.conversion_steps.increment(1);
        steps += 1;
        sleep(begun.elapsed().min(RETRY_AFTER)).await;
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
