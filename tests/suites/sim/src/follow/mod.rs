//! The scenario of follower mode: the cluster follows a model of etcd, and an operator promotes it.
//!
//! ```text
//!  load ─▶ store ◀─ link ─ driver ─▶ groups, oracle ◀─ clients, operator
//!            ╰──────────────▶ check ◀──── sightings ──────╯
//! ```

mod bank;
mod check;
mod clients;
mod link;
mod load;
mod operator;
mod plan;
mod run;
mod stage;
mod store;
#[cfg(test)]
mod tests;

pub(crate) use plan::applies;
pub(crate) use run::{RARE_PATHS, simulate};
