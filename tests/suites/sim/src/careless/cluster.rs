//! The cluster as the operator handles it. Every event is printed at once, so even an abort leaves a journal.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::{Arc, mpsc};

use caucus_api::placement::OperationResult;
use caucus_api::placement::leaving_node::Change;
use caucus_api::placement::operate::Operation;
use caucus_engine::SpaceState;
use caucus_ring::{ClusterMap, NodeId};
use caucus_router::Router;

use super::commands::SimCommand;
use super::machines::{ClusterShape, SimMachine, all_groups, host_of};
use super::monitor::MembershipMonitor;
use crate::run::look;
use crate::wire::{HostId, address};
use crate::world::SimWorld;

/// The interval at which the monitor runs, in ms.
const CHECK_INTERVAL: u64 = 50;
/// The time within which any request must return, in ms. A recovery takes the longest.
pub(super) const RESPONSE_BOUND: u64 = 180_000;

/// The error is the violation of a rule, which ends the run.
pub(super) type RuleResult<T = ()> = Result<T, String>;

pub(super) struct OperatedCluster {
    pub(super) world: SimWorld,
    pub(super) shape: ClusterShape,
    pub(super) random: fastrand::Rng,
    /// The host that receives the operator's requests. Except during a recovery, it has no replicas and no faults.
    pub(super) endpoint: HostId,
    /// The router of that host.
    pub(super) router: Router,
    /// The newest map that any node has had.
    pub(super) map: Arc<ClusterMap>,
    pub(super) machines: Vec<SimMachine>,
    pub(super) monitor: MembershipMonitor,
    /// Whether the nodes may follow different histories, which suspends the monitor.
    pub(super) is_divided: bool,
    /// The nodes whose removal was accepted and not cancelled. The map does not list them.
    pub(super) removals: BTreeSet<NodeId>,
    pub(super) responses: u64,
}

impl OperatedCluster {
    pub(super) fn note(&self, event: impl Display) {
        println!("{:>8} {event}", self.world.now);
    }

    pub(super) fn count(&mut self, name: &'static str) {
        *self.world.faults.entry(name).or_default() += 1;
    }

    /// Lets time pass.
    pub(super) fn wait(&mut self, ms: u64) -> RuleResult {
        let end = self.world.now + ms;
        while self.world.now < end {
            self.world.step();
            if self.world.now.is_multiple_of(CHECK_INTERVAL) {
                self.observe()?;
            }
        }
        Ok(())
    }

    /// Lets time pass until the condition holds, for at most `limit` ms. Returns whether it holds.
    pub(super) fn wait_until(
        &mut self,
        limit: u64,
        mut holds: impl FnMut(&OperatedCluster) -> bool,
    ) -> RuleResult<bool> {
        let end = self.world.now + limit;
        while !holds(self) {
            if self.world.now >= end {
                return Ok(false);
            }
            self.wait(1)?;
        }
        Ok(true)
    }

    pub(super) fn observe(&mut self) -> RuleResult {
        let maps = self
            .world
            .hosts
            .iter()
            .filter_map(|it| it.alive()?.router.map());
        if let Some(map) = maps.max_by_key(|it| it.epoch())
            && map.epoch() > self.map.epoch()
        {
            self.note(describe_map(&map));
            if map.pending().replicas.len() > 2 {
                self.count("concurrent-replica-changes");
            }
            if map.pending().moves.len() > 1 {
                self.count("concurrent-moves");
            }
            self.map = map;
        }
        for (id, machine) in self.machines.iter_mut().enumerate() {
            let Some(node) = machine.node else {
                let mut nodes = self.map.nodes().iter();
                machine.node = nodes
                    .find(|it| it.peer_address == address(id))
                    .map(|it| it.id);
                continue;
            };
            // Only a removed node may exit.
            let host = &mut self.world.hosts[id];
            if host.is_up() && host.is_refused() && self.map.node(node).is_none() {
                host.declare_lost(true);
                host.crash(false, u64::MAX);
                machine.down_since = Some(self.world.now);
            }
        }
        look(&mut self.world);
        if !self.world.wrong.is_empty() {
            return Err(std::mem::take(&mut self.world.wrong).join("; "));
        }
        if self.is_divided {
            return Ok(());
        }
        // The monitor dates each decision, and a router's poll of a dead node delays its map by seconds.
        let hosts = self.world.hosts.iter();
        let decided = hosts.filter_map(|it| it.alive()?.observer.catalog_map());
        let decided = decided.filter(|it| it.epoch() > self.map.epoch());
        let newest = decided.max_by_key(|it| it.epoch());
        let map = newest.as_ref().unwrap_or(&self.map);
        self.monitor.check(&self.world, &self.machines, map)
    }

