//! Requests about history holds, which the catalog stores (placement/protocols/history-holds.md).

use caucus_api::holds::{HistoryHolds, HoldCommand, HoldRequest, SkippedRevisions};
use caucus_api::placement::operate::Operation;
use caucus_ring::{Epoch, Revision};
use futures::future::BoxFuture;
use prost::Message;
use tokio::time::Instant;

use crate::authorization::placement_failure;
use crate::router::unexpected_reply;
use crate::{Error, Outcome, Reason, Router};

impl Router {
    /// Returns the current holds.
    pub async fn holds(&self, deadline: Instant) -> Result<HistoryHolds, Error> {
        self.serving_table(deadline).await?;
        Ok(self.call_holds(None, deadline).await?.0)
    }

    /// Executes a command, and returns the resulting holds. A new hold fails with [`Reason::Compacted`] if its history is
    /// gone, with [`Reason::FutureRevision`], or with [`Reason::Invalid`] if it exceeds a limit.
    pub async fn change_holds(
        &self,
        command: HoldCommand,
        deadline: Instant,
    ) -> Result<HistoryHolds, Error> {
        if let HoldCommand::Take(hold) = &command {
            let revision = Revision(hold.revision);
            self.check_granted(revision, deadline).await?;
            // The catalog does not know of every physical compaction.
            self.check_retained(revision, deadline).await?;
        }
        Ok(self.call_holds(Some(command), deadline).await?.0)
    }

    /// Announces a skip of this cluster's oracle.
    pub(crate) async fn announce_skip(&self, through: u64, deadline: Instant) -> Result<(), Error> {
        let after = self.granted(deadline).await?.0;
        let skipped = SkippedRevisions { after, through };
        self.record_skip(skipped, deadline).await
    }

    /// Records a skip before it happens, so that the collector never counts its revisions.
    pub async fn record_skip(
        &self,
        skipped: SkippedRevisions,
        deadline: Instant,
    ) -> Result<(), Error> {
        let skip = Some(HoldCommand::Skip(skipped));
        self.call_holds(skip, deadline).await.map(drop)
    }

    /// Sends a command or a query. Also returns the catalog's epoch.
    pub(crate) fn call_holds(
        &self,
        command: Option<HoldCommand>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(HistoryHolds, Epoch), Error>> {
        Box::pin(async move {
            let outcome = match command {
                Some(_) => Outcome::Unknown,
                None => Outcome::Read,
            };
            let request = HoldRequest { command }.encode_to_vec();
            let result = self
                .operate(Operation::Holds(request.into()), deadline)
                .await;
            let result = result.map_err(|error| placement_failure(error, outcome))?;
            let state =
                HistoryHolds::decode(result.holds).map_err(|_| unexpected_reply(outcome))?;
            match result.refusal.as_str() {
                "" => Ok((state, Epoch(result.epoch))),
                "compacted" => Err(Error::compacted(state.removable)),
                _ => Err(Error {
                    reason: Reason::Invalid(result.detail),
                    outcome: Outcome::NotApplied,
                }),
            }
        })
    }
}
