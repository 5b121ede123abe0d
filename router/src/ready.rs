//! Readiness checks.
//!
//! [`Router::node_readiness`] is for load balancers and rollouts: the outage of one group must not take every node out
//! of service.
//! [`Router::readiness`] also requires a response from every group.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::placement::{HealthSummary, Report};
use caucus_ring::{GroupId, VnodeSet};
use caucus_sync::atomic::Ordering;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::Router;
use crate::attempt::{RouteTarget, slow};
use crate::retry::Retry;
use crate::route::RoutingTable;

/// A group that has responded within this time is not probed.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(2);

/// Whether requests can be served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readiness {
    /// The required groups are serving.
    Ready,
    /// There is no cluster map yet.
    NoMap,
    /// The map has no data groups yet.
    NoGroups,
    /// These groups are inactive or do not respond.
    Silent(Vec<GroupId>),
    /// The node's replicas have not caught up since it started.
    CatchingUp,
    /// The node reaches no placement leader, which every write needs.
    NoPlacement,
    /// This node is shutting down, so clients should use other nodes.
    Leaving,
    /// This node cannot write its audit log, so it refuses changes.
    AuditFailing,
    /// A standby has replaced this cluster by force.
    Deposed,
}

impl Readiness {
    /// Returns the reason why the router is not ready, if any.
    pub fn missing(&self) -> Option<&'static str> {
        match self {
            Readiness::Ready => None,
            Readiness::NoMap => Some("there is no cluster map yet"),
            Readiness::NoGroups => Some("there are no data groups yet"),
            Readiness::Silent(_) => Some("some groups are not responding"),
            Readiness::CatchingUp => Some("the replicas of this node have not caught up"),
            Readiness::NoPlacement => Some("the node does not reach the placement group"),
            Readiness::Leaving => Some("the node is shutting down"),
            Readiness::AuditFailing => Some("the audit log cannot be written"),
            Readiness::Deposed => Some("another cluster has replaced this primary"),
        }
    }
}

