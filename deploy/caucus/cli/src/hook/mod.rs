//! `caucus hook`: the lifecycle hooks of the Helm chart and the Kubernetes manifests.
//!
//! Decisions rest on error codes, JSON fields and metric names, never on the text of a message. A Job runs the new release
//! against the nodes of the previous one, so it requires only released routes.

mod client;
mod enable_auth;
mod identity;
mod pre_stop;
mod pre_upgrade;
mod prepare_volume;
mod setting_changes;
mod shutdown;

use caucus_process::block_on_main_thread;

use crate::fatal::Fatal;

/// `caucus hook`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Before a node starts: move its data aside if a scale-down has removed it from the cluster.
    PrepareVolume(prepare_volume::Args),
    /// Before a node stops: wait until every group has a quorum without it.
    PreStop(pre_stop::Args),
    /// Before an upgrade: validate the settings and the format level, remove the surplus nodes, and check that a rollout can begin.
    PreUpgrade(pre_upgrade::Args),
    /// After an upgrade: create the user `root` and enable authentication, once.
    EnableAuth(enable_auth::Args),
}

/// Runs a hook. `check_settings` validates the server settings in the environment.
pub fn run(command: Command, check_settings: fn() -> Result<(), Fatal>) -> Result<(), Fatal> {
    match command {
        Command::PrepareVolume(args) => block_on_main_thread(prepare_volume::run(args)),
        Command::PreStop(args) => block_on_main_thread(pre_stop::run(args)),
        Command::PreUpgrade(args) => {
            check_settings()?;
            block_on_main_thread(pre_upgrade::run(args))
        }
        Command::EnableAuth(args) => block_on_main_thread(enable_auth::run(args)),
    }
}
