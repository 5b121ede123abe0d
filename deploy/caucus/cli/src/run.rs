//! The blocking entry points of the commands.

pub use caucus_process::block_on_main_thread;

use crate::fatal::Fatal;
use crate::targeted::Targeted;
use crate::{
    access, backup, cluster, compact, context, endpoints, follow, hold, kv, ready, recipes, txn,
    watch,
};

/// The commands that read and write data.
#[derive(Debug, clap::Subcommand)]
pub enum DataCommand {
    /// Read and write keys.
    #[command(subcommand)]
    Kv(kv::Command),
    /// Watch keys and print their changes.
    Watch(watch::Args),
    /// Execute a transaction: if, then, else.
    Txn(txn::Args),
    /// Discard history up to a revision or an age.
    Compact(compact::Args),
    /// Show and manage holds, which keep compacted history for backups and undo.
    #[command(subcommand)]
    Hold(Targeted<hold::Command>),
    /// Create and manage backups.
    #[command(subcommand)]
    Backup(backup::Command),
    /// Restore a backup created by `caucus backup`.
    Restore(backup::RestoreArgs),
    /// Follow etcd for a live migration, or another cluster as its standby, and take over from it.
    #[command(subcommand)]
    Follow(Targeted<follow::Command>),
}

/// The commands that show and manage a cluster.
#[derive(Debug, clap::Subcommand)]
pub enum OperatorCommand {
    /// Show and manage nodes: their state, replicas and leaders.
    #[command(subcommand)]
    Node(cluster::NodeCommand),
    /// Show and manage data groups: their leaders, replicas and replication progress.
    #[command(subcommand)]
    Group(Targeted<cluster::GroupCommand>),
    /// Show and move vnodes, the ranges of the ring that groups own.
    #[command(subcommand)]
    Vnode(Targeted<cluster::Vnode>),
    /// Show each group's share of the ring, or locate a key or a prefix.
    #[command(subcommand)]
    Ring(Targeted<cluster::RingCommand>),
    /// Show and change routing rules: the part of a key that determines its group.
    #[command(subcommand)]
    Route(Targeted<cluster::route::RouteCommand>),
    /// Show, plan, pause or resume rebalancing between groups.
    Rebalance(cluster::rebalance::Rebalance),
    /// Split a directory over several groups, or list the split directories.
    Split(cluster::split::SplitArgs),
    /// Merge a split directory into one group.
    Merge(cluster::split::MergeArgs),
    /// Keep a directory in one group: merge it and prevent splits.
    Pin(cluster::split::PinArgs),
    /// Show request rates, latency, errors and hot spots.
    Top(cluster::top::Top),
    /// Show the cluster's events: joins, elections, moves, splits and backups.
    Events(cluster::events::EventsArgs),
    /// Save the endpoints and credentials of clusters, and switch between them.
    #[command(subcommand)]
    Context(context::Command),
    /// Enable, disable or show authentication.
    #[command(subcommand)]
    Auth(Targeted<access::Auth>),
    /// Show and manage users.
    #[command(subcommand)]
    User(Targeted<access::UserCommand>),
    /// Show and manage roles and their permissions.
    #[command(subcommand)]
    Role(Targeted<access::RoleCommand>),
    /// Show and manage quotas on key prefixes.
    #[command(subcommand)]
    Quota(Targeted<access::QuotaCommand>),
}

/// Runs a command that reads or writes data.
pub fn data(command: DataCommand) -> Result<(), Fatal> {
    match command {
        DataCommand::Kv(command) => block_on_main_thread(kv::run(command)),
        DataCommand::Watch(args) => block_on_main_thread(watch::run(args)),
        DataCommand::Txn(args) => block_on_main_thread(txn::run(args)),
        DataCommand::Compact(args) => block_on_main_thread(compact::run(args)),
        DataCommand::Hold(command) => block_on_main_thread(hold::run(command)),
        DataCommand::Backup(command) => block_on_main_thread(backup::run(command)),
        DataCommand::Restore(args) => block_on_main_thread(backup::restore(args)),
        DataCommand::Follow(command) => block_on_main_thread(follow::run(command)),
    }
}

/// Runs `caucus ready`.
pub fn ready(cluster: endpoints::Cluster) -> Result<(), Fatal> {
    block_on_main_thread(ready::run(cluster))
}

/// Runs `caucus cluster`.
pub fn cluster(args: cluster::Args) -> Result<(), Fatal> {
    block_on_main_thread(cluster::run(args))
}

/// Runs a command that shows or manages a cluster.
pub fn operator(command: OperatorCommand) -> Result<(), Fatal> {
    match command {
        OperatorCommand::Node(command) => block_on_main_thread(cluster::node(command)),
        OperatorCommand::Group(command) => block_on_main_thread(cluster::group(command)),
        OperatorCommand::Vnode(command) => block_on_main_thread(cluster::vnode(command)),
        OperatorCommand::Ring(command) => block_on_main_thread(cluster::ring(command)),
        OperatorCommand::Route(command) => block_on_main_thread(cluster::route::run(command)),
        OperatorCommand::Rebalance(args) => {
            block_on_main_thread(cluster::rebalance::rebalance(args))
        }
        OperatorCommand::Split(args) => block_on_main_thread(cluster::split::split(args)),
        OperatorCommand::Merge(args) => block_on_main_thread(cluster::split::merge(args)),
        OperatorCommand::Pin(args) => block_on_main_thread(cluster::split::pin(args)),
        OperatorCommand::Top(args) => block_on_main_thread(cluster::top::run(args)),
        OperatorCommand::Events(args) => block_on_main_thread(cluster::events::run(args)),
        OperatorCommand::Context(command) => context::run(command),
        OperatorCommand::Auth(command) => block_on_main_thread(access::auth(command)),
        OperatorCommand::User(command) => block_on_main_thread(access::user(command)),
        OperatorCommand::Role(command) => block_on_main_thread(access::role(command)),
        OperatorCommand::Quota(command) => block_on_main_thread(access::quota(command)),
    }
}

/// Runs a subcommand of `caucus config` that reads or publishes values.
pub fn config(Targeted(command, target): recipes::ConfigCommand) -> Result<(), Fatal> {
    block_on_main_thread(recipes::config::run(command, &target))
}

/// Runs the command of any other recipe.
pub fn recipe(command: recipes::Command) -> Result<(), Fatal> {
    block_on_main_thread(recipes::run(command))
}
