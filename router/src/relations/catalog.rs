//! Reads a group and the catalog, and repairs their differences.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::holds::{HistoryHolds, HoldCommand};
use caucus_api::placement::operate::Operation;
use caucus_api::recovery::FollowerPosition;
use caucus_api::relations::{GroupRelations, RelationsQuery};
use caucus_api::shard::{Compact, Ingest, Unit};
use caucus_api::{Failure, IngestStep, RequestBody};
use caucus_ring::{Epoch, GroupId};
use prost::Message;
use tokio::time::{Instant, sleep};

use super::comparison::{CatalogRelations, differences};
use super::{RETRY_DELAY, RelationsPass, SharedState, deadline, failed};
use crate::router::unexpected_reply;
use crate::{Error, Outcome};

/// A group follows the catalog with a delay, so a difference counts only after it has stayed the same for this long.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// The minimum number of comparisons in that time, so that one slow request does not use it up.
const COMPARISONS_MIN: u32 = 10;

impl RelationsPass {
    /// Records the lasting and the repaired differences.
    pub(super) async fn compare_with_catalog(&mut self, group: GroupId) -> Result<(), Error> {
        let (begun, mut comparisons) = (Instant::now(), 0);
        let mut lasting = Vec::new();
        loop {
            let own = self.read_group(group, &RelationsQuery::default()).await?;
            let catalog = self.read_catalog().await?;
            let mut found = differences(&catalog, group, &own);
            found.retain(|it| comparisons == 0 || lasting.contains(it));
            if !self.repairs && catalog.holds.floor <= catalog.holds.removable {
                // The catalog records a removal before the groups, and the collector may be paused.
                found.retain(|it| it.0 != SharedState::HistoryFloor);
            }
            // A reconciliation waits for the decisions when it reads the keys.
            found.retain(|it| !self.repairs || it.0 != SharedState::PreparedTransactions);
            (lasting, comparisons) = (found, comparisons + 1);
            let is_settled = comparisons >= COMPARISONS_MIN && begun.elapsed() >= SETTLE_TIME;
            for &(state, _) in &lasting {
                if self.repairs && state.is_repairable() {
                    if is_settled {
                        let why = format!("group {group} rejects the repair of `{}`", state.name());
                        return Err(Error::unavailable(why, Outcome::Unknown));
                    }
                    self.entry(group, state);
                    self.repair(state, &catalog, group, &own).await?;
                } else if is_settled {
                    self.entry(group, state);
                }
            }
            if lasting.is_empty() || is_settled {
                return Ok(());
            }
            sleep(RETRY_DELAY).await;
        }
    }

    pub(super) async fn read_catalog(&self) -> Result<CatalogRelations, Error> {
        let (router, deadline) = (&self.router, deadline());
        let read = router
            .operate(Operation::Holds(Bytes::new()), deadline)
            .await;
        let read = read.map_err(|error| Error::unavailable(error, Outcome::Read))?;
        let before = Epoch(read.epoch.saturating_sub(1));
        let map = router.map_after(before, deadline).await;
        let granted = router.last_granted(deadline).await?.revision;
        let malformed = |_: prost::DecodeError| unexpected_reply(Outcome::Read);
        Ok(CatalogRelations {
            map: map.ok_or_else(|| Error::no_map(Outcome::Read))?,
            holds: HistoryHolds::decode(read.holds).map_err(malformed)?,
            following: FollowerPosition::decode(read.following).map_err(malformed)?,
            granted,
        })
    }

    /// Sends a repair. The next comparison shows whether it has taken effect.
    async fn repair(
        &self,
        state: SharedState,
        catalog: &CatalogRelations,
        group: GroupId,
        own: &GroupRelations,
    ) -> Result<(), Error> {
        let requests = match state {
            SharedState::FollowerMode => switch_mode(own.data.following.unwrap_or_default()),
            SharedState::HistoryFloor => vec![RequestBody::Compact(Compact {
                revision: catalog.holds.floor,
                keeps_history: true,
                breaks_pins: false,
            })],
            SharedState::Holds => {
                let force = HoldCommand::Force(own.compacted);
                return self.router.change_holds(force, deadline()).await.map(drop);
            }
            SharedState::Settings
            | SharedState::PreparedTransactions
            | SharedState::Ownership
            | SharedState::RoutingRules
            | SharedState::Membership
            | SharedState::Revisions
            | SharedState::FollowerCopy
            | SharedState::Leases
            | SharedState::LeaseRegistrations => Vec::new(),
        };
        for request in &requests {
            match self.router.call_group(group.0, request, deadline()).await {
                Ok(_) | Err(Failure::Compacted { .. }) => {}
                Err(failure) => return Err(failed(group, &failure)),
            }
        }
        Ok(())
    }
}

/// Returns the steps that switch a group's follower mode. They continue the numbers of its last driver, so any later
/// driver supersedes them. Begin drops a staged batch, whose decision is unknown.
fn switch_mode(last: FollowerPosition) -> Vec<RequestBody> {
    let request = |offset: u64, step: IngestStep| {
        RequestBody::Ingest(Ingest {
            driver: last.driver,
            number: last.serial.saturating_add(offset),
            step: Some(step),
            ..Ingest::default()
        })
    };
    let mut requests = vec![request(1, IngestStep::Begin(Unit {}))];
    if last.is_active {
        requests.push(request(2, IngestStep::End(Unit {})));
    }
    requests
}
