//! `caucus server`, `caucus join` and `caucus config`: build a validated configuration from the command line and run
//! the node.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use caucus_process::fatal::Fatal;
use caucus_process::listed;
use caucus_process::stderr;
use caucus_process::stdout::print_bytes;
use rustix::fs::Mode;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getppid, getrlimit, set_parent_process_death_signal, setrlimit,
    umask,
};
use tokio::signal::unix::{SignalKind, signal};

use crate::config::{self, Config, Layers, NodeRole, ValidatedConfig};
use crate::exit_deadline::ExitDeadline;
use crate::node::supervisor;
use crate::rejoin::Rejoiner;
use crate::{logging, node, signals};

/// The wait for blocked tasks after the node has stopped.
const RUNTIME_STOP_MAX: Duration = Duration::from_secs(10);

/// The sources of a node's configuration, in increasing precedence: file, environment, flags.
#[derive(Debug, Clone, clap::Args)]
pub struct ConfigArgs {
    /// The configuration file; `caucus config reference` prints one that documents every field.
    #[arg(long, env = "CAUCUS_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    /// The data directory [node.data_dir].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,

    /// The failure domain of the node [node.zone].
    #[arg(long)]
    zone: Option<String>,

    /// The listen address for clients [listen.client].
    #[arg(long, value_name = "IP:PORT")]
    listen_client: Option<String>,

    /// The listen address for peers [listen.peer].
    #[arg(long, value_name = "IP:PORT")]
    listen_peer: Option<String>,

    /// The log filter [log.filter].
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,

    /// A value for any configuration field.
    #[arg(long, value_name = "SECTION.FIELD=VALUE")]
    set: Vec<String>,
}

/// The settings that `caucus doctor` checks against a node's machine.
#[derive(Debug)]
pub struct MachineSettings {
    /// A description of the write rate that an explicit `idempotency.keys_max` allows.
    pub idempotency_rate: Option<String>,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The listen address for clients.
    pub client: SocketAddr,
    /// The secret file.
    pub secret: Option<PathBuf>,
    /// Whether the client port uses TLS.
    pub has_tls: bool,
    /// Whether the node refuses to start unless its cluster has authentication.
    pub requires_credentials: bool,
    /// The free space below which writes are rejected.
    pub reserve_bytes: u64,
    /// The open file limit that the connection limits need.
    pub files_wanted: u64,
}

impl ConfigArgs {
    /// Whether the options identify a local node by its configuration file or data directory.
    pub(crate) fn names_a_node(&self) -> bool {
        self.config.is_some() || self.data_dir.is_some()
    }

    fn is_piped(&self) -> bool {
        self.config.as_deref().is_some_and(config::is_pipe)
    }

    /// Makes the checks of `caucus config check`.
    pub fn check(self) -> Result<(), Fatal> {
        check(layers(self, None, None)?).map(drop)
    }

    /// Returns the configuration without validating it.
    pub(crate) fn read(self) -> Result<Config, config::Error> {
        layers(self, None, None)?.read()
    }

    /// Returns the unvalidated settings of the local node, if the options identify one.
    pub fn machine_settings(
        self,
        secret: Option<PathBuf>,
    ) -> Result<Option<MachineSettings>, Fatal> {
        if !self.names_a_node() {
            return Ok(None);
        }
        let config = layers(self, secret, None)?.read()?;
        Ok(Some(MachineSettings {
            client: config.listen.client,
            secret: config.security.secret(),
            has_tls: config.has_client_tls(),
            requires_credentials: config.requires_credentials()
                && config.node.roles.contains(&NodeRole::Router),
            reserve_bytes: config.storage.free_space_reserve_bytes,
            files_wanted: config.files_wanted(),
            idempotency_rate: config.idempotency.rate_warning(),
            data_dir: config.node.data_dir,
        }))
    }
}

/// The secret file and the other sources of a node's configuration.
#[derive(Debug, clap::Args)]
pub struct NodeArgs {
    /// The secret file of `caucus init` [security.secret_file; default: cluster.secret beside the configuration file].
    #[arg(long, value_name = "FILE")]
    secret: Option<PathBuf>,

