//! Views of rebalancing and its plans.

use caucus_http_types::rebalance::{
    Applied, DrainingNode, Held, NewGroupStep, PlanStatus, PlannedShare, QueuedMove, Rebalance,
    RebalancePlan, RebalanceProgress, ReplicaStep, RunningReplicaMove, Step, VnodeMove,
};
use caucus_http_types::ring::RangeMove;
use serde_json::Value;

use super::cluster::FOLLOW_MOVES;
use super::health::{bullet, remedy};
use super::placement::SHARES;
use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Bytes, Count, Name, Seconds, Share};
use crate::terminal::{Column, Tone, cell, plain, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[("rebalance", rebalance)];

const RUNNING: &[Column<VnodeMove>] = &[
    ("From group", |it| cell(it.from), Name),
    ("To group", |it| cell(it.to), Name),
    ("Vnodes", |it| cell(it.vnodes), Name),
    ("Copied", |it| cell(it.copied_bytes), Bytes),
    ("Left", |it| cell(it.remaining_bytes), Bytes),
    ("Directory", |it| cell(it.prefix.to_string()), Name),
    ("State", |it| cell(&it.state), Name),
];

const QUEUED: &[Column<QueuedMove>] = &[
    ("From group", |it| cell(it.from), Name),
    ("To group", |it| cell(it.to), Name),
    ("Vnodes", |it| cell(it.vnodes), Name),
];

const STEP: &[Column<Step>] = &[
    ("From group", |it| cell(it.from), Name),
    ("To group", |it| cell(it.to), Name),
    ("Vnodes", |it| cell(it.vnodes.len()), Name),
    ("Share", |it| cell(it.arc_share), Share),
    ("Size", |it| cell(it.bytes), Bytes),
];

const RANGE_MOVE: &[Column<RangeMove>] = &[
    ("From group", |it| cell(it.from), Name),
    ("To group", |it| cell(it.to), Name),
    ("Directory", |it| cell(it.prefix.to_string()), Name),
    ("Start", |it| cell(it.start.to_string()), Name),
    ("End", |it| cell(it.end.to_string()), Name),
];

const REPLICA_STEP: &[Column<ReplicaStep>] = &[
    ("Group", |it| cell(it.group), Name),
    ("From node", |it| node_or_none(it.from), Name),
    ("To node", |it| node_or_none(it.to), Name),
    ("Size", |it| cell(it.bytes), Bytes),
    ("Drain", |it| cell(it.drain), Name),
];

const REPLICA_MOVE: &[Column<RunningReplicaMove>] = &[
    ("Group", |it| cell(it.group), Name),
    ("From node", |it| node_or_none(it.from), Name),
    ("To node", |it| node_or_none(it.to), Name),
    ("Copied", |it| cell(it.copied_bytes), Bytes),
    ("Left", |it| cell(it.remaining_bytes), Bytes),
];

const PROGRESS: &[Column<RebalanceProgress>] = &[
    ("Copied", |it| cell(it.copied_bytes), Bytes),
    ("Left to copy", |it| cell(it.remaining_bytes), Bytes),
    (
        "Copy rate",
        |it| cell(units::bytes(it.bytes_per_s as f64) + "/s"),
        Name,
    ),
    ("Time left", |it| cell(it.remaining_seconds), Seconds),
];

const PLANNED_SHARE: &[Column<PlannedShare>] = &[
    ("Group", |it| cell(it.group), Name),
    ("Share", |it| cell(it.arc_share), Share),
    ("Planned share", |it| cell(it.planned_share), Share),
];

const NEW_GROUP: &[Column<NewGroupStep>] = &[
    ("Group", |it| cell(it.group), Name),
    ("Nodes", |it| cell(&it.nodes), Name),
];

const DRAIN: &[Column<DrainingNode>] = &[
    ("Node", |it| cell(it.node), Name),
    ("Replicas left", |it| cell(it.replicas), Count),
];

const PLAN: &[Column<PlanStatus>] = &[
    ("Plan", |it| cell(it.plan), Name),
    ("Origin", |it| cell(&it.origin), Name),
    ("State", |it| cell(&it.state), Name),
    ("Changes", |it| cell(it.changes), Count),
    ("Left", |it| cell(it.changes_left), Count),
];

fn node_or_none(node: u32) -> Value {
    match node {
        0 => cell("none"),
        node => cell(node),
    }
}

fn rebalance(v: &mut CommandView<'_>) {
    match v.argument("what").as_str() {
        "pause" => v.say("Automatic rebalancing is paused."),
        "resume" => v.say("Automatic rebalancing has resumed."),
        "abort" => v.say("Automatic rebalancing is paused, and unfinished moves are rolling back."),
        "explain" => v.show(|v, all: &Vec<_>| explain(v, all)),
        "history" => v.show(|v, all: &Vec<_>| v.list(all, PLAN, "No plans are recorded.")),
        "plan" => v.show(plan),
        "apply" => v.show(apply),
        _ => v.show(status),
    }
}

fn status(v: &mut CommandView<'_>, status: &Rebalance) {
    if status.paused {
        v.say_as(Tone::Warning, "Automatic rebalancing is paused.");
    }
    name_groups(v, "These groups are being removed", &status.emptying);
    if let Some(progress) = &status.progress {
        v.screen.fields(progress, PROGRESS);
    }
    let moves = status.moves.len() + status.planned.len() + status.range_moves.len();
    if moves + status.replica_moves.len() + status.draining.len() == 0 {
        v.say("No keys are moving between groups.");
    }
    let screen = &mut v.screen;
    screen.section("Running moves", &status.moves, RUNNING);
    screen.section("Queued moves", &status.planned, QUEUED);
    screen.section("Key range moves", &status.range_moves, RANGE_MOVE);
    screen.section("Running replica moves", &status.replica_moves, REPLICA_MOVE);
    screen.section("Draining nodes", &status.draining, DRAIN);
    screen.section("Shares of the ring", &status.groups, SHARES);
}

fn plan(v: &mut CommandView<'_>, plan: &RebalancePlan) {
    if let Some(reason) = &plan.waits_for {
        let text = format!("The plan is on hold: {reason}");
        v.screen.paragraph(Tone::Warning, &text);
    }
    summary(v, &plan.removed_groups, plan.bytes, plan.estimated_seconds);
    let moves = plan.steps.len() + plan.range_moves.len() + plan.replicas.len();
    if moves + plan.new_groups.len() == 0 {
        v.say("No new moves are planned.");
    }
    let screen = &mut v.screen;
    screen.section("New groups", &plan.new_groups, NEW_GROUP);
    screen.section("Planned moves", &plan.steps, STEP);
    screen.section("Key range moves", &plan.range_moves, RANGE_MOVE);
    screen.section("Replica moves", &plan.replicas, REPLICA_STEP);
    screen.section("Shares of the ring", &plan.groups, PLANNED_SHARE);
    v.hint("`caucus rebalance apply` starts a plan, even during a pause.");
    v.hint("`caucus rebalance` shows the running moves and drains.");
}

fn apply(v: &mut CommandView<'_>, plan: &Applied) {
    match plan.plan {
        _ if plan.dry_run => {}
        Some(id) => {
            v.say_text(format!("Plan {id} has started."));
            if !v.has("wait") {
                v.hint("`caucus rebalance history` shows its outcome.");
            }
        }
        None if plan.steps.is_empty() => return v.say("The plan moves no vnodes."),
        None => {
            v.started("The plan has started.", FOLLOW_MOVES);
            return v.screen.table(&plan.steps, STEP);
        }
    }
    summary(v, &plan.removed_groups, plan.bytes, plan.estimated_seconds);
    let screen = &mut v.screen;
    screen.section("New groups", &plan.new_groups, NEW_GROUP);
    screen.section("Planned moves", &plan.steps, STEP);
    screen.section("Replica moves", &plan.replicas, REPLICA_STEP);
}

/// Shows the groups that a plan removes, and the plan's estimated cost.
fn summary(v: &mut CommandView<'_>, removed: &[u32], bytes: Option<u64>, seconds: Option<u64>) {
    const COST: &[Column<[Option<u64>; 2]>] = &[
        ("Data to copy", |[bytes, _]| cell(bytes), Bytes),
        ("Estimated duration", |[_, seconds]| cell(seconds), Seconds),
    ];
    name_groups(v, "The plan removes these groups", removed);
    if seconds > Some(0) {
        v.screen.fields(&[bytes, seconds], COST);
    }
}

fn name_groups(v: &mut CommandView<'_>, lead: &str, groups: &[u32]) {
    if !groups.is_empty() {
        v.say_text(format!("{lead}: {}.", plain(&cell(groups))));
    }
}

fn explain(v: &mut CommandView<'_>, findings: &[Held]) {
    if findings.is_empty() {
        v.say("The placement matches its goal, and the load is not skewed.");
    }
    for finding in findings {
        v.screen.gap();
        v.screen.paragraph(Tone::Title, &finding.what);
        bullet(v, &finding.why);
        if let Some(text) = &finding.remedy {
            remedy(v, 2, text);
        }
    }
}
