//! Proposes the commands of a cluster that follows another store.

use bytes::Bytes;
use caucus_accounts::{FollowCommand, FollowEnvelope, Phase};
use caucus_api::placement::{Error, OperationResult};
use prost::Message;

use super::OperatorResult;
use crate::catalog::{Command, CommandOutput, PlanCommand, Refusal};
use crate::responses::invalid;
use crate::service::Placement;

impl Placement {
    /// Applies a command. A change of the record or of the accounts returns once every live node enforces it. An
    /// empty request returns the current epoch.
    pub(super) async fn follow(&self, request: &Bytes, term: u64) -> OperatorResult {
        if request.is_empty() {
            return Ok(OperationResult {
                epoch: self.view.catalog().epoch().0,
                ..OperationResult::default()
            });
        }
        let envelope = FollowEnvelope::decode(request.clone()).ok();
        let envelope = envelope.filter(|envelope| envelope.command.is_some());
        let envelope = envelope.ok_or_else(|| invalid("unknown command of a follower"))?;
        let deposes = matches!(
            &envelope.command,
            Some(FollowCommand::Set(record)) if record.facts().phase() == Phase::Deposed
        );
        let command = Command::Follow(envelope);
        let output = match self.try_propose(&command).await? {
            Err(Refusal::Unsettled) if deposes => {
                self.make_way_for_deposition(term).await?;
                self.try_propose(&command).await??
            }
            output => output?,
        };
        // The oracle records the time of a new frontier when it reads it.
        self.oracle.unconfirmed_last();
        if let CommandOutput::Accounts { version } = output {
            self.wait_for_acks(version).await;
        }
        Ok(OperationResult::default())
    }

    /// Aborts the moves and the plan, and holds back new moves. A move that has flipped must still end, so the new primary
    /// repeats its request, which renews the hold. The hold is not stored, and leaves an operator's pause unchanged.
    async fn make_way_for_deposition(&self, term: u64) -> Result<(), Error> {
        self.reports.record_deposition(term);
        let plan = self.view.catalog().applied_plan().map(|plan| plan.id);
        if let Some(id) = plan {
            let abandon = Command::Plans(PlanCommand::Abandon(id));
            drop(self.try_propose(&abandon).await?);
        }
        self.abort_moves().await
    }
}
