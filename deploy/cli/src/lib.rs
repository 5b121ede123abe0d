//! The client commands of `caucus`, and what all commands share: endpoint options, output formats and exit codes.
//!
//! This crate depends on no server crate. [`run`] has the entry points.
#![allow(
    clippy::disallowed_methods,
    reason = "a command uses the real clock and runs its own tasks"
)]

pub mod access;
pub mod backup;
mod client_args;
pub mod clock;
pub mod cluster;
pub mod compact;
pub mod context;
pub mod endpoints;
pub mod fatal;
pub mod json;
pub mod kv;
pub mod output;
mod ready;
pub mod recipes;
pub mod run;
pub mod secrets;
mod signals;
mod stream;
pub mod terminal;
pub mod text;
pub mod txn;
pub mod views;
pub mod watch;
