//! Runs `caucus group recover` through any survivor, interrupts it, and repeats it as the runbook says.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError};

use caucus_ring::{ClusterMap, GroupId, NodeId};
use caucus_router::{RecoveryError, RecoveryReport};
use tokio::time::{Duration, sleep};
use tokio_util::sync::CancellationToken;

use super::copies::{self, ReplicaLogs};
use crate::careless::cluster::{OperatedCluster, RESPONSE_BOUND, RuleResult};
use crate::careless::machines::pick;
use crate::wire::HostId;

const ATTEMPTS_MAX: usize = 10;
/// The time for which the operator waits for the survivors to start, and then for their connections, in ms.
const SURVIVOR_WAIT: u64 = 15_000;
/// The time within which a replica restarts after an I/O error, in ms.
const RESTART_WAIT: u64 = 6000;
const OVERLAP_SALT: u64 = 0x6f76_6572;

type RecoveryResult = Result<RecoveryReport, RecoveryError>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SimRecoveryEnd {
    Completed,
    /// The command has found a quorum in every group.
    Unnecessary,
    Refused,
    /// The command has failed after the fence.
    Stopped,
}

/// An event during the first confirmed command.
#[derive(Clone, Copy)]
enum RecoveryOverlap {
    SecondCommand,
    FailedWrite,
}

pub(super) struct RecoveryAttempts {
    /// The members that every endpoint so far could reach. The recovery must consider and keep them.
    pub(super) reachable: Vec<HostId>,
    /// The nodes that the operator has confirmed as lost.
    pub(super) lost_nodes: BTreeSet<u32>,
    /// Whether a data group has started a new history, which supersedes the disks of the lost nodes.
    pub(super) has_resumed_data: bool,
    has_fenced: bool,
    interruptions_left: u8,
    overlap: Option<RecoveryOverlap>,
    /// The node on which a write has failed during the last command.
    stopped_node: Option<u32>,
    /// The duration of the last plan's survey, in ms.
    survey_time: u64,
}

impl RecoveryAttempts {
    pub(super) fn new(cluster: &mut OperatedCluster, is_basic: bool) -> RecoveryAttempts {
        // The separate stream keeps the basic runs unchanged.
        let overlap = match fastrand::Rng::with_seed(cluster.world.plan.seed ^ OVERLAP_SALT).u8(..5)
        {
            0 => Some(RecoveryOverlap::SecondCommand),
            1 => Some(RecoveryOverlap::FailedWrite),
            _ => None,
        };
        RecoveryAttempts {
            overlap: overlap.filter(|_| !is_basic),
            stopped_node: None,
            reachable: cluster.running(),
            lost_nodes: BTreeSet::new(),
            has_resumed_data: false,
            has_fenced: false,
            survey_time: 0,
            interruptions_left: pick(&mut cluster.random, &[0, 0, 0, 1, 1, 2]),
        }
    }

    pub(super) fn run(
        &mut self,
        cluster: &mut OperatedCluster,
        absent: HostId,
    ) -> RuleResult<SimRecoveryEnd> {
        let mut preferred = cluster.random.bool().then_some(absent);
        let mut is_placement_only = cluster.random.u8(..8) == 0;
        let mut last = String::new();
        for _ in 0..ATTEMPTS_MAX {
            if !self.choose_endpoint(cluster, preferred)? {
                return self.without_survivors(cluster);
            }
            // A node that the others have removed may be unknown to them, so it remains the endpoint.
            preferred = Some(cluster.endpoint).filter(|it| !self.reachable.contains(it));
            let is_whole = !std::mem::take(&mut is_placement_only);
            let named = BTreeSet::from_iter((!is_whole).then_some(GroupId::PLACEMENT.0));
            let result = self.attempt(cluster, named)?;
            self.has_fenced |= cluster.has_fence();
            last = format!("{result:?}");
            match result {
                Ok(report) if report.disagreements.iter().any(|it| !it.is_repaired) => {
                    return Ok(SimRecoveryEnd::Stopped);
                }
                Ok(report) if report.groups.is_empty() && !self.has_fenced => {
                    return Ok(SimRecoveryEnd::Unnecessary);
                }
                Ok(_) if is_whole => return Ok(SimRecoveryEnd::Completed),
                Err(RecoveryError::Refused(why)) if why.contains("to another node") => {
                    preferred = None
                }
                Err(RecoveryError::Refused(why)) => {
                    match (why.contains("needs no recovery"), self.has_fenced) {
                        (true, _) if !is_whole || !why.starts_with("every group") => {}
                        (true, true) => return Ok(SimRecoveryEnd::Completed),
                        (true, false) => return Ok(SimRecoveryEnd::Unnecessary),
                        (false, true) => return Ok(SimRecoveryEnd::Stopped),
                        (false, false) => return Ok(SimRecoveryEnd::Refused),
                    }
                }
                Err(RecoveryError::Unsettled(why)) => {
                    is_placement_only = why.contains("group 0 first")
                }
                Ok(_) | Err(_) => {}
            }
        }
        Err(format!(
            "completion: {ATTEMPTS_MAX} runs do not finish the recovery: {last}"
        ))
    }

