//! Operator commands: `caucus cluster`, `node`, `group`, `vnode`, `ring`, `rebalance`, `split`, `top` and `events`.

pub mod events;
mod health;
pub(crate) mod names;
mod outcome;
mod progress;
pub mod rebalance;
mod rebuild;
pub(crate) mod recover;
pub(crate) mod ring;
pub mod route;
pub mod split;
mod table;
pub mod top;
pub(crate) mod verify;

use std::time::Duration;

use caucus_http_types::cluster::{
    Cluster, GroupInfo, GroupsAdd, LeadTransfer, NodeInfo, NodeReplace, ReplicaMove,
    ReplicationChange,
};
use caucus_http_types::rebalance::{Rebalance, RebalancePlan};
use clap::{Subcommand, ValueEnum};
use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::client_args::ClientArgs;
use crate::endpoints::{ApiRequest, Endpoints, Error};
use crate::fatal::Fatal;
use crate::output::OutputFormat;
use crate::request::{body, delete, get, post};
use crate::targeted::Targeted;
use crate::terminal::{self, units};

use self::health::WaitArgs;
use self::names::WithNames;
use self::progress::{MoveProgressBar, copy_progress};
pub use self::ring::{RingCommand, Vnode};
pub(crate) use self::ring::{ring, vnode};

/// The polling interval while waiting for a long-running operation.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Options of `caucus cluster`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The action: `status` reports problems with advice, and exits with 1 if there are any; `upgrade` finalizes a
    /// rolling upgrade; `replication` changes the replication factor.
    #[arg(value_enum, value_name = "ACTION")]
    what: Option<Show>,

    /// For `replication`: the number of replicas of each group.
    #[arg(required_if_eq("what", "replication"))]
    factor: Option<u32>,

    /// The wait options of `status` and `replication`.
    #[command(flatten)]
    wait: WaitArgs,

    /// The cluster to connect to and the output format.
    #[command(flatten)]
    target: ClientArgs,
}

/// An action of `caucus cluster`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Show {
    /// Show whether the cluster is healthy, and list its problems.
    Status,
    /// Raise the format level to the highest that all nodes support. No node can be downgraded afterwards.
    Upgrade,
    /// Change the replication factor. The groups add or remove replicas in the background.
    Replication,
}

/// `caucus node`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List all nodes.
    List(ClientArgs),
    /// Show a node and its replicas.
    Show {
        /// The node ID.
        node: u32,
        /// The cluster and the output format.
        #[command(flatten)]
        target: ClientArgs,
    },
    /// Check that every group keeps a quorum of up-to-date voters without a node; exit with 1 otherwise.
    SafeToStop {
        /// The node ID.
        node: u32,
        /// If the check passes, make it fail for all other nodes until this one has restarted, or for at most this long.
        #[arg(long, value_name = "DURATION", value_parser = crate::times::seconds)]
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "60")]
        reserve: Option<u64>,
        /// The options for waiting.
        #[command(flatten)]
        wait: WaitArgs,
        /// The cluster and the output format.
        #[command(flatten)]
        target: ClientArgs,
    },
    /// Move all replicas off a node. The node keeps serving clients and receives no new replicas.
    Drain {
        /// The node and the options of the change.
        #[command(flatten)]
        change: NodeChangeArgs,
        /// Wait until the node has no replicas.
        #[arg(long)]
        wait: bool,
    },
    /// Replace a node by moving its replicas to another node.
    Replace {
        /// The node and the options of the change.
        #[command(flatten)]
        change: NodeChangeArgs,
        /// The ID of the node that receives the replicas.
        #[arg(long)]
        with: u32,
        /// Wait until the replicas have moved, then remove the old node from the cluster.
        #[arg(long)]
        wait: bool,
    },
    /// Allow a drained node to hold replicas again.
    Undrain(NodeChangeArgs),
    /// Delete the replicas that a node has set aside after a group recovery or a mismatch.
    DiscardSetAside {
        /// The node and the options of the change.
        #[command(flatten)]
        change: NodeChangeArgs,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// Remove a node that has no replicas.
    Remove {
        /// The node and the options of the change.
        #[command(flatten)]
        change: NodeChangeArgs,
        /// Treat the node as permanently lost, and rebuild its replicas on other nodes first.
        #[arg(long)]
        dead: bool,
        /// Wait until the node is removed.
        #[arg(long)]
        wait: bool,
    },
}

