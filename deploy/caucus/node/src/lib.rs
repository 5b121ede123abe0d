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
//! registration, cluster map, data groups, router. Shutdown runs in reverse order. A known node that cannot register
//! continues with its stored cluster map (`running::provisional`).
//!
//! Files, the client port, metrics and signals belong to the process and are not handled here.

mod accounts;
mod activity;
mod catch_up;
mod consistency;
mod context;
mod directory;
mod disk;
mod dispatch;
mod erasure;
mod fencing;
mod floor;
mod greeting;
mod last_known;
mod observer;
mod overload;
mod parts;
mod placement;
mod placement_replica;
mod recovery;
mod registration;
mod reports;
mod running;
mod service_probes;
mod serving;
mod topology;

pub use activity::ActivityChannel;
pub use consistency::{ConsistencyOptions, describe as describe_metrics};
pub use disk::DiskUsage;
pub use last_known::is_authentication_disabled;
pub use observer::{GroupUsage, NodeObserver, ReportedState};
pub use parts::{AutoRejoin, Error, NodeHooks, NodeParts, NodeSettings, RandomSource};
pub use running::RunningNode;
pub use service_probes::ProbeChannel;
pub use serving::Serving;
