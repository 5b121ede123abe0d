//! The nemesis, which schedules, injects and heals faults.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use caucus_engine::{Error, Space, SpaceState};
use caucus_history::history::Type;
use caucus_raft::{Host, TransferError};
use caucus_ring::{GroupId, Revision};
use serde_json::json;

use crate::backups;
use crate::contention::contend;
use crate::faults::SimFaultKind;
use crate::holds::hold;
use crate::moves::{move_replica, move_vnodes};
use crate::rules::set_rule;
use crate::scene::deadline;
use crate::splits::split;
use crate::targeted::{FaultTarget, around};
use crate::wire::{HostId, LinkConditions};
use crate::world::SimWorld;

/// The maximum wall clock jump, in ms. It exceeds the one-hour retention of idempotency keys, which must not be
/// affected.
const WALL_JUMP_MAX: i64 = 2 * 3_600_000;

/// The timeout of a leadership transfer. By then the target has won the election, or another replica leads.
const VOTES_WITHIN: Duration = Duration::from_secs(2);

/// The maximum number of concurrent faults.
const CONCURRENT_FAULTS_MAX: usize = 2;

/// The maximum sync latency of a slow disk, in ms.
pub(crate) const SLOW_MAX: u64 = 1500;
/// The maximum delay before the power loss that discards granted votes, in ms.
pub(crate) const VOTED_MAX: u64 = 2500;

/// A one-way network partition, from the first host to the second.
pub(crate) type Cut = (HostId, HostId);

/// A fault that is in progress.
pub(crate) struct Active {
    pub(crate) kind: SimFaultKind,
    pub(crate) until: u64,
    /// The hosts that the fault has stopped, paused or slowed.
    pub(crate) hosts: Vec<HostId>,
    cuts: Vec<Cut>,
    pub(crate) aim: Option<FaultTarget>,
    next: Option<(u64, FaultStage)>,
}

/// The second stage of a fault, which starts after a delay.
pub(crate) enum FaultStage {
    /// The fault's partitions take effect.
    Cut,
    /// The leader of this group on this host transfers its leadership.
    TransferLeadership(HostId, u32),
}

/// A fault that has just started.
#[derive(Default)]
pub(crate) struct StartedFault {
    /// The hosts that the fault has stopped, paused or slowed.
    pub(crate) hosts: Vec<HostId>,
    pub(crate) cuts: Vec<Cut>,
    /// The duration in ms, if the fault kind determines it.
    pub(crate) lasts: Option<u64>,
    /// The partitions that outlast the fault for a while.
    pub(crate) apart: Vec<Cut>,
    pub(crate) aim: Option<FaultTarget>,
    /// The second stage and its delay in ms.
    pub(crate) next: Option<(u64, FaultStage)>,
}

pub(crate) struct Nemesis {
    pub(crate) random: fastrand::Rng,
    pub(crate) active: Vec<Active>,
    next: u64,
}

impl Nemesis {
    pub(crate) fn new(seed: u64) -> Nemesis {
        Nemesis {
            random: fastrand::Rng::with_seed(seed ^ 0x6e65_6d65),
            active: Vec::new(),
            next: 0,
        }
    }

