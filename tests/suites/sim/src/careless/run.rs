//! Runs the episodes of one seed.

use std::collections::BTreeSet;
use std::sync::Arc;

use caucus_api::WriteAction;
use caucus_api::placement::Plan;
use caucus_api::shard::Write;
use caucus_engine::SpaceState;
use caucus_ring::ClusterMap;
use caucus_router::Router;
use tokio::time::{Duration, Instant, sleep};

use super::advice::{self, ClusterStatus};
use super::cluster::{OperatedCluster, RuleResult, describe_map};
use super::commands::{COMMANDS, CommandDraw, CommandRow, DIRECTORIES, debug_text};
use super::machines::{ClusterShape, SimMachine, pick};
use super::monitor::{DETECTION_BOUND, MembershipMonitor};
use super::recovery;
use crate::host::Host;
use crate::run::{RunOptions, look};
use crate::scene::{deadline, put};
use crate::trace::Trace;
use crate::world::SimWorld;

const SALT: u64 = 0x6361_7265;
/// The time within which a new cluster must serve, in ms.
const START_BOUND: u64 = 60_000;
/// No episode starts after this time, in ms.
const LAST_EPISODE: u64 = 70_000;
/// Only the advice of the status adds nodes beyond this number.
const NODES_MAX: usize = 9;
/// The commands that choose nodes for replicas.
const PLACING: [&str; 5] = [
    "add_groups",
    "add_groups",
    "drain_node",
    "move_replica",
    "set_replication",
];

pub(super) fn name_of(row: &CommandRow) -> &'static str {
    row.0.split(' ').next().unwrap_or_default()
}

/// A long run must get every command accepted, follow these remedies, and run changes concurrently.
pub(crate) fn rare_paths() -> Vec<&'static str> {
    let others = [
        "advised-command",
        "advised-join",
        "concurrent-replica-changes",
        "concurrent-moves",
    ];
    COMMANDS.iter().map(name_of).chain(others).collect()
}

/// Runs the scenario. Returns its world and the number of responses.
pub(crate) fn simulate(options: &RunOptions, trace: Trace) -> (SimWorld, u64) {
    let (seed, has_recovery) = (options.seed, options.has_recovery);
    let mut random = fastrand::Rng::with_seed(seed ^ SALT);
    let shape = match has_recovery {
        true => ClusterShape::draw_for_recovery(&mut random),
        false => ClusterShape::draw(&mut random),
    };
    println!("{:>8} {shape:?}", 0);
    let mut world = SimWorld::new(shape.plan(seed), trace);
    let front = world.fronts().start;
    for host in (0..shape.nodes).chain([front]) {
        shape.install(&mut world, host);
    }
    world.wait(START_BOUND, |world| serving(&world.hosts[front]).is_some());
    let Some((router, map)) = serving(&world.hosts[front]) else {
        look(&mut world);
        world.fail("the cluster did not start serving");
        return (world, 0);
    };
    world.hosts[front].spawn(write_steadily(router.clone()));
    let mut cluster = OperatedCluster {
        machines: (0..shape.nodes).map(|_| SimMachine::default()).collect(),
        world,
        shape,
        random,
        endpoint: front,
        router,
        map,
        is_divided: false,
        monitor: MembershipMonitor::default(),
        removals: BTreeSet::new(),
        responses: 0,
    };
    cluster.note(describe_map(&cluster.map));
    let result = match has_recovery {
        true => recovery::run(&mut cluster, options.is_basic),
        false => episodes(&mut cluster),
    };
    if let Err(violation) = result {
        cluster.note(format!("violation: {violation}"));
        cluster.world.fail(violation);
        print_final_state(&mut cluster);
    }
    (cluster.world, cluster.responses)
}

fn serving(host: &Host) -> Option<(Router, Arc<ClusterMap>)> {
    let router = host.alive()?.router;
    let map = router.map()?;
    let is_ready = map.has_owners() && map.groups().iter().all(|it| it.state.can_serve());
    is_ready.then_some((router, map))
}

pub(super) fn numbered_put(number: u32) -> Write {
    Write {
        key: format!("/d/{}/{}", number % DIRECTORIES, number % 9).into(),
        action: Some(WriteAction::Put(put(number))),
        ..Write::default()
    }
}

async fn write_steadily(router: Router) {
    for number in 0..u32::MAX {
        // Faults may fail any write.
        _ = router.write(numbered_put(number), None, deadline()).await;
        sleep(Duration::from_millis(500)).await;
    }
}

/// Writes to every directory, and sends a request to every group.
pub(super) async fn probe(router: Router) -> Result<(), String> {
    let deadline = Instant::now() + Duration::from_secs(10);
    for number in 0..DIRECTORIES {
        router
            .write(numbered_put(number), None, deadline)
            .await
            .map_err(debug_text)?;
    }
    router.leases(deadline).await.map(drop).map_err(debug_text)
}

