//! The simulated world of a seed: its hosts, their network and their shared time.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use caucus_node::NodeSettings;
use caucus_placement::{Bootstrap, Voter};
use caucus_router::{Retention, RouterOptions};

use crate::clients::Client;
use crate::faults::SimFaultKind;
use crate::host::{Host, ProcessHandles, Program, unix_ms};
use crate::leaders::Leaders;
use crate::plan::SimPlan;
use crate::scene::Scene;
use crate::splits::SplitProgress;
use crate::trace::{self, Trace};
use crate::voters::Voters;
use crate::watchers::{self, SimWatchState};
use crate::wire::{HostId, SimNetwork, address};
use crate::{lessees, lockers, plain, scan_time, stale_oracle, takers};

/// The number of clients per front that run the plain workload.
const PLAIN: u64 = 3;
/// The number of clients on a quiet front that only renew leases.
const TRUSTING: u64 = 6;

pub(crate) struct SimWorld {
    pub(crate) plan: SimPlan,
    pub(crate) wire: SimNetwork,
    /// The node hosts, followed by the fronts.
    pub(crate) hosts: Vec<Host>,
    pub(crate) scene: Arc<Scene>,
    pub(crate) trace: Trace,
    pub(crate) now: u64,
    /// The number of watches.
    pub(crate) watches: u64,
    pub(crate) leaders: Leaders,
    pub(crate) voters: Voters,
    splits: SplitProgress,
    /// Whether a recovery may have lost acknowledged writes, which the history checkers do not permit.
    pub(crate) may_have_lost: bool,
    /// The longest outage of the liveness phase, in ms.
    pub(crate) longest_outage: Option<u64>,
    /// The violations found so far.
    pub(crate) wrong: Vec<String>,
    /// The number of times that each fault was injected, and that some of them had a certain outcome.
    pub(crate) faults: BTreeMap<&'static str, u64>,
}

impl SimWorld {
    pub(crate) fn new(plan: SimPlan, trace: Trace) -> SimWorld {
        let count = plan.nodes + plan.fronts;
        let wire = SimNetwork::new(
            count,
            plan.link_conditions,
            plan.seed ^ 0x7769_7265,
            trace.clone(),
        );
        let scene = Scene::new(plan.clone(), wire.clone());
        let has = |kind| plan.kinds.contains(&kind);
        wire.lock().duplicator = has(SimFaultKind::DuplicateSteps).then(Default::default);
        let mut watches = 0;
        let mut hosts: Vec<Host> = Vec::new();
        for id in 0..count {
            let is_last = id + 1 == count;
            let program: Program = match id < plan.nodes {
                true if has(SimFaultKind::StaleOracle) || has(SimFaultKind::SlowLinks) => {
                    node_clients(&scene, id)
                }
                true => Arc::new(|_| ()),
                false if plan.has_quiet && is_last => quiet_front(&scene, id),
                // Watches, listings and transactions would invalidate the stale oracle's early grants.
                false if has(SimFaultKind::StaleOracle) => quiet_front(&scene, id),
                false => {
                    let own = [
                        SimWatchState::new(watches, "/p/"),
                        SimWatchState::new(watches + 1, "/p/0/"),
                    ];
                    watches += 2;
                    front(&scene, id, own)
                }
            };
            let rate = plan.rates.get(id).copied().unwrap_or(1000);
            let numbers = (plan.sync_max, rate, plan.seed ^ (id as u64) << 40);
            let settings = settings(&plan, id);
            hosts.push(Host::new(id, wire.clone(), settings, program, numbers));
        }
        SimWorld {
            plan,
            wire,
            hosts,
            scene,
            trace,
            now: 0,
            watches,
            leaders: Leaders::default(),
            voters: Voters::default(),
            splits: SplitProgress::default(),
            may_have_lost: false,
            longest_outage: None,
            wrong: Vec::new(),
            faults: BTreeMap::new(),
        }
    }

    /// Runs every host for one step.
    pub(crate) fn step(&mut self) {
        self.now += self.plan.step;
        self.wire.advance(self.now);
        for (id, host) in self.hosts.iter_mut().enumerate() {
            trace::begin_turn(self.now, id);
            host.step(self.now, self.plan.step);
        }
        if self.wrong.is_empty() {
            let mut leaders = std::mem::take(&mut self.leaders);
            leaders
                .look(self)
                .into_iter()
                .for_each(|why| self.fail(why));
            self.leaders = leaders;
            let mut voters = std::mem::take(&mut self.voters);
            voters.look(self).into_iter().for_each(|why| self.fail(why));
            self.voters = voters;
            let mut splits = std::mem::take(&mut self.splits);
            for change in splits.look(self) {
                *self.faults.entry(change).or_default() += 1;
            }
            self.splits = splits;
        }
    }

    /// Runs until the condition holds or `limit` ms have passed. Returns whether it holds.
    pub(crate) fn wait(&mut self, limit: u64, holds: impl Fn(&SimWorld) -> bool) -> bool {
        let end = self.now + limit;
        while !holds(self) {
            if self.now >= end {
                return false;
            }
            self.step();
        }
        true
    }

    /// Returns the hosts that run nodes.
    pub(crate) fn nodes(&self) -> std::ops::Range<HostId> {
        0..self.plan.nodes
    }

    /// Returns the hosts that run routers and clients.
    pub(crate) fn fronts(&self) -> std::ops::Range<HostId> {
        self.plan.nodes..self.hosts.len()
    }

