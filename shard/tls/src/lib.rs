//! TLS from files: certificates, keys and authorities, read again when they change.
//!
//! ```text
//!  Files ──▶ Acceptor ──▶ Door ──▶ the client port, plain or through TLS
//!    └─────▶ Connector ──────────▶ clients, and nodes that dial each other
//! ```
//!
//! A connection keeps what it began with; the next one has what the files say by then. Files that can't be used are told of
//! in the log, and what was there before goes on.

mod certificate;
mod client;
mod door;
mod explain;
mod files;
mod fresh;
mod log_budget;
mod revocation;
mod server;
#[cfg(test)]
mod tests;
mod verifier;

pub use client::{ClientFiles, Connector, trusting_nobody};
pub use door::{Door, Stream};
pub use explain::{explain, root_cause};
pub use files::{Error, Identity};
pub use log_budget::LogBudget;
pub use server::{Acceptor, ServerFiles, Version};
