//! Views of the cluster, its nodes and its groups.

use caucus_http_types::activity::NodeName;
use caucus_http_types::cluster::{
    Cluster, GroupInfo, GroupLeader, NodeInfo, NodeRoles, Operated, ReplicaInfo, ReplicaOfNode,
    ReplicaRole,
};

use super::health;
use super::view::{CommandView, Renderer};
use crate::cluster::names::WithNames;
use crate::terminal::CellFormat::{Bytes, Count, Name, Share, Status};
use crate::terminal::{Column, cell, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("cluster", cluster),
    ("node list", |v| v.show(nodes)),
    ("node show", |v| v.show(node)),
    ("node drain", |v| {
        v.started("Node {$node} is draining.", FOLLOW_NODE)
    }),
    ("node replace", |v| {
        v.started("Node {$with} is replacing node {$node}.", FOLLOW_NODE)
    }),
    ("node undrain", |v| {
        v.say("Node {$node} can hold replicas again.")
    }),
    ("node discard-set-aside", |v| {
        v.say("Node {$node} has discarded the data that was set aside.")
    }),
    ("node remove", remove_node),
    ("group list", |v| {
        v.show(|v, groups: &Vec<GroupInfo>| v.screen.table(groups, GROUPS))
    }),
    ("group show", |v| v.show(group)),
    ("group transfer-leader", |v| {
        v.show(|v, GroupLeader { group, leader }: &GroupLeader| {
            v.say_text(format!("Node {leader} leads group {group}."))
        })
    }),
    ("group move-replica", |v| {
        v.started(
            "A replica of group {$group} is moving from node {$from} to node {$to}.",
            FOLLOW_GROUP,
        )
    }),
    ("group add-replica", |v| {
        v.started(
            "Group {$group} is adding a replica on node {$on}.",
            FOLLOW_GROUP,
        )
    }),
    ("group remove-replica", |v| {
        v.started(
            "Group {$group} is removing its replica on node {$on}.",
            FOLLOW_GROUP,
        )
    }),
    ("group rebuild", |v| {
        v.started(
            "Node {$node} is rebuilding its replica of group {$group}.",
            FOLLOW_GROUP,
        )
    }),
    ("group add", add_groups),
    ("group remove", remove_group),
];

const FOLLOW_NODE: &str = "`caucus node show {$node}` lists its remaining replicas.";
const FOLLOW_GROUP: &str = "`caucus group show {$group}` shows the progress.";
pub(super) const FOLLOW_MOVES: &str = "`caucus rebalance` shows the progress.";

struct NamedNode {
    node: NodeInfo,
    name: Option<String>,
}

const NODES: &[Column<NamedNode>] = &[
    ("Node", |it| cell(it.node.node), Name),
    ("Name", |it| cell(&it.name), Name),
    ("State", |it| cell(&it.node.state), Status),
    ("Address", |it| cell(&it.node.client_address), Name),
    ("Zone", |it| cell(&it.node.zone), Name),
    ("Replicas", |it| cell(it.node.replicas), Count),
    ("Leads", |it| cell(it.node.leads), Count),
    ("Disk free", |it| cell(it.node.free_bytes), Bytes),
    ("Release", |it| cell(&it.node.release), Name),
    ("Commit", |it| cell(&it.node.build_commit), Name),
];

const NODE: &[Column<NamedNode>] = &[
    ("Node", |it| cell(it.node.node), Name),
    ("Name", |it| cell(&it.name), Name),
    ("State", |it| cell(&it.node.state), Status),
    (
        "Last heartbeat",
        |it| cell(it.node.silent_ms.map(ago)),
        Name,
    ),
    ("Client address", |it| cell(&it.node.client_address), Name),
    ("Peer address", |it| cell(&it.node.peer_address), Name),
    ("Zone", |it| cell(&it.node.zone), Name),
    ("Roles", |it| cell(roles(&it.node.roles)), Name),
    ("Placement replica", |it| cell(it.node.in_placement), Name),
    ("Disk used", |it| cell(it.node.disk_bytes), Bytes),
    ("Set aside", |it| cell(it.node.set_aside_bytes), Bytes),
    ("Disk free", |it| cell(it.node.free_bytes), Bytes),
    ("Release", |it| cell(&it.node.release), Name),
    ("Commit", |it| cell(&it.node.build_commit), Name),
    ("Format level", |it| cell(it.node.level), Name),
];

const REPLICAS_OF_NODE: &[Column<ReplicaOfNode>] = &[
    ("Group", |it| cell(it.group), Name),
    ("Replica", |it| cell(it.replica), Name),
    ("Leader", |it| cell(it.leads), Name),
    ("Lag", |it| cell(it.behind), Count),
    ("Stopped", |it| cell(&it.stopped), Status),
];

/// The placement group has no share of the ring.
const GROUPS: &[Column<GroupInfo>] = &[
    ("Group", |it| cell(group_name(it.group)), Name),
    ("State", |it| cell(condition(it)), Status),
    ("Leader", |it| cell(it.leader), Name),
    ("Nodes", |it| cell(replica_nodes(&it.replicas)), Name),
    (
        "Vnodes",
        |it| cell((it.group != 0).then_some(it.vnodes)),
        Count,
    ),
    (
        "Share",
        |it| cell((it.group != 0).then_some(it.arc_share)),
        Share,
    ),
];

