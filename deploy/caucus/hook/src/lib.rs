//! `caucus hook`: the lifecycle hooks of the Helm chart, the Kubernetes manifests and the Debian package.
//!
//! Decisions rest on error codes, JSON fields and metric names, never on the text of a message. A Job runs the new release
//! against the nodes of the previous one, so it requires only released routes.
#![allow(clippy::disallowed_methods, reason = "a hook uses the real clock")]

mod client;
mod client_port;
mod enable_auth;
mod environment_file;
mod identity;
mod installation;
mod kubernetes;
mod pre_restart;
mod pre_stop;
mod pre_upgrade;
mod prepare_volume;
mod setting_changes;
mod shutdown;

use caucus_cli::fatal::Fatal;
use caucus_process::block_on_main_thread;

/// `caucus hook`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Before an installation or an upgrade: create the cluster's Secret, once, and permit the creation of a new cluster.
    Prepare(installation::PrepareArgs),
    /// After an installation: wait for the cluster, and forbid the creation of another one.
    RecordCreation(installation::RecordArgs),
    /// Before a node starts: move its data aside if a scale-down has removed it from the cluster.
    PrepareVolume(prepare_volume::Args),
    /// Before a node stops: wait until every group has a quorum without it.
    PreStop(pre_stop::Args),
    /// Before an upgrade: validate the settings and the format level, remove the surplus nodes, and check that a rollout can begin.
    PreUpgrade(pre_upgrade::Args),
    /// After an upgrade: give the user `root` its first password, and enable authentication.
    EnableAuth(enable_auth::Args),
    /// Before the package restarts a running node: check that this release will start with its settings.
    PreRestart(pre_restart::Args),
}

/// Runs a hook.
pub fn run(command: Command) -> Result<(), Fatal> {
    match command {
        Command::Prepare(args) => block_on_main_thread(installation::prepare(args)),
        Command::RecordCreation(args) => block_on_main_thread(installation::record_creation(args)),
        Command::PrepareVolume(args) => block_on_main_thread(prepare_volume::run(args)),
        Command::PreStop(args) => block_on_main_thread(pre_stop::run(args)),
        Command::PreUpgrade(args) => block_on_main_thread(pre_upgrade::run(args)),
        Command::EnableAuth(args) => block_on_main_thread(enable_auth::run(args)),
        Command::PreRestart(args) => block_on_main_thread(pre_restart::run(args)),
    }
}
