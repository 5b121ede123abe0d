//! `caucus follow`: follower mode, for a live migration from etcd and for standbys.

mod detach;
mod lost_writes;
mod promote;
mod start;
mod verify;

use std::time::Duration;

use caucus_http_types::follow::{FollowStatus, FollowedKind};
use serde_json::value::RawValue;

use self::promote::PromoteArgs;
use self::start::FollowSourceArgs;
pub(crate) use self::verify::Comparison;
use crate::client_args::ClientArgs;
use crate::endpoints::{ApiRequest, Endpoints, Error};
use crate::fatal::Fatal;
use crate::request::{get, post};
use crate::targeted::Targeted;

/// The time that a change may take beyond the request timeout. The server waits 50 s for a promotion.
const SERVER_WAIT: Duration = Duration::from_secs(60);
/// The time that a status may spend on the source.
const SOURCE_WAIT: Duration = Duration::from_secs(5);
/// The pause between two reads of the status.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `caucus follow`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Copy a running etcd into this empty cluster, and apply its changes under the same revisions.
    #[command(
        after_help = "The cluster takes etcd's users, roles and authentication setting. Repeat the command to resume \
        following, or to replace the URLs or the credentials.

Examples:
  caucus follow etcd --from 10.0.0.1:2379,10.0.0.2:2379 --wait
  caucus follow etcd --from 10.0.0.1:2379 --from-cacert ca.crt --from-cert client.crt --from-key client.key"
    )]
    Etcd(FollowSourceArgs),
    /// Make this empty cluster a read-only standby of another Caucus cluster.
    #[command(
        after_help = "The cluster takes the primary's users, roles and authentication setting. Repeat the command to \
        resume following, or to replace the URLs or the credentials.

Example:
  caucus follow caucus --from https://10.1.0.1:7400,https://10.1.0.2:7400 --from-secret primary.secret --wait"
    )]
    Caucus(FollowSourceArgs),
    /// Show the phase, the lag, any problem, and what blocks a promotion.
    Status,
    /// Compare all keys with the source's at one revision, and exit with 1 if they differ.
    Verify,
    /// Make this cluster the primary. Interrupting the command does not cancel the promotion.
    #[command(
        after_help = "A planned promotion pauses writes briefly and loses nothing; if it fails, the source remains in \
        charge. Use --force only if the source is lost: it fences the source as soon as that responds.

The command waits until the promotion ends, or has made no progress for 60 s. The whole wait is limited to two \
        hours, or to an explicit --timeout, but to no less than 60 s.

Examples:
  caucus follow promote
  caucus follow promote --force --yes"
    )]
    Promote(PromoteArgs),
    /// Stop following, and leave the source in charge. On a new primary, stop trying to reach the former one.
    Stop,
    /// Make this follower an independent primary that keeps its copy. The source continues to accept writes.
    #[command(after_help = "Example:\n  caucus follow detach --yes")]
    Detach {
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// On a primary that a forced promotion has deposed, list the writes that its successor lacks.
    #[command(after_help = "Example:\n  caucus follow lost-writes -o json > lost.jsonl")]
    LostWrites,
}

pub(crate) async fn run(Targeted(command, target): Targeted<Command>) -> Result<(), Fatal> {
    match command {
        Command::Etcd(args) => start::run(FollowedKind::Etcd, args, &target).await,
        Command::Caucus(args) => start::run(FollowedKind::Caucus, args, &target).await,
        Command::Status => target.print(&status_request()).await,
        Command::Verify => verify::run(&target).await,
        Command::Promote(args) => promote::run(args, &target).await,
        Command::Stop => stop(&target).await,
        Command::Detach { yes } => detach::run(yes, &target).await,
        Command::LostWrites => lost_writes::run(&target).await,
    }
}

async fn stop(target: &ClientArgs) -> Result<(), Fatal> {
    let request = post("/v1/follow/stop", "").wait(SERVER_WAIT);
    let (status, json) = send_for_status(&target.cluster.connect()?, &request).await?;
    // The terminal view includes the warnings.
    if !target.output.is_terminal_view() {
        print_warnings(&status);
    }
    target.output.print(&json)
}

fn status_request() -> ApiRequest {
    get("/v1/follow").wait(SOURCE_WAIT)
}

/// Returns a status, and its JSON text for the output.
async fn send_for_status(
    endpoints: &Endpoints,
    request: &ApiRequest,
) -> Result<(FollowStatus, Box<RawValue>), Error> {
    let json = endpoints.send_for_text(request).await?;
    Ok((endpoints.read(json.get().as_bytes())?, json))
}

/// Prints the warnings of a status to standard error.
fn print_warnings(status: &FollowStatus) {
    for warning in &status.warnings {
        crate::notice!("warning: {warning}");
    }
}
