//! `caucus server`, `caucus join` and `caucus config`: from the command line to a checked
//! configuration, and on to the node.

use std::path::PathBuf;

use caucus_cli::endpoints::listed;
use caucus_cli::fatal::Fatal;
use caucus_cli::output::print_bytes;
use futures::future::BoxFuture;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getppid, getrlimit, set_parent_process_death_signal, setrlimit,
};
use tokio::signal::unix::{SignalKind, signal};

use crate::config::{self, Config, Layers};
use crate::node::supervisor;
use crate::{logging, node};

/// Sources of a node's configuration: file, environment, flags, the later wins.
#[derive(Debug, clap::Args)]
pub struct ConfigArgs {
    /// Configuration file; `caucus config reference` prints one with every field explained.
    #[arg(long, env = "CAUCUS_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    /// Where the node keeps everything [node.data_dir].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,

    /// Failure domain of the node [node.zone].
    #[arg(long)]
    zone: Option<String>,

    /// Address for clients [listen.client].
    #[arg(long, value_name = "IP:PORT")]
    listen_client: Option<String>,

    /// Address for other nodes [listen.peer].
    #[arg(long, value_name = "IP:PORT")]
    listen_peer: Option<String>,

    /// What is logged [log.filter].
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,

    /// Any field of the configuration.
    #[arg(long, value_name = "SECTION.FIELD=VALUE")]
    set: Vec<String>,
}

impl ConfigArgs {
    /// Whether they name a node of this machine, by its file or by its data.
    pub(crate) fn names_a_node(&self) -> bool {
        self.config.is_some() || self.data_dir.is_some()
    }

    /// What they say, whether or not a node would start with it.
    pub(crate) fn read(self) -> Result<Config, config::Error> {
        layers(self)?.read()
    }
}

/// Options of `caucus server`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  caucus server --config /etc/caucus/caucus.toml --set raft.heartbeat_interval_ms=100")]
pub struct Args {
    /// Where the configuration comes from.
    #[command(flatten)]
    config: ConfigArgs,

    /// End together with this process, which started us.
    #[arg(long, hide = true, value_name = "PID")]
    parent: Option<i32>,
}

/// Options of `caucus join`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  caucus join --seed 10.0.0.1:7401,10.0.0.2:7401 --data-dir data --listen-client 10.0.0.4:7400 --listen-peer 10.0.0.4:7401")]
pub struct JoinArgs {
    /// Peer address of a node of the cluster; more than one may be given.
    #[arg(long, required = true, value_delimiter = ',', value_name = "HOST:PORT")]
    seed: Vec<String>,

    /// Where the configuration comes from.
    #[command(flatten)]
    config: ConfigArgs,

    /// End together with this process, which started us.
    #[arg(long, hide = true, value_name = "PID")]
    parent: Option<i32>,
}

/// The subcommands of `caucus config` that concern a server's configuration.
#[derive(Debug, clap::Subcommand)]
pub enum ConfigCommand {
    /// Print the server's reference file: every field with its default and what it does.
    Reference,
    /// Check what `caucus server` would run with, and print it.
    #[command(after_help = "Example:\n  caucus config check --config caucus.toml")]
    Check(ConfigArgs),
}

/// Runs a node until it is told to stop.
pub fn run(args: Args) -> Result<(), Fatal> {
    if let Some(parent) = args.parent {
        end_with(parent)?;
    }
    serve(layers(args.config)?)
}

/// Runs a node that has no number yet and finds the cluster through others.
pub fn join(args: JoinArgs) -> Result<(), Fatal> {
    if let Some(parent) = args.parent {
        end_with(parent)?;
    }
    let seeds = listed(&args.seed).join(",");
    let layers = layers(args.config)?
        .force("node.id", "0", "caucus join")?
        .force("node.roles", "router,shard,placement", "caucus join")?
        .set("cluster.seeds", &seeds, "--seed")?;
    serve(layers)
}

/// Runs `caucus config reference` or `caucus config check`.
pub fn config(command: ConfigCommand) -> Result<(), Fatal> {
    match command {
        ConfigCommand::Reference => reference(),
        ConfigCommand::Check(args) => check(args),
    }
}

/// Prints the reference.
fn reference() -> Result<(), Fatal> {
    print_bytes(config::REFERENCE.as_bytes())
}

/// Prints what a server would run with.
fn check(args: ConfigArgs) -> Result<(), Fatal> {
    let (config, warnings) = layers(args)?.check_with_warnings()?;
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
    print_bytes(config.redacted().to_toml().as_bytes())
}

fn layers(args: ConfigArgs) -> Result<Layers, config::Error> {
    let mut layers = config::surroundings(args.config.as_deref())?;
    let named = [
        ("--data-dir", "node.data_dir", args.data_dir),
        ("--zone", "node.zone", args.zone),
        ("--listen-client", "listen.client", args.listen_client),
        ("--listen-peer", "listen.peer", args.listen_peer),
        ("--log", "log.filter", args.log),
    ];
    for (flag, field, value) in named {
        if let Some(value) = value {
            layers = layers.set(field, &value, flag)?;
        }
    }
    for assignment in &args.set {
        layers = layers.assignment(assignment)?;
    }
    Ok(layers)
}

/// Files that a node has open beside the connections of its clients: the storage's, links to peers, and some more.
pub(crate) const OTHER_FILES: u64 = 2048;

/// Lets the node open as many files as it may. A storage that can't open one stops the node, so connections must never
/// take what it needs.
fn raise_file_limit(connections_max: usize) {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "the limit of open files cannot be raised");
    }
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    if files < connections_max as u64 + OTHER_FILES {
        tracing::warn!(
            files,
            connections_max,
            "too few files may be opened for http.connections_max: raise the one (ulimit -n) or lower the other"
        );
    }
}

fn serve(layers: Layers) -> Result<(), Fatal> {
    let (config, warnings) = layers.check_with_warnings()?;
    logging::start(&config.log, &warnings);
    crate::allow_huge_pages(config.node.huge_pages);
    raise_file_limit(config.http.connections_max);
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    match config.node.threads {
        0 => {}
        threads => _ = runtime.worker_threads(threads as usize),
    }
    let runtime = runtime.enable_all().build().map_err(Fatal::failed)?;
    let ended = runtime.block_on(Box::pin(async {
        let stop = node::Stop::default();
        stop_on_signal(stop.clone()).map_err(Fatal::failed)?;
        tokio::spawn(supervisor::show_life());
        Ok(node::run(config, stop).await?)
    }) as BoxFuture<'_, Result<(), Fatal>>);
    // Dropping the runtime would wait for ever for a backup that is blocked on a hung file server.
    runtime.shutdown_timeout(std::time::Duration::from_secs(10));
    ended
}

/// SIGTERM lets the node leave: its leads first, then its clients. SIGINT stops it in good order without that. The second
/// signal ends the process.
fn stop_on_signal(stop: node::Stop) -> std::io::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => stop.now.cancel(),
            _ = terminate.recv() => stop.leave.cancel(),
        }
        supervisor::tell_stopping();
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        std::process::exit(1);
    });
    Ok(())
}

/// Asks the system to kill this process when its parent is gone, however that ended.
pub(crate) fn end_with(parent: i32) -> Result<(), Fatal> {
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(Fatal::failed)?;
    // It may have ended before it was asked for.
    match getppid() == Pid::from_raw(parent) {
        true => Ok(()),
        false => Err(Fatal::failed("the process that started this node is gone")),
    }
}
