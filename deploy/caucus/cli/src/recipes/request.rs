//! Sends the requests of the recipe commands and prints their responses.

use serde_json::json;

use crate::endpoints::{Ask, Cluster};
use crate::fatal::Fatal;
use crate::output::OutputFormat;
use crate::request::{Query, get};
use crate::stream;

/// The cluster to connect to and the output format.
#[derive(Debug, clap::Args)]
pub struct RecipeArgs {
    #[command(flatten)]
    pub(super) cluster: Cluster,

    /// The output format [default: table on a terminal, otherwise json].
    #[arg(short, long, value_enum, default_value = default_output(), hide_default_value = true)]
    pub(super) output: OutputFormat,
}

fn default_output() -> &'static str {
    match crate::terminal::is_active() {
        true => "table",
        false => "json",
    }
}

impl RecipeArgs {
    /// Sends one request and prints the response.
    pub(super) async fn send_and_print(&self, request: Ask) -> Result<(), Fatal> {
        let response = self.cluster.connect()?.send_for_text(&request).await?;
        self.output.print(&response)
    }

    /// Prints all names that `/v1/COLLECTION` lists.
    pub(super) async fn print_names(&self, collection: &str) -> Result<(), Fatal> {
        let endpoints = self.cluster.connect()?;
        let mut names: Vec<String> = Vec::new();
        loop {
            let path = Query(format!("/v1/{collection}")).with("after", names.last());
            let page = endpoints.send_for_json(&get(path.0)).await?;
            let found: Vec<String> = endpoints.field(&page, collection)?;
            let is_last = found.is_empty() || page["more"] != true;
            names.extend(found);
            if is_last {
                return self.output.print(&json!({ collection: names }));
            }
        }
    }

    /// Sends a write with a unique idempotency key, so that it can be retried safely.
    pub(super) async fn change(&self, request: Ask) -> Result<(), Fatal> {
        let response = self.cluster.client()?.once_for_text(request).await?;
        self.output.print(&response)
    }

    /// Like `change`, for a write that must not run twice. It is sent once unless the cluster records its response.
    pub(super) async fn change_destructively(&self, request: Ask) -> Result<(), Fatal> {
        let client = self.cluster.client()?;
        let request = request.with_replaceable_key();
        let request = client.with_key_if_supported(request).await;
        let response = client.endpoints().send_for_text(&request).await?;
        self.output.print(&response)
    }

    /// Prints the messages of a stream until it is interrupted or gets a non-retryable error. `id` names the message
    /// field that holds the resume position, if there is one.
    pub(super) async fn follow(&self, path: &str, id: Option<&str>) -> Result<(), Fatal> {
        stream::follow(&self.cluster, path, id, self.output).await
    }
}
