//! The planner, which decides where replicas and vnodes belong.
//!
//! The planner is a set of pure, deterministic functions from the catalog and the usable nodes to the changes that are needed.
//!
//! Each kind of plan has its own file: [`initial`], [`even()`] and [`balance`], which uses
//! [`Weights`]. The scheduler decides when a plan may run. [`explain()`] reports the changes in progress. The initial plan
//! builds on two algorithms: [`spread`](spread::by_weight) distributes weights among bins, and
//! [`assign`](assign::assign) places replicas on nodes.
//!
//! [`choose_split`] decides where a directory is split, and [`group_target`] derives the number of groups from the number of nodes.
//!
//! The planner executes nothing and reads no clock.

pub mod assign;
mod estimate;
mod even;
mod explain;
mod initial;
mod leader_zone;
mod leads;
mod readiness;
mod rebalance;
mod scaling;
mod split_points;
pub mod spread;
mod weights;

pub(crate) use estimate::{CopyCosts, CopyKind, estimate};
pub use even::even;
pub(crate) use even::{first_startable, improves_spread, members, replica_counts};
pub use explain::{Blocker, explain, group_name, heaviest};
pub use initial::{GROUPS_PER_NODE_DEFAULT, PlanningError, initial, more_groups};
pub use leader_zone::{preferred_nodes, zone_transfers};
pub use leads::lead;
pub use readiness::{receiving_groups, unready_groups};
pub use rebalance::{balance, balance_automatically, balance_without, empty_groups, is_uneven};
pub use scaling::{GroupTarget, group_target, scale_groups};
pub use split_points::{CROSSING_MAX, DirectoryLoad, SplitVerdict, WeightedKey, choose_split};
pub use weights::{GROUP_COST_MIN, VnodeLoad, WRITE_COST, Weights, group_weights};

/// The limits on concurrent rebalancing work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannerLimits {
    /// Whether replicas and vnodes are rebalanced automatically. If not, only operator requests and repairs after a
    /// node loss move data.
    pub is_auto: bool,
    /// Whether corrupt replicas and stores are rebuilt automatically.
    pub auto_rebuild: bool,
    /// The mean number of transactions that must wait for locks before their vnodes are colocated, or 0 for never.
    pub colocate_waiters: u32,
    /// The maximum number of concurrent vnode moves in the cluster. `usize::MAX` is no limit.
    pub moves: usize,
    /// The maximum number of concurrent membership changes in the cluster. `usize::MAX` is no limit.
    pub replica_changes: usize,
    /// The maximum number of concurrent vnode moves that a node sends or stores.
    pub moves_per_node: usize,
    /// The maximum number of replicas that a node sends concurrently, and the maximum number that it receives.
    pub replica_changes_per_node: usize,
    /// The rate that a node's vnode moves share, for estimates.
    pub move_bytes_per_second: u64,
    /// The rate that a node's snapshots share, for estimates. 0 means no limit.
    pub snapshot_bytes_per_second: u64,
}

impl Default for PlannerLimits {
    fn default() -> PlannerLimits {
        PlannerLimits {
            is_auto: true,
            auto_rebuild: true,
            colocate_waiters: 8,
            moves: usize::MAX,
            replica_changes: usize::MAX,
            moves_per_node: 2,
            replica_changes_per_node: 1,
            move_bytes_per_second: estimate::BYTES_PER_SECOND_MAX,
            snapshot_bytes_per_second: estimate::BYTES_PER_SECOND_MAX,
        }
    }
}

#[cfg(test)]
mod rebalance_tests;
#[cfg(test)]
mod redundancy_tests;
#[cfg(test)]
pub(crate) mod scaling_tests;
#[cfg(test)]
pub(crate) mod tests;