const REPLICAS: &[Column<ReplicaInfo>] = &[
    ("Node", |it| cell(it.node), Name),
    ("Replica", |it| cell(it.replica), Name),
    ("Role", |it| cell(&it.role), Status),
    ("Address", |it| cell(&it.client_address), Name),
    ("Lag", |it| cell(it.behind), Count),
    ("Stopped", |it| cell(&it.stopped), Status),
];

const CLUSTER: &[Column<Cluster>] = &[
    ("Cluster ID", |it| cell(&it.cluster_id), Name),
    ("Format level", |it| cell(it.level), Name),
    ("Epoch", |it| cell(it.epoch), Name),
    (
        "Replication factor",
        |it| cell(it.replication.as_ref().map(|it| it.factor)),
        Name,
    ),
    (
        "Placement nodes",
        |it| cell(replica_nodes(&it.placement.replicas)),
        Name,
    ),
];

fn cluster(v: &mut CommandView<'_>) {
    match v.argument("what").as_str() {
        "upgrade" => v.show(|v, Operated { level, .. }: &Operated| {
            v.say_text(format!("The cluster is at format level {level}."))
        }),
        "replication" => v.started(
            "The replication factor is now {$factor}.",
            "`caucus group list` shows the replicas of each group.",
        ),
        "status" => v.show(health::status),
        _ => v.show(overview),
    }
}

fn overview(v: &mut CommandView<'_>, shown: &WithNames<Cluster>) {
    let cluster = &shown.response;
    health::status(v, cluster);
    v.screen.gap();
    v.screen.fields(cluster, CLUSTER);
    let nodes = Vec::from_iter(cluster.nodes.iter().map(|it| named(it, &shown.names)));
    v.screen.section("Nodes", &nodes, NODES);
    v.screen.section("Data groups", &cluster.groups, GROUPS);
}

fn nodes(v: &mut CommandView<'_>, shown: &WithNames<Vec<NodeInfo>>) {
    let nodes = Vec::from_iter(shown.response.iter().map(|it| named(it, &shown.names)));
    v.list(&nodes, NODES, "No nodes have joined.");
}

fn node(v: &mut CommandView<'_>, shown: &WithNames<NodeInfo>) {
    v.screen.fields(&named(&shown.response, &shown.names), NODE);
    v.screen.gap();
    let replicas = shown.response.groups.as_deref().unwrap_or_default();
    v.list(
        replicas,
        REPLICAS_OF_NODE,
        "The node has no replicas of data groups.",
    );
}

fn named(node: &NodeInfo, names: &[NodeName]) -> NamedNode {
    let found = names.iter().find(|it| it.node == node.node);
    NamedNode {
        node: node.clone(),
        name: found.and_then(|it| it.name.clone()),
    }
}

fn remove_node(v: &mut CommandView<'_>) {
    match v.has("dead") {
        true => v.started(
            "Node {$node} is marked as lost, and is removed once other nodes have rebuilt its replicas.",
            FOLLOW_NODE,
        ),
        false => v.say("Node {$node} was removed."),
    }
}

fn group(v: &mut CommandView<'_>, group: &GroupInfo) {
    v.screen.fields(group, GROUPS);
    v.screen.section("Replicas", &group.replicas, REPLICAS);
}

fn add_groups(v: &mut CommandView<'_>) {
    match v.argument("count").as_str() {
        "1" => v.say("The cluster is adding 1 group."),
        _ => v.say("The cluster is adding {$count} groups."),
    }
    v.hint(FOLLOW_MOVES);
}

fn remove_group(v: &mut CommandView<'_>) {
    match v.has("undo") {
        true => v.say("The removal of group {$group} was cancelled."),
        false => v.started(
            "Group {$group} will be removed after its vnodes have moved.",
            FOLLOW_MOVES,
        ),
    }
}

/// Returns the most urgent condition of a group.
fn condition(group: &GroupInfo) -> &str {
    let has_stopped = |it: &ReplicaInfo| matches!(it.stopped, Some(Some(_)));
    if group.leader.is_none() {
        "no leader"
    } else if group.replicas.iter().any(has_stopped) {
        "replica stopped"
    } else if group.change.is_some() {
        "changing replicas"
    } else {
        group.state.as_str()
    }
}

pub(super) fn group_name(id: u32) -> String {
    match id {
        0 => "0 (placement)".to_owned(),
        _ => id.to_string(),
    }
}

pub(super) fn replica_nodes(replicas: &[ReplicaInfo]) -> String {
    let mut replicas = Vec::from_iter(replicas);
    replicas.sort_by_key(|it| it.node);
    let nodes = replicas
        .iter()
        .map(|it| match it.role == ReplicaRole::Voter {
            true => it.node.to_string(),
            false => format!("{} ({})", it.node, it.role),
        });
    Vec::from_iter(nodes).join(", ")
}

fn roles(roles: &NodeRoles) -> Vec<&'static str> {
    let all = [
        ("router", roles.router),
        ("shard", roles.shard),
        ("placement", roles.placement),
    ];
    all.into_iter()
        .filter_map(|(name, has)| has.then_some(name))
        .collect()
}

fn ago(ms: u64) -> String {
    units::duration(ms / 1000) + " ago"
}
