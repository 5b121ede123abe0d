//! The fault `recover-group`: a group loses a majority of its nodes, an operator recovers it, and the lost nodes return.
//!
//! ```text
//!   the survivors lag (half of the runs) ─▶ the nodes crash or are cut off ─▶ recover ─▶ the nodes return, and must stop
//! ```
//!
//! If every survivor had all committed entries, the run must pass all ordinary checkers. Otherwise only the checks of
//! `ledger` and the convergence checks apply.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use caucus_history::history::Type;
use caucus_ring::{ClusterMap, GroupId, NodeId};
use caucus_router::{RecoveryError, RecoveryReport, Router};
use serde_json::json;

use crate::faults::SimFaultKind;
use crate::host::SimDiskDamage;
use crate::ledger;
use crate::nemesis::Cut;
use crate::wire::{HostId, address};
use crate::world::SimWorld;

/// The timeout of each phase, in ms.
const LIMIT: u64 = 120_000;
/// The time within which a node that has returned must stop, in ms.
const STOP_LIMIT: u64 = 15_000;
/// The number of times that the operator runs the command.
const ATTEMPTS_MAX: usize = 10;

type RecoveryOutcome = Arc<Mutex<Option<Result<RecoveryReport, RecoveryError>>>>;

/// Runs the fault to its end. No other fault is active meanwhile.
pub(crate) fn inject(world: &mut SimWorld) {
    let mut random = fastrand::Rng::with_seed(world.plan.seed ^ 0x7265_636f);
    let is_serving = |world: &SimWorld| world.hosts.iter().all(|host| map_of_host(host).is_some());
    if !world.wait(LIMIT, is_serving) {
        return world.fail("the cluster did not serve before the loss of a quorum");
    }
    world.wait(3_000, |_| false);
    let lost = choose(world, &mut random);
    record(world, "begin", &lost);
    let outside = |among: std::ops::Range<HostId>| {
        let others: Vec<HostId> = among.filter(|host| !lost.contains(host)).collect();
        let pairs = lost
            .iter()
            .flat_map(|a| others.iter().flat_map(move |b| [(*a, *b), (*b, *a)]));
        pairs.collect::<Vec<Cut>>()
    };
    let cuts = outside(0..world.hosts.len());
    if random.bool() {
        // The clients still reach both sides. A restart makes the oracle raise its ceiling without the survivors.
        world.wire.cut_all(&outside(world.nodes()));
        for host in &lost {
            world.hosts[*host].restart(false, u64::MAX);
        }
        world.wait(random.u64(2_000..8_000), |_| false);
    }
    world.wire.cut_all(&cuts);
    let keeps_running = random.u8(0..3) == 0;
    let is_lossless = !keeps_running && survivors_have_everything(world, &lost);
    if !keeps_running {
        lost.iter()
            .for_each(|host| world.hosts[*host].crash(true, 0));
    }
    world.wait(random.u64(1_000..5_000), |_| false);
    let is_recovered = recover(world, &lost, &mut random);
    world.may_have_lost = is_recovered && !is_lossless;
    world.wait(random.u64(0..5_000), |_| false);
    // The lost nodes first have time to form a quorum of their own.
    lost.iter()
        .filter(|_| !keeps_running)
        .for_each(|host| world.hosts[*host].boot());
    world.wait(random.u64(0..5_000), |_| false);
    cuts.iter()
        .for_each(|(from, to)| world.wire.heal(*from, *to));
    let have_stopped = |world: &SimWorld| lost.iter().all(|host| world.hosts[*host].is_refused());
    if is_recovered && !world.wait(STOP_LIMIT, have_stopped) {
        world.fail(format!(
            "recovery: the lost hosts {lost:?} have returned and still run"
        ));
    }
    record(world, "end", &lost);
}

fn record(world: &SimWorld, step: &str, hosts: &[HostId]) {
    let (name, what) = (
        SimFaultKind::RecoverGroup.name(),
        json!({"step": step, "hosts": hosts}),
    );
    world
        .trace
        .record_event(world.now, format!("{name} {what}"));
    world
        .scene
        .recorder
        .record_event(Type::Info, "nemesis", name, what);
}

fn map_of_host(host: &crate::host::Host) -> Option<Arc<ClusterMap>> {
    host.alive()?.router.map()
}

fn newest_map(world: &SimWorld) -> Arc<ClusterMap> {
    let living = world.hosts.iter().filter(|host| host.damage().is_none());
    let maps = living.filter_map(map_of_host);
    maps.max_by_key(|map| map.epoch()).expect("a host serves")
}

