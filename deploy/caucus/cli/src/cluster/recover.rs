//! `caucus group recover`: shows what a recovery may lose, asks for confirmation, and executes it.

use std::time::Duration;

use serde_json::{Value, json};

use super::{poll, unexpected_response};
use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::output::{OutputFormat, print_bytes, print_preview};
use crate::request::{get, post};
use crate::terminal::{progress, prompt};

/// The time that a recovery may take beyond the request timeout.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// The number of revisions that the text lists. The JSON output has all of them.
const REVISIONS_SHOWN_MAX: usize = 20;
/// The size to which the cluster restores the placement group by itself.
const PLACEMENT_VOTERS: usize = 3;

/// Options of `caucus group recover`.
#[derive(Debug, clap::Args)]
pub struct GroupRecoverArgs {
    /// The groups to recover; 0 for the placement group.
    #[arg(value_name = "GROUP", required_unless_present = "all")]
    groups: Vec<u32>,
    /// Recover all groups that have no quorum.
    #[arg(long, conflicts_with = "groups")]
    all: bool,
    /// Show what may be lost, and change nothing.
    #[arg(long, conflicts_with_all = ["yes", "wait"])]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    /// Wait until the replicas of the lost nodes are replaced, as far as the remaining nodes allow.
    #[arg(long)]
    wait: bool,
}

pub(super) async fn run(args: GroupRecoverArgs, target: &ClientArgs) -> Result<(), Fatal> {
    let request = |body: Value| post("/v1/cluster/recover", body).wait(RECOVERY_TIMEOUT);
    let planning = request(json!({ "groups": args.groups })).repeatable();
    let inspect = || progress::during("inspecting the replicas", target.fetch(&planning));
    let plan = inspect().await?;
    if args.dry_run {
        return show(&plan, target.output);
    }
    print_preview(&plan, &text(&plan))?;
    let refusal = "confirm the recovery with --yes";
    if !args.yes && prompt("Type `yes` to continue:", refusal)? != "yes" {
        return Err(Fatal::failed("nothing was changed"));
    }
    // The prompt has no time limit, and the server checks only the groups and the lost nodes.
    if !args.yes && selection(&inspect().await?) != selection(&plan) {
        return Err(Fatal::failed(
            "the plan is outdated: the surviving replicas or the lost nodes have changed; nothing was changed",
        ));
    }
    let before = target.fetch(&get("/v1/cluster")).await?;
    let groups: Vec<&Value> = items(&plan["groups"]).map(|it| &it["group"]).collect();
    let confirmed = json!({ "groups": groups, "lost_nodes": plan["lost_nodes"] });
    let report = progress::during("recovering", target.fetch(&request(confirmed))).await?;
    show(&report, target.output)?;
    if items(&report["disagreements"]).any(|it| it["repaired"] != true) {
        return Err(Fatal::failed(
            "the groups have resumed, but some disagreements have no safe repair",
        ));
    }
    if !args.wait {
        return Ok(());
    }
    let left = |it: &Value| {
        it["groups"]
            .as_array()
            .map(|_| missing(it, &before, &report))
            .ok_or_else(|| unexpected_response("/v1/cluster"))
    };
    poll("replicas", target, "/v1/cluster", left).await
}

/// Returns the decisions of a plan: the lost nodes, and the surviving replica of each group.
fn selection(plan: &Value) -> (&Value, Vec<[&Value; 3]>) {
    let survivors = items(&plan["groups"]).map(|it| [&it["group"], &it["node"], &it["replica"]]);
    (&plan["lost_nodes"], survivors.collect())
}

/// Counts what the repair has yet to do: the lost nodes that still have replicas, and the voters that the groups lack
/// and that the remaining nodes can host.
fn missing(cluster: &Value, before: &Value, report: &Value) -> u64 {
    let is_lost = |node: &&Value| items(&report["lost_nodes"]).any(|id| *id == node["node"]);
    let lost = items(&cluster["nodes"]).filter(is_lost).count();
    let hosts = |role: &str| {
        let nodes = items(&cluster["nodes"]).filter(|node| !is_lost(node));
        nodes
            .filter(|node| node["roles"][role] == true && node["state"] != "draining")
            .count()
    };
    // An interrupted recovery has already reduced the groups in `before`, so they count only below format level 12.
    let factor = match cluster["replication"]["factor"].as_u64() {
        Some(factor) => factor as usize,
        None => items(&before["groups"]).map(voters).min().unwrap_or(0),
    };
    let replication = factor.min(hosts("shard"));
    let lacks = |group| replication.saturating_sub(voters(group));
    let data: usize = items(&cluster["groups"]).map(lacks).sum();
    let placement = match hosts("placement") {
        PLACEMENT_VOTERS.. => PLACEMENT_VOTERS,
        _ => 1,
    };
    (lost + data + placement.saturating_sub(voters(&cluster["placement"]))) as u64
}

