//! The node reports that this replica received as leader. They are kept only in memory, so a new leader starts empty.

mod leader_zone;
mod repairs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use caucus_api::health::View;
use caucus_api::placement::{HealthSummary, Leads, NodeReport, NodeStatus, Report, Reported};
use caucus_ring::{FormatLevel, GroupId, NodeId, PlannedMove, ReplicaId, ReplicaRole, Vnode};
use tokio::sync::Notify;

use crate::catalog::{Catalog, SplitTarget};
use crate::liveness::{self, NodeLiveness, NodeState, ReportedLeader};
use crate::parts::PlacementClock;
use crate::planner::{self, Blocker, GroupTarget, PlannerLimits, Weights};
use crate::split_tracker::SplitConditions;
use crate::view::CatalogView;
use crate::work::LoadTracker;

/// The reports of a large cluster share one evaluation of the health model for this long.
const SUMMARY_AGE_MAX: Duration = Duration::from_millis(100);
/// Up to this many nodes, an evaluation for every report is cheap.
const SMALL_CLUSTER_NODES: usize = 10;
/// A node that has missed three reports may be replaced by a new node at its address.
const SILENT_AFTER: Duration = Duration::from_secs(3);
/// The age at which the next report of a node is overdue.
const REPORT_CURRENT_FOR: Duration = Duration::from_millis(1500);

pub(crate) struct Reports {
    view: Arc<CatalogView>,
    /// The local replica of the placement group.
    replica: ReplicaId,
    clock: PlacementClock,
    options: liveness::Options,
    limits: PlannerLimits,
    /// The preferred zone of leaders, or empty for none.
    leader_zone: String,
    /// The state of the last term in which this replica was the leader.
    current: Mutex<Option<(u64, NodeLiveness, LoadTracker)>>,
    /// The latest self-description of each node in the catalog.
    about: Mutex<BTreeMap<NodeId, NodeStatus>>,
    /// The last evaluation of the health model, and its time.
    summary: Mutex<Option<(Duration, HealthSummary)>>,
    revived: Notify,
}

/// Node health, as seen by the leader of a term.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// The nodes on which replicas may be placed.
    pub(crate) usable: BTreeSet<NodeId>,
    /// The nodes whose replicas must be rebuilt elsewhere.
    pub(crate) dead: BTreeSet<NodeId>,
    /// The nodes that missed their latest reports but may still be usable.
    pub(crate) silent: BTreeSet<NodeId>,
    /// The nodes with a current report; none until all have had the time to report to this leader.
    pub(crate) reporting: BTreeSet<NodeId>,
    /// The corrupt replicas that can be rebuilt safely and automatically.
    pub(crate) to_rebuild: Vec<(GroupId, ReplicaId)>,
    /// The nodes with committed writes that the other replicas have lost.
    pub(crate) contradicted: BTreeSet<NodeId>,
    /// The highest format level of each node that has reported one to this leader.
    pub(crate) levels: BTreeMap<NodeId, u32>,
    /// The time for which this leader has been collecting reports.
    pub(crate) led_for: Duration,
    /// The load of each vnode.
    pub(crate) weights: Weights,
    /// Whether groups have been imbalanced long enough to rebalance.
    pub(crate) is_due: bool,
    /// The next automatic split or merge.
    pub(crate) split: Option<SplitTarget>,
    /// The next move that colocates contended vnodes.
    pub(crate) colocation: Option<PlannedMove>,
    /// The contended vnodes that cannot be colocated.
    pub(crate) contention: Vec<Blocker>,
    /// Whether a routing rule change has timed out.
    pub(crate) are_rules_late: bool,
    /// The number of the reservation to stop a node, if its time is up.
    pub(crate) expired_stop: Option<u64>,
    /// The groups that cannot take keys, because they lack a quorum or disk space.
    pub(crate) unready: BTreeSet<GroupId>,
    /// The estimated size of each remaining move of a split or merge.
    pub(crate) move_bytes: planner::RangeMoveBytes,
    /// The node of the placement leader.
    pub(crate) oracle: Option<NodeId>,
    /// The nodes in the preferred zone of leaders that can lead now.
    pub(crate) preferred_leaders: BTreeSet<NodeId>,
    /// The number of groups that the cluster should now change to.
    pub(crate) group_target: Option<GroupTarget>,
}

