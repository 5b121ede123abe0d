//! The top-level command line. The options of each command are defined next to its implementation.

use std::path::PathBuf;

use caucus_cli::{cluster, endpoints, recipes, run};
use caucus_server::{cert, dev, rejoin, server};
use clap::{CommandFactory as _, Parser, Subcommand};

/// Caucus: a sharded coordination service.
#[derive(Debug, Parser)]
#[command(
    name = "caucus",
    version,
    about,
    disable_help_subcommand = true,
    after_help = "Client commands accept these options before or after the command name: --endpoints URL,URL (or \
     CAUCUS_ENDPOINTS) or --context NAME, --timeout DURATION and -o table|json|yaml; and, as \
     credentials, --secret FILE, or --cacert FILE with --cert and --key FILE or --user NAME:PASSWORD:\n  caucus --secret \
     cluster.secret -o yaml kv list /config/\n\nA DURATION has the form 90s, 1h30m or 7d."
)]
pub(crate) struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Returns the definition of the whole command line.
pub(crate) fn root() -> clap::Command {
    crate::help::grouped(with_negative_numbers(Cli::command()))
}

/// Lets every value be a negative number, as in `caucus kv put /offset -1`. No option has a digit as its name.
fn with_negative_numbers(command: clap::Command) -> clap::Command {
    let command = command.mut_args(|arg| {
        let takes_values = arg.get_action().takes_values();
        arg.allow_negative_numbers(takes_values)
    });
    command.mut_subcommands(with_negative_numbers)
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Write the secret file from which nodes form a secure cluster.
    Init(caucus_secret::init::Args),
    /// Run a node.
    Server(server::Args),
    /// Run a node that joins an existing cluster through a seed node.
    Join(server::JoinArgs),
    /// Make a stopped node with a lost or corrupt disk rejoin its cluster under a new ID.
    Rejoin(rejoin::RejoinArgs),
    /// Run a local development cluster, with one process per node.
    Dev(dev::Args),
    #[command(flatten)]
    Data(run::DataCommand),
    /// Write a backup from the data directories of stopped nodes, after the loss of a majority.
    Recover(caucus_recover::RecoverArgs),
    /// Import data from another store.
    #[command(subcommand)]
    Import(caucus_import::Command),
    /// Show the cluster's nodes, groups and leaders, or its health with `status`.
    Cluster(cluster::Args),
    /// Check readiness: exit with 0 if all endpoints are ready, and with 1 otherwise.
    #[command(after_help = "Example:\n  until caucus ready; do sleep 1; done")]
    Ready(endpoints::Cluster),
    /// Diagnose a cluster, and this machine if it runs a node, and suggest fixes.
    Doctor(caucus_doctor::Args),
    #[command(flatten)]
    Operator(run::OperatorCommand),
    /// Publish and read application configuration; print or check a server's configuration.
    #[command(subcommand)]
    Config(Config),
    #[command(flatten)]
    Recipe(recipes::Command),
    /// Create an application's user and role, and write its certificate or password.
    Credentials(Box<caucus_secret::credentials::Args>),
    /// Create, check and rotate the cluster's secret file.
    #[command(subcommand)]
    Secret(caucus_secret::secret::Command),
    /// Generate certificates for development and testing.
    Cert(cert::Args),
    /// Benchmark a cluster and report throughput and latency.
    Bench(Box<caucus_bench::Args>),
    /// Print the release, the commit and the format level of this binary.
    Version,
    /// Print a completion script.
    #[command(after_help = "Example:\n  source <(caucus completions bash)")]
    Completions {
        /// The shell to generate the script for.
        shell: clap_complete::Shell,
    },
    /// Run a lifecycle hook of the Helm chart or the Debian package.
    #[command(subcommand, hide = true)]
    Hook(caucus_hook::Command),
    /// Write the man pages.
    #[command(hide = true)]
    Man {
        /// The output directory.
        dir: PathBuf,
    },
}

/// The subcommands of `caucus config`, which come from two crates.
#[derive(Debug, Subcommand)]
pub(crate) enum Config {
    #[command(flatten)]
    Server(server::ConfigCommand),
    #[command(flatten)]
    Recipe(Box<recipes::ConfigCommand>),
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// Checks that no option hides another one, and that all durations have the shared syntax.
    fn check_options(command: &clap::Command, durations: &mut usize) {
        let mut names = HashSet::new();
        for arg in command.get_arguments() {
            let place = format!("{} {}", command.get_name(), arg.get_id());
            let aliases = arg.get_all_aliases().unwrap_or_default();
            for name in aliases.into_iter().chain(arg.get_long()) {
                assert!(names.insert(name), "{place}");
            }
            let value_name = arg.get_value_names().map_or("", |names| names[0].as_str());
            assert_ne!(value_name, "SECONDS", "{place}");
            if value_name.starts_with("DURATION") {
                let alone = clap::Arg::new("value").value_parser(arg.get_value_parser().clone());
                let parsed = clap::Command::new("test")
                    .arg(alone)
                    .try_get_matches_from(["test", "1m30s"]);
                assert!(parsed.is_ok(), "{place}");
                *durations += 1;
            }
        }
        for inner in command.get_subcommands() {
            check_options(inner, durations);
        }
    }

    #[test]
    fn options_are_distinct_and_share_the_syntax_of_durations() {
        let mut durations = 0;
        check_options(&root(), &mut durations);
        assert!(durations > 100, "{durations}");
    }

    fn without_view(command: &clap::Command, path: &str) -> Vec<String> {
        let has_output = command.get_arguments().any(|it| it.get_id() == "output");
        if has_output && !caucus_cli::views::exists(path) {
            return vec![path.to_owned()];
        }
        let search = |inner: &clap::Command| {
            without_view(inner, format!("{path} {}", inner.get_name()).trim())
        };
        command.get_subcommands().flat_map(search).collect()
    }

    #[test]
    fn every_command_has_a_terminal_view_or_its_own_layout() {
        let own_layout = [
            "kv export",
            "follow lost-writes",
            "recover",
            "top",
            "events",
            "config pull",
            "config exec",
            "service run",
            "secret status",
            "bench",
        ];
        assert_eq!(without_view(&Cli::command(), ""), own_layout);
    }
}
