//! The cluster map: the view of the cluster that routers and nodes use.

mod cluster_map;
mod content;
mod pending;
pub mod wire;

pub use cluster_map::{ClusterMap, MapError};
pub use content::{Group, GroupState, MapContent, Node, Replica, ReplicaRole, Roles};
pub use pending::{NextRules, PendingChanges, PlannedMove, ReplicaChange, RulesChange, VnodeMove};
pub use wire::DecodeError;
