//! The commands for recipes. Each recipe has one file, with the same name as in the router.
//!
//! ```text
//!  lock, elect ── an SDK guard ── a child command that runs while the guard is held
//!  all others  ── one request ── its response, verbatim
//! ```

mod command;
pub mod config;
pub mod config_schema;
mod elections;
mod held;
mod leases;
mod locks;
mod request;
mod services;
mod topics;

pub use command::Command;
pub(crate) use command::run;
