//! The Job before an installation, an upgrade or a rollback. A failure leaves the StatefulSet unchanged, and every step can be
//! repeated.

use std::time::Duration;

use caucus_api::FormatLevel;
use caucus_http_types::cluster::{NodeInfo, SafeToStop};
use serde::de::IgnoredAny;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep};

use crate::client::{HookConnection, cluster_state, send};
use crate::client_port::ClientPort;
use crate::setting_changes::RestrictedSettings;
use caucus_cli::endpoints::{ApiRequest, Endpoints};
use caucus_cli::fatal::Fatal;
use caucus_cli::notice;
use caucus_cli::request::{delete, get, post};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time for which a failed quorum check is repeated.
const QUORUM_WAIT: Duration = Duration::from_secs(20);

/// Options of `caucus hook pre-upgrade`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The name of the StatefulSet. Its headless Service is NAME-nodes.
    #[arg(long, value_name = "NAME")]
    statefulset: String,

    /// The new number of pods.
    #[arg(long, value_name = "COUNT")]
    replicas: u32,

    /// The current number of pods; 0 if it is unknown.
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    previous_replicas: u32,

    /// Proceed even if the restart of the first pod would cost a group its quorum.
    #[arg(long)]
    skip_quorum_check: bool,

    #[command(flatten)]
    settings: RestrictedSettings,

    #[command(flatten)]
    connection: HookConnection,
}

/// Returns the ordinal of a node's pod, which differs from its ID after a lost volume. A node outside the StatefulSet
/// has none.
fn ordinal(peer_address: &str, statefulset: &str) -> Option<u32> {
    let mut labels = peer_address.split(['.', ':']);
    let (pod, service) = (labels.next()?, labels.next()?);
    let ordinal = pod.strip_prefix(statefulset)?.strip_prefix('-')?;
    let is_ours = service.strip_suffix("-nodes") == Some(statefulset);
    ordinal.parse().ok().filter(|_| is_ours)
}

pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    let port = ClientPort::examine(&args.connection.endpoints).await?;
    args.settings.check(port).await?;
    caucus_server::server::check_environment()?;
    let mut endpoints = args.connection.connect()?;
    let mut cluster = cluster_state(&endpoints).await;
    if cluster.is_err() {
        // The upgrade may be the one that gives the nodes the secret. A node that requires certificates is not examined.
        let has_tls = port.is_none_or(|port| port.has_tls);
        endpoints = args.connection.connect_without_secret(has_tls)?;
        cluster = cluster_state(&endpoints).await;
    }
    let cluster = match cluster {
        Ok(cluster) => cluster,
        Err(error) if matches!(error.code(), Some("not_signed_in" | "permission_denied")) => {
            return Err(Fatal::failed(
                "the cluster refuses the hook: the pods must have this cluster secret, or auth.existingSecret must hold the \
                 current password of root",
            ));
        }
        Err(error) => return without_cluster(&args, &error.to_string()).await,
    };
    check_level(cluster.level, &args.statefulset)?;
    let pods = cluster.nodes.iter();
    let pods =
        pods.filter_map(|node| Some((ordinal(&node.peer_address, &args.statefulset)?, node.node)));
    let (surplus, kept): (Vec<_>, Vec<_>) = pods.partition(|(ordinal, _)| *ordinal > args.replicas);
    let surplus = Vec::from_iter(surplus.into_iter().map(|(_, node)| node));
    drain(&endpoints, &surplus).await?;

    // A rollout begins with the highest ordinal, and continues only when that pod is ready again.
    let first = kept.iter().map(|(ordinal, _)| *ordinal).max();
    for &(ordinal, node) in &kept {
        if Some(ordinal) == first && !args.skip_quorum_check {
            check_quorum(&endpoints, node).await.map_err(|cause| {
                Fatal::failed(format!(
                    "a restart of {}-{ordinal} would cost a quorum ({cause}); repair the cluster, or set \
                     rollout.checkQuorum=false",
                    args.statefulset
                ))
            })?;
        }
    }
    for node in surplus {
        let request = delete(format!("/v1/nodes/{node}"));
        change(&endpoints, "remove", node, request).await?;
        notice!("removed node {node}");
    }
    Ok(())
}

