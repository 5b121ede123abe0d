//! The authorization, the audit line and the events of a group recovery.

use std::collections::BTreeSet;

use caucus_accounts::ClusterPrivilege;
use caucus_activity::events::ClusterEvent;
use caucus_ring::{GroupId, NodeId};
use caucus_router::{Error, RecoveryError, RecoveryReport};
use serde_json::json;
use tokio::time::Instant;

use crate::Frontend;
use crate::audit::{AuditResult, audited};

impl AuditResult for RecoveryError {
    fn audit_result(&self) -> &'static str {
        match self {
            RecoveryError::Interrupted(_) => "unknown",
            RecoveryError::FormatLevel(_)
            | RecoveryError::UnknownGroup(_)
            | RecoveryError::Refused(_)
            | RecoveryError::Unsettled(_)
            | RecoveryError::OtherNodes(_) => "failed",
        }
    }
}

impl Frontend {
    /// Recovers groups without a quorum, or only describes the recovery if `lost_nodes` is `None`. The `admin` privilege
    /// is checked against the node's own copy of the accounts, so the placement group is not needed.
    ///
    /// # Errors
    ///
    /// The outer error is a denial, and the inner one comes from the recovery.
    pub async fn recover_groups(
        &self,
        groups: BTreeSet<u32>,
        lost_nodes: Option<BTreeSet<u32>>,
        deadline: Instant,
    ) -> Result<Result<RecoveryReport, RecoveryError>, Error> {
        self.require(ClusterPrivilege::Admin, deadline).await?;
        let Some(lost_nodes) = lost_nodes else {
            return Ok(self.shared.router.plan_recovery(&groups).await);
        };
        let about = || json!({ "groups": groups, "lost_nodes": lost_nodes });
        let line = self
            .admit_change(self.draft("recover_groups", about), deadline)
            .await?;
        // A client that disconnects neither interrupts the recovery nor suppresses its audit line.
        let this = self.clone();
        let recovering = tokio::spawn(async move {
            let done = this.shared.router.recover_groups(&groups, &lost_nodes);
            let done = done.await.inspect(|report| this.record_recovery(report));
            audited(line, done)
        });
        let stopped = |_| {
            Err(RecoveryError::Interrupted(
                "the node is stopping".to_owned(),
            ))
        };
        Ok(recovering.await.unwrap_or_else(stopped))
    }

    fn record_recovery(&self, report: &RecoveryReport) {
        let Some(activity) = self.shared.activity.get() else {
            return;
        };
        for recovered in &report.groups {
            activity.record(ClusterEvent::group_recovered(
                GroupId(recovered.group),
                NodeId(recovered.node),
                recovered.complete_revision,
                self.shared.router.lost_node_count(),
            ));
        }
    }
}
