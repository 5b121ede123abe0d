//! Sends the requests of the recipe commands and prints their responses.

use std::collections::BTreeMap;

use caucus_http_types::names::NameListing;

use crate::endpoints::{ApiRequest, Cluster};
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
    pub(super) async fn send_and_print(&self, request: ApiRequest) -> Result<(), Fatal> {
        let response = self.cluster.connect()?.send_for_text(&request).await?;
        self.output.print(&response)
    }

    /// Prints the names of all pages of a listing.
    pub(super) async fn print_names<T: NameListing>(&self, path: &str) -> Result<(), Fatal> {
        let endpoints = self.cluster.connect()?;
        let mut names: Vec<String> = Vec::new();
        loop {
            let path = Query(path.to_owned()).with("after", names.last());
            let page: T = endpoints.send_for(&get(path.0)).await?;
            names.extend_from_slice(page.names());
            if page.names().is_empty() || !page.has_more() {
                return self.output.print(&BTreeMap::from([(T::FIELD, names)]));
            }
        }
    }

    /// Sends a write with a unique idempotency key, so that it can be retried safely.
    pub(super) async fn change(&self, request: ApiRequest) -> Result<(), Fatal> {
        let response = self.cluster.client()?.once_for_text(request).await?;
        self.output.print(&response)
    }

    /// Like `change`, for a write that must not run twice. It is sent once unless the cluster records its response.
    pub(super) async fn change_destructively(&self, request: ApiRequest) -> Result<(), Fatal> {
        let client = self.cluster.client()?;
        let request = request.with_replaceable_key();
        let request = client.with_key_if_supported(request).await;
        let response = client.endpoints().send_for_text(&request).await?;
        self.output.print(&response)
    }

    /// Prints the messages of a stream until it is interrupted or gets a non-retryable error. With `resumes`, a new
    /// connection continues after the revision of the last message.
    pub(super) async fn follow(&self, path: &str, resumes: bool) -> Result<(), Fatal> {
        stream::follow(&self.cluster, path, resumes, self.output).await
    }
}