impl Router {
    /// Starts draining: the router reports that it is not ready and tells clients to reconnect, but still serves
    /// requests.
    pub fn leave(&self) {
        self.shared.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Whether [`Router::leave`] was called.
    pub fn is_leaving(&self) -> bool {
        self.shared.is_leaving.load(Ordering::Relaxed)
    }

    /// Sets whether the node's replicas are catching up. The router is not ready while they are.
    pub fn set_catching_up(&self, is_catching_up: bool) {
        (self.shared.is_catching_up).store(is_catching_up, Ordering::Relaxed);
    }

    /// Sets whether the node has lost the placement group. The router is not ready while it has.
    pub fn set_placement_lost(&self, is_lost: bool) {
        (self.shared.is_placement_lost).store(is_lost, Ordering::Relaxed);
    }

    /// Sets the groups that the placement leader reports as unavailable. New leases avoid them.
    pub fn set_unavailable_groups(&self, groups: &[u32]) {
        let known = self
            .shared
            .unavailable_groups
            .load_full()
            .unwrap_or_default();
        let dated = groups.iter().map(|group| {
            let earlier = known.iter().find(|(id, _)| id == group).copied();
            earlier.unwrap_or_else(|| (*group, Instant::now()))
        });
        let groups = (!groups.is_empty()).then(|| Arc::new(Vec::from_iter(dated)));
        self.shared.unavailable_groups.store(groups);
    }

    /// Sets whether a standby has replaced this cluster by force. Its nodes stay ready, because rollouts and the
    /// operator's failback need them, but [`readiness`](Self::readiness) fails.
    pub fn set_deposed(&self, is_deposed: bool) {
        self.shared.is_deposed.store(is_deposed, Ordering::Relaxed);
    }

    /// Sets or clears the reason why the node cannot write its audit log. The router is not ready while one is set.
    pub fn set_audit_failure(&self, cause: Option<String>) {
        self.shared.audit_failure.store(cause.map(Arc::new));
    }

    /// The reason why the node cannot write its audit log, if any.
    pub fn audit_failure(&self) -> Option<String> {
        self.shared.audit_failure.load().as_deref().cloned()
    }

    /// Whether the node has caught up and every data group responds.
    pub async fn readiness(&self, deadline: Instant) -> Readiness {
        if self.shared.is_deposed.load(Ordering::Relaxed) {
            return Readiness::Deposed;
        }
        self.check(Required::AllGroups, deadline).await
    }

    /// Whether the node has caught up and at least one data group responds.
    pub async fn node_readiness(&self, deadline: Instant) -> Readiness {
        self.check(Required::AnyGroup, deadline).await
    }

    async fn check(&self, required: Required, deadline: Instant) -> Readiness {
        if self.is_leaving() {
            return Readiness::Leaving;
        }
        if self.audit_failure().is_some() {
            return Readiness::AuditFailing;
        }
        let Some(table) = self.table() else {
            return Readiness::NoMap;
        };
        if table.groups().is_empty() {
            return Readiness::NoGroups;
        }
        if self.shared.is_catching_up.load(Ordering::Relaxed) {
            return Readiness::CatchingUp;
        }
        if self.shared.is_placement_lost.load(Ordering::Relaxed) {
            return Readiness::NoPlacement;
        }
        let now_ms = self.age_ms(Instant::now());
        let age_ms_max = ANSWER_AGE_MAX.as_millis() as u64;
        let (recent, others): (Vec<_>, Vec<_>) = table.groups_in_use().partition(|group| {
            let answered = group.answered_ms();
            answered != 0 && now_ms.saturating_sub(answered) <= age_ms_max
        });
        if required == Required::AnyGroup && !recent.is_empty() {
            return Readiness::Ready;
        }
        let probes = others.iter().map(|g| self.probe(&table, g.id(), deadline));
        let mut probes: FuturesUnordered<_> = probes.collect();
        let mut silent = Vec::new();
        while let Some(probed) = probes.next().await {
            match probed {
                Ok(()) if required == Required::AnyGroup => return Readiness::Ready,
                Ok(()) => {}
                Err(group) => silent.push(group),
            }
        }
        silent.sort_unstable();
        match silent.is_empty() {
            true => Readiness::Ready,
            false => Readiness::Silent(silent),
        }
    }

    /// Probes every active data group, and returns one that does not respond.
    pub(crate) async fn probe_active_groups(&self, deadline: Instant) -> Result<(), GroupId> {
        let Some(table) = self.table() else {
            return Ok(());
        };
        let groups = table.groups().iter().filter(|group| group.can_serve());
        let probes = groups.map(|group| self.probe(&table, group.id(), deadline));
        futures::future::try_join_all(probes).await.map(drop)
    }

    /// Sends the cheapest possible read to a group.
    pub(crate) async fn probe(
        &self,
        table: &Arc<RoutingTable>,
        group: GroupId,
        deadline: Instant,
    ) -> Result<(), GroupId> {
        let body = slow::probe(&owned_vnode(table, group));
        let retry = Retry::new(false, u64::from(group.0));
        let target = RouteTarget::Group(table, group);
        let response = self.run_target(target, &body, 0, retry, deadline, None);
        response.await.map(drop).map_err(|_| group)
    }

    /// The health of the cluster according to the placement leader.
    pub async fn health(&self, deadline: Instant) -> HealthSummary {
        match self.reported(Report::default(), deadline).await {
            // A leader without a cluster map sends no summary.
            Some(reported) => reported.health.unwrap_or_default(),
            None => HealthSummary::without_placement(),
        }
    }
}

/// The groups that must respond.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Required {
    AllGroups,
    AnyGroup,
}

/// Returns one whole vnode of the group, or an empty set if it owns none.
fn owned_vnode(table: &RoutingTable, group: GroupId) -> VnodeSet {
    let mut owned = table.map().ring().iter();
    let first = owned
        .find(|vnode| table.map().owner(*vnode) == group && !table.map().splits().is_split(*vnode));
    first.map_or_else(VnodeSet::new, VnodeSet::single)
}
