//! The cluster of a census: every node has all roles and the default timers, and no fault occurs.

use std::sync::Arc;

use caucus_node::NodeSettings;
use caucus_ring::{ClusterMap, GroupId};
use caucus_router::RouterOptions;

use super::CensusOptions;
use super::frames::{FrameCounter, FrameCounts};
use crate::host::{Host, Program};
use crate::plan::SimPlan;
use crate::trace::{self, Trace};
use crate::wire::{HostId, LinkConditions, SimNetwork};
use crate::world;

/// The length of a step, which is also the shortest delay of a link and the latency of a sync, in ms.
pub(super) const STEP_MS: u64 = 1;
/// The time within which all groups must be active, in ms.
const START_LIMIT_MS: u64 = 60_000;
/// The interval between readiness checks, in ms.
const READY_CHECK_MS: u64 = 100;
/// The time in which the traffic of the bootstrap ends after all groups are active, in ms.
const SETTLE_MS: u64 = 2000;

pub(crate) struct CensusCluster {
    pub(crate) hosts: Vec<Host>,
    wire: SimNetwork,
    now: u64,
}

impl CensusCluster {
    /// Starts the cluster and runs it until it is ready and idle. `delay_ms` is the one-way delay between nodes.
    pub(crate) fn start(options: &CensusOptions, delay_ms: u64) -> Result<CensusCluster, String> {
        let links = LinkConditions {
            delay_min: delay_ms,
            delay_max: delay_ms,
            loss: 0,
        };
        let wire = SimNetwork::new(options.nodes, links, options.seed, Trace::new(false));
        wire.lock().census = Some(FrameCounter::new(options.nodes));
        let plan = SimPlan {
            nodes: options.nodes,
            voters: 3,
            groups: options.groups,
            ..SimPlan::basic(options.seed, 0)
        };
        let boot = |id: HostId| {
            let program: Program = Arc::new(|_| ());
            // The host's seed selects the largest flush threshold.
            let numbers = (STEP_MS, 1000, 2);
            let mut host = Host::new(id, wire.clone(), settings(&plan, id), program, numbers);
            host.boot();
            host
        };
        let hosts = (0..options.nodes).map(boot).collect();
        let mut cluster = CensusCluster {
            hosts,
            wire,
            now: 0,
        };
        while !cluster.hosts.iter().all(is_ready) {
            if cluster.now >= START_LIMIT_MS {
                return Err("the cluster did not start serving".to_owned());
            }
            cluster.run_for(READY_CHECK_MS)?;
        }
        cluster.run_for(SETTLE_MS)?;
        Ok(cluster)
    }

    /// Runs all hosts for `ms`. Fails if a process has exited.
    pub(crate) fn run_for(&mut self, ms: u64) -> Result<(), String> {
        let end = self.now + ms;
        while self.now < end {
            self.now += STEP_MS;
            self.wire.advance(self.now);
            for (id, host) in self.hosts.iter_mut().enumerate() {
                trace::begin_turn(self.now, id);
                host.step(self.now, STEP_MS);
            }
        }
        for (id, host) in self.hosts.iter().enumerate() {
            if let Some(error) = host.ended() {
                return Err(format!("host {id} exited: {error}"));
            }
        }
        Ok(())
    }

    /// Returns the host of the placement leader, and the cluster map of its router.
    pub(super) fn oracle(&self) -> Result<(HostId, Arc<ClusterMap>), String> {
        let found = self.hosts.iter().enumerate().find_map(|(id, host)| {
            let alive = host.alive()?;
            let groups = alive.replicas.groups();
            let placement = groups.iter().find(|it| it.id() == GroupId::PLACEMENT.0)?;
            let map = alive.router.map()?;
            placement.leadership().here.then_some((id, map))
        });
        found.ok_or_else(|| "the placement group has no leader".to_owned())
    }

    /// Returns the traffic of each host since the previous call.
    pub(super) fn take_frames(&self) -> Vec<FrameCounts> {
        let mut wire = self.wire.lock();
        let counter = wire.census.as_mut();
        counter.expect("the census has a counter").take_counts()
    }
}

/// Whether all groups are active in the host's map. `Router::readiness` would probe every group from every node.
fn is_ready(host: &Host) -> bool {
    let map = host.alive().and_then(|alive| alive.router.map());
    map.is_some_and(|map| map.has_owners() && map.groups().iter().all(|it| it.state.can_serve()))
}

fn settings(plan: &SimPlan, id: HostId) -> NodeSettings {
    let mut settings = world::settings(plan, id);
    settings.roles.router = true;
    settings.raft = caucus_raft::Options::default();
    settings.router.timeout = RouterOptions::default().timeout;
    settings
}