    /// Starts, advances and ends faults. Must be called once per step.
    pub(crate) fn act(&mut self, world: &mut SimWorld) {
        self.acquire_targets(world);
        self.start_due_stages(world);
        while let Some(at) = self
            .active
            .iter()
            .position(|fault| fault.until <= world.now)
        {
            let fault = self.active.remove(at);
            end(world, &fault, &mut self.random);
        }
        if world.now < self.next || self.active.len() >= CONCURRENT_FAULTS_MAX {
            return;
        }
        self.next = world.now + self.random.u64(200..=world.plan.gap_max);
        let Some(kind) = self.random.choice(&world.plan.kinds).copied() else {
            return;
        };
        let lasts = self.random.u64(100..=world.plan.fault_max);
        let Some(begun) = self.begin(kind, world) else {
            return;
        };
        *world.faults.entry(kind.name()).or_default() += 1;
        record_event(world, kind, "begin", &begun.hosts);
        if !begun.apart.is_empty() {
            self.active.push(Active {
                kind: SimFaultKind::CutPair,
                until: world.now + lasts + VOTED_MAX,
                hosts: Vec::new(),
                cuts: begun.apart,
                aim: None,
                next: None,
            });
        }
        let fault = Active {
            kind,
            until: world.now + begun.lasts.unwrap_or(lasts),
            hosts: begun.hosts,
            cuts: begun.cuts,
            aim: begun.aim,
            next: begun.next.map(|(after, next)| (world.now + after, next)),
        };
        match fault.is_instantaneous() {
            true => end(world, &fault, &mut self.random),
            false => self.active.push(fault),
        }
    }

    /// Starts the second stage of each fault for which it is due.
    fn start_due_stages(&mut self, world: &SimWorld) {
        for fault in &mut self.active {
            let is_due = |next: &mut (u64, FaultStage)| next.0 <= world.now;
            match fault.next.take_if(is_due) {
                Some((_, FaultStage::Cut)) => world.wire.cut_all(&fault.cuts),
                Some((_, FaultStage::TransferLeadership(host, group))) => {
                    let to = self.random.usize(0..3);
                    start_transfer(world, host, (to, false), Some(group));
                }
                None => {}
            }
        }
    }

    /// Ends all faults.
    pub(crate) fn heal(&mut self, world: &mut SimWorld) {
        for fault in std::mem::take(&mut self.active) {
            end(world, &fault, &mut self.random);
        }
    }

    /// Picks a running host that has no active fault.
    pub(crate) fn host(
        &mut self,
        world: &SimWorld,
        among: std::ops::Range<HostId>,
    ) -> Option<HostId> {
        let busy: BTreeSet<HostId> = self.active.iter().flat_map(|f| f.hosts.clone()).collect();
        let free: Vec<HostId> = among
            .filter(|host| !busy.contains(host) && world.hosts[*host].is_up())
            .collect();
        self.random.choice(&free).copied()
    }

    /// Starts a fault. Returns `None` if it is not possible in the current state.
    fn begin(&mut self, kind: SimFaultKind, world: &mut SimWorld) -> Option<StartedFault> {
        let will_rot = self
            .active
            .iter()
            .any(|fault| fault.kind == SimFaultKind::Rot);
        match kind {
            SimFaultKind::LostVotes => self.split_votes(world),
            SimFaultKind::YoungLeader => self.kill_leader_with_slow_disks(world),
            SimFaultKind::Deposed => self.depose(world),
            SimFaultKind::NoMajority => self.sever(world),
            SimFaultKind::DelayedStepDown => self.delay_leader_and_transfer(world),
            SimFaultKind::SlowLinks => self.delay_links_from_oracle(world),
            SimFaultKind::StaleOracle => self.make_oracle_stale(world),
            SimFaultKind::DuplicateSteps => Some(self.duplicate_steps(world)),
            SimFaultKind::OracleMinority => self.isolate_oracle(world),
            SimFaultKind::SwapAddresses => self.swap_addresses(world),
            // These faults have their own schedules.
            SimFaultKind::RecoverGroup | SimFaultKind::Crowd => None,
            SimFaultKind::Wipe | SimFaultKind::Rot if will_rot || !may_damage(world) => None,
            SimFaultKind::Rot => self.force_lag(world),
            SimFaultKind::FailedWrite => {
                let host = self.host(world, world.nodes())?;
                world.hosts[host].fail_next_write().then(|| StartedFault {
                    hosts: vec![host],
                    ..StartedFault::default()
                })
            }
            _ => self.strike(kind, world),
        }
    }

