//! The liveness phase, which ends a run. A fault strikes the healed cluster and stays, and the clients of the other hosts
//! must be served within a bound (shard/protocols/partial-failures.md).
//!
//! The history checkers cannot see an outage, because any request may fail. The other final checks heal all faults first.

mod abandoned;
mod clients;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caucus_history::expiry::ExpiryBound;
use caucus_ring::{ClusterMap, Group, GroupId};

use self::clients::{Activity, Outages};
use crate::faults::SimFaultKind;
use crate::nemesis::Cut;
use crate::wire::{HostId, address};
use crate::world::SimWorld;

/// The longest time between two successes of a client, in ms.
const OUTAGE_MAX: u64 = 8_000;
/// The duration of the fault, in ms. It exceeds that bound and the TTL of the clients' leases.
const DURATION: u64 = 12_000;
/// Packet loss and slow links show only over many heartbeats, so their bound and duration are this many times as long.
const LOSS_FACTOR: u64 = 2;
/// The duration of a stall of all disks, in ms. Queues that grow with time overflow within it.
const LONG_STALL: u64 = 300_000;
/// One run in this many has that stall, because it takes long to simulate.
const LONG_STALL_RUNS: u8 = 40;
/// The time that the cluster gets to finish its changes, and the clients to start, in ms.
const START_LIMIT: u64 = 30_000;
/// The latency of each sync of a slow disk, in ms.
const SLOW_SYNC: u64 = 3_000;
/// The extra delay between the nodes of a slow quorum, in each direction and in ms.
const SLOW_LINK: u64 = 100;
/// The round trips by which a slow quorum extends the timeout of a write. A transaction over all groups needs about 20,
/// and more while leaders change.
const WRITE_ROUND_TRIPS: u64 = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastingFault {
    HungDisk,
    SlowDisk,
    StuckApply,
    ClosedPort,
    /// A node loses a fifth of its packets.
    Loss,
    /// Some links of a node are cut, each in one direction or in both.
    CutLinks,
    Isolate,
    Pause,
    PowerLoss,
    /// A node loses power, and the links between the others become slow. Their leaders have no better successor.
    SlowQuorum,
    /// Two nodes with the majority of a data group are partitioned from all other hosts. This fault ends.
    Minority,
    /// All disks hang for minutes. This fault ends.
    AllDisks,
}

const FAULTS: [(LastingFault, &str); 10] = [
    (LastingFault::StuckApply, "lasting-stuck-apply"),
    (LastingFault::Loss, "lasting-loss"),
    (LastingFault::HungDisk, "lasting-hung-disk"),
    (LastingFault::SlowDisk, "lasting-slow-disk"),
    (LastingFault::ClosedPort, "lasting-closed-port"),
    (LastingFault::CutLinks, "lasting-cut-links"),
    (LastingFault::Isolate, "lasting-isolate"),
    (LastingFault::Pause, "lasting-pause"),
    (LastingFault::PowerLoss, "lasting-power-loss"),
    (LastingFault::Minority, "lasting-minority"),
];

