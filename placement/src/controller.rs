//! The controller: carries out what is to be done to the cluster, on the placement leader.
//!
//! Each step confirms leadership, reads the catalog anew, decides one command and proposes it in the
//! confirmed term. So it may stop and go on anywhere, and two controllers do no harm: the catalog
//! refuses what doesn't fit it any more. It looks again when the catalog or the leadership changes, and every second.

mod takeover;

use std::sync::Arc;
use std::time::Duration;

use caucus_raft::{Confirmed, Group};
use caucus_ring::{ClusterId, FormatLevel, NodeId, Replica, ReplicaId, ReplicaRole};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::catalog::{Catalog, Command, InitCluster, RulesStep, Settings};
use crate::parts::{Bootstrap, PlacementParts, Voter};
use crate::planner::{self, Limits};
use crate::propose::{Unproposed, propose};
use crate::reports::{Health, Reports};
use crate::view::CatalogView;

/// Nodes fall silent without a change of the catalog, and a step that failed is tried again.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A cluster that runs a new release for so long isn't going back to the one before.
const RAISE_LEVEL_AFTER: Duration = Duration::from_secs(24 * 3600);

pub(crate) struct Controller {
    group: Group,
    view: Arc<CatalogView>,
    reports: Arc<Reports>,
    beginning: Beginning,
    limits: Limits,
    paused: watch::Receiver<bool>,
}

/// The beginning of the cluster, as this replica would have it.
pub(crate) struct Beginning {
    pub(crate) cluster_id: ClusterId,
    pub(crate) voters: Vec<Voter>,
    pub(crate) bootstrap: Bootstrap,
}

/// The end of a step.
enum Stepped {
    /// The catalog has changed: look again.
    Done,
    /// There is nothing to do now, or it failed: look again after a while.
    Idle,
}

impl Controller {
    pub(crate) fn new(
        parts: &PlacementParts,
        reports: Arc<Reports>,
        paused: watch::Receiver<bool>,
    ) -> Controller {
        Controller {
            group: parts.group.clone(),
            view: parts.view.clone(),
            reports,
            beginning: Beginning {
                cluster_id: ClusterId(parts.random),
                voters: parts.voters.clone(),
                bootstrap: parts.bootstrap.clone(),
            },
            limits: parts.limits,
            paused,
        }
    }

    pub(crate) async fn run(mut self, shutdown: CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            // The replica has ended.
            Err(_) = self.steps() => {}
        }
    }

    async fn steps(&mut self) -> Result<(), watch::error::RecvError> {
        let mut leadership = self.group.watch_leadership();
        let mut map = self.view.watch_map();
        let reports = self.reports.clone();
        loop {
            self.paused.wait_for(|paused| !paused).await?;
            leadership.wait_for(|leadership| leadership.here).await?;
            // What changes from here on is seen after the step.
            map.mark_unchanged();
            let stepped = self.step().await;
            let retry = async {
                match stepped {
                    Stepped::Done => {}
                    Stepped::Idle => sleep(LOOK_EVERY).await,
                }
            };
            tokio::select! {
                () = retry => {}
                () = reports.revived() => {}
                changed = map.changed() => changed?,
                changed = leadership.changed() => changed?,
                changed = self.paused.changed() => changed?,
            }
        }
    }

    async fn step(&self) -> Stepped {
        // A look costs nothing, a confirmation asks the others.
        if self.next(self.group.leadership().term).is_none() {
            return Stepped::Idle;
        }
        let Confirmed { term, .. } = match self.group.confirm().await {
            Ok(confirmed) => confirmed,
            Err(error) => {
                tracing::debug!(%error, "the controller waits");
                return Stepped::Idle;
            }
        };
        let Some(command) = self.next(term) else {
            return Stepped::Idle;
        };
        // Asked after the catalog was read: nothing that happened after a pause leads to a step.
        if *self.paused.borrow() {
            return Stepped::Idle;
        }
        match propose(&self.group, term, &command).await {
            Ok(answer) => {
                tracing::info!(?answer, "the controller made a step");
                Stepped::Done
            }
            Err(Unproposed::Refused(refusal)) => {
                tracing::warn!(%refusal, "the catalog refused a step of the controller");
                Stepped::Idle
            }
            Err(error @ (Unproposed::NotLeader { .. } | Unproposed::Unknown(_))) => {
                tracing::debug!(?error, "a step of the controller is tried again");
                Stepped::Idle
            }
        }
    }

    fn next(&self, term: u64) -> Option<Command> {
        let catalog = self.view.catalog();
        let health = self.reports.health(term, &catalog);
        decide(&catalog, &health, &self.beginning, self.limits)
    }
}

/// The next thing to do, if there is one.
pub(crate) fn decide(
    catalog: &Catalog,
    health: &Health,
    beginning: &Beginning,
    limits: Limits,
) -> Option<Command> {
    let usable = &health.usable;
    if !catalog.is_initialized() {
        return Some(init(beginning));
    }
    let shards = catalog.nodes().filter(|record| record.node.roles.shard);
    let shards = shards.filter(|record| usable.contains(&record.node.id));
    let enough = shards.count() >= beginning.bootstrap.initial_nodes as usize;
    let has_groups = catalog.groups().next().is_some();
    let levels = catalog
        .nodes()
        .map(|record| health.levels.get(&record.node.id));
    let level = levels.map(|level| level.map_or(0, |level| *level)).min();
    let level = level.map_or(0, |level| level.min(FormatLevel::LATEST.number()));
    // A new cluster has no release to go back to.
    let is_settled = health.led_for >= RAISE_LEVEL_AFTER;
    if level > catalog.under_way().level && (is_settled || enough && !has_groups) {
        return Some(Command::RaiseLevel(level));
    }
    let change = catalog.under_way().rules.change;
    if let Some(change) = change.filter(|_| health.are_rules_late) {
        let version = change.rules.version();
        return Some(Command::StepRules(version, RulesStep::GiveUp));
    }
    if has_groups {
        let Health { usable, dead, .. } = takeover::adjust(catalog, health);
        let even = || limits.is_auto.then(|| planner::even(catalog, &usable))?;
        return takeover::next(catalog, health)
            .or_else(|| planner::repair(catalog, &usable, &dead, limits))
            .or_else(even)
            .or_else(|| planner::rebalance(catalog, limits, &health.weights, health.is_due));
    }
    // A node is in the catalog before it is known what it can do; once there are groups, the cluster keeps its level for a day.
    let are_known = usable.iter().all(|node| health.levels.contains_key(node));
    if !enough || !are_known {
        return None;
    }
    // Unplannable means that there is no node: the next one changes the catalog.
    let plan = planner::initial(catalog, usable).ok()?;
    plan.steps.first().map(planner::Step::command)
}

fn init(beginning: &Beginning) -> Command {
    let bootstrap = &beginning.bootstrap;
    let voters = beginning.voters.iter().map(|voter| Replica {
        id: ReplicaId(voter.replica),
        node: NodeId(voter.node),
        role: ReplicaRole::Voter,
    });
    Command::InitCluster(InitCluster {
        settings: Settings {
            cluster_id: beginning.cluster_id,
            vnodes: bootstrap.vnodes,
            groups_wanted: bootstrap.groups,
            replication: bootstrap.replication,
            created_at_ms: bootstrap.created_at_ms,
        },
        placement: voters.collect(),
        rules: Vec::new(),
    })
}