    /// Starts a fault that can hit any host.
    fn strike(&mut self, kind: SimFaultKind, world: &mut SimWorld) -> Option<StartedFault> {
        use SimFaultKind::*;
        let (nodes, fronts) = (world.nodes(), world.fronts());
        let (all, mut cuts) = (0..world.hosts.len(), Vec::new());
        let host = match kind {
            kind if kind == RouterKill || kind.is_request() => self.host(world, fronts)?,
            _ => self.host(world, nodes.clone())?,
        };
        let mut hosts = vec![host];
        let random = &mut self.random;
        match kind {
            Kill | RouterKill => world.hosts[host].crash(false, u64::MAX),
            PowerLoss | OfflineRecover => lose_power(world, host, random),
            Blackout => {
                hosts = nodes.filter(|host| world.hosts[*host].is_up()).collect();
                for host in &hosts {
                    lose_power(world, *host, random);
                }
            }
            Pause => world.hosts[host].is_paused = true,
            CutOneWay | CutPair => {
                let other = random.usize(all);
                cuts.push((host, other));
                if kind == CutPair {
                    cuts.push((other, host));
                }
                cuts.retain(|(from, to)| from != to);
            }
            Isolate => {
                let others = if random.bool() { all } else { nodes };
                cuts.extend(around(host, others));
            }
            Storm => {
                hosts.clear();
                storm(world, random);
            }
            Reset => world.wire.reset(host, random.usize(all)),
            SlowDisk => world.hosts[host].sync_max = random.u64(50..SLOW_MAX),
            HungDisk => world.hosts[host].is_disk_hung = true,
            StuckApply => world.hosts[host].is_apply_stuck = true,
            ClosedPort => world.wire.set_port(host, false),
            FullDisk => fill_disk(world, host, random),
            FailedSync => fail_sync(world, host),
            WallJump => world.hosts[host].wall_ahead = random.i64(-WALL_JUMP_MAX..WALL_JUMP_MAX),
            TransferLeadership => {
                start_transfer(world, host, (random.usize(0..3), random.bool()), None)
            }
            Compact => compact(world, host, random.u64(0..300)),
            MoveReplica => move_replica(world, host, random.fork()),
            MoveVnodes => move_vnodes(world, host, random.fork()),
            Split => split(world, host, random.fork()),
            Contention => contend(world, host, random.fork()),
            SetRule => set_rule(world, host, random.fork()),
            BackUp => back_up(world, host, random.fork()),
            Hold => hold(world, host, random.fork()),
            Wipe => world.hosts[host].wipe(),
            Cancellation => unreachable!("no plan has this fault"),
            Rot | LostVotes | YoungLeader | Deposed | NoMajority | OracleMinority
            | DelayedStepDown | SlowLinks | StaleOracle | DuplicateSteps | RecoverGroup
            | FailedWrite | SwapAddresses | Crowd => {
                unreachable!("targeted faults are started by `begin`")
            }
        }
        world.wire.cut_all(&cuts);
        Some(StartedFault {
            hosts,
            cuts,
            ..StartedFault::default()
        })
    }
}

impl Active {
    fn is_instantaneous(&self) -> bool {
        matches!(
            self.kind,
            SimFaultKind::Reset | SimFaultKind::TransferLeadership
        ) || self.kind.is_request()
    }
}

fn record_event(world: &SimWorld, kind: SimFaultKind, step: &str, hosts: &[HostId]) {
    let what = json!({"step": step, "hosts": hosts});
    world
        .trace
        .record_event(world.now, format!("{} {what}", kind.name()));
    world
        .scene
        .recorder
        .record_event(Type::Info, "nemesis", kind.name(), what);
}