    /// Only the removal of the absent node explains that no survivor serves.
    fn without_survivors(&self, cluster: &OperatedCluster) -> RuleResult<SimRecoveryEnd> {
        match self.has_fenced || !cluster.running().is_empty() {
            true => Err("completion: no survivor serves".to_owned()),
            false => Ok(SimRecoveryEnd::Refused),
        }
    }

    /// Waits for the survivors, and connects to one of them. Returns `false` if none serves.
    fn choose_endpoint(
        &mut self,
        cluster: &mut OperatedCluster,
        preferred: Option<HostId>,
    ) -> RuleResult<bool> {
        cluster.wait(500)?;
        cluster.wait_until(SURVIVOR_WAIT, |it| {
            it.running().iter().all(|host| it.map_of(*host).is_some())
        })?;
        let serves = |host: &HostId| cluster.map_of(*host).is_some();
        self.reachable.retain(serves);
        let preferred = preferred.filter(serves);
        let any = cluster.random.choice(self.reachable.clone());
        let Some(endpoint) = preferred.or(any) else {
            return Ok(false);
        };
        cluster.connect_to(endpoint);
        self.reachable.retain(|host| cluster.is_listed(*host));
        cluster.wait_until(SURVIVOR_WAIT, |it| {
            self.reachable
                .iter()
                .all(|host| it.reaches(endpoint, *host))
        })?;
        // A new connection needs its handshake.
        cluster.wait(300)?;
        if cluster.map_of(endpoint).is_some() {
            self.reachable
                .retain(|host| cluster.reaches(endpoint, *host));
        }
        cluster.note(format!("reachable hosts: {:?}", self.reachable));
        if let Some(map) = cluster.map_of(endpoint) {
            let mut nodes = self.reachable.iter().map(|it| NodeId(cluster.node_of(*it)));
            if nodes.any(|it| map.node(it).is_none()) {
                cluster.count("unknown-survivor");
            }
        }
        Ok(true)
    }

    /// Requests the plan, checks it, and confirms it.
    fn attempt(
        &mut self,
        cluster: &mut OperatedCluster,
        named: BTreeSet<u32>,
    ) -> RuleResult<RecoveryResult> {
        cluster.note(format!("command: recover {named:?}"));
        let (before, router) = (
            ReplicaLogs::of(cluster, &self.reachable),
            cluster.router.clone(),
        );
        let planning = cluster.spawn(async move { router.plan_recovery(&named).await });
        let begun = cluster.world.now;
        let planned = await_result(cluster, &planning, |_| ())?;
        self.survey_time = cluster.world.now - begun;
        let surveyed = ReplicaLogs::of_all(cluster);
        surveyed.print(cluster);
        cluster.note(format!("plan: {planned:?}"));
        let Ok(plan) = planned else {
            return Ok(planned);
        };
        before.check_choice(&plan, &surveyed, None)?;
        for host in &self.reachable {
            let node = cluster.node_of(*host);
            if plan.lost_nodes.contains(&node) && cluster.map_of(*host).is_some() {
                return Err(format!(
                    "newest: the plan declares the reachable node {node} lost"
                ));
            }
        }
        let mut maps = Vec::from_iter(self.newest_map(cluster));
        let mut unsealed = ReplicaLogs::of_all(cluster);
        let result = self.execute(cluster, &plan, &surveyed, &mut unsealed)?;
        cluster.note(format!("report: {result:?}"));
        self.has_resumed_data |= ReplicaLogs::of_all(cluster).has_resumed_data(&surveyed);
        let statement = match &result {
            Ok(report) => report,
            // The plan is the only statement about the groups that an interrupted run has resumed.
            Err(RecoveryError::Interrupted(_)) => &plan,
            Err(_) => return Ok(result),
        };
        if let Ok(report) = &result {
            before.check_choice(report, &unsealed, self.stopped_node)?;
        }
        self.lost_nodes.extend(&statement.lost_nodes);
        maps.extend(self.newest_map(cluster));
        for map in maps {
            cluster
                .world
                .scene
                .ledger
                .lock()
                .declare(statement.clone(), map);
        }
        Ok(result)
    }