fn voters(group: &Value) -> usize {
    let replicas = items(&group["replicas"]);
    replicas.filter(|it| it["role"] == "voter").count()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn show(report: &Value, form: OutputFormat) -> Result<(), Fatal> {
    match form {
        OutputFormat::Table if !form.is_terminal_view() => print_bytes(text(report).as_bytes()),
        form => form.print(report),
    }
}

fn listed(list: &Value, max: usize) -> String {
    let shown: Vec<String> = items(list).take(max).map(Value::to_string).collect();
    match items(list).count() - shown.len() {
        0 if shown.is_empty() => "none".to_owned(),
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

fn text(report: &Value) -> String {
    let (title, fenced) = match report["recovered"] == true {
        true => ("Recovery complete", "now fenced"),
        false => ("Recovery plan", "to be fenced permanently"),
    };
    let nodes = listed(&report["lost_nodes"], usize::MAX);
    let mut lines = vec![title.to_owned(), format!("  Lost nodes, {fenced}: {nodes}")];
    for it in items(&report["groups"]) {
        let loss = match it["complete_revision"].as_u64() {
            Some(revision) => format!("Its writes after revision {revision} may be lost."),
            None => "Changes of nodes and users that no running node has seen are lost.".to_owned(),
        };
        let (group, node) = (&it["group"], &it["node"]);
        lines.push(format!(
            "  Group {group} continues from node {node}. {loss}"
        ));
    }
    lines.extend(set_aside_notes(report));
    lines.extend(recovery_notes(report));
    lines.join("\n") + "\n"
}

/// Describes the reconciliation, and the cross-group transactions that a recovery leaves partly applied.
pub(crate) fn recovery_notes(report: &Value) -> Vec<String> {
    let details = items(&report["disagreements"]).filter_map(|it| it["detail"].as_str());
    let mut lines: Vec<String> = details
        .map(|it| format!("  Reconciliation: {it}."))
        .collect();
    let loses_writes = items(&report["groups"]).any(|it| it["complete_revision"].is_u64());
    let deletes_keys = items(&report["disagreements"]).any(|it| it["state"] == "leases");
    if report["recovered"] != true && (loses_writes || deletes_keys) {
        let text = "  A lock whose lease is lost can have two holders until its old holder's next keepalive.";
        lines.push(text.to_owned());
    }
    // A reconciliation alone knows nothing about the transactions of an earlier recovery.
    if items(&report["groups"]).next().is_none() {
        return lines;
    }
    let partial = &report["partial_transactions"];
    if items(partial).next().is_some() {
        let revisions = listed(partial, REVISIONS_SHOWN_MAX);
        lines.push(format!(
            "  The recovered groups lack their part of the transactions at revisions {revisions}."
        ));
    }
    lines.push(match report["consistent_revision"].as_u64() {
        // A survivor may have applied nothing yet, so this revision is no target for an undo.
        Some(0) if report["recovered"] != true => {
            "  Any cross-group transaction may be partly applied. The final report can narrow this down.".to_owned()
        }
        Some(revision) => format!(
            "  Cross-group transactions after revision {revision} may be partly applied. To return related keys to a \
             consistent state, run `caucus kv undo --prefix PREFIX --to-revision {revision}`."
        ),
        None => "  No cross-group transaction is partly applied.".to_owned(),
    });
    lines
}

/// Describes the replicas that may have better data than the survivors.
pub(crate) fn set_aside_notes(report: &Value) -> impl Iterator<Item = String> {
    items(&report["set_aside"]).map(|it| {
        let (group, node) = (&it["group"], &it["node"]);
        let reason = it["reason"].as_str().unwrap_or_default().replace('_', " ");
        format!("  Node {node} sets aside a {reason} replica of group {group}, which may have the lost writes.")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a cluster whose two groups have this many voters.
    fn cluster(nodes: std::ops::RangeInclusive<u32>, voters: usize) -> Value {
        let roles = json!({ "shard": true, "placement": true });
        let nodes: Vec<Value> = nodes
            .map(|id| json!({ "node": id, "roles": roles }))
            .collect();
        let group = json!({ "replicas": vec![json!({ "role": "voter" }); voters] });
        json!({ "nodes": nodes, "groups": [group], "placement": group })
    }

    #[test]
    fn a_plan_warns_of_two_holders_if_it_can_free_locks() {
        let warns = |plan: Value| text(&plan).contains("two holders");
        assert!(warns(json!({ "groups": [{ "complete_revision": 5 }] })));
        assert!(warns(json!({ "disagreements": [{ "state": "leases" }] })));
        assert!(!warns(json!({ "groups": [{ "group": 0 }] })));
    }

    #[test]
    fn a_plan_advises_no_undo_to_revision_zero() {
        let plan = text(&json!({ "groups": [{ "group": 1 }], "consistent_revision": 0 }));
        assert!(plan.contains("may be partly applied") && !plan.contains("undo"));
    }

    #[test]
    fn the_wait_ends_when_the_remaining_nodes_have_their_replicas() {
        let (before, report) = (cluster(1..=7, 5), json!({ "lost_nodes": [1, 2, 3] }));
        let missing = |nodes, voters| missing(&cluster(nodes, voters), &before, &report);
        assert_eq!(missing(3..=7, 4), 1);
        assert_eq!(missing(4..=7, 1), 3 + 2);
        assert_eq!(missing(4..=7, 4), 0);
        assert_eq!(missing(7..=7, 1), 0);
    }
}
