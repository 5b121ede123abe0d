//! `caucus vnode` and `caucus ring`: the ownership of the ring.

use clap::Subcommand;
use serde_json::{Value, json};

use super::{outcome, poll, print, show, unexpected_response};
use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::request::{Query, post};
use crate::targeted::Targeted;
use crate::terminal::items;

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
pub enum Ring {
    /// Show each group's share of the ring and the split directories, or the location of a key.
    Show {
        /// The key whose vnode, group and nodes to show.
        #[arg(long)]
        key: Option<String>,
    },
}

pub(crate) async fn vnode(Targeted(command, target): Targeted<Vnode>) -> Result<(), Fatal> {
    match command {
        Vnode::List { group } => {
            let path = Query("/v1/vnodes".to_owned()).with("group", group);
            print(target, path.0).await
        }
        Vnode::Move { vnodes, to, wait } => {
            let step = json!({ "vnodes": vnodes, "to": to });
            let request = post("/v1/vnodes/move", step.clone()).repeatable();
            let response = target.fetch(&request).await?;
            show(response.clone(), target.output)?;
            match wait {
                true => outcome::wait(&target, &response, &[step]).await,
                false => Ok(()),
            }
        }
        Vnode::Show { vnode } => print(target, format!("/v1/vnodes/{vnode}")).await,
    }
}

pub(crate) async fn ring(
    Targeted(Ring::Show { key }, target): Targeted<Ring>,
) -> Result<(), Fatal> {
    print(target, Query("/v1/ring".to_owned()).with("key", key).0).await
}

/// Waits until a group is removed, which happens shortly after its last vnode has moved.
pub(super) async fn emptied(target: &ClientArgs, group: u32) -> Result<(), Fatal> {
    const PATH: &str = "/v1/rebalance";
    // The responding node may not have learned of the removal yet.
    let mut seen_at = None;
    let left = |status: &Value| {
        let groups = status["groups"].as_array();
        let groups = groups.ok_or_else(|| unexpected_response(PATH))?;
        let Some(known) = groups.iter().find(|it| it["group"] == group) else {
            return Ok(0);
        };
        let epoch = status["epoch"].as_u64();
        if items(&status["emptying"]).contains(&known["group"]) {
            seen_at = epoch;
        } else if seen_at.is_some() && seen_at < epoch {
            return Err(Fatal::failed(format!(
                "the removal of group {group} was cancelled"
            )));
        }
        Ok(known["vnodes"].as_u64().unwrap_or(0).max(1))
    };
    poll("vnodes", target, PATH, left).await
}
