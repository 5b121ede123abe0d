//! Turns the text of the status's advice into actions. The operator repairs no fault that the status does not name.

use caucus_api::health::{HealthProblem, Kind};
use caucus_api::placement::leaving_node::Change;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{Abort, EmptyGroup, LeavingNode, Plan, RebuildReplica, Upgrade};
use caucus_engine::SpaceState;
use caucus_ring::NodeId;

use super::cluster::{OperatedCluster, RuleResult};
use super::commands::SimCommand;
use super::machines::{SimMachine, all_groups, has_live_majority, host_of};
use super::work::{eligible_nodes, lacks_nodes};
use crate::wire::HostId;

/// The number of times that the operator sends a command that gets no response.
const ATTEMPTS_MAX: usize = 4;
/// The time within which a new node must register, in ms.
const JOIN_BOUND: u64 = 60_000;

#[derive(Clone, Debug)]
pub(super) enum SimRemedy {
    Start(Vec<HostId>),
    /// Performs the stop that a node has reserved.
    Restart(HostId),
    FreeDisk(HostId),
    AddNode,
    /// Gives a machine up, adds a node, and runs the command.
    Abandon(HostId, Operation),
    /// Follows the disaster recovery runbook, which may refuse.
    Recover,
    Run(Operation),
}

/// Returns the nodes in phrases such as `node 3` and `nodes 1, 2`.
pub(super) fn named_nodes(text: &str) -> Vec<NodeId> {
    let lists = text.split("node").skip(1).flat_map(|rest| {
        let words = rest.split(' ').skip(1);
        words.map_while(|it| it.trim_end_matches([',', ';', ':']).parse::<u32>().ok())
    });
    lists.map(NodeId).collect()
}

/// Returns the remedies for a problem whose conditions hold.
pub(super) fn of_problem(
    cluster: &OperatedCluster,
    problem: &HealthProblem,
) -> RuleResult<Vec<SimRemedy>> {
    let (map, advice) = (&cluster.map, &problem.advice);
    let named = named_nodes(&format!("{} / {advice}", problem.problem));
    let hosts = |matches: fn(&SimMachine) -> bool| {
        let members = cluster.members(matches).into_iter();
        Vec::from_iter(members.filter(|it| named.contains(&it.1)).map(|it| it.0))
    };
    let down = hosts(|it| it.down_since.is_some() && !it.is_lost);
    let has_quorums = all_groups(map).all(|it| has_live_majority(&cluster.machines, map, it));
    let mut found = Vec::new();
    if advice.contains("start ") && !down.is_empty() {
        // Most machines return.
        found.extend(vec![SimRemedy::Start(down.clone()); 2]);
    }
    if advice.contains("disk space") {
        found.extend(hosts(|it| it.is_full).into_iter().map(SimRemedy::FreeDisk));
    }
    if problem.kind == Kind::NoQuorum {
        let is_lost = !has_quorums && !hosts(|it| it.down_since.is_some()).is_empty();
        found.extend(
            (is_lost && advice.contains("disaster recovery")).then_some(SimRemedy::Recover),
        );
        return Ok(found);
    }
    let eligible = eligible_nodes(map) as u32;
    let is_short = map.pending().replication > Some(eligible);
    let commands = recommended(advice, is_short.then_some(eligible))?.into_iter();
    if !has_live_majority(&cluster.machines, map, map.placement()) {
        return Ok(found);
    }
    if problem.kind == Kind::NodeSilent {
        if let Some(host) = down.first().filter(|_| has_quorums && !lacks_nodes(map)) {
            found.extend(commands.map(|it| SimRemedy::Abandon(*host, it)));
        }
        return Ok(found);
    }
    let stopping = stopping_host(cluster, problem);
    found.extend(stopping.map(SimRemedy::Restart));
    // The backoff of a node outlasts its full disk.
    let is_delayed = stopping.is_some() || problem.problem.contains("recently run out of space");
    // A cluster without faults that has enough nodes must finish its work without help.
    let has_faults = !cluster.members(SimMachine::has_fault).is_empty();
    let is_blocked = has_faults || is_delayed || lacks_nodes(map) || is_short;
    let applies = if problem.kind == Kind::ReplicasMissing {
        is_short
    } else {
        is_blocked
    };
    if applies && (advice.contains("add a node") || advice.contains("add nodes")) {
        found.push(SimRemedy::AddNode);
    }
    // Later commands can make a plan impossible.
    let commands = commands.filter(|it| applies || matches!(it, Operation::Abort(_)));
    found.extend(commands.map(SimRemedy::Run));
    Ok(found)
}

/// Returns the running host whose reservation to stop the advice ends with a restart.
fn stopping_host(cluster: &OperatedCluster, problem: &HealthProblem) -> Option<HostId> {
    let node = cluster.map.pending().stop?.node;
    let host = host_of(&cluster.machines, node)?;
    let is_cause = problem.advice.contains(&format!("restart node {node},"));
    (is_cause && cluster.world.hosts[host].is_up()).then_some(host)
}

