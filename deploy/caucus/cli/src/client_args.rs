//! Options of the commands that send a request to a cluster and print the response.

use serde_json::Value;

use crate::endpoints::{ApiRequest, Cluster};
use crate::fatal::Fatal;
use crate::output::OutputFormat;

/// The cluster to connect to and the output format.
#[derive(Debug, clap::Args)]
pub struct ClientArgs {
    /// The cluster to connect to.
    #[command(flatten)]
    pub(crate) cluster: Cluster,

    /// The output format.
    #[arg(short, long, value_enum, default_value = "table")]
    pub(crate) output: OutputFormat,
}

impl ClientArgs {
    /// Sends one request and returns the response.
    pub(crate) async fn fetch(&self, request: &ApiRequest) -> Result<Value, Fatal> {
        Ok(self.cluster.connect()?.send_for_json(request).await?)
    }

    /// Sends a write with a unique idempotency key, so that it can be retried, and prints the response.
    pub(crate) async fn change(&self, request: ApiRequest) -> Result<(), Fatal> {
        let request = request.with_key_fallback();
        let response = self.cluster.client()?.once_for_text(request).await?;
        self.output.print(&response)
    }

    /// Sends one request and prints the response.
    pub(crate) async fn print(&self, request: &ApiRequest) -> Result<(), Fatal> {
        let response = self.cluster.connect()?.send_for_text(request).await?;
        self.output.print(&response)
    }
}
