//! The client commands of `caucus`, and what the tools share: endpoint options and output formats.
//!
//! This crate depends on no server crate. [`run`] has the entry points.
#![allow(
    clippy::disallowed_methods,
    reason = "a command uses the real clock and runs its own tasks"
)]

pub mod access;
pub mod backup;
mod client_args;
pub mod cluster;
pub mod compact;
pub mod context;
pub mod endpoints;
pub mod follow;
pub mod hold;
pub mod json;
pub mod kv;
pub mod output;
mod ready;
pub mod recipes;
pub mod request;
pub mod run;
mod signals;
mod stream;
mod targeted;
pub mod terminal;
pub mod times;
pub mod txn;
pub mod views;
pub mod watch;

pub use caucus_process::{clock, fatal, private, stderr, stdout};
use caucus_process::{secrets, text};
