//! Recipes: things that people coordinate with, made of keys, transactions, leases and watches; each in a
//! directory of its own, `/@kind/name/`, and so in one group.
//!
//! There is no second state machine: what a recipe has done can be read, watched and listed as keys. What
//! it says of the outcome is decided by one transaction.
//!
//! A recipe is a folder with its rules and, in `caucus-http`, its forms in JSON, and one line in the table of
//! `Recipe`. Only that crate knows of HTTP; `caucus-etcd-server` calls the rules too.

pub mod barriers;
pub mod config;
pub mod counters;
pub mod elections;
pub mod locks;
pub mod members;
mod metrics;
pub(crate) mod mirror;
mod place;
pub mod queue;
pub mod services;
mod state;
pub mod topics;
mod written;

pub use self::metrics::describe as describe_metrics;
pub(crate) use mirror::{RangeChanges, Mirror};
pub use place::directory;
pub(crate) use state::State;
pub use written::Written;