/// Refuses a rolling upgrade of a running cluster whose nodes could not connect to those of this release.
fn check_level(level: u32, statefulset: &str) -> Result<(), Fatal> {
    let floor = FormatLevel::FLOOR.number();
    if level >= floor {
        return Ok(());
    }
    Err(Fatal::failed(format!(
        "a rolling upgrade requires format level {floor}, but the cluster is at level {level}; either upgrade to 0.6.0 first \
         and finalize that release with `caucus cluster upgrade`, or take a backup, stop all nodes with \
         `kubectl scale statefulset {statefulset} --replicas=0`, and repeat this upgrade to start them together with the \
         new release"
    )))
}

/// The cluster may not exist yet, may be down, or may have certificates of another CA. Only a scale-down requires a connection.
async fn without_cluster(args: &Args, cause: &str) -> Result<(), Fatal> {
    notice!("{cause}");
    let resolves = async |host: &str| lookup_host((host, 0)).await.is_ok();
    if !resolves("kubernetes.default.svc").await {
        return Err(Fatal::failed(
            "DNS is unavailable, so the number of pods is unknown",
        ));
    }
    let (name, next) = (&args.statefulset, u64::from(args.replicas) + 1);
    let surplus_pod = format!("{name}-{next}.{name}-nodes");
    if args.previous_replicas > args.replicas || resolves(&surplus_pod).await {
        return Err(Fatal::failed(
            "a scale-down requires a connection to the cluster; change tls.client and replicaCount in separate upgrades",
        ));
    }
    notice!("no running cluster responded; skipping the quorum check");
    Ok(())
}

/// Sends a request that changes a node. A node that has disappeared, such as a replaced one, needs no further change.
async fn change(
    endpoints: &Endpoints,
    verb: &str,
    node: u32,
    request: ApiRequest,
) -> Result<(), Fatal> {
    match send::<IgnoredAny>(endpoints, request).await {
        Err(error) if error.code() != Some("node_not_found") => {
            Err(Fatal::failed(format!("cannot {verb} node {node}: {error}")))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Moves all replicas off the nodes. All drains start first, so that no replica moves to another departing node.
async fn drain(endpoints: &Endpoints, surplus: &[u32]) -> Result<(), Fatal> {
    if surplus.is_empty() {
        return Ok(());
    }
    for &node in surplus {
        notice!("draining node {node}");
        let request = post(format!("/v1/nodes/{node}/drain"), "");
        change(endpoints, "drain", node, request).await?;
    }
    let is_pending =
        |it: &NodeInfo| surplus.contains(&it.node) && (it.replicas > 0 || it.in_placement);
    loop {
        match cluster_state(endpoints).await {
            Ok(cluster) if !cluster.nodes.iter().any(is_pending) => return Ok(()),
            Err(error) if !error.is_retryable() => return Err(error.into()),
            Ok(_) | Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns the cause if the node is not safe to stop.
async fn check_quorum(endpoints: &Endpoints, node: u32) -> Result<(), String> {
    let deadline = Instant::now() + QUORUM_WAIT;
    loop {
        let request = get(format!("/v1/nodes/{node}/safe-to-stop"));
        let cause = match send::<SafeToStop>(endpoints, request).await {
            Ok(verdict) if verdict.safe => return Ok(()),
            Ok(verdict) => verdict.reasons.join("; "),
            // The pod has lost its volume, and another node has just replaced this one.
            Err(error) if error.code() == Some("node_not_found") => return Ok(()),
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            return Err(cause);
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rolling_upgrade_requires_the_floor() {
        let floor = FormatLevel::FLOOR.number();
        for level in [floor, FormatLevel::LATEST.number()] {
            assert!(check_level(level, "db").is_ok(), "{level}");
        }
        // The first release reports no level.
        for level in [0, floor - 1] {
            let message = check_level(level, "db").unwrap_err().message;
            for remedy in ["caucus cluster upgrade", "statefulset db --replicas=0"] {
                assert!(message.contains(remedy), "{message}");
            }
        }
    }

    #[test]
    fn only_the_pods_of_the_statefulset_have_an_ordinal() {
        for (address, expected) in [
            ("db-1-12.db-1-nodes:7401", Some(12)),
            ("db-1-4.db-1-nodes.prod.svc:7401", Some(4)),
            ("db-1.db-nodes:7401", None),
            ("db-1-4.db-1-nodes-old:7401", None),
            ("db-1-2-4.db-1-2-nodes:7401", None),
            ("[::1]:7401", None),
        ] {
            assert_eq!(ordinal(address, "db-1"), expected, "{address}");
        }
    }
}
