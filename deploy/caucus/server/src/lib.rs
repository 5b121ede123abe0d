//! The commands of `caucus` that run or configure a node: `server`, `join`, `rejoin`, `dev`, `cert` and `config check`.
#![allow(
    clippy::disallowed_methods,
    reason = "the binary provides the real clock and spawns the real tasks"
)]

mod assertions;
pub mod cert;
mod config;
mod creation;
pub mod dev;
mod exit_deadline;
mod fatal;
mod heap;
mod identity;
mod keytab;
mod listen;
mod logging;
mod node;
pub mod rejoin;
pub mod server;
mod signals;

use caucus_process::block_on_main_thread;
use caucus_process::fatal::Fatal;

pub use caucus_ring::FormatLevel;

/// Runs `caucus dev`.
pub fn run_dev(args: dev::Args) -> Result<(), Fatal> {
    logging::start_plain().map_err(Fatal::failed)?;
    logging::finish(block_on_main_thread(dev::run(args)))
}

/// Allows or disables transparent huge pages. The allocator requests 2 MiB pages and uses little of most of them, which
/// costs an idle node 40 MiB. A failure to disable them only increases memory use.
pub fn allow_huge_pages(are_allowed: bool) {
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(!are_allowed);
    #[cfg(not(target_os = "linux"))]
    let _ = are_allowed;
}