    #[command(flatten)]
    config: ConfigArgs,
}

/// Options of `caucus server`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  caucus server --secret cluster.secret --data-dir /var/lib/caucus
  caucus server --config /etc/caucus/caucus.toml --set raft.heartbeat_interval_ms=100")]
pub struct Args {
    /// The configuration sources.
    #[command(flatten)]
    node: NodeArgs,

    /// The ID of the parent process. The node exits when that process does.
    #[arg(long, hide = true, value_name = "PID")]
    parent: Option<i32>,
}

/// Options of `caucus join`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  caucus join --secret cluster.secret --data-dir /var/lib/caucus")]
pub struct JoinArgs {
    /// The peer address of a node in the cluster; can be repeated [default: the nodes of the secret file].
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT")]
    seed: Vec<String>,

    /// The configuration sources.
    #[command(flatten)]
    node: NodeArgs,

    /// The ID of the parent process. The node exits when that process does.
    #[arg(long, hide = true, value_name = "PID")]
    parent: Option<i32>,
}

/// The subcommands of `caucus config` that concern a server's configuration.
#[derive(Debug, clap::Subcommand)]
pub enum ConfigCommand {
    /// Print the server's reference configuration, with the default and a description of every field.
    Reference,
    /// Validate and print the configuration that `caucus server` would use.
    #[command(after_help = "Example:\n  caucus config check --config caucus.toml")]
    Check(NodeArgs),
}

/// Runs a node until it receives a stop signal.
pub fn run(args: Args, commit: &'static str) -> Result<(), Fatal> {
    if let Some(parent) = args.parent {
        exit_with_parent(parent)?;
    }
    let NodeArgs { secret, config } = args.node;
    let is_piped = config.is_piped();
    serve(layers(config, secret, None)?, is_piped, commit)
}

/// Runs a node that discovers the cluster through seed nodes and has its ID assigned.
pub fn join(args: JoinArgs, commit: &'static str) -> Result<(), Fatal> {
    if let Some(parent) = args.parent {
        exit_with_parent(parent)?;
    }
    let NodeArgs { secret, config } = args.node;
    let is_piped = config.is_piped();
    serve(
        layers(config, secret, Some(&listed(&args.seed)))?,
        is_piped,
        commit,
    )
}

/// Runs `caucus config reference` or `caucus config check`.
pub fn config(command: ConfigCommand) -> Result<(), Fatal> {
    match command {
        ConfigCommand::Reference => print_bytes(config::REFERENCE.as_bytes()),
        ConfigCommand::Check(args) => {
            let config = check(layers(args.config, args.secret, None)?)?;
            print_bytes(config.redacted().to_toml().as_bytes())
        }
    }
}

/// Validates the configuration that the environment variables describe.
pub fn check_environment() -> Result<(), Fatal> {
    check(config::file_and_environment(None)?.secret(None, false)?).map(drop)
}

/// Validates a configuration, and prints its warnings.
fn check(layers: Layers) -> Result<ValidatedConfig, Fatal> {
    let (config, warnings) = startable(layers)?;
    for warning in warnings {
        stderr::write_line(&format!("warning: {warning}"));
    }
    Ok(config)
}

/// Returns a configuration with which a node can start, and its warnings.
fn startable(layers: Layers) -> Result<(ValidatedConfig, Vec<String>), Fatal> {
    let (config, warnings) = layers.check_with_warnings()?;
    if config.node.data_dir.as_os_str().is_empty() {
        return Err(Fatal::setup(
            "configuration: node.data_dir: must be set; a node of release 0.6.0 without this setting has its data in \
             ./caucus-data",
        ));
    }
    Ok((config, warnings))
}

