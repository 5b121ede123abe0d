//! `caucus import`: the data of another store, while that one goes on.

mod etcd;
mod snapshot;
mod state;
mod store;
mod zookeeper;

use crate::fatal::Fatal;

/// Copy the data of another store into a cluster.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Copy the keys of an etcd, as they are at one revision.
    Etcd(etcd::Args),
    /// Copy the nodes of a living ZooKeeper, until nothing is new.
    Zookeeper(zookeeper::Args),
}

/// Does it.
pub(crate) async fn run(command: Command) -> Result<(), Fatal> {
    match command {
        Command::Etcd(args) => etcd::run(args).await,
        Command::Zookeeper(args) => zookeeper::run(args).await,
    }
}

/// Warns that the users of an etcd are not imported.
fn warn_of_users(users: usize) {
    if users > 0 {
        eprintln!(
            "warning: the source has {users} users; users and roles are not imported, and the keys are open to all clients until \
             `caucus auth enable`"
        );
    }
}
