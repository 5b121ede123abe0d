//! `caucus dev`: a complete cluster on the loopback interface, with each node as a child process.
//!
//! ```text
//!   layout ──▶ DIR/node-1/caucus.toml ──▶ child 1 ─┐ exits
//!              DIR/node-n/caucus.toml ──▶ child n ─┤──────▶ supervisor ──▶ "ready URL", exit code
//!                            --add-node, signals ──┘
//! ```
//!
//! Invariant: no child outlives this process, however the process exits; see `child`.
//!
//! A child that dies is deliberately not restarted, so that a user can kill a node and observe the failover.

mod add_node;
mod child;
mod hints;
mod layout;
mod supervisor;

use std::io::IsTerminal;
use std::path::PathBuf;

use caucus_process::fatal::Fatal;
use caucus_process::stdout::print_bytes;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cert;
use crate::config::Engine;
use crate::server::exit_with_parent;
use layout::DevNode;
use supervisor::DevSupervisor;

const DEFAULT_DATA_DIR: &str = "./caucus-dev-data";
/// The validity of the certificates, which are regenerated at every start.
const CERTS_VALID: time::Duration = time::Duration::days(365);

/// Run a local development cluster, with one process per node.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  caucus dev
  caucus dev --add-node                              add a node to the running cluster
  caucus dev --nodes 5 --port 8400 --data-dir five
  caucus dev --set log.filter=info,openraft=error    also print informational log lines")]
pub struct Args {
    /// The number of nodes; a higher number extends an existing cluster [default: the number in the data directory, or 3].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(layout::NODES_MAX)))]
    pub(crate) nodes: Option<u32>,

    /// Add a node to the cluster that is running in the data directory, and exit when the node is ready. A restart keeps
    /// the node.
    #[arg(long, conflicts_with_all = ["nodes", "groups", "port", "engine", "set", "tls"])]
    pub(crate) add_node: bool,

    /// The number of data groups of a new cluster [default: one per node, or two if a node has more than four threads].
    #[arg(long)]
    pub(crate) groups: Option<u32>,

    /// The directory for the data of all nodes.
    #[arg(long, default_value = DEFAULT_DATA_DIR, value_name = "DIR")]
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
    if args.add_node {
        let added = add_node::request(&args.data_dir).await?;
        return print_bytes(format!("{added}\n").as_bytes());
    }
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Fatal::failed)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Fatal::failed)?;
    let hangup = signal(SignalKind::hangup()).map_err(Fatal::failed)?;
    crate::signals::ignore_unused().map_err(Fatal::failed)?;
    let places = layout::places(&args)?;
    if let Err(mut error) = places.iter().try_for_each(DevNode::check_ports) {
        if add_node::is_running(&args.data_dir) {
            error.message += "; this cluster is running, and `caucus dev --add-node` extends it";
        }
        return Err(error);
    }
    let requests = add_node::AddNodeRequests::open(&args.data_dir).await?;
    if args.tls {
        cert::make(&args.data_dir, &[], "client", CERTS_VALID)?;
    }
    for place in &places {
        place.write()?;
    }
    let mut supervisor = DevSupervisor::new(args);
    let outcome = tokio::select! {
        outcome = supervisor.run(places, &requests) => outcome,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        () = terminal_closed(hangup) => Ok(()),
    };
    supervisor.take_down().await;
    outcome
}

/// Completes when the terminal of this process has closed. Any other `SIGHUP` is only forwarded to the nodes.
async fn terminal_closed(mut hangup: Signal) {
    let has_terminal = || std::io::stdout().is_terminal() || std::io::stderr().is_terminal();
    let had_terminal = has_terminal();
    while hangup.recv().await.is_some() {
        if had_terminal && !has_terminal() {
            return;
        }
    }
}
