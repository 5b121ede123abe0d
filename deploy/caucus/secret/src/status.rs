//! Compares the secret file with the one that each node has loaded.

use std::time::Duration;

use caucus_cli::endpoints::{ApiRequest, Cluster, Endpoints, Error};
use caucus_cli::fatal::Fatal;
use caucus_http_types::cluster::NodeInfo;
use caucus_metrics::text::samples;
use futures::{StreamExt as _, stream};
use hyper::Method;
use serde::Serialize;

use crate::connection::SecuredCluster;

const METRIC: &str = "caucus_tls_secret_info";
const SCRAPE_TIMEOUT_MAX: Duration = Duration::from_secs(5);
const CONCURRENT_SCRAPES_MAX: usize = 64;

/// The version of a secret file.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct SecretVersion {
    fingerprint: String,
    trusts_previous: bool,
}

/// The output of `caucus secret status`.
#[derive(Debug, Serialize)]
pub(crate) struct SecretStatus {
    #[serde(flatten)]
    file: SecretVersion,
    nodes: Vec<NodeSecret>,
}

#[derive(Debug, Serialize)]
struct NodeSecret {
    node: u32,
    address: String,
    /// Whether the node has loaded this file.
    current: bool,
    #[serde(flatten)]
    loaded: Option<SecretVersion>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unknown_because: Option<String>,
}

/// Returns the nodes that are not removed.
pub(crate) async fn nodes(endpoints: &Endpoints) -> Result<Vec<NodeInfo>, Error> {
    endpoints
        .send_for(&ApiRequest::new(Method::GET, "/v1/nodes".to_owned()))
        .await
}

impl SecretStatus {
    pub(crate) async fn of(
        target: &SecuredCluster,
        nodes: &[NodeInfo],
    ) -> Result<SecretStatus, Fatal> {
        let file = SecretVersion {
            fingerprint: target.secret.fingerprint().map_err(Fatal::setup)?,
            trusts_previous: target.secret.is_rotating(),
        };
        let examine = async |node: &NodeInfo| {
            let loaded = scrape(&target.cluster, &node.client_address).await;
            NodeSecret {
                node: node.node,
                address: node.client_address.clone(),
                current: loaded.as_ref() == Ok(&file),
                unknown_because: loaded.as_ref().err().cloned(),
                loaded: loaded.ok(),
            }
        };
        let scrapes = stream::iter(nodes).map(examine);
        let nodes = scrapes.buffered(CONCURRENT_SCRAPES_MAX).collect().await;
        Ok(SecretStatus { file, nodes })
    }

    pub(crate) fn is_current(&self) -> bool {
        self.nodes.iter().all(|node| node.current)
    }

    /// Describes the nodes that may lack the file's current CAs, if there are any.
    pub(crate) fn lacking_cas(&self) -> Option<String> {
        let describe = |node: &NodeSecret| {
            let reason = match &node.loaded {
                Some(loaded) if loaded.fingerprint == self.file.fingerprint => return None,
                Some(_) => "has another secret file",
                None => node.unknown_because.as_deref().unwrap_or_default(),
            };
            Some(format!("node {} ({}) {reason}", node.node, node.address))
        };
        let lacking: Vec<String> = self.nodes.iter().filter_map(describe).collect();
        (!lacking.is_empty()).then(|| lacking.join("; "))
    }
}

async fn scrape(cluster: &Cluster, address: &str) -> Result<SecretVersion, String> {
    let node = Cluster {
        endpoints: vec![format!("https://{address}")],
        timeout: cluster.timeout.min(SCRAPE_TIMEOUT_MAX),
        waits_for_cluster: false,
        ..cluster.clone()
    };
    let unreachable = |reason: &dyn std::fmt::Display| format!("is unreachable: {reason}");
    let endpoints = node
        .connect()
        .map_err(|fatal| unreachable(&fatal.message))?;
    let request = ApiRequest::new(Method::GET, "/metrics".to_owned()).fail_fast();
    let metrics = endpoints
        .send(&request)
        .await
        .map_err(|error| unreachable(&error))?;
    loaded_version(&String::from_utf8_lossy(&metrics))
        .ok_or_else(|| "has no secret file".to_owned())
}

/// Reads the version from a node's metrics. The series of an earlier file can remain, with the value 0.
fn loaded_version(metrics: &str) -> Option<SecretVersion> {
    let sample = samples(metrics).find(|sample| sample.name == METRIC && sample.value > 0.0)?;
    let label = |wanted| {
        sample
            .labels()
            .find(|(name, _)| *name == wanted)
            .map(|(_, value)| value)
    };
    Some(SecretVersion {
        fingerprint: label("fingerprint")?.into_owned(),
        trusts_previous: label("rotating")? == "true",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(fingerprint: &str, trusts_previous: bool) -> SecretVersion {
        SecretVersion {
            fingerprint: fingerprint.to_owned(),
            trusts_previous,
        }
    }

    #[test]
    fn the_series_of_an_earlier_file_is_ignored() {
        let metrics = "caucus_tls_secret_info{fingerprint=\"a\",rotating=\"false\"} 0\n\
                       caucus_tls_secret_info{fingerprint=\"b\",rotating=\"true\"} 1\n";
        assert_eq!(loaded_version(metrics), Some(version("b", true)));
        assert_eq!(loaded_version("other 1\n"), None);
    }

    #[test]
    fn outdated_and_unreachable_nodes_lack_the_cas() {
        let node = |node, loaded: Option<SecretVersion>| NodeSecret {
            node,
            address: format!("n{node}"),
            current: false,
            unknown_because: loaded.is_none().then(|| "is unreachable".to_owned()),
            loaded,
        };
        let mut status = SecretStatus {
            file: version("b", true),
            nodes: vec![node(1, Some(version("b", false)))],
        };
        assert_eq!(status.lacking_cas(), None);
        status
            .nodes
            .extend([node(2, Some(version("a", false))), node(3, None)]);
        assert_eq!(
            status.lacking_cas().unwrap(),
            "node 2 (n2) has another secret file; node 3 (n3) is unreachable"
        );
    }
}
