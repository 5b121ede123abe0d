//! `caucus lease`.

use std::sync::mpsc;
use std::time::Duration;

use caucus_http_types::leases::{LeaseAlive, LeaseGrant};
use caucus_sdk::encoded;
use serde_json::value::RawValue;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::request::RecipeArgs;
use crate::fatal::Fatal;
use crate::output::{OutputFormat, print_bytes};
use crate::request::{Query, body, delete, get, post};

/// The number of keepalive responses that wait for blocked output.
const QUEUED_RESPONSES_MAX: usize = 64;

/// The subcommands of `caucus lease`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Grant a lease.
    #[command(after_help = "Example:\n  caucus lease grant 60")]
    Grant {
        /// The TTL, such as 60 (seconds) or 5m.
        #[arg(value_parser = crate::times::seconds)]
        ttl: u64,
        /// The ID of the new lease, of 1 to 16 hexadecimal digits [default: a random ID].
        #[arg(long, value_name = "LEASE")]
        id: Option<String>,
    },
    /// Keep a lease alive until this process is stopped, or renew it once.
    #[command(after_help = "Example:\n  caucus lease keep-alive 7 --once")]
    KeepAlive {
        /// The lease ID.
        lease: String,
        /// Send one keepalive and exit.
        #[arg(long)]
        once: bool,
    },
    /// Show the remaining TTL and the keys of a lease.
    Show {
        /// The lease ID.
        lease: String,
    },
    /// List all leases.
    List {
        /// The maximum number of leases.
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
        /// The lease ID after which the listing starts.
        #[arg(long, value_name = "LEASE")]
        after: Option<String>,
    },
    /// Revoke a lease and delete its keys.
    Revoke {
        /// The lease ID.
        lease: String,
    },
}

pub(super) async fn run(command: Command, target: &RecipeArgs) -> Result<(), Fatal> {
    match command {
        Command::Grant { ttl, id } => {
            // The server names the limit.
            let ttl = i64::try_from(ttl).unwrap_or(i64::MAX);
            let grant = LeaseGrant { ttl, lease: id };
            let mut request = post("/v1/leases", body(&grant));
            if grant.lease.is_none() {
                request = request.with_replaceable_key();
            }
            target.change(request).await
        }
        Command::KeepAlive { lease, once } => keep_alive(&lease, once, target).await,
        Command::Show { lease } => {
            let path = format!("{}?keys", at(&lease));
            target.send_and_print(get(path)).await
        }
        Command::List { limit, after } => {
            let path = Query("/v1/leases".to_owned());
            let path = path.with("limit", limit).with("after", after);
            target.send_and_print(get(path.0)).await
        }
        // A retry could revoke a new lease with the same ID, and a recorded response would add a key to listings.
        Command::Revoke { lease } => target.send_and_print(delete(at(&lease))).await,
    }
}

fn at(lease: &str) -> String {
    format!("/v1/leases/{}", encoded(lease))
}

async fn keep_alive(lease: &str, once: bool, target: &RecipeArgs) -> Result<(), Fatal> {
    let endpoints = target.cluster.connect()?;
    // The TTL is unknown until the first response.
    let mut ttl = Duration::from_secs(1);
    let mut left = target.cluster.timeout;
    let (output, mut printer) = start_printer(target.output);
    loop {
        let renewal = endpoints.keep_alive_within(lease, ttl, left).await?;
        let renewal: Box<RawValue> = serde_json::from_slice(&renewal).map_err(Fatal::failed)?;
        if once {
            return target.output.print(&renewal);
        }
        let alive: LeaseAlive = endpoints.read(renewal.get().as_bytes())?;
        ttl = Duration::from_secs(alive.ttl.max(1));
        left = ttl - ttl / 3;
        // A full queue drops the response. The next statement reports a printer that has ended.
        _ = output.try_send(renewal);
        if let Ok(printed) = timeout(ttl / 3, &mut printer).await {
            return printed.map_err(Fatal::failed)?;
        }
    }
}

/// Prints responses on a separate thread, so that blocked output delays no keepalive. The receiver gets the thread's error.
fn start_printer(
    format: OutputFormat,
) -> (
    mpsc::SyncSender<Box<RawValue>>,
    oneshot::Receiver<Result<(), Fatal>>,
) {
    let (output, queue) = mpsc::sync_channel::<Box<RawValue>>(QUEUED_RESPONSES_MAX);
    let (report, result) = oneshot::channel();
    std::thread::spawn(move || {
        let printed = queue.iter().try_for_each(|renewal| match format {
            OutputFormat::Yaml => print_bytes(format.message(&renewal).as_bytes()),
            OutputFormat::Table | OutputFormat::Json => format.print(&renewal),
        });
        // The command may have ended already.
        _ = report.send(printed);
    });
    (output, result)
}
