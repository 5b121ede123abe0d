//! The node reports that this replica received as leader. They are kept only in memory, so a new leader starts empty.

mod read_errors;
mod repairs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_api::health::{FollowerHealth, SILENT_AFTER_MS, View};
use caucus_api::placement::{
    BlockedWork, HealthSummary, Leads, NodeReport, NodeStatus, RebalanceProgress, Report, Reported,
};
use caucus_ring::{GroupId, NodeId, ReplicaId, Vnode};
use caucus_sync::Mutex;
use tokio::sync::Notify;

use self::read_errors::UnreadableReplicas;
use crate::catalog::Catalog;
use crate::liveness::{self, NodeLiveness, NodeState, ReportedLeader};
use crate::parts::{PlacementClock, PlacementParts};
use crate::planner::{self, Blocker, PlannerLimits};
use crate::progress::CopyBacklog;
use crate::scheduler::{Decision, Health, NodeImpairment};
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
/// The time for which a delayed deposition holds back new moves. The new primary repeats its request sooner.
const DEPOSITION_HOLD: Duration = Duration::from_secs(30);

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
    unreadable: Mutex<UnreadableReplicas>,
    /// The last evaluation of the health model, and its time.
    summary: Mutex<Option<(Duration, HealthSummary)>>,
    revived: Notify,
}

impl Reports {
    pub(crate) fn new(parts: &PlacementParts) -> Reports {
        Reports {
            view: parts.view.clone(),
            replica: ReplicaId(parts.group.replica()),
            clock: parts.clock.clone(),
            options: parts.liveness,
            limits: parts.limits,
            leader_zone: parts.leader_zone.clone(),
            current: Mutex::new(None),
            about: Mutex::default(),
            unreadable: Mutex::default(),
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
        let now = (self.clock)();
        let mut current = self.lock();
        let (liveness, work) = self.of(&mut current, term, now);
        if catalog.node(node).is_some() {
            if liveness.state(node, now) != NodeState::Alive {
                self.revived.notify_one();
            }
            liveness.record_alive(node, now);
            liveness.record_leaders(report.leads.iter().filter_map(leader));
            if let Some(about) = &report.about {
                self.remember(&catalog, node, about);
                work.reserves.record(&catalog, node, about);
                work.overruns.record(&catalog, node, about, now);
            }
            work.colocation.record(&report.contention, now);
            work.copies.take(&catalog, report);
            if let Some(load) = &report.load {
                work.take(node, load, now);
                work.splits.take(&catalog, &load.samples, now);
            }
        }
        let suspects = catalog.nodes().map(|record| record.node.id);
        let suspects = suspects.filter(|id| liveness.state(*id, now) != NodeState::Alive);
        // A report without `about` is only a query, whose sender would not act on a leadership transfer.
        let advice = report.about.as_ref().and_then(|_| work.advice(node));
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
            accounts: self.view.accounts().version(),
            hand_over: advice,
            health: self.summary(&catalog, liveness, work.progress.blocked(), now),
            blocked: match report.asks_all {
                true => work.progress.blocked().to_vec(),
                false => Vec::new(),
            },
            progress: report.asks_all.then(|| work.copies.progress()).flatten(),
            rejoin: self.should_rejoin(report, &catalog, liveness, now),
            is_removed: catalog.has_removed(node),
            are_holds_overridden: report.asks_all && self.view.holds().is_overridden,
        }
    }