    /// Returns the map by which a report assigns keys to groups.
    fn newest_map(&self, cluster: &OperatedCluster) -> Option<Arc<ClusterMap>> {
        let hosts = self.reachable.iter().chain([&cluster.endpoint]);
        let serving = hosts.filter_map(|it| cluster.world.hosts[*it].alive());
        let maps = serving.flat_map(|it| [it.router.map(), it.observer.catalog_map()]);
        maps.flatten().max_by_key(|it| it.epoch())
    }

    fn execute(
        &mut self,
        cluster: &mut OperatedCluster,
        plan: &RecoveryReport,
        surveyed: &ReplicaLogs,
        unsealed: &mut ReplicaLogs,
    ) -> RuleResult<RecoveryResult> {
        let groups = BTreeSet::from_iter(plan.groups.iter().map(|it| it.group));
        let (router, lost) = (cluster.router.clone(), plan.lost_nodes.clone());
        let disconnection = CancellationToken::new();
        let token = disconnection.clone();
        let running = cluster.spawn(async move {
            let result = token
                .run_until_cancelled(router.recover_groups(&groups, &lost))
                .await;
            result.unwrap_or_else(|| interrupted("the request was cancelled"))
        });
        self.stopped_node = None;
        if let Some(overlap) = self.overlap.take()
            && let Some(host) = cluster.random.choice(self.reachable.clone())
        {
            let result = match overlap {
                RecoveryOverlap::SecondCommand => race(cluster, host, plan, &running, unsealed)?,
                RecoveryOverlap::FailedWrite => {
                    self.fail_write(cluster, host, &running, unsealed)?
                }
            };
            // The overlap may explain a refusal, so the operator repeats the command.
            return Ok(result.or_else(|error| interrupted(&error.to_string())));
        }
        if self.interruptions_left == 0 {
            return await_result(cluster, &running, |it| unsealed.advance(it));
        }
        // The survey takes seconds, and each later step only a few round trips. The first ones have no visible effect.
        let limit = pick(&mut cluster.random, &[self.survey_time, RESPONSE_BOUND]);
        let (had_fence, mut result) = (cluster.has_fence(), None);
        cluster.wait_until(limit, |it| {
            unsealed.advance(it);
            result = poll(&running);
            result.is_some()
                || (!had_fence && it.has_fence())
                || ReplicaLogs::of_all(it).has_forced_since(surveyed)
        })?;
        if result.is_none() {
            let delay_max: u64 = pick(&mut cluster.random, &[50, 300, 1500]);
            let delay = cluster.random.u64(..delay_max);
            cluster.wait_until(delay, |it| {
                unsealed.advance(it);
                result = poll(&running);
                result.is_some()
            })?;
        }
        if let Some(result) = result {
            return Ok(result);
        }
        self.has_resumed_data |= ReplicaLogs::of_all(cluster).has_resumed_data(surveyed);
        self.interrupt(cluster, &disconnection)?;
        await_result(cluster, &running, |it| unsealed.advance(it))
    }

