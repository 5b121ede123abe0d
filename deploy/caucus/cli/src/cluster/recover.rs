//! `caucus group recover`: shows what a recovery may lose, asks for confirmation, and executes it.

use std::time::Duration;

use caucus_http_types::cluster::{
    Cluster, GroupRecovery, GroupsRecover, NodeInfo, NodeRoles, NodeState, ReplicaInfo, ReplicaRole,
};
use serde_json::Value;

use super::{parsed, poll, unexpected_response};
use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::output::{OutputFormat, print_bytes, print_preview};
use crate::request::{body, post};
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
    let request = |groups, lost_nodes| {
        let requested = body(&GroupsRecover { groups, lost_nodes });
        post("/v1/cluster/recover", requested).wait(RECOVERY_TIMEOUT)
    };
    let planning = request(args.groups, None).repeatable();
    let inspect = || progress::during("inspecting the replicas", target.fetch(&planning));
    let json = inspect().await?;
    let plan: GroupRecovery = parsed(&json)?;
    if args.dry_run {
        return show(&json, &plan, target.output);
    }
    print_preview(&json, &text(&plan))?;
    let refusal = "confirm the recovery with --yes";
    if !args.yes && prompt("Type `yes` to continue:", refusal)? != "yes" {
        return Err(Fatal::failed("nothing was changed"));
    }
    // The prompt has no time limit, and the server checks only the groups and the lost nodes.
    if !args.yes && selection(&parsed(&inspect().await?)?) != selection(&plan) {
        return Err(Fatal::failed(
            "the plan is outdated: the surviving replicas or the lost nodes have changed; nothing was changed",
        ));
    }
    let groups = plan.groups.iter().map(|it| it.group).collect();
    let confirmed = request(groups, Some(plan.lost_nodes));
    let json = progress::during("recovering", target.fetch(&confirmed)).await?;
    let report: GroupRecovery = parsed(&json)?;
    show(&json, &report, target.output)?;
    if report.disagreements.iter().any(|it| !it.repaired) {
        return Err(Fatal::failed(
            "the groups have resumed, but some disagreements have no safe repair",
        ));
    }
    if !args.wait {
        return Ok(());
    }
    let left = |it: &Cluster| match it.groups.is_empty() {
        true => Err(unexpected_response("/v1/cluster")),
        false => Ok(missing(it, &report.lost_nodes)),
    };
    poll("replicas", target, "/v1/cluster", left).await
}

/// Returns the decisions of a plan: the lost nodes, and the surviving replica of each group.
fn selection(plan: &GroupRecovery) -> (&[u32], Vec<(u32, u32, u64)>) {
    let survivors = plan.groups.iter().map(|it| (it.group, it.node, it.replica));
    (&plan.lost_nodes, survivors.collect())
}

/// Counts what the repair has yet to do: the lost nodes that still have replicas, and the voters that the groups lack
/// and that the remaining nodes can host.
fn missing(cluster: &Cluster, lost_nodes: &[u32]) -> u64 {
    let is_lost = |it: &&NodeInfo| lost_nodes.contains(&it.node);
    let lost = cluster.nodes.iter().filter(is_lost).count();
    let hosts = |has_role: fn(&NodeRoles) -> bool| {
        let nodes = cluster.nodes.iter().filter(|it| !is_lost(it));
        nodes
            .filter(|it| has_role(&it.roles) && it.state != NodeState::Draining)
            .count()
    };
    let factor = cluster.replication.as_ref().and_then(|it| it.factor);
    let factor = factor.unwrap_or(0) as usize;
    let replication = factor.min(hosts(|it| it.shard));
    let sizes = cluster.groups.iter().map(|it| voters(&it.replicas));
    let data: usize = sizes.map(|size| replication.saturating_sub(size)).sum();
    let placement = match hosts(|it| it.placement) {
        PLACEMENT_VOTERS.. => PLACEMENT_VOTERS,
        _ => 1,
    };
    (lost + data + placement.saturating_sub(voters(&cluster.placement.replicas))) as u64
}

fn voters(replicas: &[ReplicaInfo]) -> usize {
    let is_voter = |it: &&ReplicaInfo| it.role == ReplicaRole::Voter;
    replicas.iter().filter(is_voter).count()
}

fn show(json: &Value, report: &GroupRecovery, form: OutputFormat) -> Result<(), Fatal> {
    match form {
        OutputFormat::Table if !form.is_terminal_view() => print_bytes(text(report).as_bytes()),
        form => form.print(json),
    }
}

