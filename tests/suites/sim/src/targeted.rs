//! Targeted faults, which hit a host in a specific role, such as a leader, its successor or a voter.

use std::ops::Range;

use caucus_ring::GroupId;

use crate::nemesis::{Cut, FaultStage, Nemesis, SLOW_MAX, StartedFault, VOTED_MAX};
use crate::wire::HostId;
use crate::world::SimWorld;

/// The maximum time for which a targeted new leader stays in office, in ms.
const NEW_LEADER_TENURE_MS_MAX: u64 = 600;
/// The duration of a leader's pause, in ms. It is long enough to elect a successor, and short enough that some clients
/// still wait for the old leader.
const PAUSE_MS: Range<u64> = 1_000..3_500;
/// The time for which a leader is partitioned from its group, in ms. Leases expire on its successor in the meantime.
const PARTITION_MS: Range<u64> = 4_000..12_000;
/// The maximum sync latency while transactions should pile up half finished, in ms. It is too short to make
/// participants query the outcome.
const SLOW_SYNC_MS: u64 = 300;
/// The extra one-way delay of slow links between nodes.
const SLOW_LINK_MS: Range<u64> = 50..250;
const SLOW_LINK_PHASE_MS: u64 = 20_000;
/// The duration of the slow syncs before two nodes are isolated, in ms.
const SLOW_SYNC_PHASE_MS: Range<u64> = 1_500..3_000;
/// The total duration of that fault, in ms. It exceeds the timeout of a transaction step.
const QUORUM_LOSS_MS: Range<u64> = 15_000..26_000;
/// The extra delay of messages to a leader, in ms. Its own requests still complete before their timeouts.
const EXTRA_DELAY_MS: Range<u64> = 350..600;
/// The time from the start of the delay until the leadership transfer, in ms.
const TRANSFER_AFTER_MS: Range<u64> = 500..1_500;
/// The total duration of the delay, in ms.
const DELAY_PHASE_MS: Range<u64> = 2_000..4_000;
/// The delay of the messages to a stale oracle, in ms.
const STALE_ORACLE_DELAY_MS: Range<u64> = 1_500..3_000;
/// The delay of a duplicated step, in ms. Most transactions have finished by then.
const DUPLICATE_DELAY_MS: Range<u64> = 50..2_000;

/// The target of a fault: the next leader of a group.
pub(crate) struct FaultTarget {
    group: u32,
    since: u64,
    host: Option<HostId>,
    /// The hosts of the group's voters, if they are targeted too.
    with: Range<HostId>,
}

impl FaultTarget {
    /// Whether a host loses power when the fault ends.
    pub(crate) fn is_at(&self, host: HostId) -> bool {
        self.host
            .is_some_and(|aimed| aimed == host || self.with.contains(&host))
    }
}

/// Returns the links between a host and the others, in both directions.
pub(crate) fn around(host: HostId, others: Range<HostId>) -> impl Iterator<Item = Cut> {
    let others = others.filter(move |other| *other != host);
    others.flat_map(move |other| [(host, other), (other, host)])
}

impl Nemesis {
    /// Restarts the voters and partitions two of them from each other. A third, from which both request a vote, later
    /// loses power.
    pub(crate) fn split_votes(&mut self, world: &mut SimWorld) -> Option<StartedFault> {
        let mut voters: Vec<HostId> = (0..world.plan.voters).collect();
        if !self.active.is_empty() || voters.iter().any(|host| !world.hosts[*host].is_up()) {
            return None;
        }
        self.random.shuffle(&mut voters);
        let [contested, one, other] = voters[..3] else {
            unreachable!("a plan has at least three voters");
        };
        for host in voters {
            world.hosts[host].restart(false, u64::MAX);
        }
        world.hosts[contested].sync_max = SLOW_MAX;
        let apart = vec![(one, other), (other, one)];
        world.wire.cut_all(&apart);
        Some(StartedFault {
            hosts: vec![contested],
            lasts: Some(self.random.u64(100..=VOTED_MAX)),
            apart,
            ..StartedFault::default()
        })
    }

