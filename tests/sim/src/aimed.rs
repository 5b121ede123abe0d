//! Faults that need somebody in particular: who leads, who will, who votes, who is needed.

use caucus_ring::GroupId;

use crate::nemesis::{Begun, Cut, Nemesis, Next, SLOW_MAX, VOTED_MAX};
use crate::wire::HostId;
use crate::world::World;

/// In ms: so long somebody leads at most who is aimed at.
const YOUNG_MAX: u64 = 600;
/// In ms: who stands still for so long has a successor, and some who asked him wait for him yet.
const STILL: std::ops::Range<u64> = 1_000..3_500;
/// In ms: so long a leader doesn't reach its group; leases end at its successor meanwhile.
const ALONE: std::ops::Range<u64> = 4_000..12_000;
/// In ms: the slowest sync when transactions shall stand half done, and not so long that participants ask for the end.
const STRAIN: u64 = 300;
/// In ms: so long that is so, before two nodes reach nobody.
const STRAINED: std::ops::Range<u64> = 1_500..3_000;
/// In ms, with that: longer than a step of a transaction is waited for.
const SEVERED: std::ops::Range<u64> = 15_000..26_000;
/// In ms: what others send to a leader takes longer by this. Its questions are answered in time all the same.
const DETOUR: std::ops::Range<u64> = 350..600;
/// In ms: it leads on for so long ...
const INFORMED: std::ops::Range<u64> = 500..1_500;
/// ... and hears so late, with that.
const LATE: std::ops::Range<u64> = 2_000..4_000;

/// The next leader of a group.
pub(crate) struct Aim {
    group: u32,
    since: u64,
    host: Option<HostId>,
    /// Those who vote in that group are meant too.
    with: std::ops::Range<HostId>,
}

impl Aim {
    /// Whether a host loses power in the end.
    pub(crate) fn is_at(&self, host: HostId) -> bool {
        self.host
            .is_some_and(|aimed| aimed == host || self.with.contains(&host))
    }
}

/// Both ways, between a host and others.
pub(crate) fn around(host: HostId, others: std::ops::Range<HostId>) -> impl Iterator<Item = Cut> {
    let others = others.filter(move |other| *other != host);
    others.flat_map(move |other| [(host, other), (other, host)])
}

impl Nemesis {
    /// Nodes begin anew, and two of them don't reach each other; the one that both ask for its vote will lose power.
    pub(crate) fn split_votes(&mut self, world: &mut World) -> Option<Begun> {
        let mut voters: Vec<HostId> = (0..world.plan.voters).collect();
        if !self.active.is_empty() || voters.iter().any(|host| !world.hosts[*host].is_up()) {
            return None;
        }
        self.random.shuffle(&mut voters);
        let [asked, one, other] = voters[..3] else {
            unreachable!("three at least");
        };
        for host in voters {
            world.hosts[host].restart(false, u64::MAX);
        }
        world.hosts[asked].sync_max = SLOW_MAX;
        let apart = vec![(one, other), (other, one)];
        world.wire.cut_all(&apart);
        Some(Begun {
            hosts: vec![asked],
            lasts: Some(self.random.u64(100..=VOTED_MAX)),
            apart,
            ..Begun::default()
        })
    }

    /// Disks are slow, and the leader of some group dies. Its successor will lose power; half of the time, if it is the
    /// one that all others need, with all who could follow it.
    pub(crate) fn unseat(&mut self, world: &mut World) -> Option<Begun> {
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
        // Where all are meant, the others go on as fast as ever.
        let slow = if with.is_empty() { nodes } else { with.clone() };
        for host in slow.clone() {
            world.hosts[host].sync_max = self.random.u64(50..SLOW_MAX / 2);
        }
        world.hosts[leader].restart(false, u64::MAX);
        Some(Begun {
            hosts: slow.collect(),
            aim: Some(Aim {
                group,
                since: world.now,
                host: None,
                with,
            }),
            ..Begun::default()
        })
    }

    /// Those that are aimed at have been elected: they don't lead for long.
    pub(crate) fn take_aim(&mut self, world: &World) {
        for fault in &mut self.active {
            let Some(aim) = fault.aim.as_mut().filter(|aim| aim.host.is_none()) else {
                continue;
            };
            let newest = world.leaders.newest(aim.group);
            if let Some((_, host)) = newest.filter(|(at, _)| *at > aim.since) {
                aim.host = Some(host);
                fault.until = world.now + self.random.u64(0..YOUNG_MAX);
            }
        }
    }