/// Runs the phase if every group tolerates the loss of a node. Returns the longest outage in ms.
pub(crate) fn check(world: &mut SimWorld) -> Option<u64> {
    let is_intact = world.hosts.iter().all(|host| host.damage().is_none());
    if !is_intact || !world.wait(START_LIMIT, |world| redundant_map(world).is_some()) {
        return None;
    }
    let map = redundant_map(world)?;
    let mut random = fastrand::Rng::with_seed(world.plan.seed ^ 0x6c69_7665);
    let (fault, name) = draw(world, &mut random);
    let victims = match fault {
        LastingFault::Minority => minority(world, &map)?,
        LastingFault::AllDisks => world.nodes().collect(),
        _ => {
            let group = random.choice(Vec::from_iter(groups(&map)))?;
            vec![world.leaders.newest(group.id.0)?.1]
        }
    };
    let is_spared = |host: &HostId| fault == LastingFault::AllDisks || !victims.contains(host);
    let healthy = Vec::from_iter(world.nodes().filter(is_spared));
    let hosts = [random.choice(healthy)?, world.fronts().start];
    let outages = Arc::new(Outages::new(world.wire.clone(), extra_write_time(fault)));
    for host in hosts {
        clients::start(&world.hosts[host], host, &map, &outages)?;
    }
    if !world.wait(START_LIMIT, |_| outages.have_all_started()) {
        world.fail(format!(
            "the clients of the liveness phase did not start: {outages}"
        ));
        return None;
    }
    let leases = abandoned::grant(world, &map)?;
    *world.faults.entry(name).or_default() += 1;
    world
        .trace
        .record_event(world.now, format!("{name} {victims:?}"));
    outages.reset();
    let cuts = inject(world, fault, &victims, &mut random);
    let context = format!("{name} on hosts {victims:?} with the cuts {cuts:?}");
    let (duration, outage_max) = match fault {
        LastingFault::AllDisks => (LONG_STALL, OUTAGE_MAX),
        LastingFault::Loss | LastingFault::SlowQuorum => {
            (LOSS_FACTOR * DURATION, LOSS_FACTOR * OUTAGE_MAX)
        }
        _ => (DURATION, OUTAGE_MAX),
    };
    world.wait(duration, |_| false);
    let lost = lost_groups(&map, &victims);
    let longest = check_outages(world, &outages, &lost, &context, outage_max);
    if !lost.is_empty() {
        heal(world, &cuts);
        outages.reset();
        if !world.wait(OUTAGE_MAX, |_| outages.have_all_started()) {
            world.fail(format!(
                "{context}: the outage outlasted the fault: {outages}"
            ));
        }
    }
    if let Some(lease) = outages.lost_lease() {
        world.fail(format!(
            "{context}: lease {lease} expired although its client kept renewing it"
        ));
    }
    let outage_ms = outage_max + if lost.is_empty() { 0 } else { duration };
    let bound = expiry_bound(world, fault, outage_ms);
    if let Err(why) = abandoned::check(world, &leases, bound) {
        world.fail(format!("{context}: {why}"));
    }
    longest
}

/// Draws the fault. Only runs with slow links can have a slow quorum, so a basic plan never has one.
fn draw(world: &SimWorld, random: &mut fastrand::Rng) -> (LastingFault, &'static str) {
    let has_slow_links = world.plan.kinds.contains(&SimFaultKind::SlowLinks);
    match random.u8(..LONG_STALL_RUNS) {
        0 => (LastingFault::AllDisks, "lasting-stall-of-all-disks"),
        _ if has_slow_links && random.bool() => (LastingFault::SlowQuorum, "lasting-slow-quorum"),
        _ => FAULTS[random.usize(..FAULTS.len())],
    }
}

fn heal(world: &mut SimWorld, cuts: &[Cut]) {
    for (from, to) in cuts {
        world.wire.heal(*from, *to);
    }
    for host in &mut world.hosts {
        host.is_disk_hung = false;
    }
}

fn extra_write_time(fault: LastingFault) -> Duration {
    let extra = SLOW_LINK * u64::from(fault == LastingFault::SlowQuorum);
    Duration::from_millis(WRITE_ROUND_TRIPS * 2 * extra)
}

fn expiry_bound(world: &SimWorld, fault: LastingFault, outage_ms: u64) -> ExpiryBound {
    let extra = SLOW_LINK * u64::from(fault == LastingFault::SlowQuorum);
    ExpiryBound {
        round_trip_ms: 2 * (world.plan.link_conditions.delay_max + extra) + world.plan.sync_max,
        outage_ms,
        // A stall can extend a lease before the leader changes.
        restarts: 2,
    }
}

