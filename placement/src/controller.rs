//! The controller, which drives cluster changes on the placement leader.
//!
//! Each step confirms leadership, rereads the catalog, chooses one command and proposes it in the confirmed term. The
//! controller can therefore stop and resume at any point, and concurrent controllers are harmless, because the catalog
//! rejects stale commands. A step runs when the catalog or the leadership changes, and once per second.

pub(crate) mod lost;
mod rebuild;
pub(crate) mod takeover;
mod unstarted;

use std::sync::Arc;
use std::time::Duration;

use caucus_accounts::{Accounts, Change as AccountsChange, ROOT, UserSpec};
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_raft::{Confirmed, Group, TRANSFER_TIMEOUT};
use caucus_ring::{ClusterId, FormatLevel, NodeId, Replica, ReplicaId, ReplicaRole};
use caucus_sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::catalog::{Catalog, ClusterSettings, Command, InitCluster, ScaleGroups};
use crate::compute::ComputeQueue;
use crate::floor;
use crate::parts::{Bootstrap, PlacementParts, Voter};
use crate::planner::{self, PlannerLimits};
use crate::propose::{ProposalError, propose};
use crate::reports::Reports;
use crate::scheduler::{self, Action, Decision, Health, Policy, Proposal, WaitReason};
use crate::view::CatalogView;

/// The polling interval. Nodes can stop reporting without a catalog change, and failed steps need a retry.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After running a new release for this long, a cluster is not expected to be downgraded.
const RAISE_LEVEL_AFTER: Duration = Duration::from_secs(24 * 3600);

pub(crate) struct Controller {
    group: Group,
    view: Arc<CatalogView>,
    reports: Arc<Reports>,
    beginning: Arc<ClusterInitSettings>,
    limits: PlannerLimits,
    queue: ComputeQueue,
    paused: watch::Receiver<bool>,
}