/// Parses the commands in a text. `factor` is the replication factor that the nodes allow, if the current one is higher.
pub(super) fn recommended(advice: &str, factor: Option<u32>) -> RuleResult<Vec<Operation>> {
    let mut found = Vec::new();
    for command in advice
        .split('`')
        .filter_map(|it| it.strip_prefix("caucus "))
    {
        let numbers = Vec::from_iter(command.split(' ').filter_map(|it| it.parse::<u32>().ok()));
        let words = Vec::from_iter(command.split(' ').filter(|it| it.parse::<u32>().is_err()));
        let change_node = |node: u32, change: Change, heir: u32| {
            Operation::Node(LeavingNode {
                node,
                change: change.into(),
                is_dead: change == Change::Remove,
                heir,
            })
        };
        found.extend(match (words.join(" ").as_str(), &numbers[..]) {
            ("node remove --dead", &[node]) => Some(change_node(node, Change::Remove, 0)),
            ("node undrain", &[node]) => Some(change_node(node, Change::Add, 0)),
            ("node drain", &[node]) => Some(change_node(node, Change::Drain, 0)),
            ("node replace --with", &[node, heir]) => {
                Some(change_node(node, Change::Replace, heir))
            }
            ("group add", []) => Some(Operation::AddGroups(1)),
            ("group remove" | "group remove --undo", &[group]) => {
                let undo = command.ends_with("--undo");
                Some(Operation::EmptyGroup(EmptyGroup { group, undo }))
            }
            ("group rebuild --node", &[group, node]) => {
                Some(Operation::RebuildReplica(RebuildReplica {
                    group,
                    node,
                    replica: 0,
                }))
            }
            ("cluster replication", &[factor]) => Some(Operation::SetReplication(factor)),
            ("cluster replication", []) => factor.map(Operation::SetReplication),
            ("cluster upgrade", []) => Some(Operation::Upgrade(Upgrade {})),
            ("rebalance abort", []) => Some(Operation::Abort(Abort {})),
            ("rebalance apply", []) => Some(Operation::Plan(Plan::default())),
            ("rebalance resume", []) => Some(Operation::Pause(false)),
            // These commands change nothing.
            ("cluster status" | "hold list" | "rebalance explain", []) => None,
            // The operator starts the node instead, as the same advice offers.
            ("group recover --all", []) => None,
            // No disk is lost in this scenario, and history is not what fills one.
            ("rejoin --data-dir DIR" | "compact --keep 0s", []) => None,
            _ => {
                return Err(format!(
                    "advice: the operator cannot run `caucus {command}`"
                ));
            }
        });
    }
    Ok(found)
}

impl SimRemedy {
    pub(super) fn apply(self, cluster: &mut OperatedCluster) -> RuleResult {
        cluster.note(format!("remedy: {self:?}"));
        match self {
            SimRemedy::Start(hosts) => hosts.into_iter().for_each(|it| cluster.start(it)),
            SimRemedy::FreeDisk(host) => cluster.set_space(host, SpaceState::Ok),
            SimRemedy::Restart(host) => {
                cluster.kill(host);
                cluster.start(host);
            }
            SimRemedy::AddNode => add_node(cluster)?,
            SimRemedy::Abandon(host, operation) => {
                let requested = cluster.world.now;
                add_node(cluster)?;
                // A new placement leader suspects no node yet, and its status no longer gives this advice.
                if cluster.monitor.is_detected(host, requested) {
                    cluster.machines[host].is_lost = true;
                    run(cluster, operation)?;
                }
            }
            SimRemedy::Recover => {
                let command = SimCommand::Recover(cluster.down_nodes());
                if cluster.send(&command)?.is_some() {
                    cluster.count("recover_groups");
                }
            }
            SimRemedy::Run(operation) => run(cluster, operation)?,
        }
        Ok(())
    }
}

fn add_node(cluster: &mut OperatedCluster) -> RuleResult {
    cluster.count("advised-join");
    let (host, end) = (cluster.join()?, cluster.world.now + JOIN_BOUND);
    while cluster.machines[host].node.is_none() {
        if cluster.world.now >= end {
            return Err(format!("advice: the new node on host {host} cannot join"));
        }
        cluster.wait(500)?;
    }
    Ok(())
}

fn run(cluster: &mut OperatedCluster, operation: Operation) -> RuleResult {
    cluster.count("advised-command");
    let command = SimCommand::Operate(operation);
    for _ in 0..ATTEMPTS_MAX {
        match cluster.send(&command)? {
            Some(result) if result.refusal.is_empty() => return Ok(()),
            Some(result) => {
                return Err(format!(
                    "advice: {command:?} was refused: {}",
                    result.detail
                ));
            }
            None => cluster.wait(1000)?,
        }
    }
    Err(format!("advice: {command:?} gets no response"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_parsed_and_an_unknown_command_fails() {
        let text = "start nodes 1, 2 and node 7; run `caucus group remove 4 --undo`, or set `balance.auto`";
        assert_eq!(named_nodes(text), [1, 2, 7].map(NodeId));
        let undo = Operation::EmptyGroup(EmptyGroup {
            group: 4,
            undo: true,
        });
        assert_eq!(recommended(text, None), Ok(vec![undo]));
        assert!(recommended("run `caucus group remove GROUP`", None).is_err());
    }
}