    /// Slows the disks and kills the leader of a group. Its successor later loses power. If the placement group is
    /// targeted, all of its voters may lose power together.
    pub(crate) fn kill_leader_with_slow_disks(
        &mut self,
        world: &mut SimWorld,
    ) -> Option<StartedFault> {
        let nodes = world.nodes();
        let is_down = |host: HostId| !world.hosts[host].is_up();
        if !self.active.is_empty() || nodes.clone().any(is_down) {
            return None;
        }
        let (group, with) = match self.random.u8(0..4) {
            0 | 1 => (self.random.u32(0..=world.plan.groups), 0..0),
            2 => (GroupId::PLACEMENT.0, 0..0),
            _ => (GroupId::PLACEMENT.0, 0..world.plan.voters),
        };
        let (_, leader) = world.leaders.newest(group)?;
        // If all voters are targeted, the other nodes keep their normal speed.
        let slow = if with.is_empty() { nodes } else { with.clone() };
        for host in slow.clone() {
            world.hosts[host].sync_max = self.random.u64(50..SLOW_MAX / 2);
        }
        world.hosts[leader].restart(false, u64::MAX);
        Some(StartedFault {
            hosts: slow.collect(),
            aim: Some(FaultTarget {
                group,
                since: world.now,
                host: None,
                with,
            }),
            ..StartedFault::default()
        })
    }

    /// Restarts two nodes with each other's address. Their names stay stale until the fault ends.
    pub(crate) fn swap_addresses(&mut self, world: &mut SimWorld) -> Option<StartedFault> {
        let one = self.host(world, world.nodes())?;
        let other = self.host(world, world.nodes()).filter(|it| *it != one)?;
        // Nodes check recipients only once they have stored a map.
        if world
            .hosts
            .iter()
            .any(|it| it.is_up() && it.alive().is_none())
        {
            return None;
        }
        world.wire.swap_addresses(one, other);
        for host in [one, other] {
            world.hosts[host].restart(false, u64::MAX);
        }
        Some(StartedFault {
            hosts: vec![one, other],
            ..StartedFault::default()
        })
    }

    /// Detects newly elected targets and schedules their power loss shortly afterwards.
    pub(crate) fn acquire_targets(&mut self, world: &SimWorld) {
        for fault in &mut self.active {
            let Some(aim) = fault.aim.as_mut().filter(|aim| aim.host.is_none()) else {
                continue;
            };
            let newest = world.leaders.newest(aim.group);
            if let Some((_, host)) = newest.filter(|(at, _)| *at > aim.since) {
                aim.host = Some(host);
                fault.until = world.now + self.random.u64(0..NEW_LEADER_TENURE_MS_MAX);
            }
        }
    }

    /// Kills a node so that it lags when it restarts. Another node, from which it may have to catch up, later loses
    /// power and suffers bit rot.
    pub(crate) fn force_lag(&mut self, world: &mut SimWorld) -> Option<StartedFault> {
        let behind = self.host(world, world.nodes())?;
        world.hosts[behind].crash(false, u64::MAX);
        let Some(rotten) = self.host(world, world.nodes()) else {
            world.hosts[behind].boot();
            return None;
        };
        Some(StartedFault {
            hosts: vec![rotten, behind],
            ..StartedFault::default()
        })
    }

    /// Pauses a group's leader, or partitions it from all other nodes, until after a successor is elected. Clients stay
    /// connected to it throughout.
    pub(crate) fn depose(&mut self, world: &mut SimWorld) -> Option<StartedFault> {
        let group = self.random.u32(0..=world.plan.groups);
        let (_, leader) = world.leaders.newest(group)?;
        // Skip a host that already has a fault.
        self.host(world, leader..leader + 1)?;
        let (cuts, lasts) = match self.random.bool() {
            true => {
                world.hosts[leader].is_paused = true;
                (Vec::new(), PAUSE_MS)
            }
            false => (around(leader, world.nodes()).collect(), PARTITION_MS),
        };
        world.wire.cut_all(&cuts);
        Some(StartedFault {
            hosts: vec![leader],
            cuts,
            lasts: Some(self.random.u64(lasts)),
            ..StartedFault::default()
        })
    }

    /// Partitions the oracle and one follower from the other nodes, which elect a new oracle. Groups with two replicas
    /// on the old oracle's side keep their quorum there, and continue to request revisions from it.
    pub(crate) fn isolate_oracle(&mut self, world: &mut SimWorld) -> Option<StartedFault> {
        let (_, oracle) = world.leaders.newest(GroupId::PLACEMENT.0)?;
        // Skip a host that already has a fault.
        self.host(world, oracle..oracle + 1)?;
        let follower = self.host(world, world.nodes()).filter(|h| *h != oracle)?;
        let few = vec![oracle, follower];
        let cuts = few.iter().flat_map(|host| around(*host, world.nodes()));
        let cuts: Vec<Cut> = cuts
            .filter(|(from, to)| few.contains(from) != few.contains(to))
            .collect();
        world.wire.cut_all(&cuts);
        Some(StartedFault {
            hosts: few,
            cuts,
            lasts: Some(self.random.u64(PARTITION_MS)),
            ..StartedFault::default()
        })
    }

