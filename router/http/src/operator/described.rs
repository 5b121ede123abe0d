//! The operations that read the state of the cluster.

use serde_json::{Value, json};

use super::{change, plans, routes, splits, stop, top};
use crate::openapi::{
    ObjectSchema, Operation, decimal, either, fields, get, list, number, or_null, text, word,
};
use crate::problem::Code;

pub(crate) fn operations() -> Vec<Operation> {
    let mut operations = views();
    operations.push(super::verify::view());
    operations.extend(of_rebalancing());
    operations.extend(change::operations());
    operations.extend(routes::operations());
    operations.extend(splits::operations());
    operations
}

fn views() -> Vec<Operation> {
    let (node, group) = (&[Code::NodeNotFound], &[Code::GroupNotFound]);
    vec![
        get(
            "get_cluster",
            "/v1/cluster",
            "Returns the cluster's state and health problems",
        )
        .shows(super::cluster)
        .gives(200, cluster()),
        get("list_nodes", "/v1/nodes", "Lists nodes")
            .shows(super::nodes)
            .gives(200, list(of_node().named("Node"))),
        get(
            "get_node",
            "/v1/nodes/{node}",
            "Returns a node with its replicas",
        )
        .shows(super::node)
        .gives(200, node_with_groups())
        .fails(node),
        stop::view(),
        get("list_groups", "/v1/groups", "Lists data groups")
            .shows(super::groups)
            .gives(200, list(of_group())),
        get(
            "get_group",
            "/v1/groups/{group}",
            "Returns a group; 0 is the placement group",
        )
        .shows(super::group)
        .gives(200, of_group())
        .fails(group),
        get("list_vnodes", "/v1/vnodes", "Lists vnodes")
            .shows(super::vnodes)
            .query(&["group"])
            .gives(200, list(of_vnode()))
            .fails(group),
        get("get_vnode", "/v1/vnodes/{vnode}", "Returns a vnode")
            .shows(super::vnode)
            .gives(200, of_vnode())
            .fails(&[Code::VnodeNotFound]),
        get(
            "get_ring",
            "/v1/ring",
            "Returns each group's share of the ring, the location of a key, or the groups of a prefix",
        )
        .shows(super::ring)
        .query(&["key", "key64", "prefix"])
        .gives(200, either([ring(), home(), prefix_groups()]))
        .fails(&[Code::KeyEmpty, Code::KeyTooLong]),
        top_view(),
    ]
}

fn cluster() -> Value {
    let problem = fields()
        .has("status", word("healthy degraded unavailable"))
        .texts("kind problem advice");
    let placement = fields().list("replicas", replica());
    let warning = fields().texts("kind problem advice");
    let tolerates = fields().numbers("nodes").has("zones", or_null(number()));
    let replication = fields().has("factor", or_null(number()));
    fields()
        .has("status", word("healthy degraded unavailable"))
        .list("problems", problem.named("ClusterProblem"))
        .list("warnings?", warning.named("ClusterWarning"))
        .has("tolerates?", tolerates)
        .has("watch_lag?", fields().numbers("behind oldest_ms"))
        .has("replication?", replication.list("resizing", number()))
        .has("follow?", crate::follow::described_summary())
        .texts("cluster_id")
        .numbers("epoch level vnodes")
        .list("nodes", of_node().named("Node"))
        .has("placement", placement)
        .list("groups", of_group())
        .named("Cluster")
}

fn of_node() -> ObjectSchema {
    let state = word("up leaving draining silent suspect unknown");
    fields()
        .numbers("node replicas leads")
        .has("state", state)
        .has("suspect", or_null(json!({ "type": "boolean" })))
        .has("silent_ms level disk_bytes free_bytes", or_null(number()))
        .has("set_aside_bytes?", or_null(number()))
        .has("release build_commit", or_null(text()))
        .texts("peer_address client_address zone")
        .has("roles", fields().booleans("router shard placement"))
        .booleans("in_placement")
}

fn node_with_groups() -> Value {
    let replica = fields()
        .numbers("group replica")
        .booleans("leads")
        .has("behind", or_null(number()))
        .has("stopped", or_null(text()));
    let groups = list(replica.named("ReplicaOfNode"));
    of_node().has("groups", groups).named("NodeWithReplicas")
}

fn replica() -> Value {
    let replica = fields().numbers("replica node");
    replica
        .has("role", word("voter learner"))
        .has("peer_address client_address stopped?", or_null(text()))
        .has("behind?", or_null(number()))
        .named("Replica")
}

