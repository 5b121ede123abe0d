//! The changes that one node misses, and the loss of a quorum that follows them.

use caucus_api::placement::operate::Operation;
use caucus_api::placement::{MoveReplica, Plan, SetRoute};
use caucus_ring::{Group, GroupId};

use super::fixtures;
use crate::careless::cluster::{OperatedCluster, RuleResult};
use crate::careless::commands::{COMMANDS, SimCommand};
use crate::careless::machines::{all_groups, host_of, pick};
use crate::careless::run::{command, name_of};
use crate::leaders::Leaders;
use crate::wire::HostId;

/// The time for which the operator waits for a change, in ms. A slower change is unfinished at the loss.
const CHANGE_WAIT: u64 = 6_000;
/// The routing rule that hashes the whole key.
const WHOLE_KEY: u32 = 3;

#[derive(Clone, Copy)]
enum MissedChange {
    /// A new node takes replicas from this host.
    Successor(HostId),
    Leases,
    Rule,
    AnyCommand,
}

/// Stops a node, and changes the cluster. Returns the host of that node.
pub(super) fn miss_changes(cluster: &mut OperatedCluster) -> RuleResult<HostId> {
    let absent = cluster.random.usize(..cluster.shape.nodes);
    cluster.kill(absent);
    let other = (absent + 1) % cluster.shape.nodes;
    let mut changes = vec![
        MissedChange::Successor(absent),
        MissedChange::Successor(other),
    ];
    changes.truncate(pick(&mut cluster.random, &[0, 1, 1, 2]));
    let commands: usize = pick(&mut cluster.random, &[0, 2, 4, 8]);
    let mut others = vec![MissedChange::AnyCommand; commands];
    others.push(MissedChange::Leases);
    others.extend((cluster.random.u8(..8) == 0).then_some(MissedChange::Rule));
    for change in others {
        let position = cluster.random.usize(..=changes.len());
        changes.insert(position, change);
    }
    let rows = COMMANDS.iter();
    let names = rows.flat_map(|row| std::iter::repeat_n(name_of(row), row.1));
    let names = Vec::from_iter(names.filter(|it| *it != "recover_groups"));
    let mut saved_plan = Plan::default();
    for change in changes {
        match change {
            MissedChange::Successor(host) => add_successor(cluster, host)?,
            MissedChange::Leases => {
                let changed = cluster.call(fixtures::change_leases(cluster.router.clone()))?;
                cluster.note(format!("leases changed: {changed:?}"));
            }
            MissedChange::Rule => change_rule(cluster)?,
            MissedChange::AnyCommand => {
                let name = pick(&mut cluster.random, &names);
                command(cluster, Some(name), &mut saved_plan)?;
            }
        }
        let pause = pick(&mut cluster.random, &[0, 50, 300, 1000]);
        cluster.wait(pause)?;
    }
    Ok(absent)
}

fn add_successor(cluster: &mut OperatedCluster, predecessor: HostId) -> RuleResult {
    let host = cluster.join()?;
    if !cluster.wait_until(5 * CHANGE_WAIT, |it| it.machines[host].node.is_some())? {
        return Err(format!(
            "completion: the new node on host {host} cannot join"
        ));
    }
    // The placement leader needs the node's first report.
    cluster.wait(1200)?;
    let (from, to) = (cluster.node_of(predecessor), cluster.node_of(host));
    let held = all_groups(&cluster.map).filter(|it| it.replica_on(from.into()).is_some());
    let mut groups = Vec::from_iter(held.map(|it| it.id.0));
    groups.retain(|_| cluster.random.u8(..4) > 0);
    for group in groups {
        let request = Operation::MoveReplica(MoveReplica { group, from, to });
        let result = cluster.send(&SimCommand::Operate(request))?;
        let has_left = |it: &OperatedCluster| {
            let known = it.map.group(GroupId(group));
            known.is_none_or(|known| known.replica_on(from.into()).is_none())
        };
        if result.is_some_and(|it| it.refusal.is_empty())
            && cluster.wait_until(CHANGE_WAIT, has_left)?
        {
            cluster.count("missed-membership");
        }
    }
    Ok(())
}

/// Empties a prefix, gives it a routing rule, and writes its keys again.
fn change_rule(cluster: &mut OperatedCluster) -> RuleResult {
    let emptied = cluster.call(fixtures::empty_prefix(cluster.router.clone()))?;
    cluster.note(format!("prefix emptied: {emptied:?}"));
    cluster.send(&SimCommand::Compact { is_physical: true })?;
    let version = cluster.map.rules().version();
    cluster.send(&SimCommand::Operate(Operation::SetRoute(SetRoute {
        prefix: fixtures::ROUTED_PREFIX.into(),
        kind: WHOLE_KEY,
        segments: 0,
        version: None,
    })))?;
    if cluster.wait_until(CHANGE_WAIT, |it| it.map.rules().version() > version)? {
        cluster.count("missed-rule");
    }
    let filled = cluster.call(fixtures::fill_prefix(cluster.router.clone()))?;
    cluster.note(format!("prefix filled: {filled:?}"));
    Ok(())
}

/// Stops the quorum of at least one group, and starts the absent node. Returns the lost hosts.
pub(super) fn lose_quorum(cluster: &mut OperatedCluster, absent: HostId) -> Vec<HostId> {
    let lost = choose_lost(cluster, absent);
    cluster.note(format!("the hosts {lost:?} are lost"));
    cluster.is_divided = true;
    // A recovered catalog may reuse the ID of a group that only the lost nodes know.
    cluster.world.leaders = Leaders::default();
    for host in cluster.running().into_iter().chain([absent]) {
        // Only the outcome shows which nodes may exit.
        cluster.world.hosts[host].declare_lost(true);
    }
    lost.iter().for_each(|host| cluster.kill(*host));
    let mut survivors = cluster.running();
    survivors.push(absent);
    let moved = pick(&mut cluster.random, &survivors);
    if cluster.random.u8(..5) == 0 {
        if moved != absent {
            cluster.kill(moved);
        }
        cluster.relocate(moved, "relocated-survivor");
    }
    survivors.retain(|host| !cluster.world.hosts[*host].is_up());
    survivors.into_iter().for_each(|host| cluster.start(host));
    lost
}

fn choose_lost(cluster: &mut OperatedCluster, absent: HostId) -> Vec<HostId> {
    let (mut lost, front, initial) = (cluster.running(), cluster.endpoint, cluster.shape.nodes);
    let added = cluster.machines.len() - initial;
    match (cluster.random.u8(..4), initial, added) {
        // The absent node has a replica of every initial group, and remains alone.
        (0, 3, _) | (1 | 2, 3, 2) => {}
        // The other survivor is unknown to it.
        (1 | 2, 3, 1) => lost.retain(|host| *host != initial),
        _ => {
            let groups: Vec<Group> = all_groups(&cluster.map).cloned().collect();
            let group = pick(&mut cluster.random, &groups);
            let voters = group.replicas.iter().filter(|it| it.role.votes());
            let hosts = voters.filter_map(|it| host_of(&cluster.machines, it.node));
            let mut hosts = Vec::from_iter(hosts);
            let count = hosts.len().div_ceil(2);
            hosts.retain(|host| *host != absent);
            cluster.random.shuffle(&mut hosts);
            hosts.truncate(count);
            // A surviving router has the current map, and its clients keep writing.
            hosts.extend((cluster.random.u8(..3) == 0).then_some(front));
            lost.retain(|host| hosts.contains(host));
        }
    }
    lost
}
