//! Piped output of the operator commands: short table cells, and a paragraph per problem.

use caucus_http_types::cluster::{Cluster, GroupInfo, NodeInfo, PlacementGroup, ReplicaInfo};
use caucus_http_types::rebalance::{
    Applied, Held, PlannedShare, Rebalance, RebalancePlan, ReplicaStep, Step, VnodeMove,
};
use caucus_http_types::ring::{ReportedPrefix, Ring, SplitDirectory, Splits};
use serde_json::{Value, json};

/// Returns the JSON name of a field, or an array of names, and checks that the type has these fields. Code that must keep a
/// response's unknown fields uses it to edit the JSON.
macro_rules! field {
    ($type:ident.$name:ident) => {{
        let _ = |it: $type| it.$name;
        stringify!($name)
    }};
    ($type:ident: $($name:ident),+) => {
        [$(field!($type.$name)),+]
    };
}
pub(super) use field;

/// Formats the cluster's status and a paragraph for each problem.
pub(super) fn status_text(cluster: &Cluster) -> String {
    let problems = cluster.problems.iter();
    let problems = problems.map(|it| format!("\n{}\n  {}\n", it.problem, it.advice));
    match cluster.status.as_str() {
        "" => "unknown\n".to_owned(),
        status => format!("{status}\n{}", problems.collect::<String>()),
    }
}

/// Shortens a response for a table: replicas become their node IDs, and roles become a list of the enabled ones. Values
/// of an unexpected shape are left unchanged.
pub(super) fn shorten(response: &mut Value) {
    flatten_directories(response, field!(Splits.directories));
    flatten_directories(response, field!(Ring.splits));
    omit_plan_details(response);
    omit_progress(response);
    let has = |name| response.get(name).is_some();
    let has_lists = has(field!(Cluster.groups)) || has(field!(RebalancePlan.steps));
    match response {
        Value::Array(items) => items.iter_mut().for_each(shorten_item),
        _ if has_lists => shorten_cluster(response),
        _ => {}
    }
}

/// Keeps the lines and columns that scripts expect of a plan or a move.
fn omit_plan_details(response: &mut Value) {
    let [steps, plan, replicas] = field!(Applied: steps, plan, replicas);
    if response.get(steps).or(response.get(plan)).is_some() {
        list(response, steps).for_each(|it| omit(it, &field!(Step: bytes)));
        list(response, replicas).for_each(|it| omit(it, &field!(ReplicaStep: bytes, drain)));
        omit(
            response,
            &field!(Applied: plan, bytes, estimated_seconds, original),
        );
    }
}

/// Keeps the lines and columns that scripts expect of the status of rebalancing.
fn omit_progress(response: &mut Value) {
    let [moves, replica_moves] = field!(Rebalance: moves, replica_moves);
    if response.get(moves).is_some() {
        let copied = field!(VnodeMove: copied_bytes, remaining_bytes);
        list(response, moves).for_each(|it| omit(it, &copied));
        list(response, replica_moves).for_each(|it| omit(it, &copied));
        omit(response, &field!(Rebalance: progress));
    }
}

fn omit(item: &mut Value, names: &[&str]) {
    if let Some(fields) = item.as_object_mut() {
        fields.retain(|name, _| !names.contains(&&**name));
    }
}

/// Moves the ranges of the split directories in the list `name` into one table, and their targets into another.
fn flatten_directories(response: &mut Value, name: &str) {
    let [ranges, target] = field!(SplitDirectory: ranges, target);
    for (field, table) in [(ranges, "ranges"), (target, "targets")] {
        let mut rows = Vec::new();
        for directory in list(response, name).filter_map(Value::as_object_mut) {
            let Some(Value::Array(ranges)) = directory.remove(field) else {
                continue;
            };
            for mut range in ranges.into_iter().filter(Value::is_object) {
                for prefix in field!(ReportedPrefix: prefix, prefix64, prefix_hidden) {
                    if let Some(value) = directory.get(prefix) {
                        range[prefix] = value.clone();
                    }
                }
                rows.push(range);
            }
        }
        if !rows.is_empty() {
            response[table] = rows.into();
        }
    }
}

fn shorten_cluster(cluster: &mut Value) {
    let placement = &cluster[field!(Cluster.placement)];
    let placement = placement.get(field!(PlacementGroup.replicas)).map(places);
    if let Some(placement) = placement {
        cluster[field!(Cluster.placement)] = placement;
        // Further lines and tables would confuse scripts.
        if let Some(fields) = cluster.as_object_mut() {
            let omitted = field!(Cluster: warnings, tolerates, replication, watch_lag);
            fields.retain(|name, _| !omitted.contains(&&**name));
        }
    }
    list(cluster, field!(Cluster.groups)).for_each(shorten_item);
    list(cluster, field!(Cluster.nodes)).for_each(shorten_item);
    list(cluster, field!(RebalancePlan.steps)).for_each(shorten_item);
}