    pub(crate) fn fail(&mut self, why: impl Into<String>) {
        let why = why.into();
        self.trace
            .record_event(self.now, format!("violation: {why}"));
        self.wrong.push(why);
    }
}

/// Returns the workload of a node. Only the routers of placement voters attach early grants to writes, and only
/// the routers of nodes have replicas of their own.
fn node_clients(scene: &Arc<Scene>, id: HostId) -> Program {
    let scene = scene.clone();
    Arc::new(move |ProcessHandles { router, .. }: &ProcessHandles| {
        tokio::spawn(plain::play_writer(scene.clone(), router.clone(), id as u64));
        if scene.plan.kinds.contains(&SimFaultKind::StaleOracle) {
            let (scene, router) = (scene.clone(), router.clone());
            tokio::spawn(stale_oracle::observe(scene.clone(), router.clone()));
            tokio::spawn(stale_oracle::write_after_succession(
                scene,
                router,
                id as u64 + 1,
            ));
        } else {
            tokio::spawn(plain::play_global_reader(
                scene.clone(),
                router.clone(),
                id as u64,
            ));
        }
    })
}

/// Returns the workloads of a front.
fn front(scene: &Arc<Scene>, id: HostId, watches: [SimWatchState; 2]) -> Program {
    let scene = scene.clone();
    let watches = watches.map(|watch| Arc::new(Mutex::new(watch)));
    Arc::new(move |ProcessHandles { router, .. }: &ProcessHandles| {
        for watch in &watches {
            let playing = watchers::play(scene.clone(), router.clone(), watch.clone());
            tokio::spawn(playing);
        }
        if scene.recorder.is_over() {
            return;
        }
        for _ in 0..scene.plan.clients {
            tokio::spawn(Client::new(&scene, router).play());
        }
        tokio::spawn(lessees::play(
            scene.clone(),
            router.clone(),
            id as u64,
            false,
        ));
        tokio::spawn(lockers::play(scene.clone(), router.clone(), id as u64));
        let plain = if scene.plan.has_plain { PLAIN } else { 0 };
        for number in 0..plain {
            let number = number + PLAIN * id as u64;
            tokio::spawn(plain::play(scene.clone(), router.clone(), number, false));
        }
        for _ in (0..PLAIN).filter(|_| scene.plan.recovers_groups()) {
            let number = scene.recorder.process();
            tokio::spawn(crate::ledger::play(scene.clone(), router.clone(), number));
        }
        if scene.plan.has_odd {
            tokio::spawn(takers::play(scene.clone(), router.clone(), id as u64));
        }
    })
}

/// Returns the workloads of a quiet front, whose router learns of a new leader only by contacting the old one.
fn quiet_front(scene: &Arc<Scene>, id: HostId) -> Program {
    let scene = scene.clone();
    Arc::new(move |ProcessHandles { router, .. }: &ProcessHandles| {
        for number in 0..PLAIN {
            let number = number + PLAIN * id as u64;
            tokio::spawn(plain::play(scene.clone(), router.clone(), number, true));
        }
        for number in 0..TRUSTING {
            let number = number + TRUSTING * id as u64;
            tokio::spawn(lessees::play(scene.clone(), router.clone(), number, true));
        }
    })
}

pub(crate) fn settings(plan: &SimPlan, id: HostId) -> NodeSettings {
    let is_node = id < plan.nodes;
    let voter = |host: HostId| Voter {
        replica: host as u64 + 1,
        node: host as u32 + 1,
        peer_addr: address(host),
    };
    let number = NonZeroU32::new(id as u32 + 1).filter(|_| id < plan.voters);
    NodeSettings {
        cluster_name: "sim".to_owned(),
        consistency: caucus_node::ConsistencyOptions::default(),
        node: number,
        rejoin_after_data_loss: false,
        creation_refusal: None,
        roles: caucus_ring::Roles {
            shard: is_node,
            router: !is_node,
            placement: is_node,
        },
        peer_addr: address(id),
        client_addr: format!("host-{id}:2"),
        zone: String::new(),
        voters: (0..plan.voters).map(voter).collect(),
        seeds: (0..plan.voters).map(address).collect(),
        bootstrap: Bootstrap {
            vnodes: (4 * plan.groups).max(64),
            groups: plan.groups,
            replication: plan.nodes.min(3) as u32,
            initial_nodes: plan.nodes as u32,
            created_at_ms: 0,
            authentication: None,
        },
        raft: caucus_raft::Options {
            log_bytes_max: plan.log_bytes_max,
            log_bytes_kept: plan.log_bytes_max / 2,
            snapshot_chunk_bytes: plan.snapshot_chunk_bytes,
            tail_bytes_max: plan.tail_bytes_max,
            append_bytes_max: plan.tuning.append_bytes_max,
            ..caucus_raft::Options::default()
        },
        shard: caucus_shard::Options {
            simulated_scan_time: plan
                .has_crowds()
                .then_some(scan_time::total as fn() -> Duration),
            ..plan.tuning.shard.clone()
        },
        router: RouterOptions {
            timeout: Duration::from_secs(3),
            unix_ms,
            ..RouterOptions::default()
        },
        keeps: Retention::default(),
        liveness: caucus_placement::liveness::Options::default(),
        limits: plan.tuning.limits,
        leader_zone: String::new(),
    }
}
