//! The init container. A scale-down leaves the volume of a removed node behind, and the cluster refuses that node. This hook
//! moves such data aside, so that the pod joins as a new node. In any doubt, the data stays in place.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use caucus_http_types::cluster::{Cluster, ClusterStatus};
use tokio::time::{sleep, timeout};

use crate::client::{HookConnection, cluster_state};
use crate::identity::RegisteredNode;
use caucus_cli::endpoints::Endpoints;
use caucus_cli::fatal::Fatal;
use caucus_cli::notice;

/// The wait is limited, because the cluster may need this node for its quorum.
const WAIT_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Options of `caucus hook prepare-volume`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The node's data directory.
    #[arg(long, env = "CAUCUS_NODE_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,

    /// The ordinal of the pod.
    #[arg(long)]
    ordinal: u32,

    /// The number of initial pods, which no scale-down removes.
    #[arg(long, value_name = "COUNT")]
    initial_pods: u32,

    #[command(flatten)]
    connection: HookConnection,
}

pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    let owner = RegisteredNode::read(&args.data_dir);
    let Some(owner) = owner.filter(|_| args.ordinal > args.initial_pods) else {
        return Ok(());
    };
    let node = owner.node;
    let outcome = match args.connection.connect() {
        Ok(endpoints) => timeout(WAIT_MAX, await_verdict(&endpoints, &owner))
            .await
            .map_err(|_| "the cluster did not respond".to_owned()),
        Err(fatal) => Err(fatal.message),
    };
    match outcome {
        Ok(true) => {
            let aside = args.data_dir.with_added_extension("removed");
            let shown = aside.display();
            replace(&args.data_dir, &aside)
                .map_err(|error| Fatal::failed(format!("{shown}: {error}")))?;
            notice!(
                "node {node} was removed from the cluster; its data is now in {shown}, and this pod joins as a new node"
            );
        }
        Ok(false) => {}
        Err(cause) => notice!("{cause}; starting node {node} with its existing data"),
    }
    Ok(())
}

/// Returns whether the node was removed. A second observation rules out a stale map.
async fn await_verdict(endpoints: &Endpoints, owner: &RegisteredNode) -> bool {
    let mut was_absent = false;
    loop {
        let cluster = cluster_state(endpoints).await;
        match cluster.ok().and_then(|cluster| is_removed(&cluster, owner)) {
            Some(true) if !was_absent => was_absent = true,
            Some(verdict) => return verdict,
            None => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns `None` if the cluster's map may be outdated.
fn is_removed(cluster: &Cluster, owner: &RegisteredNode) -> Option<bool> {
    let problems = cluster.problems.iter();
    let severe = problems.filter(|it| it.status == ClusterStatus::Unavailable);
    let of_follower = cluster
        .follow
        .as_ref()
        .and_then(|it| it.problem_kind.as_ref());
    let is_available = match cluster.status {
        ClusterStatus::Healthy | ClusterStatus::Degraded => true,
        // A stopped follower or a former primary still has a current map.
        ClusterStatus::Unavailable => severe.map(|it| Some(&it.kind)).eq([of_follower]),
        ClusterStatus::Other(_) => false,
    };
    let is_absent = cluster.nodes.iter().all(|node| node.node != owner.node);
    is_available.then_some(is_absent && cluster.cluster_id == owner.cluster_id)
}

fn replace(from: &Path, to: &Path) -> io::Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    fs::rename(from, to)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize as _;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_the_available_cluster_of_a_node_can_declare_it_removed() {
        let cluster_id = "ab".to_owned();
        let owner = RegisteredNode {
            node: 4,
            cluster_id,
        };
        let verdict = |json: &Value| is_removed(&Cluster::deserialize(json).unwrap(), &owner);
        for (status, id, member, expected) in [
            ("healthy", "ab", 1, Some(true)),
            ("degraded", "ab", 1, Some(true)),
            ("healthy", "ab", 4, Some(false)),
            ("healthy", "cd", 1, Some(false)),
            ("unavailable", "ab", 1, None),
        ] {
            let nodes = [json!({ "node": member })];
            let cluster = json!({ "status": status, "cluster_id": id, "nodes": nodes });
            assert_eq!(verdict(&cluster), expected, "{cluster}");
        }
        assert_eq!(verdict(&json!({})), None);
        for (kind, expected) in [("primary_deposed", Some(true)), ("no_quorum", None)] {
            let cluster = json!({
                "status": "unavailable", "cluster_id": "ab", "nodes": [],
                "problems": [{ "status": "unavailable", "kind": kind }],
                "follow": { "problem_kind": "primary_deposed" },
            });
            assert_eq!(verdict(&cluster), expected, "{cluster}");
        }
    }
}
