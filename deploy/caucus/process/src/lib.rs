//! The interface between a command and its process: the exit code, standard streams, input files and the wall clock.
//!
//! The server and the client commands both build on this crate, so that neither depends on the other.
#![allow(clippy::disallowed_methods, reason = "a command uses the real clock")]

pub mod clock;
pub mod escape;
pub mod fatal;
pub mod git;
pub mod key_file;
pub mod log_queue;
pub mod private;
pub mod secrets;
pub mod stderr;
pub mod stdout;
pub mod text;

use std::pin::Pin;

/// Normalizes a list of endpoints: trims spaces and drops empty items, as left by a trailing comma.
pub fn listed(endpoints: &[String]) -> Vec<String> {
    let endpoints = endpoints.iter().map(|endpoint| endpoint.trim());
    let endpoints = endpoints.filter(|endpoint| !endpoint.is_empty());
    endpoints.map(str::to_owned).collect()
}

/// Runs a future on the main thread only. `dev` relies on this: the kernel kills its children when the *thread* that
/// started them exits.
pub fn block_on_main_thread<T>(future: impl Future<Output = T>) -> T {
    // The future is boxed, because `block_on` would otherwise instantiate its code at each place where it polls.
    let future: Pin<Box<dyn Future<Output = T> + '_>> = Box::pin(future);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .expect("failed to create the async runtime")
        .block_on(future)
}
