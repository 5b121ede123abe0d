//! The catalog: the replicated state of the placement group.
//!
//! ```text
//!  Command ──▶ Catalog::apply ──▶ outcome { answer, changed }
//!                   │
//!                   └──▶ cluster_map(): the view that routers and nodes follow
//! ```
//!
//! The module is pure: no clock, IO or randomness. Ids, times and random numbers arrive in the command.
//! [`Catalog::apply`] is the only entry point, and it dispatches to one file per family of commands. Only `apply`
//! advances the epoch, exactly when the cluster map changes. A rejected command changes nothing. `replay` has the rules
//! that apply to the entries of earlier releases.
//!
//! Out of scope are placement decisions (the planner), liveness and load (kept in memory), and granting revisions (the
//! oracle; the catalog holds only its ceiling).

mod apply;
mod ceiling;
mod change;
mod command;
mod follow;
mod groups;
mod holds;
mod init;
mod invariants;
mod leaving;
mod level;
mod moves;
mod nodes;
mod outcome;
mod plan;
mod plan_commands;
mod plan_history;
mod rebuilds;
mod records;
mod recovery;
mod replay;
mod replicas;
mod replication;
mod rules;
mod scaling;
mod splits;
mod state;
mod stops;
mod wire;

pub use command::{
    ChangeId, ChangeReplicas, Command, InitCluster, MoveStep, NodeChange, Plan, RegisterNode,
    RetireGroup, RulesStep, SetRules,
};
pub use init::{GROUPS_MAX, REPLICAS_PER_GROUP_MAX};
pub use invariants::Violation;
pub use moves::MOVED_VNODES_MAX;
pub use nodes::{ADDRESS_BYTES_MAX, NODE_ID_MAX, NODES_MAX, ZONE_BYTES_MAX};
pub use outcome::{CatalogOutcome, ChangedRecords, CommandOutput, GroupFault, MoveState, Refusal};
pub(crate) use plan_commands::PLAN_STEPS_MAX;
pub use plan_commands::PlanCommand;
pub use plan_history::PlanSteps;
pub use rebuilds::{AUTOMATIC_REBUILDS_MAX, Rebuild};
pub use records::{ClusterSettings, GroupRecord, NodeRecord, StorageUuid};
pub(crate) use replay::ReplayRules;
pub use scaling::{GroupRatio, ScaleGroups};
pub use splits::{SplitCommand, SplitTarget};
pub use state::Catalog;
pub use wire::DecodeError;

#[cfg(test)]
mod tests;
