//! `caucus`: one binary for nodes, operators and users.
//!
//! ```text
//!   init, secret, credentials           the cluster's secret file, and the credentials that it issues
//!   server, join ── config ── node      a node with the configured roles
//!   dev ── caucus server × N            a cluster on one machine, one process per node
//!   doctor ── config, endpoints         diagnoses a node's machine and a cluster
//!   kv, txn, watch, import, bench ── endpoints  clients of a running cluster
//!   auth, user, role                            access control
//!   lease, lock, elect, config, service, topic  clients for the recipes
//!   version, completions, man           the build, shell completions and man pages
//! ```
//!
//! This crate only parses the command line. The commands are in `caucus-server`, `caucus-cli`, `caucus-secret`,
//! `caucus-doctor`, `caucus-hook`, `caucus-import`, `caucus-recover` and `caucus-bench`.
//!
//! Data goes to standard output and diagnostics go to standard error. Exit code 2 means that the command line, the
//! configuration or the machine must be fixed first. Exit code 1 means that the operation failed.

mod arguments;
mod cli;
mod help;
mod hints;
mod ignored;
mod manual;

use std::ffi::OsString;
use std::process::ExitCode;

use caucus_cli::fatal::Fatal;
use caucus_cli::{notice, run, stdout, views};
use caucus_server::{cert, rejoin, server};
use clap::{ArgMatches, FromArgMatches};

use cli::{Cli, Command, Config};

/// The commit that the binary was built from, or `unknown`. Only this crate is recompiled after a commit.
const COMMIT: &str = env!("SOURCE_COMMIT");

/// Whether the binary lacks full optimization, or contains the test hooks.
const IS_DEVELOPMENT_BUILD: bool = cfg!(development_profile) || caucus_planted::COMPILED_IN;

/// Requests cause many small allocations on several threads, for which the system allocator is slow.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs the command line of the process.
pub fn main() -> ExitCode {
    caucus_server::allow_huge_pages(false);
    // By default, the allocator frees only whole huge pages, even where they are disabled, and waits four seconds instead of one.
    mimalloc::option_set(mimalloc::sys::mi_option_allow_thp, 1);
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_mult, 1);
    match parse().map_or_else(print_usage, execute) {
        Ok(()) => ExitCode::SUCCESS,
        Err(fatal) => {
            if !fatal.message.is_empty() {
                notice!("error: {}", fatal.message);
            }
            ExitCode::from(fatal.code)
        }
    }
}

/// Parses the command line and selects the command's terminal view.
fn parse() -> Result<Command, clap::Error> {
    let matches = matches(std::env::args_os())?;
    views::select(&matches);
    Ok(Cli::from_arg_matches(&matches)?.command)
}

/// Prints the help, the version, or the reason why the command line is invalid.
fn print_usage(usage: clap::Error) -> Result<(), Fatal> {
    let printed = stdout::print_with(|| usage.print());
    match usage.use_stderr() {
        true => Err(Fatal::silent(2)),
        false => stdout::has_reader(printed).map(drop),
    }
}

fn matches(args: impl IntoIterator<Item = OsString>) -> Result<ArgMatches, clap::Error> {
    let mut root = cli::root();
    let args = arguments::arranged(&root, args);
    let matches = root.try_get_matches_from_mut(&args);
    let matches = matches.map_err(|error| hints::with_hint(error, &root, &args))?;
    ignored::warn(&root, &matches);
    Ok(matches)
}

/// Prints the release with the commit that it was built from.
fn version() -> Result<(), Fatal> {
    let release = env!("CARGO_PKG_VERSION");
    let level = caucus_server::FormatLevel::LATEST.number();
    let mut text = format!("release: {release}\ncommit: {COMMIT}\nformat level: {level}\n");
    if IS_DEVELOPMENT_BUILD {
        text += "build: development, not for production\n";
    }
    caucus_cli::output::print_bytes(text.as_bytes())
}

fn execute(command: Command) -> Result<(), Fatal> {
    match command {
        Command::Init(args) => caucus_secret::init::run(&args),
        Command::Server(args) => server::run(args, COMMIT),
        Command::Join(args) => server::join(args, COMMIT),
        Command::Rejoin(args) => rejoin::run(args),
        Command::Dev(args) => caucus_server::run_dev(args),
        Command::Data(command) => run::data(command),
        Command::Recover(args) => caucus_recover::run(args),
        Command::Import(command) => caucus_import::run(command),
        Command::Ready(cluster) => run::ready(cluster),
        Command::Doctor(args) => caucus_doctor::run(args),
        Command::Cluster(args) => run::cluster(args),
        Command::Operator(command) => run::operator(command),
        Command::Config(Config::Server(command)) => server::config(command),
        Command::Config(Config::Recipe(command)) => run::config(*command),
        Command::Recipe(command) => run::recipe(command),
        Command::Credentials(args) => caucus_secret::credentials::run(*args),
        Command::Secret(command) => caucus_secret::secret::run(command),
        Command::Cert(args) => cert::run(&args),
        Command::Bench(args) => caucus_bench::run(*args, IS_DEVELOPMENT_BUILD),
        Command::Version => version(),
        Command::Completions { shell } => manual::completions(shell),
        Command::Hook(command) => caucus_hook::run(command),
        Command::Man { dir } => manual::pages(&dir),
    }
}
