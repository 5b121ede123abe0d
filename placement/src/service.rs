//! The placement service of one replica: its state, its background tasks and the node's handle to it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use caucus_api::placement::{Backing, OperationResult};
use caucus_raft::{Group, Leadership};
use caucus_ring::NodeId;
use caucus_sync::watch;
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::catalog::{Catalog, PlanSteps};
use crate::compute::{ComputeQueue, SharedComputation};
use crate::controller::Controller;
use crate::oracle::Oracle;
use crate::parts::PlacementParts;
use crate::planner::PlannerLimits;
use crate::reports::Reports;
use crate::scheduler::Health;
use crate::time_recorder::{self, PendingMarks};
use crate::view::CatalogView;

/// The maximum number of in-flight requests from peer links, including those waiting for a map. Oracle requests have
/// their own queue.
const REQUESTS_MAX: usize = 8192;
/// The maximum number of threads that process reports. With one, each report would wait for a turn of the runtime after the
/// previous one, and a busy leader would fall behind the heartbeats of a large cluster.
const REPORT_THREADS_MAX: usize = 32;

/// A forecast, with the state that it is based on.
pub(crate) struct SharedForecast {
    pub(crate) term: u64,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) health: Health,
    pub(crate) steps: PlanSteps,
    pub(crate) response: OperationResult,
}

/// A running placement service, on a leader or a follower.
pub struct Placement {
    /// A weak self-reference for spawned tasks.
    pub(crate) me: Weak<Placement>,
    pub(crate) group: Group,
    pub(crate) view: Arc<CatalogView>,
    pub(crate) oracle: Oracle,
    pub(crate) pending_marks: Arc<PendingMarks>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) limits: PlannerLimits,
    pub(crate) report_queue: ComputeQueue,
    /// The planning for operator requests. Forecasts take longer, and have their own queue.
    pub(crate) planning_queue: ComputeQueue,
    pub(crate) forecasts: SharedComputation<SharedForecast>,
    /// Serializes the changes of nodes and of the replication factor, which the leader checks before it proposes them.
    pub(crate) node_changes: Mutex<()>,
    /// The accounts version that each node reports it is enforcing.
    pub(crate) acked_versions: watch::Sender<BTreeMap<NodeId, u64>>,
    /// The peer addresses of the initial members, used until they register.
    pub(crate) seeds: BTreeMap<u32, String>,
    pub(crate) permits: Arc<Semaphore>,
    paused: watch::Sender<bool>,
    pub(crate) tasks: TaskTracker,
    pub(crate) shutdown: CancellationToken,
}

/// Sets the gauges from the current state of the node's placement replica, if it has one.
pub fn record_gauges(replica: Option<&Placement>) {
    crate::metrics::set_time_marks(replica.map_or(0, |replica| replica.view.times().len()));
    let progress = replica.and_then(|it| {
        let term = Some(it.group.leadership()).filter(|now| now.here)?.term;
        it.reports.progress(term)
    });
    crate::metrics::set_progress(&progress.unwrap_or_default());
}

impl Placement {
    /// Starts the oracle and the controller. Both are idle until this replica becomes the leader.
    pub fn start(parts: PlacementParts) -> Arc<Placement> {
        let tasks = TaskTracker::new();
        let (paused, is_paused) = watch::channel(false);
        let reports = Arc::new(Reports::new(&parts));
        let pending_marks = Arc::new(PendingMarks::new(parts.unix_ms));
        let oracle = Oracle::start(&parts, pending_marks.clone(), &tasks);
        let recorder = time_recorder::record(pending_marks.clone(), parts.group.clone());
        tasks.spawn(parts.shutdown.clone().run_until_cancelled_owned(recorder));
        let controller = Controller::new(&parts, reports.clone(), is_paused);
        tasks.spawn(controller.run(parts.shutdown.clone()));
        let seeds = parts.voters.into_iter();
        let engine = parts.group.view().engine().clone();
        Arc::new_cyclic(|me| Placement {
            me: me.clone(),
            group: parts.group,
            view: parts.view,
            oracle,
            pending_marks,
            reports,
            limits: parts.limits,
            report_queue: ComputeQueue::new(&engine, REPORT_THREADS_MAX),
            planning_queue: ComputeQueue::new(&engine, 1),
            forecasts: SharedComputation::new(&engine),
            node_changes: Mutex::default(),
            acked_versions: watch::Sender::default(),
            seeds: seeds.map(|voter| (voter.node, voter.peer_addr)).collect(),
            permits: Arc::new(Semaphore::new(REQUESTS_MAX)),
            paused,
            tasks,
            shutdown: parts.shutdown,
        })
    }

    /// Subscribes to this replica's view of the group's leadership.
    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.group.watch_leadership()
    }

    /// Returns this replica's current vote for an oracle request; see [`Group::backing`].
    pub fn backing(&self) -> Option<Backing> {
        let caucus_raft::Backing { term, replica } = self.group.backing()?;
        Some(Backing { term, replica })
    }

    /// Returns the oracle's term and its last granted revision, if this replica believes that it leads. The revision was
    /// granted, but a newer leader may have granted higher ones.
    pub fn unconfirmed_last_granted(&self) -> Option<(u64, u64)> {
        let leads = self.group.leadership().here;
        leads.then(|| self.oracle.unconfirmed_last())?
    }

    /// Returns this replica's Raft group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Returns the locally applied catalog.
    pub fn view(&self) -> &Arc<CatalogView> {
        &self.view
    }

    /// Pauses the controller before its next step, or resumes it.
    pub fn pause(&self, paused: bool) {
        self.paused.send_replace(paused);
    }

    /// Stops this placement service while the node keeps running.
    pub async fn end(&self) {
        self.shutdown.cancel();
        self.stopped().await;
    }

    /// Completes after shutdown, once the last task has finished.
    pub async fn stopped(&self) {
        self.shutdown.cancelled().await;
        self.tasks.close();
        self.tasks.wait().await;
    }
}
