//! Runs the phases of one seed, and checks what each outcome of the recovery promises.

use std::collections::BTreeSet;
use std::sync::mpsc::Receiver;

use caucus_ring::NodeId;

use super::attempts::{RecoveryAttempts, SimRecoveryEnd};
use super::copies::{self, ReplicaLogs};
use super::{absence, fixtures, invariants, reunion};
use crate::careless::advice;
use crate::careless::cluster::{OperatedCluster, RuleResult};
use crate::careless::monitor::MembershipMonitor;
use crate::careless::run::probe;
use crate::leaders::Leaders;
use crate::ledger;
use crate::wire::HostId;

/// The name of a successful recovery in the summary.
pub(crate) const RECOVERY_COMPLETED: &str = "recovery-completed";
/// The paths that a long run must reach.
pub(crate) const RECOVERY_PATHS: &[&str] = &[
    "missed-membership",
    "missed-rule",
    "unknown-survivor",
    "relocated-survivor",
    "relocated-lost-node",
    "recovery-interrupted",
    "concurrent-recovery",
    "stopped-survivor",
    "recovery-refused",
    "offline-recovery",
    "reported-loss",
    "contact",
];

/// The time within which a cluster with quorums must admit a node, and then serve, in ms.
const SERVICE_BOUND: u64 = 30_000;
/// The time in which a node would delete a replica that it considers obsolete, in ms.
const CLEANUP_WAIT: u64 = 10_000;

pub(in crate::careless) fn run(cluster: &mut OperatedCluster, is_basic: bool) -> RuleResult {
    cluster.observe()?;
    let mut writers = vec![start_writer(cluster)];
    let prepared = cluster.call(fixtures::prepare(cluster.router.clone()))?;
    prepared.map_err(|why| format!("health: a new cluster fails a request: {why}"))?;
    cluster.wait(1500)?;
    let absent = absence::miss_changes(cluster)?;
    let mut leaving = cluster.removals.clone();
    leaving.extend(cluster.map.pending().draining.iter());
    let lost = absence::lose_quorum(cluster, absent);
    let mut attempts = RecoveryAttempts::new(cluster, is_basic);
    let end = attempts.run(cluster, absent)?;
    cluster.note(format!("outcome: {end:?}"));
    match end {
        SimRecoveryEnd::Completed => {
            cluster.count(RECOVERY_COMPLETED);
            let members = check_completion(cluster, &attempts, &leaving)?;
            writers.push(start_writer(cluster));
            reunion::check(cluster, &members, &lost)?;
        }
        SimRecoveryEnd::Unnecessary => {
            cluster.count("recovery-unnecessary");
            await_service(cluster)?;
            check_refusal(cluster, &lost)?;
        }
        SimRecoveryEnd::Refused => {
            cluster.count("recovery-refused");
            check_refusal(cluster, &lost)?;
        }
        SimRecoveryEnd::Stopped => {
            cluster.count("recovery-stopped");
            return check_stop(cluster, &attempts);
        }
    }
    cluster.world.leaders = Leaders::default();
    (cluster.monitor, cluster.is_divided) = (MembershipMonitor::default(), false);
    advice::follow(cluster)?;
    invariants::check_writes(cluster, &writers)?;
    invariants::check(cluster)
}

fn start_writer(cluster: &OperatedCluster) -> Receiver<()> {
    let (scene, router) = (cluster.world.scene.clone(), cluster.router.clone());
    cluster.spawn(ledger::play(scene, router, cluster.endpoint as u64))
}

/// Checks the state that a successful command promises. Returns the hosts of the recovered cluster.
fn check_completion(
    cluster: &mut OperatedCluster,
    attempts: &RecoveryAttempts,
    leaving: &BTreeSet<NodeId>,
) -> RuleResult<Vec<HostId>> {
    let mut seeds = BTreeSet::from([cluster.endpoint]);
    seeds.extend(&attempts.reachable);
    add_endpoint(cluster, &Vec::from_iter(seeds))?;
    let mut members = cluster.running();
    members.retain(|it| {
        cluster.is_listed(*it) && !attempts.lost_nodes.contains(&cluster.node_of(*it))
    });
    for host in &attempts.reachable {
        let node = NodeId(cluster.node_of(*host));
        if !members.contains(host) && !leaving.contains(&node) {
            return Err(format!(
                "promise: the recovery has left out the reachable node {node}"
            ));
        }
    }
    for host in &members {
        cluster.world.hosts[*host].declare_lost(false);
    }
    // The lost nodes must leave the map without a further command. The recovery may have lost earlier removals.
    cluster.removals = attempts.lost_nodes.iter().copied().map(NodeId).collect();
    Ok(members)
}

/// Checks that a refusal has changed nothing: the lost nodes can return, and all later checks permit no loss.
fn check_refusal(cluster: &mut OperatedCluster, lost: &[HostId]) -> RuleResult {
    if ReplicaLogs::of_all(cluster).has_forced_entry() {
        return Err("refusal: a refused recovery has written to a log".to_owned());
    }
    cluster.world.scene.ledger.lock().withdraw_reports();
    lost.iter().for_each(|host| cluster.start(*host));
    for host in cluster.world.hosts.iter_mut().filter(|it| it.is_up()) {
        host.declare_lost(false);
    }
    let seeds = cluster.running();
    add_endpoint(cluster, &seeds)
}

/// Checks that a recovery that has stopped after the fence leaves the offline way open.
fn check_stop(cluster: &mut OperatedCluster, attempts: &RecoveryAttempts) -> RuleResult {
    let stopped = ReplicaLogs::of(cluster, &attempts.reachable);
    cluster.wait(CLEANUP_WAIT)?;
    stopped.check_kept(cluster)?;
    match attempts.has_resumed_data {
        true => Err(
            "refusal: the recovery has resumed data groups, although it has no safe result"
                .to_owned(),
        ),
        false => copies::check_disks(cluster),
    }
}

/// Starts a new router, which receives the operator's requests from now on.
fn add_endpoint(cluster: &mut OperatedCluster, seeds: &[HostId]) -> RuleResult {
    let host = cluster.world.fronts().end - 1;
    cluster
        .shape
        .install_with_seeds(&mut cluster.world, host, seeds);
    if !cluster.wait_until(SERVICE_BOUND, |it| {
        it.map_of(host).is_some() && it.is_listed(host)
    })? {
        return Err(format!(
            "promise: a new node cannot join through the hosts {seeds:?}"
        ));
    }
    cluster.connect_to(host);
    await_service(cluster)
}

fn await_service(cluster: &mut OperatedCluster) -> RuleResult {
    let end = cluster.world.now + SERVICE_BOUND;
    while let Err(error) = cluster.call(probe(cluster.router.clone()))? {
        if cluster.world.now >= end {
            return Err(format!("promise: a group does not serve: {error}"));
        }
        cluster.wait(500)?;
    }
    Ok(())
}