fn end(world: &mut SimWorld, fault: &Active, random: &mut fastrand::Rng) {
    use SimFaultKind::*;
    let heal = |(from, to): &Cut| world.wire.heal(*from, *to);
    fault.cuts.iter().for_each(heal);
    if fault.kind == Rot {
        // The second host is the lagging one.
        rot(world, fault.hosts[0], random);
    }
    for host in fault.hosts.iter().copied() {
        let is_up = world.hosts[host].is_up();
        match fault.kind {
            Kill | RouterKill | PowerLoss | OfflineRecover | Blackout | Wipe | Rot => {
                // Another fault may have restarted the host already.
                if !is_up {
                    world.hosts[host].boot();
                }
            }
            Pause | Deposed => world.hosts[host].is_paused = false,
            SlowDisk => world.hosts[host].sync_max = world.plan.sync_max,
            HungDisk => world.hosts[host].is_disk_hung = false,
            StuckApply => world.hosts[host].is_apply_stuck = false,
            ClosedPort => world.wire.set_port(host, true),
            SwapAddresses => world.wire.update_name(host),
            NoMajority => {
                world.hosts[host].sync_max = world.plan.sync_max;
                // Without a restart, the delayed messages would arrive now and complete the half-finished transactions.
                if is_up && random.bool() {
                    world.hosts[host].restart(false, u64::MAX);
                }
            }
            FullDisk => world.hosts[host].engine.set_space(SpaceState::Ok),
            FailedSync => restart_after_failed_sync(world, host, random),
            FailedWrite => world.hosts[host].heal_writes(),
            WallJump => world.hosts[host].wall_ahead = 0,
            YoungLeader => {
                world.hosts[host].sync_max = world.plan.sync_max;
                if is_up && fault.aim.as_ref().is_some_and(|aim| aim.is_at(host)) {
                    world.hosts[host].restart(true, 0);
                }
            }
            LostVotes => {
                world.hosts[host].sync_max = world.plan.sync_max;
                power_cycle(world, host);
            }
            CutOneWay | CutPair | Isolate | DelayedStepDown | SlowLinks | StaleOracle
            | DuplicateSteps | Contention | OracleMinority | Storm | Reset | TransferLeadership
            | Compact | MoveReplica | MoveVnodes | Split | SetRule | RecoverGroup | BackUp
            | Hold | Crowd | Cancellation => {}
        }
    }
    restore_network(world, fault.kind);
    record_event(world, fault.kind, "end", &fault.hosts);
}

fn restore_network(world: &SimWorld, kind: SimFaultKind) {
    if kind == SimFaultKind::Storm {
        world.wire.set_link_conditions(world.plan.link_conditions);
    }
    if kind == SimFaultKind::DuplicateSteps {
        world.wire.duplicate_steps(None);
    }
}

/// After a failed sync, any part of the unsynced data may be on disk.
fn restart_after_failed_sync(world: &mut SimWorld, host: HostId, random: &mut fastrand::Rng) {
    let keep = random.u64(0..=world.hosts[host].engine.unsynced_batches());
    if world.hosts[host].is_up() {
        world.hosts[host].restart(false, keep);
    }
}

fn power_cycle(world: &mut SimWorld, host: HostId) {
    if world.hosts[host].is_up() {
        world.hosts[host].crash(true, 0);
    }
    world.hosts[host].boot();
}

fn storm(world: &SimWorld, random: &mut fastrand::Rng) {
    let calm = world.plan.link_conditions;
    world.wire.set_link_conditions(LinkConditions {
        delay_min: calm.delay_min,
        delay_max: calm.delay_max * random.u64(5..20),
        loss: random.u64(5..120),
    });
}

fn fill_disk(world: &SimWorld, host: HostId, random: &mut fastrand::Rng) {
    let space = [SpaceState::Low, SpaceState::Full][random.usize(0..2)];
    world.hosts[host].engine.set_space(space);
}

fn fail_sync(world: &SimWorld, host: HostId) {
    let context = "simulated".to_owned();
    let engine = &world.hosts[host].engine;
    engine.fail_next_sync(Error::Io { context });
}

fn lose_power(world: &mut SimWorld, host: HostId, random: &mut fastrand::Rng) {
    let unsynced = world.hosts[host].engine.unsynced_batches();
    // Some unsynced data may survive anyway.
    let keep = match random.bool() {
        true => 0,
        false => random.u64(0..=unsynced),
    };
    world.hosts[host].crash(true, keep);
}

