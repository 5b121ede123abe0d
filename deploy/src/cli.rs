//! The command line: every command. Its options stand beside what it does.

use std::path::PathBuf;

use caucus_cli::{access, backup, cluster, compact, endpoints, kv, recipes, txn, watch};
use caucus_server::{cert, dev, doctor, server};
use clap::{Parser, Subcommand};

/// Caucus: a sharded coordination service.
#[derive(Debug, Parser)]
#[command(
    name = "caucus",
    version,
    about,
    disable_help_subcommand = true,
    after_help = "Commands that reach a cluster take --endpoints URL,URL (or CAUCUS_ENDPOINTS), --timeout SECONDS and \
                  -o table|json|yaml, for https --cacert, --cert and --key FILE, and --user NAME:PASSWORD where rights are checked, before the command as well as behind it:\n  \
                  caucus --endpoints http://10.0.0.1:7400 -o yaml kv list /config/"
)]
pub(crate) struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node.
    Server(server::Args),
    /// Run a node that joins a cluster, found through one of its nodes.
    Join(server::JoinArgs),
    /// Run a whole cluster on this machine, each node in a process of its own.
    Dev(dev::Args),
    /// Read and write keys.
    #[command(subcommand)]
    Kv(kv::Command),
    /// Show changes of keys as they happen.
    Watch(watch::Args),
    /// Execute a transaction: if, then, else.
    Txn(txn::Args),
    /// Discard history up to a revision or an age.
    Compact(compact::Args),
    /// Save a cluster, and look after what was saved.
    #[command(subcommand)]
    Backup(backup::Command),
    /// Put back what `caucus backup` has saved.
    Restore(backup::RestoreArgs),
    /// Copy the data of another store.
    #[command(subcommand)]
    Import(caucus_import::Command),
    /// Show the cluster: its nodes, groups and their leaders; `status`: whether it is healthy.
    Cluster(cluster::Args),
    /// Say by the exit code whether nodes are ready: 0 if each of the endpoints is, else 1.
    #[command(after_help = "Example:\n  until caucus ready; do sleep 1; done")]
    Ready(endpoints::Cluster),
    /// Say what is wrong with a cluster, and with this machine if a node is on it, and what to do about it.
    Doctor(doctor::Args),
    /// Show nodes: their state, replicas and leads.
    #[command(subcommand)]
    Node(cluster::Node),
    /// Show data groups: leaders, replicas and how far they are.
    #[command(subcommand)]
    Group(cluster::Group),
    /// Show who owns which part of the ring.
    #[command(subcommand)]
    Vnode(cluster::Vnode),
    /// Show the ring: its shares, or where a key lives.
    #[command(subcommand)]
    Ring(cluster::Ring),
    /// Show and change which part of a key decides where it is.
    #[command(subcommand)]
    Route(cluster::route::Route),
    /// Show what moves between groups so that each has its share, plan it, pause it, or let it go on.
    Rebalance(cluster::rebalance::Rebalance),
    /// Show what is asked for most.
    Top(cluster::rebalance::Top),
    /// Say whether rights are checked, and have them checked or not.
    #[command(subcommand)]
    Auth(access::Auth),
    /// Show and change users.
    #[command(subcommand)]
    User(access::User),
    /// Show and change roles: what their users may do.
    #[command(subcommand)]
    Role(access::Role),
    /// Show and change how much there may be below a prefix.
    #[command(subcommand)]
    Quota(access::Quota),
    /// Publish and read configuration; explain and check that of a server.
    #[command(subcommand)]
    Config(Config),
    #[command(flatten)]
    Recipe(recipes::Command),
    /// Make certificates for a laboratory.
    Cert(cert::Args),
    /// Put load on a cluster and report throughput and latency.
    Bench(Box<caucus_bench::Args>),
    /// Print a completion script.
    #[command(after_help = "Example:\n  source <(caucus completions bash)")]
    Completions {
        /// The shell that reads it.
        shell: clap_complete::Shell,
    },
    /// Write the man pages.
    #[command(hide = true)]
    Man {
        /// The directory that they go to.
        dir: PathBuf,
    },
}

/// The subcommands of `caucus config`, which come from two crates.
#[derive(Debug, Subcommand)]
pub(crate) enum Config {
    #[command(flatten)]
    Server(server::ConfigCommand),
    #[command(flatten)]
    Recipe(recipes::config::Command),
}