/// Checks the requests that need none of the `lost` groups, and returns their longest outage.
fn check_outages(
    world: &mut SimWorld,
    outages: &Outages,
    lost: &BTreeSet<GroupId>,
    context: &str,
    outage_max: u64,
) -> Option<u64> {
    let is_served = |activity: &Activity| match activity {
        Activity::Put(group) | Activity::Get(group) | Activity::KeepAlive(group) => {
            !lost.contains(group)
        }
        Activity::Txn | Activity::Watch => lost.is_empty(),
    };
    let (longest, (client, activity)) = outages.longest(is_served)?;
    if longest > outage_max {
        world.fail(format!(
            "{context}: {activity:?} on host {client} had no success for {longest} ms"
        ));
    }
    Some(longest)
}

fn groups(map: &ClusterMap) -> impl Iterator<Item = &Group> {
    let serving = map.groups().iter().filter(|it| it.state.can_serve());
    serving.chain([map.placement()])
}

/// Returns the cluster map, if no replicas are changing and every group has at least three voters.
fn redundant_map(world: &SimWorld) -> Option<Arc<ClusterMap>> {
    let map = world.hosts[world.fronts().start].alive()?.router.map()?;
    let is_redundant =
        |group: &Group| group.replicas.iter().filter(|it| it.role.votes()).count() >= 3;
    let is_ready = map.pending().replicas.is_empty() && groups(&map).all(is_redundant);
    is_ready.then_some(map)
}

/// Returns the groups that have no majority without these hosts.
fn lost_groups(map: &ClusterMap, hosts: &[HostId]) -> BTreeSet<GroupId> {
    let is_victim =
        |peer_address: &String| hosts.iter().any(|host| address(*host) == *peer_address);
    let nodes = map.nodes().iter().filter(|it| is_victim(&it.peer_address));
    let is_lost = |group: &&Group| {
        let affected = nodes.clone().filter_map(|node| group.replica_on(node.id));
        2 * affected.count() >= group.replicas.len()
    };
    groups(map).filter(is_lost).map(|it| it.id).collect()
}

/// Returns two hosts with the majority of a data group, but not of the placement group.
fn minority(world: &SimWorld, map: &ClusterMap) -> Option<Vec<HostId>> {
    let mut pairs = world
        .nodes()
        .flat_map(|one| (0..one).map(move |other| vec![other, one]));
    pairs.find(|pair| {
        let lost = lost_groups(map, pair);
        !lost.is_empty() && !lost.contains(&GroupId::PLACEMENT)
    })
}

/// Starts a fault, and returns the links that it has cut.
fn inject(
    world: &mut SimWorld,
    fault: LastingFault,
    victims: &[HostId],
    random: &mut fastrand::Rng,
) -> Vec<Cut> {
    let others = (0..world.hosts.len()).filter(|host| !victims.contains(host));
    let links = others.flat_map(|other| {
        victims
            .iter()
            .flat_map(move |it| [(*it, other), (other, *it)])
    });
    let mut cuts = Vec::new();
    let host = &mut world.hosts[victims[0]];
    match fault {
        LastingFault::HungDisk => host.is_disk_hung = true,
        LastingFault::SlowDisk => (host.sync_min, host.sync_max) = (SLOW_SYNC, SLOW_SYNC),
        LastingFault::StuckApply => host.is_apply_stuck = true,
        LastingFault::Loss => world.wire.lock().lossy_host = Some(victims[0]),
        LastingFault::AllDisks => world.hosts.iter_mut().for_each(|it| it.is_disk_hung = true),
        LastingFault::ClosedPort => world.wire.set_port(victims[0], false),
        LastingFault::CutLinks => cuts.extend(links.filter(|_| random.u8(..3) == 0)),
        LastingFault::Isolate | LastingFault::Minority => cuts.extend(links),
        LastingFault::Pause => host.is_paused = true,
        LastingFault::PowerLoss => host.crash(true, 0),
        LastingFault::SlowQuorum => {
            host.crash(true, 0);
            let pairs = world
                .nodes()
                .flat_map(|one| (0..one).flat_map(move |it| [(one, it), (it, one)]));
            world.wire.delay_all(&Vec::from_iter(pairs), SLOW_LINK);
        }
    }
    world.wire.cut_all(&cuts);
    cuts
}
