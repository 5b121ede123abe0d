//! The commands of all recipes.

use super::{elections, leases, locks, services, topics};
use crate::fatal::Fatal;

/// The commands of the coordination recipes.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Grant, keep alive and revoke leases.
    #[command(subcommand)]
    Lease(leases::Command),
    /// Hold a lock while a command runs.
    Lock(locks::Args),
    /// Campaign in an election and run a command as the leader.
    Elect(elections::Args),
    /// Register and discover service instances.
    #[command(subcommand)]
    Service(services::Command),
    /// Publish and consume messages.
    #[command(subcommand)]
    Topic(topics::Command),
}

/// Runs a recipe command. The exit code is 0, or that of the child command of `lock` or `elect`.
pub(crate) async fn run(command: Command) -> Result<u8, Fatal> {
    match command {
        Command::Lease(command) => leases::run(command).await?,
        Command::Lock(args) => return locks::run(args).await,
        Command::Elect(args) => return elections::run(args).await,
        Command::Service(command) => services::run(command).await?,
        Command::Topic(command) => topics::run(command).await?,
    }
    Ok(0)
}