impl Health {
    /// Returns the nodes that optional changes may use. A change on a node that has just failed would block all
    /// balancing until the node is declared dead.
    pub(crate) fn live(&self) -> BTreeSet<NodeId> {
        &self.usable - &self.silent
    }
}

impl Reports {
    pub(crate) fn new(
        view: Arc<CatalogView>,
        replica: ReplicaId,
        clock: PlacementClock,
        options: liveness::Options,
        limits: PlannerLimits,
        leader_zone: String,
    ) -> Reports {
        Reports {
            view,
            replica,
            clock,
            options,
            limits,
            leader_zone,
            current: Mutex::new(None),
            about: Mutex::default(),
            summary: Mutex::default(),
            revived: Notify::new(),
        }
    }

    /// Records a report as the leader of `term`. Nodes and replicas unknown to the catalog are ignored, so the catalog
    /// bounds memory use.
    pub(crate) fn take(&self, term: u64, report: &Report) -> Reported {
        let catalog = self.view.catalog();
        let node = NodeId(report.node);
        let leader = |leads: &Leads| {
            let known = catalog.group(GroupId(leads.group))?.replica_on(node)?;
            let leader = ReportedLeader {
                node,
                term: leads.term,
            };
            (known.id.0 == leads.replica).then_some((GroupId(leads.group), leader))
        };
        let liveness_report = liveness::Report {
            node,
            leaders: report.leads.iter().filter_map(leader).collect(),
        };
        let now = (self.clock)();
        let mut current = self.lock();
        let (liveness, work) = self.of(&mut current, term, now);
        if catalog.node(node).is_some() {
            if !liveness.state(node, now).can_take_replicas() {
                self.revived.notify_one();
            }
            liveness.report(&liveness_report, now);
            self.remember(&catalog, node, report.about.as_ref());
            work.colocation.record(&report.contention, now);
            if let Some(load) = &report.load {
                work.take(node, load, now);
                work.splits.take(&catalog, &load.samples, now);
            }
        }
        let suspects = catalog.nodes().map(|record| record.node.id);
        let suspects = suspects.filter(|id| liveness.state(*id, now) != NodeState::Alive);
        Reported {
            epoch: catalog.epoch().0,
            suspects: suspects.map(|id| id.0).collect(),
            // Only queries use the leaders. In periodic reports, they would cost nodes × groups entries per second.
            leads: match report.about {
                Some(_) => Vec::new(),
                None => leads(&catalog, liveness),
            },
            nodes: match report.asks_all {
                true => self.all(&catalog, liveness, now),
                false => Vec::new(),
            },
            load: report.asks_load.then(|| work.recorded_load()),
            // The request handler fills in the accounts version. A report without `about` is only a query, whose sender
            // would not act on a leadership transfer.
            accounts: 0,
            hand_over: report.about.as_ref().and_then(|_| work.advice(node, now)),
            health: self.summary(&catalog, liveness, now),
            rejoin: self.should_rejoin(report, &catalog, liveness, now),
            is_removed: catalog.has_removed(node),
        }
    }

    /// Returns the cached health summary. A small cluster does not reuse a summary with an unavailable group, so that a
    /// recovery is visible at once.
    fn summary(
        &self,
        catalog: &Catalog,
        liveness: &NodeLiveness,
        now: Duration,
    ) -> Option<HealthSummary> {
        let mut last = self.summary.lock().expect("the mutex is not poisoned");
        let is_current = last.as_ref().is_some_and(|(at, summary)| {
            (summary.unavailable.is_empty() || catalog.nodes().count() > SMALL_CLUSTER_NODES)
                && now.saturating_sub(*at) < SUMMARY_AGE_MAX
        });
        if !is_current {
            let (map, nodes) = (self.view.map()?, self.all(catalog, liveness, now));
            let accounts = self.view.accounts();
            let view = View::new(&map, Some(&nodes)).with_alarms(accounts.alarms());
            let view = view.with_unfinished_restores(accounts.restores().unfinished.len());
            *last = Some((now, view.summary()));
        }
        last.as_ref().map(|(_, summary)| summary.clone())
    }