/// The node that a command changes.
#[derive(Debug, clap::Args)]
pub struct NodeChangeArgs {
    /// The node ID.
    node: u32,
    #[command(flatten)]
    target: ClientArgs,
}

/// `caucus group`.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List all data groups, and on a terminal also the placement group.
    List,
    /// Show a group, its replicas and the number of entries by which each lags behind the leader.
    Show {
        /// The group ID.
        group: u32,
    },
    /// Transfer the leadership of a group to another node.
    TransferLeader {
        /// The group ID.
        group: u32,
        /// The node to transfer the leadership to. By default, the most suitable other node is chosen.
        #[arg(long)]
        to: Option<u32>,
    },
    /// Move a replica of a group to another node.
    MoveReplica {
        /// The group ID; 0 for the placement group.
        group: u32,
        /// The source node.
        #[arg(long)]
        from: u32,
        /// The destination node.
        #[arg(long)]
        to: u32,
        /// Wait until the move is complete.
        #[arg(long)]
        wait: bool,
    },
    /// Rebuild a corrupt replica on its node from the other replicas.
    Rebuild(rebuild::RebuildArgs),
    /// Compare the stored data of a group's replicas, and quarantine those that differ from a quorum; exit with 1 unless
    /// all agree.
    Verify(verify::VerifyArgs),
    /// Add a replica to a group.
    AddReplica(ReplicaArgs),
    /// Remove a surplus replica from a group.
    RemoveReplica(ReplicaArgs),
    /// Continue groups that have permanently lost their quorum from their best surviving replicas. Writes may be lost.
    Recover(recover::GroupRecoverArgs),
    /// Add data groups. They receive their share of the ring from the existing groups.
    Add {
        /// The number of groups to add.
        #[arg(long, default_value_t = 1)]
        count: u32,
    },
    /// Remove a group after moving its vnodes and their keys to other groups.
    Remove {
        /// The group ID.
        group: u32,
        /// Cancel a removal that is in progress.
        #[arg(long)]
        undo: bool,
        /// Wait until the group is removed.
        #[arg(long, conflicts_with = "undo")]
        wait: bool,
    },
}

/// The replica to add or remove.
#[derive(Debug, clap::Args)]
pub struct ReplicaArgs {
    /// The group ID; 0 for the placement group.
    group: u32,
    /// The node to add the replica to or remove it from.
    #[arg(long)]
    on: u32,
    /// Wait until the change is complete.
    #[arg(long)]
    wait: bool,
}

pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    match (args.what, args.factor) {
        (Some(Show::Replication), Some(factor)) => set_replication(&args, factor).await,
        (_, Some(_)) | (Some(Show::Replication), None) => Err(Fatal::setup(
            "only `caucus cluster replication` takes a factor",
        )),
        (Some(Show::Status), None) => health::status(&args.target, &args.wait).await,
        _ if args.wait.wait => Err(Fatal::setup(
            "--wait applies only to `caucus cluster status` and `caucus cluster replication`",
        )),
        (Some(Show::Upgrade), None) => {
            let request = ApiRequest::new(Method::POST, "/v1/cluster/upgrade".to_owned());
            print_response(&args.target, &request.repeatable()).await
        }
        (None, None) => print_nodes(args.target, "/v1/cluster".to_owned()).await,
    }
}

