//! Views of the ring, routing rules, rebalancing and splits.

use serde_json::Value;

use super::cluster::{FOLLOW_MOVES, replica_nodes};
use super::health::{bullet, remedy};
use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Bytes, Count, Name, Rate, Seconds, Share, With};
use crate::terminal::{Column, Tone, items, plain, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("vnode list", |v| {
        v.list("", VNODE, "The group owns no vnodes.")
    }),
    ("vnode show", |v| v.fields(VNODE)),
    ("vnode move", |v| {
        v.started(
            "These vnodes are moving to group {$to}: {$vnodes}.",
            FOLLOW_MOVES,
        )
    }),
    ("ring show", ring),
    ("route list", routes),
    ("route set", |v| {
        v.say("The routing rule of {$prefix} was set.")
    }),
    ("route remove", |v| {
        v.say("The prefix {$prefix} now has no routing rule.")
    }),
    ("rebalance", rebalance),
    ("split", split),
    ("merge", |v| {
        v.started(
            "Directory {$prefix} is merging into one group.",
            FOLLOW_MOVES,
        )
    }),
    ("pin", pin),
];

const VNODE: &[Column] = &[
    ("Vnode", "vnode", Name),
    ("Group", "group", Name),
    ("Share", "arc_share", Share),
    ("Size", "bytes", Bytes),
    ("Reads/s", "reads_per_s", Rate),
    ("Writes/s", "writes_per_s", Rate),
    ("Split over", "split_groups", Name),
];

const SHARES: &[Column] = &[
    ("Group", "group", Name),
    ("Vnodes", "vnodes", Count),
    ("Share", "arc_share", Share),
    ("Planned share", "planned_share", Share),
];

const MOVES: &[Column] = &[
    ("From group", "from", Name),
    ("To group", "to", Name),
    ("Vnodes", "vnodes", With(vnode_count)),
    ("Share", "arc_share", Share),
    ("Size", "bytes", Bytes),
    ("Copied", "copied_bytes", Bytes),
    ("Left", "remaining_bytes", Bytes),
    ("Directory", "prefix", Name),
    ("Start", "start", Name),
    ("End", "end", Name),
    ("State", "state", Name),
];

const REPLICA_MOVES: &[Column] = &[
    ("Group", "group", Name),
    ("From node", "from", With(node_or_none)),
    ("To node", "to", With(node_or_none)),
    ("Size", "bytes", Bytes),
    ("Copied", "copied_bytes", Bytes),
    ("Left", "remaining_bytes", Bytes),
    ("Drain", "drain", Name),
];

const PROGRESS: &[Column] = &[
    ("Copied", "progress.copied_bytes", Bytes),
    ("Left to copy", "progress.remaining_bytes", Bytes),
    ("Copy rate", "progress.bytes_per_s", With(byte_rate)),
    ("Time left", "progress.remaining_seconds", Seconds),
];

const NEW_GROUPS: &[Column] = &[("Group", "group", Name), ("Nodes", "nodes", Name)];
const DRAINS: &[Column] = &[("Node", "node", Name), ("Replicas left", "replicas", Count)];

const PLANS: &[Column] = &[
    ("Plan", "plan", Name),
    ("Origin", "origin", Name),
    ("State", "state", Name),
    ("Changes", "changes", Count),
    ("Left", "changes_left", Count),
];

fn node_or_none(node: &Value) -> String {
    match node.as_u64() {
        Some(0) => "none".to_owned(),
        _ => plain(node),
    }
}

fn byte_rate(rate: &Value) -> String {
    format!("{}/s", units::bytes(rate.as_f64().unwrap_or(0.0)))
}

fn vnode_count(vnodes: &Value) -> String {
    vnodes
        .as_array()
        .map_or_else(|| plain(vnodes), |list| list.len().to_string())
}

fn ring(v: &mut CommandView<'_>) {
    if v.has("key") {
        return v.fields(&[
            ("Key", "key", Name),
            ("Routing key", "routing_key", Name),
            ("Position", "position", Name),
            ("Vnode", "vnode", Name),
            ("Split mode", "split_mode", Name),
            ("Range start", "range_start", Name),
            ("Range end", "range_end", Name),
            ("Group", "group", Name),
            ("Nodes", "replicas", With(replica_nodes)),
            ("Leader", "leader.node", Name),
            ("Leader address", "leader.client_address", Name),
        ]);
    }
    if v.has("prefix") {
        v.say("The prefix involves {group_count} of {cluster_group_count group}.");
        match v.rows("groups").len() {
            1 => v.hint("Group {groups} serves all of its keys."),
            _ => {
                v.hint("A listing, a watch or a deletion of the prefix needs each of these groups.")
            }
        }
        return;
    }
    v.screen.table(v.rows("groups"), SHARES);
    v.hint("The ring has {vnodes vnode} at epoch {epoch}.");
    directories(v, "splits");
}

