//! Recovery of groups that have lost their quorum for good (router/protocols/group-recovery.md).
//!
//! ```text
//!   survey ─▶ plan ─▶ (confirmation) ─▶ fence ─▶ seal data groups ─▶ update the catalog ─▶ report ─▶ resume ─▶ reconcile
//! ```
//!
//! The router keeps no state. Each decision follows from a new survey, and each step is safe to repeat, so a second run
//! completes an interrupted recovery.

mod discovery;
mod ownership;
mod plan;
mod reconciliation;
mod set_aside;
mod steps;
mod survey;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::BTreeSet;

pub use self::set_aside::SetAsideReplica;
use crate::{Disagreement, Router};

/// What a recovery does, and what it may lose.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The nodes that do not respond. The recovery fences them permanently.
    pub lost_nodes: BTreeSet<u32>,
    /// The recovered groups.
    pub groups: Vec<RecoveredGroup>,
    /// The other replicas of those groups that may have better data.
    pub set_aside: Vec<SetAsideReplica>,
    /// The revisions of the transactions that another group has applied and a recovered group lacks.
    pub partial_transactions: Vec<u64>,
    /// If a transaction may be partly applied: the last revision at which none is.
    pub consistent_revision: Option<u64>,
    /// The findings of the reconciliation. A plan has them only if every group has a quorum.
    pub disagreements: Vec<Disagreement>,
}

/// A group that continues from one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The group.
    pub group: u32,
    /// The node of the surviving replica.
    pub node: u32,
    /// The surviving replica.
    pub replica: u64,
    /// For a data group: all of its writes up to this revision are kept, and later ones may be lost.
    pub complete_revision: Option<u64>,
}

/// The reason why a recovery is not done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// A named group does not exist.
    #[error("there is no group `{0}`")]
    UnknownGroup(u32),
    /// The recovery is unnecessary or impossible.
    #[error("{0}")]
    Refused(String),
    /// The state of the cluster is still changing, so a later request may succeed.
    #[error("{0}")]
    Unsettled(String),
    /// The nodes that do not respond are not the confirmed ones.
    #[error("the nodes that do not respond are now {0:?}; review the new plan")]
    OtherNodes(BTreeSet<u32>),
    /// A step has failed.
    #[error("the recovery was interrupted ({0}); run it again for all remaining groups")]
    Interrupted(String),
}

impl Router {
    /// Returns the number of nodes that recoveries have declared lost. The number grows before this router can read from
    /// a group that has lost writes.
    pub fn lost_node_count(&self) -> usize {
        self.shared.placement.lost_node_count()
    }

    /// Describes the recovery of `groups`, or of all groups without a quorum if the set is empty. Changes nothing. The
    /// survivors may not have applied their whole logs, so the report may overstate the loss.
    pub async fn plan_recovery(
        &self,
        groups: &BTreeSet<u32>,
    ) -> Result<RecoveryReport, RecoveryError> {
        let survey = self.first_survey().await?;
        if groups.is_empty() && plan::has_all_quorums(&survey) {
            return Box::pin(self.plan_reconciliation()).await;
        }
        Ok(plan::plan(&survey, groups)?.report(&survey))
    }

    /// Executes the recovery that [`Router::plan_recovery`] describes, if exactly `lost_nodes` do not respond.
    pub async fn recover_groups(
        &self,
        groups: &BTreeSet<u32>,
        lost_nodes: &BTreeSet<u32>,
    ) -> Result<RecoveryReport, RecoveryError> {
        self.execute_recovery(groups, lost_nodes).await
    }
}
