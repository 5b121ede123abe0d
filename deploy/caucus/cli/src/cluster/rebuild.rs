//! `caucus group rebuild`.

use serde_json::{Value, json};

use super::{outcome, poll, print_response};
use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::request::{get, post};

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
    let replica_id = |group: &Value| {
        let mut replicas = group["replicas"].as_array()?.iter();
        replicas.find(|replica| replica["node"] == args.node)?["replica"].as_u64()
    };
    // The replica's ID makes the request idempotent.
    let old = replica_id(&target.fetch(&get(path.clone())).await?);
    let body = json!({ "node": args.node, "replica": old });
    let request = post(format!("{path}/rebuild"), body);
    print_response(target, &request.repeatable()).await?;
    if !args.wait {
        return Ok(());
    }
    let left = |group: &Value| {
        let is_rebuilt = replica_id(group).is_some_and(|new| Some(new) != old);
        outcome::left_to_change(group, &path, is_rebuilt)
    };
    poll("replicas", target, &path, left).await
}