fn routes(v: &mut CommandView<'_>) {
    let columns = [
        ("Prefix", "prefix", Name),
        ("Rule", "rule", Name),
        ("Segments", "segments", Count),
    ];
    v.list("routes", &columns, "No routing rules are set.");
    v.hint("The rules are at version {version}.");
}

fn rebalance(v: &mut CommandView<'_>) {
    match v.argument("what").as_str() {
        "pause" => v.say("Automatic rebalancing is paused."),
        "resume" => v.say("Automatic rebalancing has resumed."),
        "abort" => v.say("Automatic rebalancing is paused, and unfinished moves are rolling back."),
        "explain" => explain(v),
        "history" => v.list("", PLANS, "No plans are recorded."),
        "plan" => {
            moves(v);
            v.hint("`caucus rebalance apply` starts a plan, even during a pause.");
            v.hint("`caucus rebalance` shows the running moves and drains.");
        }
        "apply" if v.response["dry_run"] == true => moves(v),
        "apply" if v.response["plan"].is_u64() => {
            v.started(
                "Plan {plan} has started.",
                "`caucus rebalance history` shows its outcome.",
            );
            moves(v);
        }
        "apply" if v.rows("steps").is_empty() => v.say("The plan moves no vnodes."),
        "apply" => {
            v.started("The plan has started.", FOLLOW_MOVES);
            v.screen.table(v.rows("steps"), MOVES);
        }
        _ => moves(v),
    }
}

/// Shows the status of rebalancing, or a plan.
fn moves(v: &mut CommandView<'_>) {
    if v.response["paused"] == true {
        v.say_as(Tone::Warning, "Automatic rebalancing is paused.");
    }
    if v.response["waits_for"].is_string() {
        v.say_as(Tone::Warning, "The plan is on hold: {waits_for}");
    }
    if !v.rows("emptying").is_empty() {
        v.say("These groups are being removed: {emptying}.");
    }
    if !v.rows("removed_groups").is_empty() {
        v.say("The plan removes these groups: {removed_groups}.");
    }
    if v.response["estimated_seconds"].as_u64() > Some(0) {
        v.fields(&[
            ("Data to copy", "bytes", Bytes),
            ("Estimated duration", "estimated_seconds", Seconds),
        ]);
    }
    if v.response["progress"].is_object() {
        v.fields(PROGRESS);
    }
    let sections = [
        ("New groups", "new_groups", NEW_GROUPS),
        ("Running moves", "moves", MOVES),
        ("Queued moves", "planned", MOVES),
        ("Planned moves", "steps", MOVES),
        ("Key range moves", "range_moves", MOVES),
        ("Replica moves", "replicas", REPLICA_MOVES),
        ("Running replica moves", "replica_moves", REPLICA_MOVES),
        ("Draining nodes", "draining", DRAINS),
    ];
    if sections.iter().all(|(_, path, _)| v.rows(path).is_empty()) {
        match v.argument("what").as_str() {
            "plan" => v.say("No new moves are planned."),
            "apply" => {}
            _ => v.say("No keys are moving between groups."),
        }
    }
    for (caption, path, columns) in sections {
        v.section(caption, path, columns);
    }
    v.section("Shares of the ring", "groups", SHARES);
}

fn explain(v: &mut CommandView<'_>) {
    if v.rows("").is_empty() {
        v.say("The placement matches its goal, and the load is not skewed.");
    }
    for finding in v.rows("") {
        v.screen.gap();
        v.screen.paragraph(Tone::Title, &plain(&finding["what"]));
        bullet(v, &finding["why"]);
        remedy(v, 2, &finding["remedy"]);
    }
}

fn split(v: &mut CommandView<'_>) {
    if v.has("auto") {
        return v.say("Automatic splits are {$auto}.");
    } else if v.has("release") {
        return v.say("The cluster may split and merge {$prefix} again.");
    } else if v.has("prefix") {
        return v.started("Directory {$prefix} is splitting.", FOLLOW_MOVES);
    }
    match v.response["auto"] == true {
        true => v.say("Automatic splits are on."),
        false => v.say("Automatic splits are off."),
    }
    if v.rows("directories").is_empty() {
        v.say("No directories are split or pinned.");
    }
    directories(v, "directories");
}

fn pin(v: &mut CommandView<'_>) {
    match v.has("undo") {
        true => v.say("Directory {$prefix} is no longer pinned."),
        false => v.say("Directory {$prefix} is pinned to one group."),
    }
}

fn directories(v: &mut CommandView<'_>, path: &str) {
    let columns = [("Group", "group", Name), ("First key", "start", Name)];
    for directory in v.rows(path) {
        let [prefix, mode] = ["prefix", "mode"].map(|name| Name.text(directory, name, 0));
        v.screen.section(
            &format!("{prefix} ({mode})"),
            items(&directory["ranges"]),
            &columns,
        );
        let caption = format!("{prefix} after the pending moves");
        v.screen
            .section(&caption, items(&directory["target"]), &columns);
    }
}