/// The settings with which this replica would initialize the cluster.
pub(crate) struct ClusterInitSettings {
    pub(crate) cluster_id: ClusterId,
    pub(crate) voters: Vec<Voter>,
    pub(crate) bootstrap: Bootstrap,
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
            beginning: Arc::new(ClusterInitSettings {
                cluster_id: ClusterId(parts.random),
                voters: parts.voters.clone(),
                bootstrap: parts.bootstrap.clone(),
            }),
            limits: parts.limits,
            queue: ComputeQueue::new(parts.group.view().engine(), 1),
            paused,
        }
    }

    pub(crate) async fn run(mut self, shutdown: CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            // The replica has stopped.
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
            // Any change from here on triggers another step.
            map.mark_unchanged();
            let has_changed = self.step().await;
            let retry = async {
                if !has_changed {
                    sleep(POLL_INTERVAL).await;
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

    /// Returns whether the step has changed the catalog, in which case the next step runs immediately.
    async fn step(&self) -> bool {
        // Check locally first, because confirming leadership costs a quorum round.
        let term = self.group.leadership().term;
        let (command, decisions, health) = self.round(term, true).await;
        if command.is_none() {
            self.transfer_oracle(&decisions, &health).await;
            return false;
        }
        let Confirmed { term, .. } = match self.group.confirm().await {
            Ok(confirmed) => confirmed,
            Err(error) => {
                BackgroundTask::Controller.retries(error);
                return false;
            }
        };
        let (Some(command), decisions, _) = self.round(term, false).await else {
            return false;
        };
        // Checked after reading the catalog, so that no event after a pause can trigger a step.
        if *self.paused.borrow() {
            return false;
        }
        match propose(&self.group, term, &command).await {
            Ok(response) => {
                tracing::info!(?response, "controller step applied");
                rebuild::record(&command);
                decisions
                    .iter()
                    .filter(|it| it.command() == Some(&command))
                    .for_each(log_admitted);
                true
            }
            Err(ProposalError::Refused(refusal)) => {
                BackgroundTask::Controller.failed(refusal);
                false
            }
            Err(error @ (ProposalError::NotLeader { .. } | ProposalError::Unknown(_))) => {
                BackgroundTask::Controller.retries(format_args!("{error:?}"));
                false
            }
        }
    }

    /// Decides on the current catalog and health, on a blocking thread. A recorded round updates the timers and the blocked work.
    async fn round(
        &self,
        term: u64,
        is_recorded: bool,
    ) -> (Option<Command>, Vec<Decision>, Health) {
        let (view, reports) = (self.view.clone(), self.reports.clone());
        let (beginning, limits) = (self.beginning.clone(), self.limits);
        let running = self.queue.run(move |_| {
            let catalog = view.catalog();
            let health = reports.health(term, &catalog);
            let (command, decisions) = decide(&catalog, &health, &beginning, limits);
            if is_recorded {
                reports.record(term, &catalog, &adjust(&catalog, &health), &decisions);
            }
            (command, decisions, health)
        });
        running.await
    }

    /// Performs an admitted transfer of the placement group's leadership. The other transfers go to their nodes.
    async fn transfer_oracle(&self, decisions: &[Decision], health: &Health) {
        let mut targets = self.group.transfer_targets();
        targets.retain(|it| it.is_responsive);
        let nodes = Vec::from_iter(targets.iter().map(|it| NodeId(it.node)));
        let to = oracle_target(decisions, health, &nodes);
        if let Some(target) = targets.iter().find(|it| Some(NodeId(it.node)) == to) {
            let result = self.group.transfer_lead(target.replica, TRANSFER_TIMEOUT);
            let (result, to) = (result.await, target.node);
            tracing::info!(to, ?result, "moving the oracle to the preferred zone");
        }
    }
}

/// Returns the target of an admitted transfer of the oracle: the proposed node if it is `responsive`, or else the first
/// responsive node of the preferred zone. A node can send its reports while its placement replica does not respond.
pub(crate) fn oracle_target(
    decisions: &[Decision],
    health: &Health,
    responsive: &[NodeId],
) -> Option<NodeId> {
    let is_due =
        |it: &&Decision| it.wait_reason.is_none() && it.proposal.policy == Policy::OracleZone;
    let Action::Transfer { to, .. } = decisions.iter().find(is_due)?.proposal.action else {
        return None;
    };
    let preferred = responsive
        .iter()
        .filter(|it| health.preferred_leaders.contains(it));
    preferred.copied().min_by_key(|node| *node != to)
}

fn log_admitted(decision: &Decision) {
    match (decision.proposal.policy, decision.command()) {
        (Policy::Colocation, Some(Command::BeginMove(begun))) => {
            let (from, to, vnodes) = (begun.from.0, begun.to.0, &begun.vnodes);
            tracing::info!(from, to, ?vnodes, "colocating contended vnodes");
            crate::metrics::count_colocation();
        }
        (_, Some(Command::ScaleGroups(ScaleGroups::Add(groups)))) => {
            tracing::info!(count = groups.len(), "adding groups for new nodes");
        }
        (_, Some(Command::ScaleGroups(ScaleGroups::Remove(group)))) => {
            tracing::info!(%group, "removing a group because nodes were removed");
        }
        _ => {}
    }
}

/// Returns the next command to propose, if any, and the scheduler's decisions. Repairs come before its command.
pub(crate) fn decide(
    catalog: &Catalog,
    health: &Health,
    beginning: &ClusterInitSettings,
    limits: PlannerLimits,
) -> (Option<Command>, Vec<Decision>) {
    let command = administer(catalog, health, beginning);
    if catalog.groups().next().is_none() || floor::check(catalog).is_err() {
        return (command, Vec::new());
    }
    let (change, decisions) = next_change(catalog, health, limits);
    let command = command.filter(|command| catalog.refusal(command).is_none());
    (command.or(change), decisions)
}

/// Returns the first repair or admitted command that the catalog accepts. A rejected one stays out of the log until the
/// catalog would accept it, and appears in the decisions. So does the first repair that waits for each limit.
pub(crate) fn next_change(
    catalog: &Catalog,
    health: &Health,
    limits: PlannerLimits,
) -> (Option<Command>, Vec<Decision>) {
    let adjusted = adjust(catalog, health);
    let mut decisions = scheduler::schedule(catalog, &adjusted, limits);
    let unlimited = |command: Command| (command, None);
    let urgent = takeover::next(catalog, health)
        .into_iter()
        .chain(scheduler::abort_disputed_move(catalog, health));
    let others = lost::next(catalog)
        .into_iter()
        .chain(catalog.due_removal())
        .chain(catalog.abandon_plan(&adjusted.dead))
        .chain(unstarted::removals(catalog, &adjusted));
    let repairs = urgent
        .map(unlimited)
        .chain(scheduler::repairs(catalog, &adjusted, limits))
        .chain(rebuild::due(catalog, health, limits))
        .chain(others.map(unlimited));
    let is_checked = !planted::is(planted::REPAIR_EXCEEDS_REPLICA_LIMIT);
    let mut limits_reached = Vec::new();
    for (command, wait_reason) in repairs {
        if wait_reason.is_some() && limits_reached.contains(&wait_reason) {
            continue;
        }
        let refusal = wait_reason
            .is_none()
            .then(|| catalog.refusal(&command))
            .flatten();
        let refusal = refusal.filter(|_| is_checked);
        if wait_reason.is_none() && refusal.is_none() {
            return (Some(command), decisions);
        }
        limits_reached.push(wait_reason);
        decisions.push(Decision {
            proposal: Proposal::new(Policy::Repair, "a repair or drain".to_owned(), command),
            wait_reason: wait_reason.or(Some(WaitReason::Rejected)),
            refusal,
        });
    }
    let command = decisions.iter().find_map(Decision::command).cloned();
    (command, decisions)
}

/// Returns the node health for the placement of replicas, in which replaced and lost nodes are dead.
pub(crate) fn adjust(catalog: &Catalog, health: &Health) -> Health {
    // Only an operator may replace a node that has the last copy of lost writes.
    let mut spared = health.clone();
    spared.dead = &health.dead - &health.contradicted;
    lost::adjust(catalog, takeover::adjust(catalog, &spared))
}

/// Returns the next command that creates the cluster, raises its format level or ends an expired change.
fn administer(
    catalog: &Catalog,
    health: &Health,
    beginning: &ClusterInitSettings,
) -> Option<Command> {
    if !catalog.is_initialized() {
        return Some(init(beginning));
    }
    let is_serving = floor::check(catalog).is_ok();
    if is_serving && let Some(command) = health.timers.expired(catalog) {
        return Some(command);
    }
    if catalog.groups().next().is_none() {
        return create_groups(catalog, health, beginning);
    }
    // An earlier release has left this catalog, and its nodes cannot connect to this replica. The raise must not wait for
    // reports, because an absent node could not be removed until then.
    if !is_serving {
        return Some(Command::RaiseLevel(FormatLevel::LATEST.number()));
    }
    let level = common_level(catalog, health);
    let is_due = level > catalog.level() && health.led_for >= RAISE_LEVEL_AFTER;
    is_due.then_some(Command::RaiseLevel(level))
}

/// Returns the next command of a new cluster: the raise of its format level, its authentication, and then its first groups.
fn create_groups(
    catalog: &Catalog,
    health: &Health,
    beginning: &ClusterInitSettings,
) -> Option<Command> {
    let usable = &health.usable;
    let shards = catalog.nodes().filter(|record| record.node.roles.shard);
    let shards = shards.filter(|record| usable.contains(&record.node.id));
    let enough = shards.count() >= beginning.bootstrap.initial_nodes as usize;
    // A node is registered before it reports its format level. Wait for the reports, because once groups exist the
    // cluster keeps its level for a day.
    let are_known = usable.iter().all(|node| health.levels.contains_key(node));
    if !enough || !are_known {
        return None;
    }
    // A new cluster has no earlier release to downgrade to.
    let level = common_level(catalog, health);
    if level > catalog.level() && level >= FormatLevel::FLOOR.number() {
        return Some(Command::RaiseLevel(level));
    }
    floor::check(catalog).ok()?;
    if let Some(change) = enable_authentication(catalog.accounts(), &beginning.bootstrap) {
        return Some(Command::ChangeAccounts(change));
    }
    // Planning fails only if there is no node. The next registration changes the catalog and triggers a retry.
    let groups = planner::initial(catalog, usable);
    groups.ok().map(Command::CreateGroups)
}

/// Returns the next change that a new cluster needs to have authentication.
fn enable_authentication(accounts: &Accounts, bootstrap: &Bootstrap) -> Option<AccountsChange> {
    let secret = bootstrap
        .authentication
        .as_ref()
        .filter(|_| !accounts.is_on())?;
    let roles = vec![ROOT.to_owned()];
    Some(match accounts.user(ROOT) {
        Some(root) if root.roles == roles => AccountsChange::EnableAuth(secret.0.to_vec().into()),
        Some(_) | None => AccountsChange::SetUser(UserSpec {
            name: ROOT.to_owned(),
            roles,
            ..UserSpec::default()
        }),
    })
}

/// Returns the highest format level that all registered nodes support, or 0 without nodes. A node that has not reported
/// counts with the floor, because it cannot register again with less.
fn common_level(catalog: &Catalog, health: &Health) -> u32 {
    let levels = catalog.nodes().map(|record| {
        let reported = health.levels.get(&record.node.id).copied();
        reported.unwrap_or(FormatLevel::FLOOR.number())
    });
    levels.min().unwrap_or(0).min(FormatLevel::LATEST.number())
}

fn init(beginning: &ClusterInitSettings) -> Command {
    let bootstrap = &beginning.bootstrap;
    let voters = beginning.voters.iter().map(|voter| Replica {
        id: ReplicaId(voter.replica),
        node: NodeId(voter.node),
        role: ReplicaRole::Voter,
    });
    Command::InitCluster(InitCluster {
        settings: ClusterSettings {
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
