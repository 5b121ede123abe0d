//! The connection of a hook to its cluster.

use std::path::Path;

use caucus_http_types::cluster::Cluster as ClusterState;
use serde::de::DeserializeOwned;

use crate::access::first_line;
use crate::endpoints::{ApiRequest, Cluster, Endpoints, Error};
use crate::fatal::Fatal;
use crate::request::get;

pub(super) const ROOT: &str = "root";

/// The connection options of a hook.
#[derive(Debug, clap::Args)]
pub(super) struct HookConnection {
    /// The file with the password of root, which is used if it exists.
    #[arg(long, default_value = "/run/caucus/auth/password", value_name = "FILE")]
    password_file: String,

    #[command(flatten)]
    cluster: Cluster,
}

impl HookConnection {
    /// Reads the password of root. The kubelet keeps the file current, so a new password requires no restart.
    pub(super) fn password(&self) -> Result<String, Fatal> {
        first_line(&self.password_file)
    }

    /// Whether the CA file is missing. cert-manager issues the first certificate after the pre-upgrade Job.
    pub(super) fn lacks_ca(&self) -> bool {
        let ca = self.cluster.tls.tls_ca.as_ref();
        ca.is_some_and(|file| !file.exists())
    }

    pub(super) fn connect(&self) -> Result<Endpoints, Fatal> {
        let endpoints = self.cluster.connect()?;
        Ok(match Path::new(&self.password_file).exists() {
            true => endpoints.signed_in(ROOT, &self.password()?),
            false => endpoints,
        })
    }
}

/// Sends an idempotent request. A node that is still starting refuses it, so the other endpoints are tried as well.
pub(super) async fn send<T: DeserializeOwned>(
    endpoints: &Endpoints,
    request: ApiRequest,
) -> Result<T, Error> {
    let request = request.repeatable().retry_rounds(1);
    endpoints.send_for(&request).await
}

/// Returns the state of the cluster. The response of another server is an error, and not a cluster without nodes.
pub(super) async fn cluster_state(endpoints: &Endpoints) -> Result<ClusterState, Error> {
    let cluster: ClusterState = send(endpoints, get("/v1/cluster")).await?;
    match cluster.cluster_id.is_empty() {
        false => Ok(cluster),
        true => Err(Error::NoAnswer {
            endpoint: endpoints.base(endpoints.in_use()).to_string(),
            reason: "the response describes no cluster".to_owned(),
            unsent: false,
        }),
    }
}
