//! Queries and changes the history holds.

use bytes::Bytes;
use caucus_api::holds::{HoldRefusal, HoldRequest};
use caucus_api::placement::OperationResult;
use caucus_api::recovery::FollowerPosition;
use prost::Message;

use super::OperatorResult;
use crate::catalog::{Command, Refusal};
use crate::responses::invalid;
use crate::service::Placement;

impl Placement {
    /// Returns the holds after a command. A hold below the removable revision is refused with `compacted` and the holds.
    pub(super) async fn holds(&self, request: &Bytes) -> OperatorResult {
        let mut refusal = String::new();
        if !request.is_empty() {
            let decoded = HoldRequest::decode(request.clone()).ok();
            let command = decoded.and_then(|it| it.command);
            let command = command.ok_or_else(|| invalid("unknown change to the holds"))?;
            // The leader is confirmed, so a command without an effect needs no log entry.
            let response = match self.view.holds().apply(&command) {
                Ok(true) => self.try_propose(&Command::Holds(command)).await?.map(drop),
                unchanged => unchanged.map(drop).map_err(Refusal::Hold),
            };
            match response {
                Err(Refusal::Hold(HoldRefusal::Removed(_))) => refusal.push_str("compacted"),
                response => response?,
            }
        }
        let catalog = self.view.catalog();
        let following = FollowerPosition::from(self.view.accounts().following());
        Ok(OperationResult {
            level: catalog.pending().level,
            epoch: catalog.epoch().0,
            holds: self.view.holds().encode_to_vec().into(),
            following: following.encode_to_vec().into(),
            refusal,
            ..OperationResult::default()
        })
    }
}
