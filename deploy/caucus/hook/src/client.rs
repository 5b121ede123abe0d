//! The connection of a hook to its cluster.

use std::path::PathBuf;
use std::time::Duration;

use caucus_cli::access::first_line;
use caucus_cli::endpoints::{ApiRequest, Endpoints, Error, connect};
use caucus_cli::fatal::Fatal;
use caucus_cli::request::get;
use caucus_http_types::cluster::Cluster as ClusterState;
use caucus_tls::{CertificateHolder, ClientFiles, Identity, Issued};
use serde::de::DeserializeOwned;

pub(crate) const ROOT: &str = "root";

/// The connection options of a hook.
#[derive(Debug, clap::Args)]
pub(crate) struct HookConnection {
    /// The comma-separated `https` URLs of the nodes.
    #[arg(
        long,
        env = "CAUCUS_ENDPOINTS",
        required = true,
        value_delimiter = ',',
        value_name = "URL"
    )]
    pub(crate) endpoints: Vec<String>,

    /// The cluster's secret file, with which the hook acts as root.
    #[arg(long, env = "CAUCUS_SECRET", value_name = "FILE")]
    secret: PathBuf,

    /// The CA of the nodes' own certificates, which is used if it exists. cert-manager issues it after the pre-upgrade Job.
    #[arg(long, env = "CAUCUS_CACERT", value_name = "FILE")]
    cacert: Option<PathBuf>,

    /// The file with the password of root.
    #[arg(long, default_value = "/run/caucus/auth/password", value_name = "FILE")]
    password_file: String,

    /// The timeout of one request.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = caucus_cli::times::positive)]
    timeout: Duration,
}

impl HookConnection {
    /// Reads the password of root.
    pub(crate) fn password(&self) -> Result<String, Fatal> {
        first_line(&self.password_file)
    }

    /// Connects as root, with a certificate from the secret.
    pub(crate) fn connect(&self) -> Result<Endpoints, Fatal> {
        let issued = Issued {
            secret: self.secret.clone(),
            holder: CertificateHolder::Root,
        };
        let files = ClientFiles {
            ca: self.cacert.clone().filter(|file| file.exists()),
            issued: Some(issued),
            ..ClientFiles::default()
        };
        connect(&self.endpoints, self.timeout, &files)
    }

    /// Connects to nodes that do not have the secret yet, with the password of root if there is one. With TLS, the nodes' own
    /// certificate, which is beside their CA, is the client certificate.
    pub(crate) fn connect_without_secret(&self, has_tls: bool) -> Result<Endpoints, Fatal> {
        let endpoints = if has_tls {
            let ca = self.cacert.clone().filter(|file| file.exists());
            let identity = ca.as_ref().map(|ca| Identity {
                cert: ca.with_file_name("tls.crt"),
                key: ca.with_file_name("tls.key"),
            });
            let files = ClientFiles {
                ca,
                identity,
                ..ClientFiles::default()
            };
            connect(&self.endpoints, self.timeout, &files)?
        } else {
            let urls = self.endpoints.iter();
            let urls = Vec::from_iter(urls.map(|url| url.replacen("https://", "http://", 1)));
            connect(&urls, self.timeout, &ClientFiles::default())?
        };
        if std::path::Path::new(&self.password_file).exists() {
            return Ok(endpoints.signed_in(ROOT, &self.password()?));
        }
        Ok(endpoints)
    }
}

/// Sends an idempotent request. A node that is still starting refuses it, so the other endpoints are tried as well.
pub(crate) async fn send<T: DeserializeOwned>(
    endpoints: &Endpoints,
    request: ApiRequest,
) -> Result<T, Error> {
    let request = request.repeatable().retry_rounds(1);
    endpoints.send_for(&request).await
}

/// Returns the state of the cluster. The response of another server is an error, and not a cluster without nodes.
pub(crate) async fn cluster_state(endpoints: &Endpoints) -> Result<ClusterState, Error> {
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
