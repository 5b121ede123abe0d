//! Health checks for scripts: `caucus cluster status` and `caucus node safe-to-stop`. A failed check exits with 1.

use std::fmt::Write as _;
use std::time::Duration;

use caucus_http_types::cluster::{Cluster, ClusterStatus, SafeToStop, StopReservationRequest};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

use super::table::{self, field};
use super::{POLL_INTERVAL, parsed};
use crate::client_args::ClientArgs;
use crate::endpoints::ApiRequest;
use crate::fatal::Fatal;
use crate::output::{OutputFormat, print_bytes};
use crate::request::{body, get, post};
use crate::terminal::progress;
use crate::{notice, views};

/// Options that repeat a check until it passes.
#[derive(Debug, clap::Args)]
pub struct WaitArgs {
    /// Repeat the check until it passes.
    #[arg(long)]
    pub(super) wait: bool,
    /// The time after which --wait gives up and exits with 1. By default, the wait has no limit.
    #[arg(long, requires = "wait", value_name = "DURATION", value_parser = crate::times::duration)]
    wait_timeout: Option<Duration>,
}

impl WaitArgs {
    /// Repeats a request, and returns the first response that passes, or the last one when the wait ends. The
    /// result has the parsed response and its JSON.
    pub(super) async fn poll<T: DeserializeOwned>(
        &self,
        target: &ClientArgs,
        request: &ApiRequest,
        passes: impl Fn(&T) -> bool,
    ) -> Result<(T, Value), Fatal> {
        let endpoints = target.cluster.connect()?;
        let timeout = self.wait_timeout;
        let request = &match self.wait {
            true => request.clone().fail_fast(),
            false => request.clone(),
        };
        let begun = Instant::now();
        let _spinner = self
            .wait
            .then(|| progress::spinner("waiting for the check to pass"));
        loop {
            let response = match endpoints.send_for_json(request).await {
                Ok(json) => Ok((parsed(&json)?, json)),
                Err(error) => Err(error),
            };
            let may_change = match &response {
                Ok((response, _)) => !passes(response),
                Err(error) => error.is_retryable(),
            };
            if !may_change || !self.wait || timeout.is_some_and(|t| begun.elapsed() >= t) {
                return Ok(response?);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

pub(super) async fn status(target: &ClientArgs, wait: &WaitArgs) -> Result<(), Fatal> {
    let is_healthy = |cluster: &Cluster| cluster.status == ClusterStatus::Healthy;
    let (cluster, json) = wait.poll(target, &get("/v1/cluster"), is_healthy).await?;
    match target.output {
        form if form.is_terminal_view() => form.print(&json)?,
        OutputFormat::Table => {
            print_bytes(table::status_text(&cluster).as_bytes())?;
            // Scripts rely on the lines of the standard output.
            for warning in &cluster.warnings {
                notice!("warning: {}", warning.problem);
            }
            if let Some(follow) = &cluster.follow {
                notice!("{}", views::follow_summary(follow));
            }
        }
        form @ (OutputFormat::Json | OutputFormat::Yaml) => {
            let fields = field!(Cluster: status, problems, warnings, tolerates, epoch);
            let fields = fields.map(|name| (name, json[name].clone()));
            let optional = field!(Cluster: follow, watch_lag).into_iter();
            let optional = optional.filter_map(|name| Some((name, json.get(name)?.clone())));
            form.print(&Value::from_iter(fields.into_iter().chain(optional)))?;
        }
    }
    is_healthy(&cluster).then_some(()).ok_or(Fatal::silent(1))
}

pub(super) async fn safe_to_stop(
    node: u32,
    reserve: Option<u64>,
    target: &ClientArgs,
    wait: &WaitArgs,
) -> Result<(), Fatal> {
    let path = format!("/v1/nodes/{node}/safe-to-stop");
    let request = match reserve {
        None => get(path),
        Some(seconds) => {
            // The server names the limit.
            let seconds = u32::try_from(seconds).unwrap_or(u32::MAX);
            post(path, body(&StopReservationRequest { seconds })).repeatable()
        }
    };
    let (verdict, json) = wait
        .poll(target, &request, |it: &SafeToStop| it.safe)
        .await?;
    match target.output {
        OutputFormat::Table if !target.output.is_terminal_view() => {
            let not = if verdict.safe { "" } else { "not " };
            let mut text = format!("node {node} is {not}safe to stop\n");
            for reason in &verdict.reasons {
                // Writing to a string cannot fail.
                let _ = writeln!(text, "  {reason}");
            }
            print_bytes(text.as_bytes())?;
        }
        form => form.print(&json)?,
    }
    verdict.safe.then_some(()).ok_or(Fatal::silent(1))
}
