//! The operator's commands for a cluster's secret file: `caucus init`, `caucus secret` and `caucus credentials`.
//!
//! ```text
//!   init, secret create ──▶ cluster.secret ──▶ copied to every node
//!   secret rotate, finish ──▶    │  ◀── secret status: compares it with each node's metrics
//!                                └──▶ credentials ──▶ a user, a role and a directory for an application
//! ```

mod addresses;
mod connection;
pub mod credentials;
mod files;
pub mod init;
pub mod secret;
mod status;