async fn set_replication(args: &Args, factor: u32) -> Result<(), Fatal> {
    let request = post(
        "/v1/cluster/replication",
        body(&ReplicationChange { factor }),
    );
    print_response(&args.target, &request.repeatable()).await?;
    if !args.wait.wait {
        return Ok(());
    }
    let is_done = |it: &Cluster| {
        let replication = it.replication.as_ref();
        replication.is_some_and(|it| it.factor == Some(factor) && it.resizing.is_empty())
    };
    // A plan has the placement leader's epoch. A node with an older map may not have learned of this change yet.
    let plan = fetch::<RebalancePlan>(&args.target, "/v1/rebalance/plan").await;
    let epoch = plan.ok().map(|plan| plan.epoch);
    let other_factor = |it: &Cluster| {
        let current = it.replication.as_ref()?.factor?;
        (it.epoch >= epoch? && current != factor).then_some(current)
    };
    let has_ended = |it: &Cluster| is_done(it) || other_factor(it).is_some();
    let request = get("/v1/cluster");
    let (cluster, _) = args.wait.poll(&args.target, &request, has_ended).await?;
    match other_factor(&cluster) {
        Some(other) => Err(Fatal::failed(format!(
            "the change was superseded: the replication factor is now {other}"
        ))),
        None if is_done(&cluster) => Ok(()),
        None => Err(Fatal::failed(
            "groups are still changing their replicas: `caucus rebalance explain` shows why",
        )),
    }
}

pub(crate) async fn node(command: NodeCommand) -> Result<(), Fatal> {
    match command {
        NodeCommand::List(target) => print_nodes(target, "/v1/nodes".to_owned()).await,
        NodeCommand::Show { node, target } => {
            print_nodes(target, format!("/v1/nodes/{node}")).await
        }
        NodeCommand::SafeToStop {
            node,
            reserve,
            wait,
            target,
        } => health::safe_to_stop(node, reserve, &target, &wait).await,
        NodeCommand::Drain { change, wait } => {
            change.make(Method::POST, "/drain").await?;
            match wait {
                true => change.emptied().await,
                false => Ok(()),
            }
        }
        NodeCommand::Replace { change, with, wait } => {
            let request = change.request(Method::POST, "/replace");
            let request = request.body(body(&NodeReplace { with }));
            print_response(&change.target, &request.repeatable()).await?;
            if !wait {
                return Ok(());
            }
            change.remove_when_empty("").await
        }
        NodeCommand::Undrain(change) => change.make(Method::POST, "/add").await,
        NodeCommand::DiscardSetAside { change, yes } => {
            let question = "The data may be the last copy of writes. Type `yes` to delete it:";
            if !yes && terminal::prompt(question, "confirm the deletion with --yes")? != "yes" {
                return Err(Fatal::failed("nothing was changed"));
            }
            change.make(Method::DELETE, "/set-aside").await
        }
        NodeCommand::Remove { change, dead, wait } => {
            let how = if dead { "?dead" } else { "" };
            change.make(Method::DELETE, how).await?;
            if !dead || !wait {
                return Ok(());
            }
            // The cluster removes the empty node by itself, unless a group recovery has discarded that record. The repeated
            // request returns only once the node is removed.
            change.remove_when_empty(how).await
        }
    }
}

impl NodeChangeArgs {
    fn request(&self, method: Method, how: &str) -> ApiRequest {
        ApiRequest::new(method, format!("/v1/nodes/{}{how}", self.node))
    }

    async fn make(&self, method: Method, how: &str) -> Result<(), Fatal> {
        print_response(&self.target, &self.request(method, how).repeatable()).await
    }

    async fn remove_when_empty(&self, how: &str) -> Result<(), Fatal> {
        self.emptied().await?;
        let request = self.request(Method::DELETE, how).repeatable();
        let response = self.target.fetch(&request).await?;
        match self.target.output.is_terminal_view() {
            true => terminal::say(&format!("Node {} was removed.", self.node)),
            false => show(response, self.target.output),
        }
    }