fn listed<T: ToString>(list: &[T], max: usize) -> String {
    let shown: Vec<String> = list.iter().take(max).map(T::to_string).collect();
    match list.len() - shown.len() {
        0 if shown.is_empty() => "none".to_owned(),
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

fn text(report: &GroupRecovery) -> String {
    let (title, fenced) = match report.recovered {
        true => ("Recovery complete", "now fenced"),
        false => ("Recovery plan", "to be fenced permanently"),
    };
    let nodes = listed(&report.lost_nodes, usize::MAX);
    let mut lines = vec![title.to_owned(), format!("  Lost nodes, {fenced}: {nodes}")];
    for it in &report.groups {
        let loss = match it.complete_revision {
            Some(revision) => format!("Its writes after revision {revision} may be lost."),
            None => "Changes of nodes and users that no running node has seen are lost.".to_owned(),
        };
        let (group, node) = (it.group, it.node);
        lines.push(format!(
            "  Group {group} continues from node {node}. {loss}"
        ));
    }
    lines.extend(set_aside_notes(report));
    lines.extend(recovery_notes(report));
    lines.join("\n") + "\n"
}

/// Describes the reconciliation, and the cross-group transactions that a recovery leaves partly applied.
pub(crate) fn recovery_notes(report: &GroupRecovery) -> Vec<String> {
    let details = report.disagreements.iter().map(|it| &it.detail);
    let mut lines: Vec<String> = details
        .map(|it| format!("  Reconciliation: {it}."))
        .collect();
    let loses_writes = report
        .groups
        .iter()
        .any(|it| it.complete_revision.is_some());
    let deletes_keys = report.disagreements.iter().any(|it| it.state == "leases");
    if !report.recovered && (loses_writes || deletes_keys) {
        let text = "  A lock whose lease is lost can have two holders until its old holder's next keepalive.";
        lines.push(text.to_owned());
    }
    // A reconciliation alone knows nothing about the transactions of an earlier recovery.
    if report.groups.is_empty() {
        return lines;
    }
    let partial = &report.partial_transactions;
    if !partial.is_empty() {
        let revisions = listed(partial, REVISIONS_SHOWN_MAX);
        lines.push(format!(
            "  The recovered groups lack their part of the transactions at revisions {revisions}."
        ));
    }
    lines.push(match report.consistent_revision {
        // A survivor may have applied nothing yet, so this revision is no target for an undo.
        Some(0) if !report.recovered => {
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
pub(crate) fn set_aside_notes(report: &GroupRecovery) -> impl Iterator<Item = String> {
    report.set_aside.iter().map(|it| {
        let (group, node) = (it.group, it.node);
        let reason = it.reason.as_str().replace('_', " ");
        format!("  Node {node} sets aside a {reason} replica of group {group}, which may have the lost writes.")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a cluster with a replication factor of 5, whose two groups have this many voters.
    fn cluster(nodes: std::ops::RangeInclusive<u32>, voters: usize) -> Cluster {
        let roles = json!({ "shard": true, "placement": true });
        let nodes: Vec<Value> = nodes
            .map(|id| json!({ "node": id, "roles": roles }))
            .collect();
        let group = json!({ "replicas": vec![json!({ "role": "voter" }); voters] });
        let cluster = json!({
            "nodes": nodes, "groups": [group], "placement": group, "replication": { "factor": 5 },
        });
        parsed(&cluster).unwrap()
    }

    #[test]
    fn a_plan_warns_of_two_holders_if_it_can_free_locks() {
        let warns = |plan: Value| text(&parsed(&plan).unwrap()).contains("two holders");
        assert!(warns(json!({ "groups": [{ "complete_revision": 5 }] })));
        assert!(warns(json!({ "disagreements": [{ "state": "leases" }] })));
        assert!(!warns(json!({ "groups": [{ "group": 0 }] })));
    }

    #[test]
    fn a_plan_advises_no_undo_to_revision_zero() {
        let plan = json!({ "groups": [{ "group": 1 }], "consistent_revision": 0 });
        let plan = text(&parsed(&plan).unwrap());
        assert!(plan.contains("may be partly applied") && !plan.contains("undo"));
    }

    #[test]
    fn the_wait_ends_when_the_remaining_nodes_have_their_replicas() {
        let missing = |nodes, voters| missing(&cluster(nodes, voters), &[1, 2, 3]);
        assert_eq!(missing(3..=7, 4), 1);
        assert_eq!(missing(4..=7, 1), 3 + 2);
        assert_eq!(missing(4..=7, 4), 0);
        assert_eq!(missing(7..=7, 1), 0);
    }
}