    /// Starts a task on the operator's node, and returns the receiver of its result.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> mpsc::Receiver<T> {
        self.spawn_on(self.endpoint, task)
    }

    pub(super) fn spawn_on<T: Send + 'static>(
        &self,
        host: HostId,
        task: impl Future<Output = T> + Send + 'static,
    ) -> mpsc::Receiver<T> {
        let (sender, receiver) = mpsc::channel();
        let task = Box::pin(task);
        self.world.hosts[host].spawn(async move {
            let result = task.await;
            // The receiver is gone if a violation has ended the run.
            _ = sender.send(result);
        });
        receiver
    }

    pub(super) fn call<T: Send + 'static>(
        &mut self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> RuleResult<T> {
        let (receiver, end) = (self.spawn(task), self.world.now + RESPONSE_BOUND);
        while self.world.now < end {
            self.wait(1)?;
            if let Ok(result) = receiver.try_recv() {
                self.responses += 1;
                return Ok(result);
            }
        }
        Err("completion: a request has not returned".to_owned())
    }

    /// Sends a command. Returns its response, which may be a refusal, or `None` after an error.
    pub(super) fn send(&mut self, command: &SimCommand) -> RuleResult<Option<OperationResult>> {
        self.note(format!("command: {command:?}"));
        let fenced = self.router.lost_node_count();
        let result = self.call(command.clone().send(self.router.clone()))?;
        let is_accepted = result.as_ref().is_ok_and(|it| it.refusal.is_empty());
        self.note(match &result {
            Ok(it) if is_accepted => format!("  accepted: change {}, plan {}", it.change, it.plan),
            Ok(it) => format!("  refused: {}: {}", it.refusal, it.detail),
            Err(error) => format!("  failed: {error}"),
        });
        if let SimCommand::Operate(Operation::Node(request)) = command {
            if request.change() == Change::Add {
                self.removals.remove(&NodeId(request.node));
            } else if is_accepted
                && matches!(request.change(), Change::Remove | Change::DrainAndRemove)
            {
                self.removals.insert(NodeId(request.node));
            }
        }
        if let SimCommand::Recover(lost) = command
            && (is_accepted || self.router.lost_node_count() > fenced)
        {
            // A recovery of the placement group may lose earlier commands.
            self.removals = lost.iter().copied().map(NodeId).collect();
            for node in &self.removals {
                if let Some(host) = host_of(&self.machines, *node) {
                    self.machines[host].is_lost = true;
                }
            }
        }
        Ok(result.ok())
    }

    /// Returns the hosts and IDs of the nodes in the map whose machines match.
    pub(super) fn members(&self, matches: impl Fn(&SimMachine) -> bool) -> Vec<(HostId, NodeId)> {
        let machines = self.machines.iter().enumerate().filter(|it| matches(it.1));
        machines
            .filter_map(|(host, it)| Some((host, self.map.node(it.node?)?.id)))
            .collect()
    }

    pub(super) fn down_nodes(&self) -> BTreeSet<u32> {
        let down = self.members(|it| it.down_since.is_some());
        down.iter().map(|(_, node)| node.0).collect()
    }

    fn record_change(&mut self, name: &'static str, host: HostId) {
        let node = self.world.hosts[host].node().map_or(0, |it| it.0);
        self.note(format!("{name}: node {node} on host {host}"));
        self.count(name);
        self.monitor.forget(host);
    }

    pub(super) fn kill(&mut self, host: HostId) {
        let (name, with_machine, keep) = match self.random.bool() {
            true => ("kill", false, u64::MAX),
            false => ("power-loss", true, 0),
        };
        self.record_change(name, host);
        self.world.hosts[host].crash(with_machine, keep);
        if let Some(machine) = self.machines.get_mut(host) {
            machine.down_since = Some(self.world.now);
        }
    }

    pub(super) fn start(&mut self, host: HostId) {
        self.record_change("start", host);
        if let Some(machine) = self.machines.get_mut(host) {
            if machine.is_full {
                self.world.hosts[host].engine.set_space(SpaceState::Low);
            }
            (machine.is_out_of_space, machine.down_since) = (false, None);
        }
        self.world.hosts[host].boot();
    }

    pub(super) fn set_space(&mut self, host: HostId, space: SpaceState) {
        let name = match space {
            SpaceState::Ok => "free-disk",
            SpaceState::Low => "low-disk",
            SpaceState::Full => "full-disk",
        };
        self.record_change(name, host);
        self.world.hosts[host].engine.set_space(space);
        self.machines[host].is_full = space != SpaceState::Ok;
        self.machines[host].is_out_of_space = space == SpaceState::Full;
    }

    /// Starts a new node, and returns its host.
    pub(super) fn join(&mut self) -> RuleResult<HostId> {
        let host = self.machines.len();
        if host == self.world.plan.nodes {
            return Err("advice: the status keeps asking for more nodes".to_owned());
        }
        self.note(format!("join: host {host}"));
        self.count("join");
        self.machines.push(SimMachine::default());
        self.shape.install(&mut self.world, host);
        Ok(host)
    }
}

/// Lists the nodes of each group. `+` marks a joining replica, and `-` a leaving one.
pub(super) fn describe_map(map: &ClusterMap) -> String {
    let pending = map.pending();
    let groups = all_groups(map).map(|group| {
        let change = pending.replicas.get(&group.id);
        let nodes = group.replicas.iter().map(|replica| match change {
            Some(it) if it.joins == Some(replica.id) => format!("+{}", replica.node),
            Some(it) if it.leaves == Some(replica.id) => format!("-{}", replica.node),
            Some(_) | None => replica.node.to_string(),
        });
        format!("g{}[{}]", group.id, Vec::from_iter(nodes).join(" "))
    });
    format!(
        "  map {}: {}; nodes {:?}, draining {:?}, factor {}, moves {:?}",
        map.epoch().0,
        Vec::from_iter(groups).join(" "),
        Vec::from_iter(
            map.nodes()
                .iter()
                .filter(|it| it.roles.shard)
                .map(|it| it.id.0)
        ),
        Vec::from_iter(pending.draining.iter().map(|it| it.0)),
        pending.replication.unwrap_or(0),
        Vec::from_iter(pending.moves.values().map(|it| (it.from.0, it.to.0))),
    )
}