    /// Stores a node's self-description, keeping only the replicas that the catalog places on that node.
    fn remember(&self, catalog: &Catalog, node: NodeId, about: Option<&NodeStatus>) {
        let mut known = self.about.lock().expect("the mutex is not poisoned");
        known.retain(|node, _| catalog.node(*node).is_some());
        let Some(about) = about else {
            // The first release sends no self-description.
            known.insert(node, NodeStatus::default());
            return;
        };
        let mut about = about.clone();
        about.replicas.retain(|reported| {
            let group = catalog.group(GroupId(reported.group));
            let is_placement = reported.group == GroupId::PLACEMENT.0;
            is_placement || group.is_some_and(|group| group.replica_on(node).is_some())
        });
        known.insert(node, about);
    }

    fn all(&self, catalog: &Catalog, liveness: &NodeLiveness, now: Duration) -> Vec<NodeReport> {
        let known = self.about.lock().expect("the mutex is not poisoned");
        let nodes = catalog.nodes().map(|record| record.node.id);
        let seen = nodes.map(|node| NodeReport {
            node: node.0,
            silent_ms: liveness.silent_for(node, now).as_millis() as u64,
            unheard: !liveness.has_reported(node),
            rebuilds: Some(self.rebuilds(catalog, node)),
            // A node that has registered but not yet reported has provided only its format level.
            about: known
                .get(&node)
                .filter(|about| !about.release.is_empty())
                .cloned(),
        });
        seen.collect()
    }

    /// Records a node's registration, which counts as a report.
    pub(crate) fn registered(&self, term: u64, node: NodeId, level: u32) {
        let now = (self.clock)();
        let mut current = self.lock();
        self.of(&mut current, term, now).0.expect(node, now);
        drop(current);
        let mut known = self.about.lock().expect("the mutex is not poisoned");
        let about = known.entry(node).or_default();
        // The last report is that of the node's previous process.
        (about.level, about.leaving, about.catching_up) = (level, false, true);
        about.corrupt_replicas.clear();
        drop(known);
        self.revived.notify_one();
    }

    /// Returns the time since a node's last report to the leader of `term`.
    pub(crate) fn silence(&self, term: u64, node: NodeId) -> Duration {
        let now = (self.clock)();
        self.of(&mut self.lock(), term, now).0.silent_for(node, now)
    }

    /// Returns node health as seen by the leader of `term`.
    pub(crate) fn health(&self, term: u64, catalog: &Catalog) -> Health {
        let now = (self.clock)();
        let mut current = self.lock();
        let (liveness, work) = self.of(&mut current, term, now);
        let to_rebuild = self.replicas_to_rebuild(catalog, liveness, now);
        let known = self.about.lock().expect("the mutex is not poisoned");
        let mut health = Health {
            to_rebuild,
            led_for: liveness.age(now),
            are_rules_late: work.are_rules_late(catalog, now),
            expired_stop: work.expired_stop(catalog, now),
            oracle: catalog
                .placement()
                .and_then(|it| Some(it.replica(self.replica)?.node)),
            ..Health::default()
        };
        for id in catalog.nodes().map(|record| record.node.id) {
            match liveness.state(id, now) {
                NodeState::Alive => drop(health.usable.insert(id)),
                NodeState::Suspect => {}
                NodeState::Dead => drop(health.dead.insert(id)),
            }
            if liveness.silent_for(id, now) >= SILENT_AFTER {
                health.silent.insert(id);
            }
            if health.led_for >= SILENT_AFTER && liveness.silent_for(id, now) < REPORT_CURRENT_FOR {
                health.reporting.insert(id);
            }
            let about = known.get(&id);
            if about.is_some_and(|about| !about.contradicted_groups.is_empty()) {
                health.contradicted.insert(id);
            }
            // A level reported in an earlier term may come from a different release.
            if let Some(about) = known.get(&id).filter(|_| liveness.has_reported(id)) {
                health
                    .levels
                    .insert(id, about.level.max(FormatLevel::Initial.number()));
            }
        }
        // A node that is low on disk space declines leadership, and takes no keys.
        let has_room = |id: &NodeId| known.get(id).is_none_or(|about| !about.low_space);
        let able: BTreeSet<NodeId> = health.live().into_iter().filter(has_room).collect();
        health.unready = planner::unready_groups(catalog, &able);
        let was_stalled = |id: &NodeId| known.get(id).is_some_and(|about| about.was_stalled);
        let able = able.into_iter().filter(|id| !was_stalled(id)).collect();
        if self.limits.is_auto && !catalog.pending().is_paused {
            let zone = &self.leader_zone;
            health.preferred_leaders = leader_zone::preferred_nodes(catalog, zone, &able, &known);
        }
        self.plan_balance(catalog, &mut health, &able, (liveness, work), now);
        health
    }