/// Whether a disk may be corrupted. A run corrupts at most one disk, and only in its second half, because the node may be
/// lost permanently and the cluster still needs to be exercised.
fn may_damage(world: &SimWorld) -> bool {
    let is_corrupt = world.hosts.iter().any(|host| host.damage().is_some());
    !is_corrupt && 2 * world.now > world.plan.length
}

/// Cuts a machine's power and corrupts some data on its disk.
fn rot(world: &mut SimWorld, host: HostId, random: &mut fastrand::Rng) {
    if world.hosts[host].is_up() {
        lose_power(world, host, random);
    }
    if random.bool() {
        return world.hosts[host].rot_ends(random);
    }
    for _ in 0..random.u32(1..4) {
        let space = *random.choice(&Space::ALL).expect("two");
        world.hosts[host].rot(space, random.u64(..));
    }
}

/// Transfers the leadership of all groups that a node leads, or of `only` that group. The transfer is either graceful,
/// as for an operator, or forced.
fn start_transfer(
    world: &SimWorld,
    host: HostId,
    (to, is_careful): (usize, bool),
    only: Option<u32>,
) {
    let Some(alive) = world.hosts[host].alive() else {
        return;
    };
    let nodes = world.nodes().filter_map(|node| world.hosts[node].alive());
    let nodes: Vec<Arc<Host>> = nodes.map(|node| node.replicas).collect();
    world.hosts[host].spawn(async move {
        let Some(map) = alive.router.map() else {
            return;
        };
        let stored = alive.replicas.stored().into_iter();
        for (group, replica) in stored.filter(|(group, _)| only.is_none_or(|only| only == *group)) {
            let Some(here) = alive.replicas.group(group, replica) else {
                continue;
            };
            let record = match GroupId(group) {
                GroupId::PLACEMENT => Some(map.placement()),
                id => map.group(id),
            };
            let others = record.map_or(&[][..], |record| &record.replicas);
            let other = others.get(to % others.len().max(1));
            let other = other.filter(|other| other.id.0 != replica);
            // A failed transfer is acceptable.
            match other.filter(|_| here.leadership().here) {
                Some(other) if is_careful => transfer(&here, other.id.0, &nodes).await,
                Some(other) => drop(here.start_transfer(other.id.0).await),
                None => {}
            }
        }
    });
}

/// Transfers leadership gracefully, and asserts that the target had the full log, so that the group need not wait for
/// an election.
async fn transfer(group: &caucus_raft::Group, to: u64, nodes: &[Arc<Host>]) {
    let last = group.progress().last;
    let handed = group.transfer_lead(to, VOTES_WITHIN).await;
    if !matches!(handed, Ok(_) | Err(TransferError::TargetNotElected)) {
        return;
    }
    let heir = nodes.iter().find_map(|node| node.group(group.id(), to));
    let has = heir.map_or(last, |heir| heir.progress().last);
    let id = group.id();
    assert!(
        has >= last,
        "group {id}: leadership was transferred to replica {to}, which had only {has} of {last} entries"
    );
}

/// Compacts history up to `kept` revisions before the latest one.
pub(crate) fn compact(world: &SimWorld, host: HostId, kept: u64) {
    let Some(alive) = world.hosts[host].alive() else {
        return;
    };
    let scene = world.scene.clone();
    world.hosts[host].spawn(async move {
        let upto = alive.router.highest().0.saturating_sub(kept);
        scene.discarded.fetch_max(upto, Ordering::Relaxed);
        if upto > 0 {
            // The request is rejected if another compaction has gone further.
            drop(alive.router.compact(Revision(upto), deadline()).await);
        }
    });
}

fn back_up(world: &SimWorld, host: HostId, random: fastrand::Rng) {
    if let Some(alive) = world.hosts[host].alive() {
        let scene = world.scene.clone();
        world.hosts[host].spawn(backups::save(scene, alive.router, random));
    }
}