fn host_of(world: &SimWorld, map: &ClusterMap, node: NodeId) -> Option<HostId> {
    let peer_address = &map.node(node)?.peer_address;
    (0..world.hosts.len()).find(|host| address(*host) == *peer_address)
}

/// Returns the hosts of a majority of one group, which is the placement group in half of the runs.
fn choose(world: &SimWorld, random: &mut fastrand::Rng) -> Vec<HostId> {
    let map = newest_map(world);
    let data_group = random.choice(map.groups()).filter(|_| random.bool());
    let replicas = data_group.unwrap_or(map.placement()).replicas.iter();
    let voters = replicas.filter(|replica| replica.role.votes());
    let mut hosts: Vec<HostId> = voters
        .filter_map(|it| host_of(world, &map, it.node))
        .collect();
    random.shuffle(&mut hosts);
    hosts.truncate(hosts.len() / 2 + 1);
    hosts
}

/// Whether each entry of a data group that a lost host may have committed is in the log of a surviving host.
fn survivors_have_everything(world: &SimWorld, lost: &[HostId]) -> bool {
    let replicas = |host: HostId| Some(world.hosts[host].alive()?.replicas.groups());
    let survivors = world.nodes().filter(|host| !lost.contains(host));
    let survivors: Vec<_> = survivors.filter_map(replicas).flatten().collect();
    let is_kept = |replica: &caucus_raft::Group| {
        let needed = (replica.log_end().last.term, replica.progress().committed);
        let others = survivors.iter().filter(|other| other.id() == replica.id());
        let mut ends = others.map(|other| other.log_end().last);
        replica.id() == GroupId::PLACEMENT.0
            || ends.any(|end| end.term == needed.0 && end.index >= needed.1)
    };
    lost.iter()
        .all(|host| replicas(*host).is_some_and(|all| all.iter().all(is_kept)))
}

/// Runs the command on a front until it succeeds or is refused. A survivor may crash during the first attempt. Returns
/// whether any node has fenced the lost nodes.
fn recover(world: &mut SimWorld, lost: &[HostId], random: &mut fastrand::Rng) -> bool {
    let front = world.fronts().start;
    let router = world.hosts[front].alive().expect("the front serves").router;
    let (map, outcome) = (newest_map(world), RecoveryOutcome::default());
    let is_lost = |node: &NodeId| host_of(world, &map, *node).is_some_and(|it| lost.contains(&it));
    let nodes = map.nodes().iter().map(|node| node.id).filter(is_lost);
    let nodes: BTreeSet<u32> = nodes.map(|node| node.0).collect();
    for host in lost {
        world.hosts[*host].declare_lost(true);
    }
    world.hosts[front].spawn(operate(router, nodes, outcome.clone()));
    let take = || outcome.lock().expect("the mutex is not poisoned").clone();
    let survivors: Vec<HostId> = world.nodes().filter(|host| !lost.contains(host)).collect();
    if let Some(host) = random.choice(&survivors).filter(|_| random.u8(0..4) == 0) {
        // The crash hits the steps that follow the fence.
        let is_fenced =
            |world: &SimWorld| world.hosts[*host].alive().is_some_and(|it| it.has_fenced());
        world.wait(LIMIT, |world| is_fenced(world) || take().is_some());
        world.wait(random.u64(0..150), |_| false);
        world.hosts[*host].restart(true, 0);
    }
    world.wait(ATTEMPTS_MAX as u64 * LIMIT, |_| take().is_some());
    let outcome = take();
    world
        .trace
        .record_event(world.now, format!("recovery: {outcome:?}"));
    let has_fenced = world.hosts[front].alive().is_some_and(|it| it.has_fenced());
    match outcome {
        Some(Ok(report)) => {
            *world
                .faults
                .entry(SimFaultKind::RecoverGroup.name())
                .or_default() += 1;
            let map = newest_map(world);
            world.scene.ledger.lock().declare(report, map);
            return true;
        }
        Some(Err(RecoveryError::Refused(_))) if !has_fenced => {
            *world.faults.entry("recovery-refused").or_default() += 1;
        }
        failed => world.fail(format!("recovery: the command ended with {failed:?}")),
    }
    lost.iter()
        .for_each(|host| world.hosts[*host].declare_lost(false));
    false
}

