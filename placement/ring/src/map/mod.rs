//! The cluster map: the view of the cluster that routers and nodes use.

mod cluster_map;
mod content;
mod under_way;
pub mod wire;

pub use cluster_map::{ClusterMap, MapError};
pub use content::{Group, GroupState, MapContent, Node, Replica, ReplicaRole, Roles};
pub use under_way::{
    NextRules, PendingChanges, PlannedMove, ReplicaChange, RulesChange, VnodeMove,
};
pub use wire::DecodeError;
