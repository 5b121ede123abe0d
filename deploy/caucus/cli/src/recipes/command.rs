//! The commands of all recipes.

use super::request::RecipeArgs;
use super::{config, elections, leases, locks, services, topics};
use crate::fatal::Fatal;
use crate::stderr::queued;
use crate::targeted::Targeted;

/// The subcommands of `caucus config` that read and publish values.
pub type ConfigCommand = Targeted<config::Command, RecipeArgs>;

/// The commands of the coordination recipes.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Grant, keep alive and revoke leases.
    #[command(subcommand)]
    Lease(Targeted<leases::Command, RecipeArgs>),
    /// Hold a lock while a command runs.
    Lock(locks::Args),
    /// Campaign in an election and run a command as the leader.
    Elect(elections::Args),
    /// Register and discover service instances.
    #[command(subcommand)]
    Service(Targeted<services::Command, RecipeArgs>),
    /// Publish and consume messages.
    #[command(subcommand)]
    Topic(Targeted<topics::Command, RecipeArgs>),
}

pub(crate) async fn run(command: Command) -> Result<(), Fatal> {
    match command {
        Command::Lease(Targeted(command, target)) => {
            queued(Box::pin(leases::run(command, &target))).await
        }
        Command::Lock(args) => queued(Box::pin(locks::run(args))).await,
        Command::Elect(args) => queued(Box::pin(elections::run(args))).await,
        Command::Service(Targeted(command, target)) => services::run(command, &target).await,
        Command::Topic(Targeted(command, target)) => topics::run(command, &target).await,
    }
}
