//! The reports of nodes to this replica while it led. Memory only: a new leader begins anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use caucus_api::health::View;
use caucus_api::placement::{About, HealthSummary, Leads, NodeSeen, Report, Reported};
use caucus_ring::{FormatLevel, GroupId, NodeId, Vnode};
use tokio::sync::Notify;

use crate::catalog::Catalog;
use crate::liveness::{self, Leader, Liveness, NodeState};
use crate::parts::Clock;
use crate::planner::Weights;
use crate::view::CatalogView;
use crate::work::Work;

/// The reports of a large cluster share one evaluation of the health model for this long.
const SUMMARY_AGE_MAX: Duration = Duration::from_millis(100);
/// A node that has missed three reports may be replaced by a new node at its address.
const SILENT_AFTER: Duration = Duration::from_secs(3);

pub(crate) struct Reports {
    view: Arc<CatalogView>,
    clock: Clock,
    options: liveness::Options,
    /// Of the term in which this replica led last.
    current: Mutex<Option<(u64, Liveness, Work)>>,
    /// The last word of each node about itself; only of nodes that the catalog knows.
    about: Mutex<BTreeMap<NodeId, About>>,
    /// The last evaluation of the health model, and its time.
    summary: Mutex<Option<(Duration, HealthSummary)>>,
    revived: Notify,
}

/// The nodes, as the leader of a term sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// Replicas may be put on them.
    pub(crate) usable: BTreeSet<NodeId>,
    /// Their replicas are to be built elsewhere.
    pub(crate) dead: BTreeSet<NodeId>,
    /// They have missed their last reports, and may still be usable.
    pub(crate) silent: BTreeSet<NodeId>,
    /// The highest format level of each node that has said it to this leader.
    pub(crate) levels: BTreeMap<NodeId, u32>,
    /// Since when this is the leader's view.
    pub(crate) led_for: Duration,
    /// The work of each vnode.
    pub(crate) weights: Weights,
    /// Groups have been uneven for long.
    pub(crate) is_due: bool,
    /// A change of the routing rules takes too long.
    pub(crate) are_rules_late: bool,
}

impl Reports {
    pub(crate) fn new(view: Arc<CatalogView>, clock: Clock, options: liveness::Options) -> Reports {
        Reports {
            view,
            clock,
            options,
            current: Mutex::new(None),
            about: Mutex::default(),
            summary: Mutex::default(),
            revived: Notify::new(),
        }
    }

    /// Takes a report, as the leader of `term`. What the catalog doesn't know is left out, so the
    /// memory is bounded by the catalog.
    pub(crate) fn take(&self, term: u64, report: &Report) -> Reported {
        let catalog = self.view.catalog();
        let node = NodeId(report.node);
        let leader = |leads: &Leads| {
            let known = catalog.group(GroupId(leads.group))?.replica_on(node)?;
            let leader = Leader {
                node,
                term: leads.term,
            };
            (known.id.0 == leads.replica).then_some((GroupId(leads.group), leader))
        };
        let heard = liveness::Report {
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
            liveness.report(&heard, now);
            self.remember(&catalog, node, report.about.as_ref());
            if let Some(load) = &report.load {
                work.take(node, load, now);
            }
        }
        let suspects = catalog.nodes().map(|record| record.node.id);
        let suspects = suspects.filter(|id| liveness.state(*id, now) != NodeState::Alive);
        Reported {
            epoch: catalog.epoch().0,
            suspects: suspects.map(|id| id.0).collect(),
            leads: leads(&catalog, liveness),
            nodes: match report.asks_all {
                true => self.all(&catalog, liveness, now),
                false => Vec::new(),
            },
            load: report.asks_load.then(|| work.told()),
            // Who only asks does nothing for it.
            // Known to who asked for this.
            accounts: 0,
            hand_over: report.about.as_ref().and_then(|_| work.advice(node, now)),
            health: self.summary(&catalog, liveness, now),
        }
    }

    /// A result with an unavailable group is not reused, so that a recovery is visible at once.
    fn summary(
        &self,
        catalog: &Catalog,
        liveness: &Liveness,
        now: Duration,
    ) -> Option<HealthSummary> {
        let mut last = self.summary.lock().expect("no panic under this lock");
        let is_current = last.as_ref().is_some_and(|(at, summary)| {
            summary.unavailable.is_empty() && now.saturating_sub(*at) < SUMMARY_AGE_MAX
        });
        if !is_current {
            let (map, nodes) = (self.view.map()?, self.all(catalog, liveness, now));
            *last = Some((now, View::new(&map, Some(&nodes)).summary()));
        }
        last.as_ref().map(|(_, summary)| summary.clone())
    }

