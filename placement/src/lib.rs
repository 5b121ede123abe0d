//! The placement service: tracks where data lives and drives changes to that placement.
//!
//! ```text
//!   requests ──▶ Placement ──┬── oracle      grants revisions from memory, after a quorum round
//!                            ├── times       maps revisions to wall-clock seconds
//!                            ├── reports     node liveness, in the leader's memory
//!                            ├── proposals ──▶ Group (Raft) ──▶ machine ──▶ catalog
//!                            └── map waits ◀──────────────────── CatalogView
//!   controller (leader only): CatalogView ──▶ repair or schedule ──▶ one command ──▶ Group
//! ```
//!
//! ```
//! use caucus_placement::catalog::{Catalog, Command};
//! use caucus_ring::Revision;
//!
//! let mut catalog = Catalog::default();
//! let outcome = catalog.apply(Command::RaiseCeiling(Revision(1000)));
//! assert!(outcome.response.is_ok() && outcome.changed.ceiling);
//! ```
//!
//! `catalog`, `planner`, `scheduler`, `progress`, `liveness` and `grants` are pure, and the other modules drive them. Every replica serves the
//! cluster map that it has applied. The leader serves all other requests. `compute` keeps planning, the controller's rounds and the
//! evaluation of reports off the oracle's threads. `floor` holds the leader back until the cluster has a format level that this
//! release serves.

pub mod catalog;
mod colocation;
mod compute;
mod controller;
mod early_grant;
mod floor;
mod grants;
pub mod liveness;
mod machine;
mod metrics;
mod operate;
mod oracle;
mod parts;
pub mod planner;
mod progress;
mod propose;
mod recovery;
mod reports;
mod requests;
mod responses;
mod scheduler;
mod service;
mod split_tracker;
mod time_recorder;
mod times;
mod view;
mod work;

pub use machine::{ApplyResult, CatalogMachine, canonical_state, machine};
pub use metrics::describe as describe_metrics;
pub use oracle::BLOCK_REVISIONS_MAX;
pub use parts::{Authentication, Bootstrap, PlacementClock, PlacementParts, Voter};
pub use service::{Placement, record_gauges};
pub use view::{AppliedCeiling, CatalogView};

#[cfg(test)]
mod tests;