    /// Fails a write of a survivor soon after the fence, and waits for the command and for the restart of the replica.
    fn fail_write(
        &mut self,
        cluster: &mut OperatedCluster,
        host: HostId,
        running: &Receiver<RecoveryResult>,
        unsealed: &mut ReplicaLogs,
    ) -> RuleResult<RecoveryResult> {
        let delay = cluster.random.u64(..300);
        let (mut fenced_at, mut has_failed, mut has_stopped) = (None::<u64>, false, false);
        let result = await_result(cluster, running, |it| {
            unsealed.advance(it);
            let (now, survivor) = (it.world.now, &it.world.hosts[host]);
            if !has_failed && it.has_fence() && now >= *fenced_at.get_or_insert(now) + delay {
                it.note(format!("failed-write: host {host}"));
                has_failed = survivor.fail_next_write();
            }
            let mut replicas = survivor
                .alive()
                .into_iter()
                .flat_map(|alive| alive.replicas.groups());
            has_stopped |=
                has_failed && replicas.any(|replica| replica.progress().stopped.is_some());
        })?;
        cluster.world.hosts[host].heal_writes();
        if has_stopped {
            cluster.count("stopped-survivor");
            self.stopped_node = Some(cluster.node_of(host));
        }
        cluster.wait(RESTART_WAIT)?;
        Ok(result)
    }

    /// Cancels the request, or restarts the endpoint or another survivor.
    fn interrupt(
        &mut self,
        cluster: &mut OperatedCluster,
        disconnection: &CancellationToken,
    ) -> RuleResult {
        self.interruptions_left -= 1;
        cluster.note("the recovery is interrupted");
        cluster.count("recovery-interrupted");
        ReplicaLogs::of_all(cluster).print(cluster);
        if !self.has_resumed_data {
            copies::check_disks(cluster)?;
        }
        let any = cluster.random.choice(self.reachable.clone());
        let victim = pick(&mut cluster.random, &[None, Some(cluster.endpoint), any]);
        match victim.filter(|host| cluster.map_of(*host).is_some()) {
            Some(host) => {
                cluster.kill(host);
                cluster.start(host);
            }
            None => disconnection.cancel(),
        }
        Ok(())
    }
}

/// Confirms the same plan through `host` a moment later. Returns the report of the first command that has one.
fn race(
    cluster: &mut OperatedCluster,
    host: HostId,
    plan: &RecoveryReport,
    first: &Receiver<RecoveryResult>,
    unsealed: &mut ReplicaLogs,
) -> RuleResult<RecoveryResult> {
    let Some(router) = cluster.world.hosts[host].alive().map(|it| it.router) else {
        return await_result(cluster, first, |it| unsealed.advance(it));
    };
    let delay_max: u64 = pick(&mut cluster.random, &[50, 300, 1500]);
    let delay = Duration::from_millis(cluster.random.u64(..delay_max));
    let groups = BTreeSet::from_iter(plan.groups.iter().map(|it| it.group));
    let lost = plan.lost_nodes.clone();
    cluster.count("concurrent-recovery");
    let second = cluster.spawn_on(host, async move {
        sleep(delay).await;
        router.recover_groups(&groups, &lost).await
    });
    let first = await_result(cluster, first, |it| unsealed.advance(it))?;
    let second = await_result(cluster, &second, |it| unsealed.advance(it))?;
    cluster.note(format!(
        "first: {first:?}; on host {host}, {delay:?} later: {second:?}"
    ));
    Ok(first.or(second))
}

fn interrupted(why: &str) -> RecoveryResult {
    Err(RecoveryError::Interrupted(why.to_owned()))
}

fn poll(request: &Receiver<RecoveryResult>) -> Option<RecoveryResult> {
    match request.try_recv() {
        Ok(result) => Some(result),
        Err(TryRecvError::Disconnected) => Some(interrupted("the endpoint has stopped")),
        Err(TryRecvError::Empty) => None,
    }
}

fn await_result(
    cluster: &mut OperatedCluster,
    request: &Receiver<RecoveryResult>,
    mut observe: impl FnMut(&OperatedCluster),
) -> RuleResult<RecoveryResult> {
    let mut result = None;
    cluster.wait_until(RESPONSE_BOUND, |it| {
        observe(it);
        result = poll(request);
        result.is_some()
    })?;
    cluster.responses += 1;
    result.ok_or_else(|| "completion: the recovery has not returned".to_owned())
}
