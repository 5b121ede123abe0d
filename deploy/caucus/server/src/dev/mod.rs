//! `caucus dev`: a complete cluster on the loopback interface, with each node as a child process.
//!
//! ```text
//!   layout ──▶ DIR/node-1/caucus.toml ──▶ child 1 ─┐ exits
//!              DIR/node-n/caucus.toml ──▶ child n ─┤──────▶ supervise ──▶ "ready URL", exit code
//!                                        signals ──┘
//! ```
//!
//! Invariant: no child outlives this process, however the process exits; see `child`.
//!
//! A child that dies is deliberately not restarted, so that a user can kill a node and observe the failover.

mod child;
mod hints;
mod layout;

use std::path::PathBuf;
use std::time::Duration;

use caucus_process::fatal::Fatal;
use caucus_sdk::{ClientFiles, Endpoints, Identity};
use caucus_sync::watch;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::cert;
use crate::config::Engine;
use crate::server::exit_with_parent;
use child::StopOrder;
use layout::DevNode;

/// The interval between readiness probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The validity of the certificates, which are regenerated at every start.
const CERTS_VALID: time::Duration = time::Duration::days(365);
/// The time that nodes get for a graceful shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Run a local development cluster, with one process per node.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  caucus dev
  caucus dev --nodes 5 --port 8400 --data-dir five
  caucus dev --set log.filter=info,openraft=error    also print informational log lines")]
pub struct Args {
    /// The number of nodes [default: the number in the data directory, or 3].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(layout::NODES_MAX)))]
    pub(crate) nodes: Option<u32>,

    /// The number of data groups of a new cluster [default: one per node, or two if a node has more than four threads].
    #[arg(long)]
    pub(crate) groups: Option<u32>,

    /// The directory for the data of all nodes.
    #[arg(long, default_value = "./caucus-dev-data", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,

    /// The client port of the first node. Each further node adds 10. A node uses the next three ports for peers,
    /// ZooKeeper and DNS.
    #[arg(long, default_value_t = 7400)]
    pub(crate) port: u16,

    /// The storage engine of the nodes; `memory` loses all data on exit.
    #[arg(long, value_enum, default_value = "rocksdb")]
    pub(crate) engine: Engine,

    /// A value for any configuration field, applied to all nodes.
    #[arg(long, value_name = "SECTION.FIELD=VALUE")]
    pub(crate) set: Vec<String>,

    /// Enable TLS, with certificates from a CA in the data directory. Clients need its `ca.crt`.
    #[arg(long)]
    pub(crate) tls: bool,

    /// The ID of the parent process. The cluster stops when that process exits.
    #[arg(long, hide = true, value_name = "PID")]
    pub(crate) parent: Option<i32>,
}

/// Starts the cluster, and runs it until a signal arrives or all nodes have exited.
pub(crate) async fn run(args: Args) -> Result<(), Fatal> {
    if let Some(parent) = args.parent {
        exit_with_parent(parent)?;
    }
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Fatal::failed)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Fatal::failed)?;
    let places = layout::places(&args)?;
    places.iter().try_for_each(DevNode::check_ports)?;
    if args.tls {
        cert::make(&args.data_dir, &[], "client", CERTS_VALID)?;
    }
    for place in &places {
        place.write()?;
    }
    let (stop, stop_requested) = watch::channel(StopOrder::No);
    let (ended, mut ends) = mpsc::channel(places.len());
    for place in &places {
        let pid = child::start(place, stop_requested.clone(), ended.clone())?;
        eprintln!("node {} pid {pid} {}", place.id, place.url());
    }
    drop(ended);
    let outcome = tokio::select! {
        outcome = supervise(&args, &places, &mut ends) => outcome,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    };
    take_down(stop, ends).await;
    outcome
}

/// Reports when the cluster is ready and when nodes exit. Returns if a node exits during startup, or when all have
/// exited.
async fn supervise(
    args: &Args,
    places: &[DevNode],
    ends: &mut mpsc::Receiver<Fatal>,
) -> Result<(), Fatal> {
    let files = ClientFiles {
        ca: args.tls.then(|| args.data_dir.join("ca.crt")),
        revoked: None,
        identity: args.tls.then(|| Identity {
            cert: args.data_dir.join("client.crt"),
            key: args.data_dir.join("client.key"),
        }),
    };
    let urls = Vec::from_iter(places.iter().map(DevNode::url));
    let endpoints = Endpoints::with_tls(&urls, PROBE_TIMEOUT, &files).map_err(Fatal::setup)?;
    let mut ready = false;
    let mut left = places.len();
    while left > 0 {
        tokio::select! {
            () = all_ready(&endpoints), if !ready => {
                println!("ready {}", places[0].url());
                eprint!("{}", hints::next_steps(args, &places[0].url()));
                ready = true;
            }
            Some(end) = ends.recv() => {
                if !ready {
                    return Err(end);
                }
                left -= 1;
                eprintln!("{}", end.message);
            }
        }
    }
    Err(Fatal::failed("all nodes have exited"))
}

async fn all_ready(endpoints: &Endpoints) {
    for index in 0..endpoints.len() {
        while !endpoints.is_ready(index).await {
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
}

/// Signals all nodes to stop, reports those that crash, and kills those that exceed the timeout.
async fn take_down(stop: watch::Sender<StopOrder>, mut ends: mpsc::Receiver<Fatal>) {
    let all_ended = async {
        while let Some(end) = ends.recv().await {
            if child::is_crash(&end) {
                eprintln!("{}", end.message);
            }
        }
    };
    tokio::pin!(all_ended);
    stop.send_replace(StopOrder::Interrupt);
    if tokio::time::timeout(STOP_TIMEOUT, &mut all_ended)
        .await
        .is_err()
    {
        stop.send_replace(StopOrder::Kill);
        all_ended.await;
    }
}
