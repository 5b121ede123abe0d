//! `caucus`: one binary for nodes, operators and users.
//!
//! ```text
//!   server, join ── config ── node      a node, with the roles of its configuration
//!   dev ── caucus server × N            a cluster on one machine, a process each
//!   doctor ── config, endpoints         looks at a node's machine and at a cluster
//!   kv, txn, watch, import, bench ── endpoints clients of a running cluster
//!   auth, user, role                          who may do what
//!   lease, lock, elect, config, service, topic  the same
//!   completions, man                    nothing runs
//! ```
//!
//! Data goes to standard output and talk to standard error. Exit code 2: the command line, the
//! configuration or the machine has to change first; 1: it was tried and failed.
#![allow(
    clippy::disallowed_methods,
    reason = "the binary is where the real clock and real tasks are handed out"
)]

mod access;
mod arguments;
mod ask;
mod backup;
mod bench;
mod cert;
mod cli;
mod cluster;
mod compact;
mod config;
mod dev;
mod doctor;
mod endpoints;
mod fatal;
mod identity;
mod import;
mod json;
mod kv;
mod listen;
mod logging;
mod manual;
mod node;
mod output;
mod ready;
mod recipes;
mod server;
mod stream;
mod text;
mod txn;
mod watch;

use std::future::Future;
use std::pin::Pin;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};

use cli::{Cli, Command};
use fatal::Fatal;

const _: () = assert!(
    cfg!(feature = "planted") || !caucus_planted::COMPILED_IN,
    "bugs are planted in a binary that is to be shipped: build it apart from what enables them"
);

/// Requests are many small allocations on several threads, which the system's allocator is slow at.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    allow_huge_pages(false);
    let words = arguments::arranged(&Cli::command(), std::env::args_os());
    match is_fit().and_then(|()| execute(Cli::parse_from(words).command)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(fatal) => {
            if !fatal.message.is_empty() {
                eprintln!("error: {}", fatal.message);
            }
            ExitCode::from(fatal.code)
        }
    }
}

/// The allocator asks for pages of 2 MiB and uses little of most: 40 MiB of a node at rest. Where small ones can't be had
/// it only takes more memory.
fn allow_huge_pages(are_allowed: bool) {
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(!are_allowed);
    #[cfg(not(target_os = "linux"))]
    let _ = are_allowed;
}

/// A binary with bugs and places to fail at does nothing without one that is named.
#[cfg(feature = "planted")]
fn is_fit() -> Result<(), Fatal> {
    use caucus_planted::{POINTS_VARIABLE, VARIABLE};
    let message = match caucus_planted::from_environment() {
        Ok(Some(_)) => return Ok(()),
        Ok(None) if std::env::var_os(POINTS_VARIABLE).is_some() => return Ok(()),
        Ok(None) => {
            format!("this binary is for tests: {VARIABLE} or {POINTS_VARIABLE} says what fails")
        }
        Err(why) => why,
    };
    Err(Fatal { code: 2, message })
}

#[cfg(not(feature = "planted"))]
fn is_fit() -> Result<(), Fatal> {
    Ok(())
}

fn execute(command: Command) -> Result<(), Fatal> {
    match command {
        Command::Server(args) => server::run(args),
        Command::Join(args) => server::join(args),
        Command::Dev(args) => on_one_core(dev::run(args)),
        Command::Kv(command) => on_one_core(kv::run(command)),
        Command::Txn(args) => on_one_core(txn::run(args)),
        Command::Watch(args) => on_one_core(watch::run(args)),
        Command::Compact(args) => on_one_core(compact::run(args)),
        Command::Backup(command) => on_one_core(backup::run(command)),
        Command::Restore(args) => on_one_core(backup::restore(args)),
        Command::Import(command) => on_one_core(import::run(command)),
        Command::Ready(cluster) => on_one_core(ready::run(cluster)),
        Command::Doctor(args) => on_one_core(doctor::run(args)),
        Command::Cluster(args) => on_one_core(cluster::run(args)),
        Command::Node(command) => on_one_core(cluster::node(command)),
        Command::Group(command) => on_one_core(cluster::group(command)),
        Command::Vnode(command) => on_one_core(cluster::vnode(command)),
        Command::Ring(command) => on_one_core(cluster::ring(command)),
        Command::Route(command) => on_one_core(cluster::route::run(command)),
        Command::Rebalance(args) => on_one_core(cluster::rebalance::rebalance(args)),
        Command::Top(args) => on_one_core(cluster::rebalance::top(args)),
        Command::Auth(command) => on_one_core(access::auth(command)),
        Command::User(command) => on_one_core(access::user(command)),
        Command::Role(command) => on_one_core(access::role(command)),
        Command::Quota(command) => on_one_core(access::quota(command)),
        Command::Recipe(command) => exit_code(on_one_core(recipes::run(command))?),
        Command::Cert(args) => cert::run(&args),
        Command::Bench(args) => Ok(on_one_core(bench::run(*args))?),
        Command::Completions { shell } => manual::completions(shell),
        Command::Man { dir } => manual::pages(&dir),
    }
}

/// The exit code of another command is this one's.
fn exit_code(code: u8) -> Result<(), Fatal> {
    let message = String::new();
    match code {
        0 => Ok(()),
        code => Err(Fatal { code, message }),
    }
}

/// Runs on the main thread alone. `dev` counts on it: the system ends its children when the
/// *thread* that started them is gone.
fn on_one_core<T>(future: impl Future<Output = T>) -> T {
    // `block_on` would compile all that it polls in each of the places where it does.
    let future: Pin<Box<dyn Future<Output = T> + '_>> = Box::pin(future);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .expect("the system gives an event queue")
        .block_on(future)
}