    /// Waits until the node has no replicas or no longer exists.
    async fn emptied(&self) -> Result<(), Fatal> {
        let left = async |endpoints: &Endpoints, nodes: &Vec<NodeInfo>| {
            outcome::check_drain(endpoints, nodes, self.node).await
        };
        poll_with_requests("replicas", &self.target, outcome::NODES, left).await
    }
}

fn unexpected_response(path: &str) -> Fatal {
    Fatal::failed(format!(
        "unexpected response to `GET {path}`; the operation may still be running"
    ))
}

/// Parses a response that the command also prints unchanged.
fn parsed<T: DeserializeOwned>(response: &Value) -> Result<T, Fatal> {
    T::deserialize(response).map_err(|error| Fatal::failed(format!("unexpected response: {error}")))
}

async fn fetch<T: DeserializeOwned>(target: &ClientArgs, path: &str) -> Result<T, Fatal> {
    Ok(target.cluster.connect()?.send_for(&get(path)).await?)
}

/// Returns the endpoint in use, unless its cluster map may be older than that of the placement leader.
async fn current_endpoint(endpoints: &Endpoints) -> Option<usize> {
    let compared = async {
        let plan: RebalancePlan = endpoints.send_for(&get("/v1/rebalance/plan")).await?;
        let status: Rebalance = endpoints.send_for(&get(outcome::STATUS)).await?;
        Ok::<_, Error>(plan.epoch <= status.epoch)
    };
    // After a permanent error, no later attempt could compare the epochs either.
    let is_current = compared.await.unwrap_or_else(|error| !error.is_retryable());
    is_current.then(|| endpoints.in_use())
}

/// Polls `path` until `left` returns 0, and shows a progress bar labelled `what` on a terminal. An error of `left` counts
/// only from an up-to-date node, because an operation looks cancelled to a node that has not learned of it yet.
async fn poll<T: DeserializeOwned>(
    what: &'static str,
    target: &ClientArgs,
    path: &str,
    mut left: impl FnMut(&T) -> Result<u64, Fatal>,
) -> Result<(), Fatal> {
    let left = async |_: &Endpoints, response: &T| left(response);
    poll_with_requests(what, target, path, left).await
}