/// Follows the runbook: repeats the command, and recovers the placement group first if a node waits for that.
async fn operate(router: Router, lost: BTreeSet<u32>, outcome: RecoveryOutcome) {
    let (all, placement) = (BTreeSet::new(), BTreeSet::from([GroupId::PLACEMENT.0]));
    let mut done: Option<Result<RecoveryReport, RecoveryError>> = None;
    let mut partial: Option<RecoveryReport> = None;
    for _ in 0..ATTEMPTS_MAX {
        let plan = router.plan_recovery(&all).await;
        let result = match plan.clone() {
            // A recovery of the placement group may already have removed the lost nodes that had no data replicas.
            Ok(plan) if plan.lost_nodes.is_subset(&lost) => {
                router.recover_groups(&all, &plan.lost_nodes).await
            }
            Ok(plan) => Err(RecoveryError::OtherNodes(plan.lost_nodes)),
            Err(error) => Err(error),
        };
        match &result {
            // The plan of an interrupted run is the only statement about the groups that the run has resumed.
            Err(RecoveryError::Interrupted(_)) => partial = merged(partial, plan.ok()),
            Err(RecoveryError::Unsettled(_)) => {
                partial = merged(partial, router.recover_groups(&placement, &lost).await.ok());
            }
            Err(RecoveryError::OtherNodes(_)) => {}
            Err(RecoveryError::Refused(why))
                if why.contains("needs no recovery") && partial.is_some() =>
            {
                done = partial.map(Ok);
                break;
            }
            Ok(_) | Err(_) => {
                done =
                    Some(result.map(|report| merged(partial, Some(report)).expect("one report")));
                break;
            }
        }
        done = Some(result);
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    *outcome.lock().expect("the mutex is not poisoned") = done;
}

/// Combines two reports. For a group in both, the later one counts.
fn merged(
    earlier: Option<RecoveryReport>,
    later: Option<RecoveryReport>,
) -> Option<RecoveryReport> {
    let (Some(earlier), Some(mut later)) = (earlier.clone(), later.clone()) else {
        return earlier.or(later);
    };
    later.groups.extend(earlier.groups);
    let bounds = [earlier.consistent_revision, later.consistent_revision];
    later.consistent_revision = bounds.into_iter().flatten().min();
    Some(later)
}

/// Checks the ledger and the replication, once the cluster has converged.
pub(crate) fn judge(world: &mut SimWorld) {
    let (front, scene) = (world.fronts().start, world.scene.clone());
    let router = world.hosts[front].alive().expect("the front serves").router;
    world.hosts[front].spawn(ledger::read_back(scene.clone(), router));
    world.wait(LIMIT, |_| scene.ledger.lock().stored.is_some());
    let Some(stored) = scene.ledger.lock().stored.take() else {
        return world.fail("recovery: the ledger cannot be read");
    };
    let (wrong, lost) = scene.ledger.lock().check(&stored);
    wrong.into_iter().take(20).for_each(|why| world.fail(why));
    world
        .faults
        .extend((lost > 0).then_some(("declared-lost-writes", lost)));
    if !world.wait(LIMIT, |world| under_replicated(world).is_none()) {
        let group = under_replicated(world);
        world.fail(format!(
            "recovery: {group:?} was not brought back to full replication"
        ));
    }
    if !world.wait(LIMIT, |world| listed_lost_node(world).is_none()) {
        let node = listed_lost_node(world);
        world.fail(format!("recovery: the lost node {node:?} was not removed"));
    }
}

/// Returns a lost node that is still in the map. `caucus group recover --wait` waits until there is none.
fn listed_lost_node(world: &SimWorld) -> Option<NodeId> {
    let map = newest_map(world);
    let is_lost = |host: HostId| world.hosts[host].damage() == Some(SimDiskDamage::Lost);
    let mut nodes = map.nodes().iter().map(|node| node.id);
    nodes.find(|node| host_of(world, &map, *node).is_some_and(is_lost))
}

/// Returns a data group with fewer living voters than the remaining nodes allow.
fn under_replicated(world: &SimWorld) -> Option<GroupId> {
    let map = newest_map(world);
    let lives =
        |node| host_of(world, &map, node).is_some_and(|it| world.hosts[it].damage().is_none());
    let shards = map
        .nodes()
        .iter()
        .filter(|node| node.roles.shard && lives(node.id));
    let eligible = shards.filter(|node| !map.pending().draining.contains(&node.id));
    let wanted = eligible.count().min(3);
    let mut groups = map.groups().iter();
    let short = groups.find(|group| {
        let voters = group
            .replicas
            .iter()
            .filter(|it| it.role.votes() && lives(it.node));
        voters.count() < wanted
    });
    short.map(|group| group.id)
}
