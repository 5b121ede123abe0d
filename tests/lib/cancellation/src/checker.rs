//! Runs the trials of a case, and checks the cluster after each.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use caucus_raft::Host;
use caucus_router::{LeaseError, Router};
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use crate::records::{RecordChanges, transient_records};
use crate::{CancellationTrial, ResourceGauges, SETTLE, TrialResult};

/// The time limit of a case, and of the cleanup after it. The TTLs of the cases must be longer.
const LIMIT: Duration = Duration::from_secs(15);
/// The interval between two checks. It is prime, so that the checks do not coincide with a periodic task.
const CHECK_INTERVAL: Duration = Duration::from_millis(37);
/// The time within which tasks normally end. A leader holds the last poll of a closed watch for a second.
const TASK_LIMIT: Duration = Duration::from_millis(1200);
/// A trial leaks tasks if this many consecutive runs add some. The time limit doubles with each run.
const GROWING_RUNS: u32 = 6;

type TrialFn<'a> = &'a (dyn Fn(Arc<CancellationTrial>) -> BoxFuture<'static, TrialResult> + Sync);

/// Checks cases on a cluster that has no other clients.
pub struct CancellationChecker {
    /// The last await point at which an operation is cancelled. By default, there is no limit.
    pub point_max: usize,
    /// Whether an operation is dropped only after its queued requests were sent. Otherwise the links discard them.
    pub sends_first: bool,
    router: Router,
    nodes: Vec<Arc<Host>>,
    runtimes: Vec<Handle>,
    gauges: ResourceGauges,
    /// The number of tasks after the last trial.
    idle_tasks: usize,
    trials: u64,
}

impl CancellationChecker {
    /// Creates a checker from the replicas and the runtime of each node.
    pub fn new(router: Router, nodes: Vec<(Arc<Host>, Handle)>, gauges: ResourceGauges) -> Self {
        let (nodes, runtimes): (Vec<_>, Vec<_>) = nodes.into_iter().unzip();
        CancellationChecker {
            point_max: usize::MAX,
            sends_first: false,
            idle_tasks: count_tasks(&runtimes),
            router,
            nodes,
            runtimes,
            gauges,
            trials: 0,
        }
    }

    /// Cancels the operation of a case at each of its await points, and returns their number.
    pub async fn check(&mut self, operation: &str, case: TrialFn<'_>) -> Result<usize, String> {
        let mut completed = None;
        for point in 0..=self.point_max {
            match (point, self.check_point(case, point, &mut completed).await) {
                (0, Err(why)) => return Err(format!("`{operation}`, run to its end, {why}")),
                (_, Err(why)) => {
                    return Err(format!(
                        "`{operation}`, cancelled at await point {point}, {why}"
                    ));
                }
                (0, Ok(_)) | (_, Ok(true)) => {}
                (_, Ok(false)) => return Ok(point - 1),
            }
        }
        Ok(self.point_max)
    }

    /// Returns whether the operation has reached the point.
    async fn check_point(
        &mut self,
        case: TrialFn<'_>,
        point: usize,
        completed: &mut Option<RecordChanges>,
    ) -> Result<bool, String> {
        let before = self.idle_tasks;
        for run in 0..GROWING_RUNS {
            self.trials += 1;
            let trial = Arc::new(CancellationTrial {
                name: format!("trial{}x", self.trials),
                point,
                sends_first: self.sends_first,
                nodes: self.nodes.clone(),
                before: Default::default(),
                has_reached_point: Default::default(),
            });
            let ended = timeout(LIMIT, case(trial.clone())).await;
            let ended = ended.map_err(|_| "does not end")?;
            ended.map_err(|error| format!("fails: {}", error.0))?;
            sleep(SETTLE).await;
            check_changes(&trial, completed).await?;
            self.check_idle(&trial).await?;
            let has_no_more = || count_tasks(&self.runtimes) <= self.idle_tasks;
            let have_ended = eventually(TASK_LIMIT * 2_u32.pow(run), has_no_more).await;
            self.idle_tasks = count_tasks(&self.runtimes);
            if have_ended {
                return Ok(trial.has_reached_point.load(Ordering::Relaxed));
            }
        }
        let added = self.idle_tasks - before;
        Err(format!("leaves {added} tasks in {GROWING_RUNS} runs"))
    }

    /// Revokes all leases, and checks that only plain keys remain.
    async fn check_idle(&self, trial: &CancellationTrial) -> Result<(), String> {
        for lease in trial.records().leases {
            let revoked = self.router.revoke(lease, Instant::now() + LIMIT).await;
            if let Err(LeaseError::Store(error)) = revoked {
                return Err(format!("leaves a lease that cannot be revoked: {error}"));
            }
        }
        let residue = || [transient_records(&self.nodes), self.gauges.raised()].concat();
        match eventually(LIMIT, || residue().is_empty()).await {
            true => Ok(()),
            false => Err(format!("leaves {}", residue().join(", "))),
        }
    }
}

/// Checks that a trial has changed nothing, or the same as the first one, which completed its operation.
async fn check_changes(
    trial: &CancellationTrial,
    completed: &mut Option<RecordChanges>,
) -> Result<(), String> {
    let before = trial.before.get().ok_or("abandons no operation")?;
    let changes = || trial.records().changes_since(before);
    let completed = &*completed.get_or_insert_with(changes);
    let is_allowed = || {
        let found = changes();
        found.is_empty() || found == *completed
    };
    match eventually(LIMIT, is_allowed).await {
        true => Ok(()),
        false => Err(format!(
            "leaves {:?}, but {completed:?} if it completes",
            changes()
        )),
    }
}

fn count_tasks(runtimes: &[Handle]) -> usize {
    runtimes
        .iter()
        .map(|runtime| runtime.metrics().num_alive_tasks())
        .sum()
}

async fn eventually(limit: Duration, holds: impl Fn() -> bool) -> bool {
    let end = Instant::now() + limit;
    while !holds() {
        if Instant::now() >= end {
            return false;
        }
        sleep(CHECK_INTERVAL).await;
    }
    true
}
