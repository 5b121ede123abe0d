//! The commands of all recipes.

use super::{elections, leases, locks, services, topics};
use crate::fatal::Fatal;

/// Something that people coordinate with.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Grant leases, keep them alive, end them.
    #[command(subcommand)]
    Lease(leases::Command),
    /// Hold a lock while a command runs.
    Lock(locks::Args),
    /// Lead while a command runs.
    Elect(elections::Args),
    /// Register instances of services and find them.
    #[command(subcommand)]
    Service(services::Command),
    /// Publish messages and read them.
    #[command(subcommand)]
    Topic(topics::Command),
}

/// Executes a command. The exit code is 0, or that of a command that ran as long as something was held.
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
