//! `caucus vnode` and `caucus ring`: the ownership of the ring.

use caucus_http_types::cluster::Operated;
use caucus_http_types::rebalance::Rebalance;
use caucus_http_types::ring::VnodesMove;
use clap::Subcommand;

use super::{outcome, parsed, poll, print, show, unexpected_response};
use crate::client_args::ClientArgs;
use crate::endpoints::Endpoints;
use crate::fatal::Fatal;
use crate::request::{Query, body, get, post};
use crate::targeted::Targeted;

/// `caucus vnode`.
#[derive(Debug, Subcommand)]
pub enum Vnode {
    /// List all vnodes and the groups that own them.
    List {
        /// The only group whose vnodes to list.
        #[arg(long)]
        group: Option<u32>,
    },
    /// Move vnodes and their data from one group to another.
    Move {
        /// The vnode IDs.
        #[arg(required = true)]
        vnodes: Vec<u32>,
        /// The destination group.
        #[arg(long)]
        to: u32,
        /// Wait until the move ends, and fail if it was aborted.
        #[arg(long)]
        wait: bool,
    },
    /// Show a vnode.
    Show {
        /// The vnode ID.
        vnode: u32,
    },
}

/// `caucus ring`.
#[derive(Debug, Subcommand)]
pub enum RingCommand {
    /// Show each group's share of the ring and the split directories, the location of a key, or the groups of a prefix.
    Show {
        /// The key whose vnode, group and nodes to show.
        #[arg(long)]
        key: Option<String>,
        /// The prefix whose groups to show. A listing, a watch or a deletion of the prefix involves all of them.
        #[arg(long, conflicts_with = "key")]
        prefix: Option<String>,
    },
}

pub(crate) async fn vnode(Targeted(command, target): Targeted<Vnode>) -> Result<(), Fatal> {
    match command {
        Vnode::List { group } => {
            let path = Query("/v1/vnodes".to_owned()).with("group", group);
            print(target, path.0).await
        }
        Vnode::Move { vnodes, to, wait } => {
            let moved = VnodesMove { vnodes, to };
            let request = post("/v1/vnodes/move", body(&moved)).repeatable();
            let response = target.fetch(&request).await?;
            let operated: Operated = parsed(&response)?;
            show(response, target.output)?;
            match wait {
                true => outcome::wait_for_plan(&target, operated.plan).await,
                false => Ok(()),
            }
        }
        Vnode::Show { vnode } => print(target, format!("/v1/vnodes/{vnode}")).await,
    }
}

pub(crate) async fn ring(
    Targeted(RingCommand::Show { key, prefix }, target): Targeted<RingCommand>,
) -> Result<(), Fatal> {
    let query = Query("/v1/ring".to_owned()).with("key", key);
    print(target, query.with("prefix", prefix).0).await
}

/// Waits until a group is removed, which happens shortly after its last vnode has moved. The endpoint in use has accepted the
/// removal, so its map is not older than the group.
pub(super) async fn emptied(
    target: &ClientArgs,
    endpoints: &Endpoints,
    group: u32,
) -> Result<(), Fatal> {
    // This request also updates the node's map. If it fails, `poll` detects a map that lacks the removal.
    _ = endpoints.send(&get(outcome::HISTORY)).await;
    let current: Rebalance = endpoints.send_for(&get(outcome::STATUS)).await?;
    let left = |status: &Rebalance| left_to_remove(status, group, current.epoch);
    poll("vnodes", target, outcome::STATUS, left).await
}

/// Returns 0 once the group is gone, and an error if a map of at least `epoch` keeps the group.
fn left_to_remove(status: &Rebalance, group: u32, epoch: u64) -> Result<u64, Fatal> {
    if status.groups.is_empty() {
        return Err(unexpected_response(outcome::STATUS));
    }
    let is_current = status.epoch >= epoch;
    let Some(known) = status.groups.iter().find(|it| it.group == group) else {
        return Ok(u64::from(!is_current));
    };
    if is_current && !status.emptying.contains(&group) {
        let why = format!("the removal of group {group} was cancelled");
        return Err(Fatal::failed(why));
    }
    Ok(known.vnodes.max(1).into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cancelled_removal_fails_at_the_first_current_map() {
        let groups = json!([{"group": 1, "vnodes": 9}, {"group": 2, "vnodes": 0}]);
        let status = json!({"epoch": 5, "emptying": [2], "groups": groups});
        let status: Rebalance = serde_json::from_value(status).unwrap();
        let left = |epoch| [1, 2, 3].map(|it| left_to_remove(&status, it, epoch).ok());
        assert_eq!(left(5), [None, Some(1), Some(0)]);
        assert_eq!(left(6), [Some(9), Some(1), Some(1)]);
    }
}
