//! Sends the requests of the recipe commands and prints their responses.

use crate::endpoints::{Ask, Cluster, Endpoints, Error};
use crate::fatal::Fatal;
use crate::notice;
use crate::output::OutputFormat;
use crate::stream::MessageStream;

/// The delay before a closed stream is reopened.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(200);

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

    /// Sends a write with a unique idempotency key, so that it can be retried safely.
    pub(super) async fn change(&self, request: Ask) -> Result<(), Fatal> {
        let response = self.cluster.client()?.once_for_text(request).await?;
        self.output.print(&response)
    }

    /// Prints the messages of a stream until it is interrupted or gets a non-retryable error. `id` names the message
    /// field that holds the resume position, if there is one.
    pub(super) async fn follow(&self, path: &str, id: Option<&str>) -> Result<(), Fatal> {
        let endpoints = self.cluster.connect()?;
        let mut last = None;
        loop {
            match self.follow_once(&endpoints, path, id, &mut last).await {
                Ok(()) => {}
                Err(error) if error.is_retryable() => {
                    notice!("{error}; trying another node");
                    endpoints.leave(endpoints.in_use());
                }
                Err(error) => return Err(error.into()),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn follow_once(
        &self,
        endpoints: &Endpoints,
        path: &str,
        id: Option<&str>,
        last: &mut Option<u64>,
    ) -> Result<(), Error> {
        let mut messages = MessageStream::open(endpoints, path, *last).await?;
        while let Some(message) = messages.next().await? {
            if self.output.print_message(&message.text).is_err() {
                // Standard output is closed.
                std::process::exit(0);
            }
            if let Some(id) = id {
                *last = message.number(id).or(*last);
            }
        }
        Ok(())
    }
}
