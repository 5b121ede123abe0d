//! `caucus group rebuild`.

use caucus_http_types::cluster::{GroupInfo, ReplicaRebuild};

use super::{fetch, outcome, poll, print_response};
use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::request::{body, post};

/// Options of `caucus group rebuild`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The replica is removed and deleted, and a new replica on the same node copies the data from the leader. The other voters
must form a healthy quorum.

Example:
  caucus group rebuild 1 --node 3 --wait")]
pub struct RebuildArgs {
    /// The group ID; 0 for the placement group.
    group: u32,
    /// The node whose replica is rebuilt.
    #[arg(long)]
    node: u32,
    /// Wait until the new replica is a voter.
    #[arg(long)]
    wait: bool,
}

pub(super) async fn run(args: RebuildArgs, target: &ClientArgs) -> Result<(), Fatal> {
    let path = format!("/v1/groups/{}", args.group);
    let replica_id = |group: &GroupInfo| {
        let found = group.replicas.iter().find(|it| it.node == args.node);
        found.map(|it| it.replica)
    };
    // The replica's ID makes the request idempotent.
    let old = replica_id(&fetch(target, &path).await?);
    let rebuild = ReplicaRebuild {
        node: args.node,
        replica: old,
    };
    let request = post(format!("{path}/rebuild"), body(&rebuild));
    print_response(target, &request.repeatable()).await?;
    if !args.wait {
        return Ok(());
    }
    let left = |group: &GroupInfo| {
        let is_rebuilt = replica_id(group).is_some_and(|new| Some(new) != old);
        outcome::left_to_change(group, &path, is_rebuilt)
    };
    poll("replicas", target, &path, left).await
}
