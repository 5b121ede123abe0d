//! Follows the advice of the status, one remedy at a time, until the cluster is healthy and has no work left.

use std::collections::BTreeMap;

use caucus_api::health::{HealthProblem, HealthWarning, Kind, View};
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{Blocker, Explain, ListPlans, PlanStatus};
use caucus_ring::NodeId;
use caucus_router::Router;
use tokio::time::{Duration, Instant};

use super::cluster::{OperatedCluster, RuleResult};
use super::machines::{SimMachine, pick};
use super::monitor::DETECTION_BOUND;
use super::remedies::{self, SimRemedy};
use super::work;

/// The interval at which the operator reads the status, in ms.
const POLL_INTERVAL: u64 = 1_000;
/// The time without progress after which the operator acts, in ms.
const REACTION_TIME: u64 = DETECTION_BOUND;
/// The same for a slow operator, who also sees the advice for suspect nodes.
const SLOW_REACTION_TIME: u64 = 30_000;
/// The time without progress after which the status must have offered a remedy, in ms.
const STUCK_BOUND: u64 = 90_000;
/// The time after which a cluster that keeps changing counts as livelocked, in ms.
const SETTLE_BOUND: u64 = 600_000;
/// The time by which the nodes' maps can lag behind the placement leader, in ms. Each lagging replica costs a poll of 2 s.
const MAP_LAG_MAX: u64 = 10_000;
/// A remedy does not help if the operator needs it more often than this for the same work.
const REPETITIONS_MAX: u32 = 3;

/// The responses of `caucus cluster status`, `rebalance explain` and `rebalance history`.
pub(super) struct ClusterStatus {
    problems: Vec<HealthProblem>,
    warnings: Vec<HealthWarning>,
    explanation: Vec<Blocker>,
    plans: Vec<PlanStatus>,
    /// The nodes that both the placement leader and the router's map list.
    nodes: Vec<NodeId>,
    /// Whether a placement leader has responded to all three.
    is_complete: bool,
}

impl ClusterStatus {
    pub(super) async fn fetch(router: Router) -> ClusterStatus {
        let deadline = Instant::now() + Duration::from_secs(2);
        let (reported, explained, listed) = tokio::join!(
            router.placement_report(deadline),
            router.operate(Operation::Explain(Explain {}), deadline),
            router.operate(Operation::ListPlans(ListPlans {}), deadline),
        );
        let map = router.map().expect("the router has served before");
        let view = View::new(&map, reported.as_ref().map(|it| &it.nodes[..]));
        let view = match &reported {
            Some(reported) => view.with_findings(reported),
            None => view,
        };
        let reports = reported.iter().flat_map(|it| &it.nodes);
        let nodes = reports.map(|it| NodeId(it.node));
        ClusterStatus {
            nodes: nodes.filter(|it| map.node(*it).is_some()).collect(),
            is_complete: reported.is_some() && explained.is_ok() && listed.is_ok(),
            problems: view.problems(),
            warnings: view.warnings(),
            explanation: explained.unwrap_or_default().held,
            plans: listed.unwrap_or_default().plans,
        }
    }

    pub(super) fn print(&self, cluster: &OperatedCluster) {
        if self.problems.is_empty() {
            cluster.note("status: healthy");
        }
        for it in &self.problems {
            cluster.note(format!(
                "status: {}: {} => {}",
                it.kind.name(),
                it.problem,
                it.advice
            ));
        }
        for it in &self.warnings {
            cluster.note(format!("warning: {} => {}", it.problem, it.advice));
        }
        for it in &self.explanation {
            cluster.note(format!("explain: {}: {} => {}", it.what, it.why, it.remedy));
        }
        cluster.note(format!(
            "unfinished: {:?}",
            work::unfinished(cluster, &self.plans)
        ));
    }

