//! Views of the cluster, its nodes and its groups.

use serde_json::Value;

use super::health;
use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Bytes, Count, Name, Share, Status, With};
use crate::terminal::{Column, items, plain, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("cluster", cluster),
    ("node list", |v| v.list("", NODES, "No nodes have joined.")),
    ("node show", node),
    ("node drain", |v| {
        v.started("Node {$node} is draining.", FOLLOW_NODE)
    }),
    ("node replace", |v| {
        v.started("Node {$with} is replacing node {$node}.", FOLLOW_NODE)
    }),
    ("node undrain", undrain),
    ("node add", undrain),
    ("node discard-set-aside", |v| {
        v.say("Node {$node} has discarded the data that was set aside.")
    }),
    ("node remove", remove_node),
    ("group list", |v| {
        v.screen.table(&groups(v.rows("")), GROUPS)
    }),
    ("group show", group),
    ("group transfer-leader", |v| {
        v.say("Node {leader} leads group {group}.")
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

const NODES: &[Column] = &[
    ("Node", "node", Name),
    ("Name", "name", Name),
    ("State", "state", Status),
    ("Address", "client_address", Name),
    ("Zone", "zone", Name),
    ("Replicas", "replicas", Count),
    ("Leads", "leads", Count),
    ("Disk free", "free_bytes", Bytes),
    ("Release", "release", Name),
    ("Commit", "build_commit", Name),
];

const GROUPS: &[Column] = &[
    ("Group", "group", With(group_name)),
    ("State", "state", Status),
    ("Leader", "leader", Name),
    ("Nodes", "replicas", With(replica_nodes)),
    ("Vnodes", "vnodes", Count),
    ("Share", "arc_share", Share),
];

fn cluster(v: &mut CommandView<'_>) {
    match v.argument("what").as_str() {
        "upgrade" => v.say("The cluster is at format level {level}."),
        "replication" => v.started(
            "The replication factor is now {$factor}.",
            "`caucus group list` shows the replicas of each group.",
        ),
        "status" => health::status(v),
        _ => {
            health::status(v);
            v.screen.gap();
            v.fields(&[
                ("Cluster ID", "cluster_id", Name),
                ("Format level", "level", Name),
                ("Epoch", "epoch", Name),
                ("Replication factor", "replication.factor", Name),
                ("Placement nodes", "placement.replicas", With(replica_nodes)),
            ]);
            v.section("Nodes", "nodes", NODES);
            v.screen
                .section("Data groups", &groups(v.rows("groups")), GROUPS);
        }
    }
}

fn node(v: &mut CommandView<'_>) {
    v.fields(&[
        ("Node", "node", Name),
        ("Name", "name", Name),
        ("State", "state", Status),
        ("Last heartbeat", "silent_ms", With(ago)),
        ("Client address", "client_address", Name),
        ("Peer address", "peer_address", Name),
        ("Zone", "zone", Name),
        ("Roles", "roles", With(roles)),
        ("Placement replica", "in_placement", Name),
        ("Disk used", "disk_bytes", Bytes),
        ("Set aside", "set_aside_bytes", Bytes),
        ("Disk free", "free_bytes", Bytes),
        ("Release", "release", Name),
        ("Commit", "build_commit", Name),
        ("Format level", "level", Name),
    ]);
    v.screen.gap();
    let columns = [
        ("Group", "group", Name),
        ("Replica", "replica", Name),
        ("Leader", "leads", Name),
        ("Lag", "behind", Count),
        ("Stopped", "stopped", Status),
    ];
    v.list(
        "groups",
        &columns,
        "The node has no replicas of data groups.",
    );
}

fn undrain(v: &mut CommandView<'_>) {
    v.say("Node {$node} can hold replicas again.");
}

fn remove_node(v: &mut CommandView<'_>) {
    match v.has("dead") {
        true => v.started(
            "Node {$node} is marked as lost. Other nodes are rebuilding any replicas that it held.",
            "The same command with --wait completes the removal.",
        ),
        false => v.say("Node {$node} was removed."),
    }
}

fn group(v: &mut CommandView<'_>) {
    v.screen.fields(&summarized(v.response), GROUPS);
    let columns = [
        ("Node", "node", Name),
        ("Replica", "replica", Name),
        ("Role", "role", Status),
        ("Address", "client_address", Name),
        ("Lag", "behind", Count),
        ("Stopped", "stopped", Status),
    ];
    v.section("Replicas", "replicas", &columns);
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

fn groups(rows: &[Value]) -> Vec<Value> {
    rows.iter().map(summarized).collect()
}

/// Returns a group with its most urgent condition as its state.
fn summarized(group: &Value) -> Value {
    let mut fields = group.as_object().cloned().unwrap_or_default();
    let state = if group["leader"].is_null() {
        "no leader".to_owned()
    } else if items(&group["replicas"])
        .iter()
        .any(|it| it["stopped"].is_string())
    {
        "replica stopped".to_owned()
    } else if group["change"].is_object() {
        "changing replicas".to_owned()
    } else {
        plain(&group["state"])
    };
    fields.insert("state".to_owned(), state.into());
    if group["group"] == 0 {
        fields.retain(|name, _| name != "vnodes" && name != "arc_share");
    }
    fields.into()
}

pub(super) fn group_name(id: &Value) -> String {
    match id.as_u64() {
        Some(0) => "0 (placement)".to_owned(),
        _ => plain(id),
    }
}

pub(super) fn replica_nodes(replicas: &Value) -> String {
    let mut replicas: Vec<_> = items(replicas).iter().collect();
    replicas.sort_by_key(|it| it["node"].as_u64());
    let nodes = replicas.iter().map(|it| match it["role"].as_str() {
        Some("voter") | None => plain(&it["node"]),
        Some(role) => format!("{} ({role})", it["node"]),
    });
    plain(&nodes.collect())
}

fn roles(roles: &Value) -> String {
    let names = ["router", "shard", "placement"].into_iter();
    plain(&names.filter(|name| roles[name] == true).collect())
}

fn ago(ms: &Value) -> String {
    units::duration(ms.as_u64().unwrap_or(0) / 1000) + " ago"
}