    /// Returns the cached health summary. A small cluster does not reuse a summary with an unavailable group, so that a
    /// recovery is visible at once.
    fn summary(
        &self,
        catalog: &Catalog,
        liveness: &NodeLiveness,
        blocked: &[BlockedWork],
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
            let view = view.with_follower(FollowerHealth::of(accounts.following()));
            let view = view.with_overridden_holds(self.view.holds().is_overridden);
            *last = Some((now, view.with_blocked_work(blocked).summary()));
        }
        last.as_ref().map(|(_, summary)| summary.clone())
    }

    /// Stores a node's self-description, keeping only the replicas that the catalog places on that node.
    fn remember(&self, catalog: &Catalog, node: NodeId, about: &NodeStatus) {
        let mut known = self.about.lock().expect("the mutex is not poisoned");
        known.retain(|node, _| catalog.node(*node).is_some());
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
        let (liveness, work) = self.of(&mut current, term, now);
        liveness.record_alive(node, now);
        work.reserves.forget(node);
        work.overruns.forget(node);
        drop(current);
        let mut known = self.about.lock().expect("the mutex is not poisoned");
        let about = known.entry(node).or_default();
        // The last report is that of the node's previous process.
        (about.level, about.leaving, about.catching_up) = (level, false, true);
        (about.is_out_of_space, about.stall_ms) = (false, 0);
        about.corrupt_replicas.clear();
        drop(known);
        self.revived.notify_one();
    }

    /// Returns the time since a node's last report to the leader of `term`.
    pub(crate) fn silence(&self, term: u64, node: NodeId) -> Duration {
        let now = (self.clock)();
        self.of(&mut self.lock(), term, now).0.silent_for(node, now)
    }

    /// Returns the reason why a node that is not yet suspect cannot be removed as dead.
    pub(crate) fn why_alive(&self, term: u64, node: NodeId) -> String {
        let now = (self.clock)();
        let mut current = self.lock();
        let (liveness, _) = self.of(&mut current, term, now);
        let silence = liveness.silent_for(node, now);
        let evidence = match (liveness.has_reported(node), silence.as_secs()) {
            (true, _) if silence < REPORT_CURRENT_FOR => {
                return format!("node {node} is up: drain it before removing it");
            }
            (true, seconds) => format!("has been silent for only {seconds} s"),
            (false, seconds) => {
                format!("has not reported to the placement leader that was elected {seconds} s ago")
            }
        };
        format!(
            "node {node} {evidence}, and may still be running: retry once its silence exceeds \
             `balance.suspect_after_seconds`, or drain it"
        )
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
            disputed: repairs::disputed_groups(catalog, |node| known.get(&node)),
            overflowed: work.progress.overflowed(now),
            led_for: liveness.age(now),
            is_deposing: (work.deposition_at).is_some_and(|at| now < at + DEPOSITION_HOLD),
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
            } else if !liveness.has_reported(id) {
                health.awaits_reports = true;
            }
            if health.led_for >= SILENT_AFTER && liveness.silent_for(id, now) < REPORT_CURRENT_FOR {
                health.reporting.insert(id);
            }
            let about = known.get(&id);
            let latest = about.filter(|_| liveness.has_reported(id));
            let found = impairment(latest, liveness.silent_for(id, now));
            health.impaired.extend(found.map(|it| (id, it)));
            let headroom = latest.and_then(|about| work.reserves.headroom(id, about));
            health.headroom.extend(headroom.map(|it| (id, it)));
            if about.is_some_and(|about| !about.contradicted_groups.is_empty()) {
                health.contradicted.insert(id);
            }
            // A level reported in an earlier term may come from a different release.
            let level = latest.map(|about| about.level);
            health.levels.extend(level.map(|it| (id, it)));
        }
        if let Some(stop) = catalog.pending().stop {
            let entry = health.impaired.entry(stop.node);
            entry.or_insert(NodeImpairment::StopReserved);
        }
        // A node that is low on disk space declines leadership, and takes no keys.
        let has_room = |id: &NodeId| known.get(id).is_none_or(|about| !about.low_space);
        let able: BTreeSet<NodeId> = health.live().into_iter().filter(has_room).collect();
        health.unready = planner::unready_groups(catalog, &able);
        health.without_quorum = planner::unready_groups(catalog, &health.live());
        let was_stalled = |id: &NodeId| known.get(id).is_some_and(|about| about.was_stalled);
        health.can_lead = able.into_iter().filter(|id| !was_stalled(id)).collect();
        let catching_up = known.iter().filter(|(_, about)| about.catching_up);
        health.catching_up = catching_up.map(|(id, _)| *id).collect();
        health.leaders = liveness.leaders().map(|(id, it)| (id, it.node)).collect();
        let mut unreadable = self.unreadable.lock().expect("the mutex is not poisoned");
        unreadable.assess(catalog, &known, now, &mut health);
        let (zone, able) = (&self.leader_zone, &health.can_lead);
        health.preferred_leaders = planner::preferred_nodes(catalog, zone, able, &known);
        if let Some(map) = self.view.map() {
            work.add_load(&mut health, (catalog, &map), self.limits, now);
        }
        health.awaits_sizes = health.led_for < crate::progress::SIZES_KNOWN_AFTER;
        health
    }

    /// Records that moves delay a deposition of this cluster.
    pub(crate) fn record_deposition(&self, term: u64) {
        let now = (self.clock)();
        self.of(&mut self.lock(), term, now).1.deposition_at = Some(now);
    }

    /// Records a round of the scheduler.
    pub(crate) fn record(
        &self,
        term: u64,
        catalog: &Catalog,
        health: &Health,
        decisions: &[Decision],
    ) {
        let backlog = CopyBacklog::new(catalog, health);
        let now = (self.clock)();
        let mut current = self.lock();
        let (_, work) = self.of(&mut current, term, now);
        work.progress
            .record(catalog, health, decisions, self.limits, now);
        work.record(catalog, health, decisions);
        work.copies.record(&backlog);
    }

    /// Returns the progress of rebalancing, as seen by the leader of `term`.
    pub(crate) fn progress(&self, term: u64) -> Option<RebalanceProgress> {
        let mut current = self.lock();
        let (_, work) = self.of(&mut current, term, (self.clock)());
        work.copies.progress()
    }

    /// Returns a vnode's most requested directory, as reported to the leader of `term`.
    pub(crate) fn busiest(&self, term: u64, vnode: Vnode) -> Option<Vec<u8>> {
        let mut current = self.lock();
        let (_, work) = self.of(&mut current, term, (self.clock)());
        work.busiest(vnode).map(<[u8]>::to_vec)
    }

    /// Returns the contention and the skew for which the leader of `term` proposes nothing.
    pub(crate) fn blockers(&self, term: u64) -> [Vec<Blocker>; 2] {
        let mut current = self.lock();
        let (_, work) = self.of(&mut current, term, (self.clock)());
        [work.colocation.blockers(), work.splits.blockers()].map(<[_]>::to_vec)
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

fn impairment(about: Option<&NodeStatus>, silence: Duration) -> Option<NodeImpairment> {
    let is_overdue = silence >= Duration::from_millis(SILENT_AFTER_MS);
    about
        .and_then(NodeImpairment::of)
        .or(is_overdue.then_some(NodeImpairment::Overdue))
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