    /// A node dies and is behind when it comes back; then another one, from which it may have to get what it lacks, has
    /// lost power and rotten.
    pub(crate) fn leave_behind(&mut self, world: &mut World) -> Option<Begun> {
        let behind = self.host(world, world.nodes())?;
        world.hosts[behind].crash(false, u64::MAX);
        let Some(rotten) = self.host(world, world.nodes()) else {
            world.hosts[behind].boot();
            return None;
        };
        Some(Begun {
            hosts: vec![rotten, behind],
            ..Begun::default()
        })
    }

    /// The leader of a group stands still, or reaches no other node, for as long as it takes to have a successor and some
    /// more. Clients reach it all the while.
    pub(crate) fn depose(&mut self, world: &mut World) -> Option<Begun> {
        let group = self.random.u32(0..=world.plan.groups);
        let (_, leader) = world.leaders.newest(group)?;
        // Unless it has a fault already.
        self.host(world, leader..leader + 1)?;
        let (cuts, lasts) = match self.random.bool() {
            true => {
                world.hosts[leader].is_paused = true;
                (Vec::new(), STILL)
            }
            false => (around(leader, world.nodes()).collect(), ALONE),
        };
        world.wire.cut_all(&cuts);
        Some(Begun {
            hosts: vec![leader],
            cuts,
            lasts: Some(self.random.u64(lasts)),
            ..Begun::default()
        })
    }

    /// The oracle keeps one follower, and the others elect a new one. Groups with two replicas on the side of the old one keep
    /// their majority there, and go on asking it for revisions.
    pub(crate) fn split(&mut self, world: &mut World) -> Option<Begun> {
        let (_, oracle) = world.leaders.newest(GroupId::PLACEMENT.0)?;
        // Unless it has a fault already.
        self.host(world, oracle..oracle + 1)?;
        let follower = self.host(world, world.nodes()).filter(|h| *h != oracle)?;
        let few = vec![oracle, follower];
        let cuts = few.iter().flat_map(|host| around(*host, world.nodes()));
        let cuts: Vec<Cut> = cuts
            .filter(|(from, to)| few.contains(from) != few.contains(to))
            .collect();
        world.wire.cut_all(&cuts);
        Some(Begun {
            hosts: few,
            cuts,
            lasts: Some(self.random.u64(ALONE)),
            ..Begun::default()
        })
    }

    /// Two nodes reach nobody, so that groups that have two replicas there have no majority. The placement group keeps
    /// its own: others go on.
    pub(crate) fn sever(&mut self, world: &mut World) -> Option<Begun> {
        let voters = world.plan.voters;
        let mut nodes: Vec<HostId> = world.nodes().collect();
        self.random.shuffle(&mut nodes);
        let mut spared = voters.div_ceil(2);
        nodes.retain(|host| {
            let is_spared = *host < voters && spared > 0;
            spared -= usize::from(is_spared);
            !is_spared
        });
        let severed = nodes.get(..2)?.to_vec();
        let all = 0..world.hosts.len();
        let cuts = severed.iter().flat_map(|host| around(*host, all.clone()));
        let cuts: Vec<Cut> = cuts.collect();
        for host in world.nodes() {
            world.hosts[host].sync_max = STRAIN;
        }
        Some(Begun {
            hosts: world.nodes().collect(),
            cuts,
            lasts: Some(self.random.u64(SEVERED)),
            next: Some((self.random.u64(STRAINED), Next::Cut)),
            ..Begun::default()
        })
    }

    /// All that other nodes send to the leader of a group takes long, and it hands over: there is a successor, who answers
    /// clients, before it hears of that.
    pub(crate) fn keep_in_the_dark(&mut self, world: &mut World) -> Option<Begun> {
        let group = match self.random.bool() {
            true => GroupId::PLACEMENT.0,
            false => self.random.u32(1..=world.plan.groups),
        };
        let (_, leader) = world.leaders.newest(group)?;
        // Unless it has a fault already.
        self.host(world, leader..leader + 1)?;
        let others = world.nodes().filter(|host| *host != leader);
        let ways: Vec<Cut> = others.map(|host| (host, leader)).collect();
        world.wire.detour_all(&ways, self.random.u64(DETOUR));
        Some(Begun {
            hosts: vec![leader],
            cuts: ways,
            lasts: Some(self.random.u64(LATE)),
            next: Some((self.random.u64(INFORMED), Next::HandOver(leader, group))),
            ..Begun::default()
        })
    }
}