    /// Keeps what a node says of itself; of replicas, those that the catalog has there.
    fn remember(&self, catalog: &Catalog, node: NodeId, about: Option<&About>) {
        let mut known = self.about.lock().expect("no panic under this lock");
        known.retain(|node, _| catalog.node(*node).is_some());
        let Some(about) = about else {
            // The first release says nothing.
            known.insert(node, About::default());
            return;
        };
        let mut about = about.clone();
        about.replicas.retain(|told| {
            let group = catalog.group(GroupId(told.group));
            let is_placement = told.group == GroupId::PLACEMENT.0;
            is_placement || group.is_some_and(|group| group.replica_on(node).is_some())
        });
        known.insert(node, about);
    }

    fn all(&self, catalog: &Catalog, liveness: &Liveness, now: Duration) -> Vec<NodeSeen> {
        let known = self.about.lock().expect("no panic under this lock");
        let nodes = catalog.nodes().map(|record| record.node.id);
        let seen = nodes.map(|node| NodeSeen {
            node: node.0,
            silent_ms: liveness.silent_for(node, now).as_millis() as u64,
            unheard: !liveness.has_heard(node),
            // One that has only registered has said no more than its level.
            about: known
                .get(&node)
                .filter(|about| !about.release.is_empty())
                .cloned(),
        });
        seen.collect()
    }

    /// A node has registered, which is as good as a report.
    pub(crate) fn registered(&self, term: u64, node: NodeId, level: u32) {
        let now = (self.clock)();
        let mut current = self.lock();
        self.of(&mut current, term, now).0.expect(node, now);
        drop(current);
        let mut known = self.about.lock().expect("no panic under this lock");
        let about = known.entry(node).or_default();
        // The last report is that of the node's previous process.
        (about.level, about.leaving, about.catching_up) = (level, false, true);
        drop(known);
        self.revived.notify_one();
    }

    /// How the nodes are, as the leader of `term` sees it.
    pub(crate) fn health(&self, term: u64, catalog: &Catalog) -> Health {
        let now = (self.clock)();
        let mut current = self.lock();
        let (liveness, work) = self.of(&mut current, term, now);
        let known = self.about.lock().expect("no panic under this lock");
        let mut health = Health {
            led_for: liveness.age(now),
            are_rules_late: work.are_rules_late(catalog, now),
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
            // A word from an earlier term may be that of another release.
            if let Some(about) = known.get(&id).filter(|_| liveness.has_heard(id)) {
                health
                    .levels
                    .insert(id, about.level.max(FormatLevel::Initial.number()));
            }
        }
        if let Some(map) = self.view.map() {
            health.weights = work.weights(catalog, map.ring());
            health.is_due = work.is_due(catalog, &health.weights, now);
            let leaders = liveness
                .leaders()
                .map(|(group, leader)| (group, leader.node));
            // A node that is short of disk space declines leaderships.
            let has_room = |id: &NodeId| known.get(id).is_none_or(|about| !about.low_space);
            work.look_at_leads(
                catalog,
                &leaders.collect(),
                &health.usable.iter().copied().filter(has_room).collect(),
                &health.weights,
                now,
            );
        }
        health
    }

    /// The directory of a vnode that is asked for most, as the leader of `term` has heard it.
    pub(crate) fn busiest(&self, term: u64, vnode: Vnode) -> Option<Vec<u8>> {
        let mut current = self.lock();
        let (_, work) = self.of(&mut current, term, (self.clock)());
        work.busiest(vnode).map(<[u8]>::to_vec)
    }

    /// Completes when a node was heard again that had been silent.
    pub(crate) async fn revived(&self) {
        self.revived.notified().await;
    }

    fn of<'a>(
        &self,
        current: &'a mut Option<(u64, Liveness, Work)>,
        term: u64,
        now: Duration,
    ) -> (&'a mut Liveness, &'a mut Work) {
        // An older term is that of a request that was overtaken; what it says is true nevertheless.
        if current.as_ref().is_none_or(|(known, ..)| *known < term) {
            *current = None;
        }
        let (_, liveness, work) = current
            .get_or_insert_with(|| (term, Liveness::new(self.options, now), Work::default()));
        (liveness, work)
    }

    fn lock(&self) -> MutexGuard<'_, Option<(u64, Liveness, Work)>> {
        self.current.lock().expect("no panic under this lock")
    }
}

fn leads(catalog: &Catalog, liveness: &Liveness) -> Vec<Leads> {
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