fn of_group() -> Value {
    let change = fields().numbers("change");
    let change = change.has("joins leaves", or_null(number()));
    fields()
        .numbers("group vnodes")
        .has("change", or_null(change.named("ReplicaChange")))
        .has("state", word("bootstrapping active"))
        .has("leader", or_null(number()))
        .has("arc_share", decimal())
        .list("replicas", replica())
        .named("Group")
}

fn of_vnode() -> Value {
    fields()
        .numbers("vnode group")
        .list("split_groups?", number())
        .has("arc_share", decimal())
        .has("bytes", or_null(number()))
        .has("reads_per_s writes_per_s", or_null(decimal()))
        .named("Vnode")
}

fn share() -> Value {
    let share = fields().numbers("group vnodes");
    share.has("arc_share", decimal()).named("Share")
}

fn ring() -> Value {
    let ring = fields().numbers("epoch vnodes");
    ring.list("groups", share())
        .list("splits?", splits::directory_schema())
        .named("Ring")
}

fn home() -> Value {
    let leader = fields().numbers("node");
    let leader = leader.has("client_address", or_null(text()));
    fields()
        .key()
        .texts("position routing_key? routing_key64?")
        .numbers("vnode group epoch")
        .has("split_mode?", word(splits::MODES))
        .key_names("range_start range_end")
        .has("leader", or_null(leader.named("LeadingNode")))
        .has("replicas", or_null(list(replica())))
        .named("Home")
}

fn prefix_groups() -> Value {
    fields()
        .texts("prefix? prefix64?")
        .numbers("group_count cluster_group_count epoch")
        .list("groups", number())
        .named("PrefixGroups")
}

/// Returns the schema of a `/v1/top` row, whose fields depend on `by`.
fn row() -> Value {
    fields()
        .key_names("key directory")
        .has("vnode? group? bytes?", or_null(number()))
        .has("arc_share? requests_per_s?", decimal())
        .has("reads_per_s? writes_per_s?", or_null(decimal()))
        .named("Busy")
}

fn of_rebalancing() -> Vec<Operation> {
    let (plan, explain) = ("/v1/rebalance/plan", "/v1/rebalance/explain");
    let moved = fields().numbers("change from to vnodes copied_bytes? remaining_bytes?");
    let moved = moved.has("state", word("copying cleaning"));
    let moved = moved.key_names("prefix");
    let replica = fields().numbers("group from to copied_bytes? remaining_bytes?");
    let progress = fields().numbers("copied_bytes remaining_bytes bytes_per_s");
    let progress = progress.has("remaining_seconds", or_null(number()));
    let rebalance = fields()
        .numbers("epoch")
        .booleans("paused")
        .list("moves", moved.named("VnodeMove"))
        .list("planned", fields().numbers("from to vnodes"))
        .list("range_moves?", splits::range_move_schema())
        .list("emptying", number())
        .list("draining?", fields().numbers("node replicas"))
        .list("replica_moves?", replica)
        .has("progress?", progress)
        .list("groups", share());
    let planned = fields().numbers("group");
    let planned = fields()
        .numbers("epoch")
        .has("waits_for", or_null(text()))
        .list("range_moves?", splits::range_move_schema())
        .list("groups", planned.has("arc_share planned_share", decimal()));
    let planned = plans::with_change_fields(planned);
    let held = fields().texts("what why").has("remedy", or_null(text()));
    let held = held.booleans("skew?");
    let codes = &[Code::MixedVersions, Code::BadTarget];
    vec![
        get(
            "get_rebalance",
            "/v1/rebalance",
            "Returns the moves and drains in progress",
        )
        .shows(super::rebalance)
        .gives(200, rebalance.named("Rebalance")),
        plans::history_view(),
        get(
            "get_plan",
            plan,
            "Returns the changes that would balance the cluster",
        )
        .shows(super::plan)
        .gives(200, planned.named("RebalancePlan"))
        .fails(codes),
        get(
            "explain_rebalance",
            explain,
            "Explains deviations from the desired placement",
        )
        .shows(super::explain)
        .gives(200, list(held.named("Held")))
        .fails(codes),
    ]
}

fn top_view() -> Operation {
    get(
        "get_top",
        "/v1/top",
        "Lists the busiest groups, vnodes, directories or keys",
    )
    .shows(top::top)
    .more("For directories and keys, a `Caucus-Warning` header names each node that did not report its keys.")
    .query(&["by", "limit"])
    .param(
        "by",
        word("group vnode directory key"),
        "the dimension to aggregate by",
    )
    .limit(top::ROWS_MAX, "rows, 20 by default")
    .gives(200, list(row()))
}
