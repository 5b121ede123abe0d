//! Proposes the commands of a cluster that follows another store.

use bytes::Bytes;
use caucus_accounts::{FollowCommand, FollowEnvelope};
use caucus_api::placement::OperationResult;
use caucus_ring::FormatLevel;
use prost::Message;

use super::OperatorResult;
use crate::catalog::{Command, CommandOutput};
use crate::responses::invalid;
use crate::service::Placement;

impl Placement {
    /// Applies a command. A change of the record or of the accounts returns once every live node enforces it. An
    /// empty request returns the current epoch.
    pub(super) async fn follow(&self, request: &Bytes) -> OperatorResult {
        if request.is_empty() {
            return Ok(OperationResult {
                epoch: self.view.catalog().epoch().0,
                ..OperationResult::default()
            });
        }
        let envelope = FollowEnvelope::decode(request.clone()).ok();
        let envelope = envelope.filter(|envelope| envelope.command.is_some());
        let envelope = envelope.ok_or_else(|| invalid("unknown command of a follower"))?;
        if matches!(envelope.command, Some(FollowCommand::AdoptIdentity(_))) {
            self.require(FormatLevel::Release0_5)?;
        }
        self.require(FormatLevel::HoldsAndFollowing)?;
        let output = self.try_propose(&Command::Follow(envelope)).await??;
        // The oracle records the time of a new frontier when it reads it.
        self.oracle.unconfirmed_last();
        if let CommandOutput::Accounts { version } = output {
            self.wait_for_acks(version).await;
        }
        Ok(OperationResult::default())
    }
}