/// Merges all sources of the configuration. `seeds` are those of `caucus join`.
fn layers(
    args: ConfigArgs,
    secret: Option<PathBuf>,
    seeds: Option<&[String]>,
) -> Result<Layers, config::Error> {
    let mut layers = config::file_and_environment(args.config.as_deref())?;
    let secret = secret.map(|file| file.to_string_lossy().into_owned());
    let named = [
        ("--secret", "security.secret_file", secret),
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
    if let Some(seeds) = seeds {
        layers = layers.force("node.id", "0", "caucus join")?.force(
            "node.roles",
            "router,shard,placement",
            "caucus join",
        )?;
        if !seeds.is_empty() {
            layers = layers.set("cluster.seeds", &seeds.join(","), "--seed")?;
        }
    }
    layers.secret(args.config.as_deref(), seeds.is_some())
}

/// Raises the open file limit to the hard limit, and lowers the connection limits if that is not enough.
fn fit_file_limit(config: &mut ValidatedConfig) {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let (configured, wanted) = (config.connections_max(), config.files_wanted());
    config.fit_connections(files);
    if files < wanted {
        tracing::warn!(
            files,
            configured,
            connections_max = config.connections_max(),
            "the open file limit is too low for the connection limits, so the node accepts fewer clients: raise \
             the limit (ulimit -n)"
        );
    }
}

fn serve(layers: Layers, is_piped: bool, commit: &'static str) -> Result<(), Fatal> {
    let (config, warnings) = startable(layers)?;
    crate::keytab::select(&config)?;
    logging::start(&config.log, &warnings).map_err(Fatal::failed)?;
    crate::assertions::exit_on_failure();
    logging::finish(run_node(config, is_piped, commit))
}

fn run_node(
    mut config: ValidatedConfig,
    is_piped: bool,
    commit: &'static str,
) -> Result<(), Fatal> {
    // RocksDB creates its files with the process's mask.
    umask(Mode::RWXG | Mode::RWXO);
    crate::allow_huge_pages(config.node.huge_pages);
    fit_file_limit(&mut config);
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    match config.node.threads {
        0 => {}
        threads => _ = runtime.worker_threads(threads as usize),
    }
    let runtime = runtime.enable_all().build().map_err(Fatal::failed)?;
    let stop = node::Stop::default();
    let has_piped_input = is_piped || !config.tls.pipes().is_empty();
    let rejoiner = Rejoiner::new(config.node.data_dir.clone(), stop.clone(), has_piped_input);
    let timeouts = node::shutdown_max(&config) + RUNTIME_STOP_MAX;
    let deadline = ExitDeadline::arm(&stop, timeouts).map_err(Fatal::failed)?;
    let space = node::SpaceAdvice::new(&config);
    let ended = runtime.block_on(async {
        stop_on_signal(stop.clone(), rejoiner.clone()).map_err(Fatal::failed)?;
        tokio::spawn(supervisor::run_watchdog());
        tokio::spawn(crate::heap::trim_periodically());
        let ended = node::run(config, stop, rejoiner.clone(), commit).await;
        deadline.observe_end(ended.as_ref().err());
        rejoiner.observe_end(ended)
    });
    // Dropping the runtime would wait forever for a backup that is blocked on a hung file server.
    runtime.shutdown_timeout(RUNTIME_STOP_MAX);
    supervisor::flush();
    rejoiner.finish(ended).map_err(|fatal| space.add_to(fatal))
}

/// Installs the signal handlers. SIGTERM drains the node: it transfers leaderships, then drains clients. SIGINT shuts
/// down cleanly without draining. A second signal exits immediately.
fn stop_on_signal(stop: node::Stop, rejoiner: Arc<Rejoiner>) -> std::io::Result<()> {
    signals::ignore_unused()?;
    signals::reload_on_hangup()?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => stop.now.cancel(),
            _ = terminate.recv() => stop.leave.cancel(),
        }
        rejoiner.observe_signal();
        supervisor::notify_stopping();
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        logging::exit_now(&Fatal::failed(
            "a second signal has interrupted the shutdown",
        ));
    });
    Ok(())
}

/// Makes the kernel kill this process when its parent exits for any reason.
pub(crate) fn exit_with_parent(parent: i32) -> Result<(), Fatal> {
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(Fatal::failed)?;
    // The parent may have exited before the death signal was set.
    match getppid() == Pid::from_raw(parent) {
        true => Ok(()),
        false => Err(Fatal::failed("the parent process of this node has exited")),
    }
}
