//! `caucus import`: copies the data of another store, either while that store keeps running or from its files.
#![allow(
    clippy::disallowed_methods,
    reason = "an import uses the real clock and runs its own tasks"
)]

mod accounts;
mod etcd;
mod snapshot;
mod state;
mod store;
mod zookeeper;

use caucus_cli::fatal::Fatal;
use caucus_cli::run::block_on_main_thread;

/// Copy the data of another store into a cluster.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Copy the keys of an etcd cluster at one revision.
    Etcd(etcd::Args),
    /// Copy the znodes of a running ZooKeeper ensemble, or of a data directory.
    Zookeeper(zookeeper::Args),
}

/// Runs `caucus import`.
pub fn run(command: Command) -> Result<(), Fatal> {
    match command {
        Command::Etcd(args) => block_on_main_thread(etcd::run(args)),
        Command::Zookeeper(args) => block_on_main_thread(zookeeper::run(args)),
    }
}