/// Shortens one node, group or vnode of a list.
fn shorten_item(item: &mut Value) {
    if let Some(replicas) = item.get_mut(field!(GroupInfo.replicas)) {
        *replicas = places(replicas);
    }
    // A plan's vnode list is long, so show only its length.
    if let Some(vnodes) = item.get_mut(field!(Step.vnodes))
        && let Some(count) = vnodes.as_array().map(Vec::len)
    {
        *vnodes = count.into();
    }
    for name in field!(PlannedShare: arc_share, planned_share) {
        if let Some(share) = item.get(name).and_then(Value::as_f64) {
            item[name] = json!(format!("{:.2}%", share * 100.0));
        }
    }
    if let Some(roles) = item.get_mut(field!(NodeInfo.roles)) {
        *roles = had(roles);
    }
    // A `skew` column would shift the other columns of `rebalance explain`.
    if let Some(fields) = item.as_object_mut() {
        fields.remove(field!(Held.skew));
    }
}

fn list<'a>(cluster: &'a mut Value, name: &str) -> impl Iterator<Item = &'a mut Value> {
    let items = cluster.get_mut(name).and_then(Value::as_array_mut);
    items.into_iter().flatten()
}

fn places(replicas: &Value) -> Value {
    let Some(replicas) = replicas.as_array() else {
        return replicas.clone();
    };
    replicas
        .iter()
        .map(|replica| replica[field!(ReplicaInfo.node)].clone())
        .collect()
}

fn had(roles: &Value) -> Value {
    let Some(roles) = roles.as_object() else {
        return roles.clone();
    };
    let had = roles.iter().filter(|(_, has)| **has == json!(true));
    had.map(|(role, _)| json!(role)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_short_cells() {
        let replicas = json!([{"node": 1, "replica": 4}, {"node": 3, "replica": 5}]);
        let mut cluster = json!({
            "placement": {"replicas": replicas},
            "groups": [{"group": 1, "arc_share": 0.16666, "replicas": replicas}],
            "nodes": [{"node": 1, "roles": {"router": true, "shard": false}}],
            "steps": [{"arc_share": 0.08333, "vnodes": [7, 11]}],
        });
        shorten(&mut cluster);
        let expected = json!({
            "placement": [1, 3],
            "groups": [{"group": 1, "arc_share": "16.67%", "replicas": [1, 3]}],
            "nodes": [{"node": 1, "roles": ["router"]}],
            "steps": [{"arc_share": "8.33%", "vnodes": 2}],
        });
        assert_eq!(cluster, expected);
        let mut vnodes = json!([{"vnode": 3, "arc_share": 0.00024}]);
        shorten(&mut vnodes);
        assert_eq!(vnodes, json!([{"vnode": 3, "arc_share": "0.02%"}]));
        let mut other = json!({"error": 1});
        shorten(&mut other);
        assert_eq!(other, json!({"error": 1}));
    }

    #[test]
    fn piped_output_omits_the_progress_of_rebalancing() {
        let rows = json!([{"to": 4, "copied_bytes": 1, "remaining_bytes": 2}]);
        let mut status = json!({"moves": rows, "replica_moves": rows, "progress": {}});
        shorten(&mut status);
        let rows = json!([{"to": 4}]);
        assert_eq!(status, json!({"moves": rows, "replica_moves": rows}));
    }

    #[test]
    fn ranges_and_targets_get_their_own_tables() {
        let (first, second) = (
            json!({"start": "/a/", "group": 1}),
            json!({"start": "/a/m", "group": 2}),
        );
        let mut splits = json!({"directories": [{"prefix": "/a/", "ranges": [first, second], "target": [first]}]});
        shorten(&mut splits);
        let row =
            |start: &str, group: u32| json!({"prefix": "/a/", "start": start, "group": group});
        let expected = json!({
            "directories": [{"prefix": "/a/"}],
            "ranges": [row("/a/", 1), row("/a/m", 2)],
            "targets": [row("/a/", 1)],
        });
        assert_eq!(splits, expected);
    }

    #[test]
    fn status_lists_each_problem_with_its_advice() {
        let problem = json!({"problem": "node 3 has been silent", "advice": "start it again"});
        let text = |cluster| status_text(&serde_json::from_value(cluster).unwrap());
        let cluster = json!({"status": "degraded", "problems": [problem]});
        let expected = "degraded\n\nnode 3 has been silent\n  start it again\n";
        assert_eq!(text(cluster), expected);
        assert_eq!(
            text(json!({"status": "healthy", "problems": []})),
            "healthy\n"
        );
    }
}
