//! Early failures for writes whose idempotency key selects an unavailable group. Such a write is not sent, so its client
//! receives a known outcome in time to retry with another key.

use std::sync::Arc;
use std::time::Duration;

use caucus_ring::GroupId;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::route::RoutingTable;
use crate::{Error, Outcome, Router};

/// The time in which a group that is reported as unavailable must respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The probe lasts at least until this time after the group's first report, because an election also causes such a report.
const ELECTION_GRACE: Duration = Duration::from_secs(5);

/// A group that the placement leader reports as unavailable.
pub(crate) struct GroupOutage {
    table: Arc<RoutingTable>,
    group: GroupId,
    since: Instant,
}

impl Router {
    /// Fails with [`Outcome::NotApplied`] if the group of an idempotency record is reported as unavailable, and also fails
    /// a probe.
    pub async fn check_record_group(&self, key: &[u8], deadline: Instant) -> Result<(), Error> {
        let Some(outage) = self.outage_of(|table| table.map().locate(key).1) else {
            return Ok(());
        };
        // The probe is boxed to keep the common future small.
        self.probe_outage(outage, "idempotency record", deadline)
            .await
    }

    /// Returns the outage of the selected group, if the placement leader reports one.
    pub(crate) fn outage_of(
        &self,
        select: impl FnOnce(&RoutingTable) -> GroupId,
    ) -> Option<GroupOutage> {
        let unavailable = self.shared.unavailable_groups.load_full()?;
        let table = self.table().filter(|table| table.map().has_owners())?;
        let group = select(&table);
        let (_, since) = *unavailable.iter().find(|(lost, _)| *lost == group.0)?;
        Some(GroupOutage {
            table,
            group,
            since,
        })
    }

    /// Fails unless the group responds to a probe. `subject` names the data that the group stores.
    pub(crate) fn probe_outage<'a>(
        &'a self,
        outage: GroupOutage,
        subject: &'a str,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let limit = (Instant::now() + PROBE_TIMEOUT).max(outage.since + ELECTION_GRACE);
            let deadline = deadline.min(limit);
            let probed = self.probe(&outage.table, outage.group, deadline).await;
            probed.map_err(|group| {
                let why = format!("the {subject} belongs to group {group}, which is unavailable");
                Error::unavailable(why, Outcome::NotApplied)
            })
        })
    }
}
