//! Piped output of the operator commands: short table cells, and a paragraph per problem.

use serde_json::{Value, json};

/// Formats the cluster's status and a paragraph for each problem.
pub(super) fn status_text(cluster: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or("unknown").to_owned();
    let problems = cluster["problems"].as_array();
    let problems = problems.into_iter().flatten().map(|problem| {
        let (what, advice) = (text(&problem["problem"]), text(&problem["advice"]));
        format!("\n{what}\n  {advice}\n")
    });
    format!(
        "{}\n{}",
        text(&cluster["status"]),
        problems.collect::<String>()
    )
}

/// Shortens a response for a table: replicas become their node IDs, and roles become a list of the enabled ones. Values
/// of an unexpected shape are left unchanged.
pub(super) fn shorten(response: &mut Value) {
    flatten_directories(response, "directories");
    flatten_directories(response, "splits");
    omit_plan_details(response);
    omit_progress(response);
    match response {
        Value::Array(items) => items.iter_mut().for_each(shorten_item),
        _ if response.get("groups").or(response.get("steps")).is_some() => {
            shorten_cluster(response)
        }
        _ => {}
    }
}

/// Keeps the lines and columns that scripts expect of a plan or a move.
fn omit_plan_details(response: &mut Value) {
    let omit = |item: &mut Value| {
        if let Some(fields) = item.as_object_mut() {
            fields.retain(|name, _| {
                !["plan", "bytes", "estimated_seconds", "drain", "original"].contains(&&**name)
            });
        }
    };
    if response.get("steps").or(response.get("plan")).is_some() {
        list(response, "steps").for_each(omit);
        list(response, "replicas").for_each(omit);
        omit(response);
    }
}

/// Keeps the lines and columns that scripts expect of the status of rebalancing.
fn omit_progress(response: &mut Value) {
    let omit = |item: &mut Value| {
        if let Some(fields) = item.as_object_mut() {
            let omitted = ["progress", "copied_bytes", "remaining_bytes"];
            fields.retain(|name, _| !omitted.contains(&&**name));
        }
    };
    if response.get("moves").is_some() {
        list(response, "moves").for_each(omit);
        list(response, "replica_moves").for_each(omit);
        omit(response);
    }
}

/// Moves the ranges of the split directories in the list `name` into one table, and their targets into another.
fn flatten_directories(response: &mut Value, name: &str) {
    for (field, table) in [("ranges", "ranges"), ("target", "targets")] {
        let mut rows = Vec::new();
        for directory in list(response, name).filter_map(Value::as_object_mut) {
            let Some(Value::Array(ranges)) = directory.remove(field) else {
                continue;
            };
            for mut range in ranges.into_iter().filter(Value::is_object) {
                for prefix in ["prefix", "prefix64", "prefix_hidden"] {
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
    let placement = cluster.pointer("/placement/replicas").map(places);
    if let Some(placement) = placement {
        cluster["placement"] = placement;
        // Further lines and tables would confuse scripts.
        if let Some(fields) = cluster.as_object_mut() {
            let omitted = ["warnings", "tolerates", "replication", "watch_lag"];
            fields.retain(|name, _| !omitted.contains(&&**name));
        }
    }
    list(cluster, "groups").for_each(shorten_item);
    list(cluster, "nodes").for_each(shorten_item);
    list(cluster, "steps").for_each(shorten_item);
}

/// Shortens one node, group or vnode of a list.
fn shorten_item(item: &mut Value) {
    if let Some(replicas) = item
        .get("replicas")
        .filter(|all| all.is_array())
        .map(places)
    {
        item["replicas"] = replicas;
    }
    // A plan's vnode list is long, so show only its length.
    if let Some(vnodes) = item.get("vnodes").and_then(Value::as_array) {
        item["vnodes"] = json!(vnodes.len());
    }
    for name in ["arc_share", "planned_share"] {
        if let Some(share) = item.get(name).and_then(Value::as_f64) {
            item[name] = json!(format!("{:.2}%", share * 100.0));
        }
    }
    if let Some(roles) = item.get("roles").map(had) {
        item["roles"] = roles;
    }
    // A `skew` column would shift the other columns of `rebalance explain`.
    if let Some(fields) = item.as_object_mut() {
        fields.remove("skew");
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
        .map(|replica| replica["node"].clone())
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
        let cluster = json!({"status": "degraded", "problems": [problem]});
        let expected = "degraded\n\nnode 3 has been silent\n  start it again\n";
        assert_eq!(status_text(&cluster), expected);
        assert_eq!(
            status_text(&json!({"status": "healthy", "problems": []})),
            "healthy\n"
        );
    }
}
