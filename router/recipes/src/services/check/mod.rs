//! Active health checks. Only evidence about an instance changes its health (router/protocols/health-checks.md).
//!
//! ```text
//!  owner: the leader of the service's group                            any router
//!  group ── mirrors the instances, renews their leases
//!    └─▶ task, per instance ── schedules, counts, records
//!          └─▶ probers ── a probe, and the confirmation of a failure ──▶ executor ──▶ instance
//! ```

mod executor;
mod group;
mod mirror;
mod probers;
mod schedule;
mod task;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::placement::CheckImpairment;
use caucus_ring::{GroupId, NodeId};
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

pub use self::executor::ProbeExecutor;
use self::group::{CheckSummary, OwnedGroup};
use self::probers::Probers;
use super::index;
use crate::metrics::{SERVICES_CHECKED_INSTANCES, SERVICES_UNVERIFIED_INSTANCES};

/// The interval at which a node looks for changes of its groups, and updates its report.
const SUPERVISION_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of results that an owner records at once.
const WRITES_MAX: usize = 64;

/// The node on which the checker runs.
pub trait CheckHost: Send + Sync + 'static {
    /// Returns the ID of this node.
    fn node(&self) -> NodeId;

    /// Returns the data groups that this node leads.
    fn led_groups(&self) -> Vec<GroupId>;

    /// Passes a request to the [`ProbeExecutor`] of a node, which can be this one. Returns `None` if the node has no
    /// executor, or does not respond in time.
    fn call(&self, node: NodeId, request: Bytes, timeout: Duration)
    -> BoxFuture<'_, Option<Bytes>>;

    /// Sets this node's input to the cluster's health model.
    fn report(&self, impairment: CheckImpairment);
}

/// What all checks of one owner share.
struct CheckContext {
    system: Accessor,
    probers: Probers,
    writes: Semaphore,
}

/// Runs the checks that this node owns, until `shutdown`. Every node must call it, because any node can lead a group.
pub async fn run(accessor: Accessor, host: Arc<dyn CheckHost>, shutdown: CancellationToken) {
    let context = Arc::new(CheckContext {
        system: accessor.as_system(),
        probers: Probers::new(host.clone()),
        writes: Semaphore::new(WRITES_MAX),
    });
    let system = &context.system;
    let tasks = futures::future::join3(
        supervise(&context, &*host),
        context.probers.ping_silent_nodes(system),
        index::remove_periodically(system, host.node()),
    );
    shutdown.run_until_cancelled(tasks).await;
}

/// Starts and stops the checks of groups as their ownership changes.
async fn supervise(context: &Arc<CheckContext>, host: &dyn CheckHost) {
    let mut owned = BTreeMap::<GroupId, OwnedGroup>::new();
    loop {
        let groups = groups_to_own(&context.system, host);
        owned.retain(|group, _| groups.contains(group));
        let mut summary = CheckSummary::default();
        for group in groups {
            let start = || OwnedGroup::start(context, group);
            let group = owned.entry(group).or_insert_with(start);
            group.summarize(&mut summary);
        }
        metrics::gauge!(SERVICES_CHECKED_INSTANCES).set(summary.instances as f64);
        metrics::gauge!(SERVICES_UNVERIFIED_INSTANCES).set(summary.unverified as f64);
        host.report(summary.impairment());
        sleep(SUPERVISION_INTERVAL).await;
    }
}

fn groups_to_own(system: &Accessor, host: &dyn CheckHost) -> Vec<GroupId> {
    // The primary checks the instances that a standby has copied.
    if system.map().is_none() || system.check_primary().is_err() {
        return Vec::new();
    }
    host.led_groups()
}
