//! The cluster map: the view of the cluster that routers and nodes use.

mod cluster_map;
mod content;
mod pending;
mod splits;
pub mod wire;

pub use cluster_map::{ClusterMap, MapError};
pub use content::{Group, GroupState, MapContent, Node, Replica, ReplicaRole, Roles};
pub use pending::{
    NextRules, PendingChanges, PlannedMove, ReplicaChange, RulesChange, StopReservation, VnodeMove,
};
pub use splits::{
    ALL_SPLIT_RANGES_MAX, SPLIT_DIRECTORIES_MAX, SPLIT_KEY_BYTES_MAX, SPLIT_RANGES_MAX,
    SplitDirectory, SplitError, SplitMode, SplitRange, Splits, check_split,
};
pub use wire::DecodeError;