/// Like [`poll`], for a function `left` that sends further requests.
async fn poll_with_requests<T: DeserializeOwned>(
    what: &'static str,
    target: &ClientArgs,
    path: &str,
    mut left: impl AsyncFnMut(&Endpoints, &T) -> Result<u64, Fatal>,
) -> Result<(), Fatal> {
    let endpoints = target.cluster.connect()?;
    let mut progress = MoveProgressBar::of(what);
    let begun = tokio::time::Instant::now();
    let mut current = None;
    let unexpected = |_| unexpected_response(path);
    loop {
        match endpoints.send_for_json(&get(path)).await {
            Ok(shown) => match left(&endpoints, &T::deserialize(&shown).map_err(unexpected)?).await
            {
                Ok(0) => break,
                Ok(left) if path == outcome::STATUS => {
                    progress.show(left, parsed::<Rebalance>(&shown)?.progress)
                }
                Ok(left) => progress.show(left, copy_progress(&endpoints).await),
                Err(failure) if current == Some(endpoints.in_use()) => return Err(failure),
                Err(_) => current = current_endpoint(&endpoints).await,
            },
            Err(error) if error.is_retryable() => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    drop(progress);
    if target.output.is_terminal_view() {
        let elapsed = units::duration(begun.elapsed().as_secs().max(1));
        terminal::say(&format!("The operation finished after {elapsed}."))?;
    }
    Ok(())
}

pub(crate) async fn group(Targeted(command, target): Targeted<GroupCommand>) -> Result<(), Fatal> {
    match command {
        GroupCommand::List => list_groups(target).await,
        GroupCommand::Show { group } => print(target, format!("/v1/groups/{group}")).await,
        GroupCommand::TransferLeader { group, to } => {
            let path = format!("/v1/groups/{group}/transfer-leader");
            let request = post(path, body(&LeadTransfer { to }));
            match to {
                Some(_) => print_response(&target, &request.repeatable()).await,
                // A retry would move the leadership again, possibly back to its first node.
                None => print_response(&target, &request).await,
            }
        }
        GroupCommand::MoveReplica {
            group,
            from,
            to,
            wait,
        } => change_replicas(&target, group, Some(from), Some(to), wait).await,
        GroupCommand::Add { count } => {
            // The request is not idempotent: a retry would add the groups twice.
            let request = post("/v1/groups", body(&GroupsAdd { count: Some(count) }));
            print_response(&target, &request).await
        }
        GroupCommand::Remove { group, undo, wait } => {
            let how = if undo { "?undo" } else { "" };
            let request = delete(format!("/v1/groups/{group}{how}"));
            let endpoints = target.cluster.connect()?;
            show(
                endpoints.send_for_json(&request.repeatable()).await?,
                target.output,
            )?;
            match wait {
                true => ring::emptied(&target, &endpoints, group).await,
                false => Ok(()),
            }
        }
        GroupCommand::Rebuild(args) => rebuild::run(args, &target).await,
        GroupCommand::Verify(args) => verify::run(args, &target).await,
        GroupCommand::Recover(args) => recover::run(args, &target).await,
        GroupCommand::AddReplica(ReplicaArgs { group, on, wait }) => {
            change_replicas(&target, group, None, Some(on), wait).await
        }
        GroupCommand::RemoveReplica(ReplicaArgs { group, on, wait }) => {
            change_replicas(&target, group, Some(on), None, wait).await
        }
    }
}

/// Removes a group's replica from one node, adds a replica on another node, or both.
async fn change_replicas(
    target: &ClientArgs,
    group: u32,
    from: Option<u32>,
    to: Option<u32>,
    wait: bool,
) -> Result<(), Fatal> {
    let path = format!("/v1/groups/{group}/move-replica");
    let request = post(path, body(&ReplicaMove { from, to }));
    print_response(target, &request.repeatable()).await?;
    if !wait {
        return Ok(());
    }
    let path = format!("/v1/groups/{group}");
    let left = |group: &GroupInfo| {
        let is_on = |node: u32| group.replicas.iter().any(|it| it.node == node);
        let (has_come, has_gone) = (to.is_none_or(is_on), !from.is_some_and(is_on));
        outcome::left_to_change(group, &path, has_come && has_gone)
    };
    poll("replicas", target, &path, left).await
}

async fn print(target: ClientArgs, path: String) -> Result<(), Fatal> {
    print_response(&target, &get(path)).await
}

/// Prints a response that describes nodes. A terminal view includes their names.
async fn print_nodes(target: ClientArgs, path: String) -> Result<(), Fatal> {
    if !target.output.is_terminal_view() {
        return print(target, path).await;
    }
    let (endpoints, request) = (target.cluster.connect()?, get(path));
    let response = endpoints.send_for_json(&request).await?;
    let names = names::fetch(&endpoints).await;
    target.output.print(&WithNames { response, names })
}

async fn list_groups(target: ClientArgs) -> Result<(), Fatal> {
    let endpoints = target.cluster.connect()?;
    let mut groups = endpoints.send_for_json(&get("/v1/groups")).await?;
    if target.output.is_terminal_view()
        && let Some(groups) = groups.as_array_mut()
        && let Ok(placement) = endpoints.send_for_json(&get("/v1/groups/0")).await
    {
        groups.insert(0, placement);
    }
    show(groups, target.output)
}

async fn print_response(target: &ClientArgs, request: &ApiRequest) -> Result<(), Fatal> {
    show(target.fetch(request).await?, target.output)
}

fn show(mut response: Value, form: OutputFormat) -> Result<(), Fatal> {
    if form == OutputFormat::Table && !form.is_terminal_view() {
        table::shorten(&mut response);
    }
    form.print(&response)
}
