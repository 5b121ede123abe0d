//! `caucus vnode` and `caucus ring`: the ownership of the ring.

use clap::Subcommand;
use serde_json::{Value, json};

use super::{print, print_response, wait_for};
use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::request::{Query, post};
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
        /// Wait until the destination group owns the vnodes.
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
            let request = post("/v1/vnodes/move", json!({ "vnodes": vnodes, "to": to }));
            print_response(&target, &request.repeatable()).await?;
            match wait {
                true => moved(&target, &vnodes, to).await,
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
    let left = |groups: &Value| {
        let mut groups = groups.as_array()?.iter();
        let found = groups.find(|known| known["group"] == json!(group));
        found.map_or(Some(0), |known| Some(known["vnodes"].as_u64()?.max(1)))
    };
    wait_for("vnodes", target, "/v1/groups", left).await
}

/// Waits until the group `to` owns all of these vnodes.
async fn moved(target: &ClientArgs, vnodes: &[u32], to: u32) -> Result<(), Fatal> {
    let left = |there: &Value| {
        let there = there.as_array()?.iter();
        let there: Vec<u64> = there.filter_map(|one| one["vnode"].as_u64()).collect();
        let missing = vnodes
            .iter()
            .filter(|vnode| !there.contains(&u64::from(**vnode)));
        Some(missing.count() as u64)
    };
    wait_for("vnodes", target, &format!("/v1/vnodes?group={to}"), left).await
}
