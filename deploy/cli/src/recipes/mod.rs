//! Recipes on the command line: a file for each recipe, named as in the router.
//!
//! ```text
//!  lock, elect ── guard of the SDK ── a command that runs as long as it is held
//!  all else    ── one request ── its answer, as it was written
//! ```

mod command;
pub mod config;
mod elections;
mod held;
mod leases;
mod locks;
mod request;
mod services;
mod topics;

pub use command::Command;
pub(crate) use command::run;
