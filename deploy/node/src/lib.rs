//! Assembles a node. The engine, network and clocks are injected, so the production binary and the simulator run the
//! same code.
//!
//! ```text
//!  clients ───▶ Router ─▶ NodeLinks ─▶ (local) Shard, (remote) peer port
//!  peer port ─▶ Dispatch ─▶ raft Inbox | shard Server | Placement
//!  Host: the replicas of all groups, on one shared engine
//! ```
//!
//! The startup order is: placement replica (if the node has one and has not lost an earlier one, see `registration`),
//! registration, cluster map, data groups, router. Shutdown runs in reverse order.
//!
//! Files, the client port, metrics and signals belong to the process and are not handled here.

mod catch_up;
mod directory;
mod dispatch;
mod own_placement;
mod parts;
mod placement;
mod registration;
mod remote_groups;
mod reports;
mod running;

pub use parts::{Error, NodeHooks, NodeParts, NodeSettings, RandomSource, Roles};
pub use running::{RunningNode, Serving};
