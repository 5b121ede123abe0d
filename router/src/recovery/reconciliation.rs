//! The last step of a recovery, and the only one that remains once every group has a quorum.

use super::plan::unnecessary;
use super::{RecoveryError, RecoveryReport};
use crate::{Router, SharedState};

impl Router {
    /// Returns a plan without groups and lost nodes, or a refusal if a reconciliation would repair nothing.
    pub(super) async fn plan_reconciliation(&self) -> Result<RecoveryReport, RecoveryError> {
        let found = self.check_relations(None).await;
        let disagreements = found.map_err(|error| {
            RecoveryError::Unsettled(format!(
                "every group has a quorum, but the comparison of the groups failed: {error}"
            ))
        })?;
        if disagreements.iter().any(|it| it.state.is_repairable()) {
            return Ok(RecoveryReport {
                disagreements,
                ..RecoveryReport::default()
            });
        }
        Err(match disagreements.first() {
            Some(first) if first.state == SharedState::PreparedTransactions => {
                RecoveryError::Unsettled(first.to_string())
            }
            Some(first) => RecoveryError::Refused(first.to_string()),
            None => unnecessary(),
        })
    }

    /// Reconciles the groups, and adds the findings to a report.
    pub(super) async fn reconciled(
        &self,
        mut report: RecoveryReport,
    ) -> Result<RecoveryReport, RecoveryError> {
        report.disagreements = self.reconcile().await.map_err(|error| {
            RecoveryError::Interrupted(format!(
                "the groups have resumed, but are not reconciled: {error}"
            ))
        })?;
        Ok(report)
    }
}