    /// Adds the balancing decisions that depend on load and time. `able` holds the nodes that can take more leaderships.
    fn plan_balance(
        &self,
        catalog: &Catalog,
        health: &mut Health,
        able: &BTreeSet<NodeId>,
        (liveness, work): (&NodeLiveness, &mut LoadTracker),
        now: Duration,
    ) {
        let Some(map) = self.view.map() else { return };
        health.group_target = work.due_target(planner::group_target(catalog, &health.live()), now);
        health.colocation = work.next_colocation(catalog, self.limits, &health.unready, now);
        health.contention = work.colocation.blockers().to_vec();
        health.weights = work.weights(catalog, map.ring());
        health.is_due = work.is_due(catalog, &health.weights, now);
        let conditions = SplitConditions {
            is_balancing: self.limits.is_auto,
            unready: &health.unready,
        };
        health.split = work.splits.next(catalog, &map, conditions, now);
        health.move_bytes = work.splits.move_bytes(&map);
        let leaders = liveness.leaders();
        let leaders = leaders
            .map(|(group, leader)| (group, leader.node))
            .collect();
        let voters = |group| {
            let replicas = catalog.group(group).into_iter().flat_map(|it| &it.replicas);
            let voters = replicas.filter(|replica| replica.role == ReplicaRole::Voter);
            voters.map(|replica| replica.node).collect()
        };
        let preferred = &health.preferred_leaders;
        work.zone_transfers = leader_zone::transfers(&leaders, voters, preferred);
        work.check_leader_balance(
            catalog,
            &leaders,
            if preferred.is_empty() {
                able
            } else {
                preferred
            },
            (health.oracle, &health.weights),
            now,
        );
    }

    /// Returns a vnode's most requested directory, as reported to the leader of `term`.
    pub(crate) fn busiest(&self, term: u64, vnode: Vnode) -> Option<Vec<u8>> {
        let mut current = self.lock();
        let (_, work) = self.of(&mut current, term, (self.clock)());
        work.busiest(vnode).map(<[u8]>::to_vec)
    }

    /// Returns the directories that overload their groups and are not split, as seen by the leader of `term`.
    pub(crate) fn split_blockers(&self, term: u64) -> Vec<Blocker> {
        let mut current = self.lock();
        let (_, work) = self.of(&mut current, term, (self.clock)());
        work.splits.blockers().to_vec()
    }

    /// Completes when a node registers, or reports again after being suspect or dead.
    pub(crate) async fn revived(&self) {
        self.revived.notified().await;
    }

    fn of<'a>(
        &self,
        current: &'a mut Option<(u64, NodeLiveness, LoadTracker)>,
        term: u64,
        now: Duration,
    ) -> (&'a mut NodeLiveness, &'a mut LoadTracker) {
        // An older term belongs to a delayed request, whose content is still valid.
        if current.as_ref().is_none_or(|(known, ..)| *known < term) {
            *current = None;
        }
        let (_, liveness, work) = current.get_or_insert_with(|| {
            (
                term,
                NodeLiveness::new(self.options, now),
                LoadTracker::default(),
            )
        });
        (liveness, work)
    }

    fn lock(&self) -> MutexGuard<'_, Option<(u64, NodeLiveness, LoadTracker)>> {
        self.current.lock().expect("the mutex is not poisoned")
    }
}

fn leads(catalog: &Catalog, liveness: &NodeLiveness) -> Vec<Leads> {
    let leads = liveness.leaders().filter_map(|(id, leader)| {
        let replica = catalog.group(id)?.replica_on(leader.node)?;
        Some(Leads {
            group: id.0,
            term: leader.term,
            replica: replica.id.0,
        })
    });
    leads.collect()
}