fn episodes(cluster: &mut OperatedCluster) -> RuleResult {
    cluster.observe()?;
    // Some seeds start before the placement leader has all reports.
    let warm_up = pick(&mut cluster.random, &[0, 4000, 4000, 4000]);
    cluster.wait(warm_up)?;
    let mut saved_plan = Plan::default();
    while cluster.world.now < LAST_EPISODE {
        if let Some(name) = open_episode(cluster)? {
            command(cluster, Some(name), &mut saved_plan)?;
        }
        for _ in 0..cluster.random.u8(3..=16) {
            let pause_max: u64 = pick(&mut cluster.random, &[0, 200, 1000, 3000]);
            let pause = cluster.random.u64(0..=pause_max);
            cluster.wait(pause)?;
            match cluster.random.u8(..7) {
                0 => change_machine(cluster)?,
                _ => command(cluster, None, &mut saved_plan)?,
            }
        }
        advice::follow(cluster)?;
        let probed = cluster.call(probe(cluster.router.clone()))?;
        probed.map_err(|error| {
            format!("health: the status is healthy, but a request fails: {error}")
        })?;
        cluster.count("episode");
    }
    Ok(())
}

/// Injects the first faults. Returns the command that follows, either before the cluster can know of them or just after.
fn open_episode(cluster: &mut OperatedCluster) -> RuleResult<Option<&'static str>> {
    match cluster.random.u8(..9) {
        0 => return Ok(None),
        1 => return Ok(Some("drain_node")),
        2 | 3 => {
            inject(cluster, None);
            return Ok(Some("lower_replication"));
        }
        4 | 5 => (0..cluster.random.u8(1..=2)).for_each(|_| inject(cluster, None)),
        6 => inject(cluster, Some(SpaceState::Low)),
        _ => inject(cluster, Some(SpaceState::Full)),
    }
    cluster.wait(DETECTION_BOUND + 200)?;
    Ok(Some(pick(&mut cluster.random, &PLACING)))
}

/// Fills the disk of a running node, or kills the node if `space` is `None`.
fn inject(cluster: &mut OperatedCluster, space: Option<SpaceState>) {
    let mut running = cluster.members(|_| true);
    running.retain(|it| cluster.world.hosts[it.0].alive().is_some());
    match (cluster.random.choice(running), space) {
        (Some((host, _)), Some(space)) => cluster.set_space(host, space),
        (Some((host, _)), None) => cluster.kill(host),
        (None, _) => {}
    }
}

fn change_machine(cluster: &mut OperatedCluster) -> RuleResult {
    let faulty = cluster.members(|it| it.has_fault() && !it.is_lost);
    match (cluster.random.u8(..8), cluster.random.choice(faulty)) {
        (0..3, Some((host, _))) if cluster.world.hosts[host].is_up() => {
            cluster.set_space(host, SpaceState::Ok)
        }
        (0..3, Some((host, _))) => cluster.start(host),
        (0..5, _) if cluster.machines.len() < NODES_MAX => {
            cluster.join()?;
        }
        (5, _) => inject(cluster, Some(SpaceState::Full)),
        _ => inject(cluster, None),
    }
    Ok(())
}

/// Sends the named command, or any command.
pub(super) fn command(
    cluster: &mut OperatedCluster,
    name: Option<&str>,
    saved_plan: &mut Plan,
) -> RuleResult {
    let rows = COMMANDS
        .iter()
        .copied()
        .filter(|row| name.is_none_or(|it| it == name_of(row)));
    let rows = Vec::from_iter(rows.flat_map(|row| std::iter::repeat_n(row, row.1)));
    let row = pick(&mut cluster.random, &rows);
    let command = (row.2)(&mut CommandDraw {
        random: cluster.random.fork(),
        map: cluster.map.clone(),
        down: cluster.down_nodes(),
        saved_plan: saved_plan.clone(),
    });
    let Some(result) = cluster.send(&command)?.filter(|it| it.refusal.is_empty()) else {
        return Ok(());
    };
    cluster.count(name_of(&row));
    if name_of(&row) == "forecast" {
        *saved_plan = Plan {
            epoch: result.epoch,
            moves: result.planned,
            replicas: result.planned_replicas,
            new_groups: result.new_groups,
            removed_groups: result.removed_groups,
            ..Plan::default()
        };
    }
    Ok(())
}

fn print_final_state(cluster: &mut OperatedCluster) {
    let map = cluster.map.clone();
    for (host, machine) in cluster.machines.iter().enumerate() {
        let zone = machine.node.and_then(|it| map.node(it)).map(|it| &it.zone);
        let alive = cluster.world.hosts[host].alive();
        let epoch = alive
            .as_ref()
            .and_then(|it| it.router.map())
            .map(|it| it.epoch().0);
        cluster.note(format!(
            "host {host}: {machine:?}, zone {zone:?}, map {epoch:?}"
        ));
        for it in alive.iter().flat_map(|it| it.replicas.groups()) {
            let state = (it.leadership(), it.progress(), it.members());
            cluster.note(format!(
                "  group {}, replica {}: {state:?}",
                it.id(),
                it.replica()
            ));
        }
    }
    cluster.note(describe_map(&map));
    cluster.note(format!("{:?}", map.pending()));
    cluster.note(format!("{:?}", map.splits()));
    let receiver = cluster.spawn(ClusterStatus::fetch(cluster.router.clone()));
    cluster.world.wait(4000, |_| false);
    if let Ok(status) = receiver.try_recv() {
        status.print(cluster);
    }
}