    /// Checks that the status names every fault that the placement leader could know at the time of the request.
    fn check_faults(&self, cluster: &mut OperatedCluster, requested: u64) -> RuleResult {
        let mut unnamed = Vec::new();
        for (host, node) in cluster.members(SimMachine::has_fault) {
            let kind = cluster.machines[host]
                .down_since
                .map_or(Kind::DiskFull, |_| Kind::NodeSilent);
            let is_named = |it: &HealthProblem| {
                it.kind == kind && remedies::named_nodes(&it.problem).contains(&node)
            };
            if self.is_complete
                && cluster.monitor.is_detected(host, requested)
                && !self.problems.iter().any(is_named)
            {
                unnamed.push((node, kind));
            }
        }
        for (node, kind) in unnamed {
            // The status may already reflect the removal of a node, which the map must then confirm.
            while !self.nodes.contains(&node)
                && cluster.map.node(node).is_some()
                && cluster.world.now < requested + MAP_LAG_MAX
            {
                cluster.wait(POLL_INTERVAL)?;
            }
            if self.nodes.contains(&node) || cluster.map.node(node).is_some() {
                return Err(format!(
                    "health: the status lacks `{}` for node {node}",
                    kind.name()
                ));
            }
        }
        Ok(())
    }

    /// Returns the remedies that apply now. A missing quorum comes first, because it blocks the other remedies.
    fn remedies(&self, cluster: &OperatedCluster) -> RuleResult<Vec<SimRemedy>> {
        let mut found = Vec::new();
        for is_urgent in [true, false] {
            for problem in self
                .problems
                .iter()
                .filter(|it| (it.kind == Kind::NoQuorum) == is_urgent)
            {
                found.extend(remedies::of_problem(cluster, problem)?);
            }
            if !found.is_empty() {
                return Ok(found);
            }
        }
        // A pause is the operator's own decision, so the status only warns of the work that it suspends.
        for warning in self.warnings.iter().filter(|it| it.kind == "work_paused") {
            let commands = remedies::recommended(&warning.advice, None)?;
            found.extend(commands.into_iter().map(SimRemedy::Run));
        }
        Ok(found)
    }

    /// Names the rule that a cluster without progress and without a remedy violates.
    fn violation(&self, work: &[String]) -> String {
        let kinds = Vec::from_iter(self.problems.iter().map(|it| it.kind.name()));
        match (kinds.is_empty(), work.is_empty()) {
            (true, _) => format!("health: the status is healthy, but this work is stuck: {work:?}"),
            (false, true) => format!("advice: no remedy resolves {kinds:?}"),
            (false, false) => format!("completion: no remedy for {kinds:?} completes {work:?}"),
        }
    }
}

pub(super) fn follow(cluster: &mut OperatedCluster) -> RuleResult {
    cluster.note("the operator turns to the status");
    let (begun, mut changed) = (cluster.world.now, cluster.world.now);
    let (mut last_work, mut was_settled) = (Vec::<String>::new(), false);
    let mut repetitions = BTreeMap::<String, u32>::new();
    let mut reaction_time = match cluster.random.u8(..6) {
        0 => SLOW_REACTION_TIME,
        _ => REACTION_TIME,
    };
    while cluster.world.now < begun + SETTLE_BOUND {
        cluster.wait(POLL_INTERVAL)?;
        let requested = cluster.world.now;
        let status = cluster.call(ClusterStatus::fetch(cluster.router.clone()))?;
        status.check_faults(cluster, requested)?;
        let work = work::unfinished(cluster, &status.plans);
        let has_faults = !cluster.members(SimMachine::has_fault).is_empty();
        let is_settled =
            status.is_complete && status.problems.is_empty() && work.is_empty() && !has_faults;
        // The controller may be between two steps.
        if is_settled && was_settled {
            cluster.note("the cluster is healthy, and has no work left");
            return Ok(());
        }
        if work != last_work || is_settled {
            changed = requested;
        }
        (last_work, was_settled) = (work, is_settled);
        let delay = match last_work.is_empty() {
            true => REACTION_TIME,
            false => reaction_time,
        };
        if requested < changed + delay {
            continue;
        }
        let remedies = status.remedies(cluster)?;
        if !remedies.is_empty() {
            status.print(cluster);
            let remedy = pick(&mut cluster.random, &remedies);
            let count = repetitions
                .entry(format!("{remedy:?} {last_work:?}"))
                .or_default();
            *count += 1;
            if *count > REPETITIONS_MAX && matches!(remedy, SimRemedy::Run(_)) {
                return Err(format!(
                    "advice: {remedy:?} does not help with {last_work:?}"
                ));
            }
            remedy.apply(cluster)?;
            (changed, reaction_time) = (cluster.world.now, REACTION_TIME);
        } else if requested >= changed + STUCK_BOUND {
            return Err(status.violation(&last_work));
        }
    }
    Err(format!(
        "completion: the cluster never stops changing: {last_work:?}"
    ))
}
