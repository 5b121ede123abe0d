//! The operations that read the state of the cluster.

use super::{change, plans, routes, splits, stop, top};
use crate::openapi::{Operation, get, word};
use crate::problem::Code;

/// Returns the operations of this module.
pub fn operations() -> Vec<Operation> {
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
        .shows(super::health::cluster),
        get("list_nodes", "/v1/nodes", "Lists nodes")
            .shows(super::nodes),
        get(
            "get_node",
            "/v1/nodes/{node}",
            "Returns a node with its replicas",
        )
        .shows(super::node)
        .fails(node),
        stop::view(),
        get("list_groups", "/v1/groups", "Lists data groups")
            .shows(super::groups),
        get(
            "get_group",
            "/v1/groups/{group}",
            "Returns a group; 0 is the placement group",
        )
        .shows(super::group)
        .fails(group),
        get("list_vnodes", "/v1/vnodes", "Lists vnodes")
            .shows(super::vnodes)
            .query(&["group"])
            .fails(group),
        get("get_vnode", "/v1/vnodes/{vnode}", "Returns a vnode")
            .shows(super::vnode)
            .fails(&[Code::VnodeNotFound]),
        get(
            "get_ring",
            "/v1/ring",
            "Returns each group's share of the ring, the location of a key, or the groups of a prefix",
        )
        .shows(super::ring)
        .query(&["key", "key64", "prefix"])
        .fails(&[Code::KeyEmpty, Code::KeyTooLong]),
        top_view(),
    ]
}

fn of_rebalancing() -> Vec<Operation> {
    let (plan, explain) = ("/v1/rebalance/plan", "/v1/rebalance/explain");
    let codes = &[Code::BadTarget];
    vec![
        get(
            "get_rebalance",
            "/v1/rebalance",
            "Returns the moves and drains in progress",
        )
        .shows(super::rebalance),
        plans::history_view(),
        get(
            "get_plan",
            plan,
            "Returns the changes that would balance the cluster",
        )
        .shows(super::plan)
        .fails(codes),
        get(
            "explain_rebalance",
            explain,
            "Explains deviations from the desired placement",
        )
        .shows(super::explain)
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
}
