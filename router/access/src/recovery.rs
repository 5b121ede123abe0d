//! The authorization, the audit line and the events of a group recovery.

use std::collections::BTreeSet;

use caucus_accounts::ClusterPrivilege;
use caucus_activity::events::ClusterEvent;
use caucus_ring::{GroupId, NodeId};
use caucus_router::{Error, RecoveryError, RecoveryReport};
use serde_json::json;
use tokio::time::Instant;

use crate::Accessor;
use crate::audit::{AuditResult, audited};

impl AuditResult for RecoveryError {
    fn audit_result(&self) -> &'static str {
        match self {
            RecoveryError::Interrupted(_) => "unknown",
            RecoveryError::UnknownGroup(_)
            | RecoveryError::Refused(_)
            | RecoveryError::Unsettled(_)
            | RecoveryError::OtherNodes(_) => "failed",
        }
    }
}

/// The reason why a node has not confirmed the deletion of the data that it has set aside.
struct UnconfirmedDiscard(String);

impl AuditResult for UnconfirmedDiscard {
    fn audit_result(&self) -> &'static str {
        "unknown"
    }
}

impl Accessor {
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
        self.confirm_if_possible(ClusterPrivilege::Admin, deadline)
            .await?;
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

    /// Deletes the replica data that a node has set aside. That data may be the last copy of writes, so the request needs the
    /// `admin` privilege.
    ///
    /// # Errors
    ///
    /// The outer error is a denial. After the inner one, the deletion may still take effect.
    pub async fn discard_set_aside(
        &self,
        node: u32,
        deadline: Instant,
    ) -> Result<Result<(), String>, Error> {
        self.confirm_if_possible(ClusterPrivilege::Admin, deadline)
            .await?;
        let draft = self.draft("discard_set_aside", || json!({ "node": node }));
        let line = self.admit_change(draft, deadline).await?;
        // A client that disconnects does not suppress the audit line.
        let this = self.clone();
        let discarding = tokio::spawn(async move {
            let done = this.shared.router.discard_set_aside(node, deadline).await;
            audited(line, done.map_err(UnconfirmedDiscard)).map_err(|error| error.0)
        });
        let stopped = |_| Err("the node is stopping".to_owned());
        Ok(discarding.await.unwrap_or_else(stopped))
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