    /// Isolates two nodes, so that groups with two replicas on them lose their quorum. The placement group keeps its
    /// quorum, so the other groups continue.
    pub(crate) fn sever(&mut self, world: &mut SimWorld) -> Option<StartedFault> {
        let voters = world.plan.voters;
        let mut nodes: Vec<HostId> = world.nodes().collect();
        self.random.shuffle(&mut nodes);
        let mut survivors = voters.div_ceil(2);
        nodes.retain(|host| {
            let is_skipped = *host < voters && survivors > 0;
            survivors -= usize::from(is_skipped);
            !is_skipped
        });
        let severed = nodes.get(..2)?.to_vec();
        let all = 0..world.hosts.len();
        let cuts = severed.iter().flat_map(|host| around(*host, all.clone()));
        let cuts: Vec<Cut> = cuts.collect();
        for host in world.nodes() {
            world.hosts[host].sync_max = SLOW_SYNC_MS;
        }
        Some(StartedFault {
            hosts: world.nodes().collect(),
            cuts,
            lasts: Some(self.random.u64(QUORUM_LOSS_MS)),
            next: Some((self.random.u64(SLOW_SYNC_PHASE_MS), FaultStage::Cut)),
            ..StartedFault::default()
        })
    }

    /// Delays the messages from the oracle's node to other nodes, so that a client's read can overtake an early grant.
    pub(crate) fn delay_links_from_oracle(&mut self, world: &SimWorld) -> Option<StartedFault> {
        let (_, oracle) = world.leaders.newest(GroupId::PLACEMENT.0)?;
        let others = world.nodes().filter(|host| *host != oracle);
        let ways: Vec<Cut> = others.map(|host| (oracle, host)).collect();
        world.wire.delay_all(&ways, self.random.u64(SLOW_LINK_MS));
        Some(StartedFault {
            cuts: ways,
            lasts: Some(SLOW_LINK_PHASE_MS),
            ..StartedFault::default()
        })
    }

    /// Repeats each step that a transaction's participant receives.
    pub(crate) fn duplicate_steps(&mut self, world: &SimWorld) -> StartedFault {
        let delay = self.random.u64(DUPLICATE_DELAY_MS);
        world.wire.duplicate_steps(Some(delay));
        StartedFault::default()
    }

    /// Transfers the oracle's leadership at once, and hides that from its node for longer than the other nodes wait
    /// for its grants.
    pub(crate) fn make_oracle_stale(&mut self, world: &SimWorld) -> Option<StartedFault> {
        let group = GroupId::PLACEMENT.0;
        self.delay_step_down(world, group, (STALE_ORACLE_DELAY_MS, 0..50))
    }

    /// Applies [`delay_step_down`](Self::delay_step_down) to a random group.
    pub(crate) fn delay_leader_and_transfer(
        &mut self,
        world: &mut SimWorld,
    ) -> Option<StartedFault> {
        let group = match self.random.bool() {
            true => GroupId::PLACEMENT.0,
            false => self.random.u32(1..=world.plan.groups),
        };
        self.delay_step_down(world, group, (EXTRA_DELAY_MS, TRANSFER_AFTER_MS))
    }

    /// Delays all messages from other nodes to a group's leader, and then transfers its leadership. The successor
    /// serves clients before the old leader learns of the change.
    fn delay_step_down(
        &mut self,
        world: &SimWorld,
        group: u32,
        (delay_ms, transfer_after_ms): (Range<u64>, Range<u64>),
    ) -> Option<StartedFault> {
        let (_, leader) = world.leaders.newest(group)?;
        // Skip a host that already has a fault.
        self.host(world, leader..leader + 1)?;
        let others = world.nodes().filter(|host| *host != leader);
        let ways: Vec<Cut> = others.map(|host| (host, leader)).collect();
        world.wire.delay_all(&ways, self.random.u64(delay_ms));
        Some(StartedFault {
            hosts: vec![leader],
            cuts: ways,
            lasts: Some(self.random.u64(DELAY_PHASE_MS)),
            next: Some((
                self.random.u64(transfer_after_ms),
                FaultStage::TransferLeadership(leader, group),
            )),
            ..StartedFault::default()
        })
    }
}
