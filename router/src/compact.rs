//! Compaction: every group discards its history up to one revision.
//!
//! Each group records its own compacted revision in its log, so an interrupted compaction may cover only some groups.
//! Only those groups reject historical reads, and a retry completes the compaction.

use caucus_api::{RequestBody, shard};
use caucus_ring::Revision;
use futures::future::join_all;
use tokio::time::Instant;

use crate::attempt::{RequestError, RouteTarget};
use crate::retry::Retry;
use crate::{Error, Outcome, Reason, Router};

impl Router {
    /// Discards history up to a revision in all groups. Reads below that revision are then rejected. Fails with
    /// [`Reason::Compacted`] if all groups were already compacted that far, and with
    /// [`Reason::FutureRevision`] if the revision was never granted.
    pub async fn compact(&self, revision: Revision, deadline: Instant) -> Result<(), Error> {
        self.check_granted(revision, deadline).await?;
        let no_map = || Error::no_map(Outcome::NotApplied);
        let table = self.table().ok_or_else(no_map)?;
        let body = RequestBody::Compact(shard::Compact {
            revision: revision.0,
        });
        let body = &body;
        let groups = table.groups().iter().filter(|group| group.can_serve());
        let requests = groups.map(|group| {
            let retry = Retry::new(true, u64::from(group.id().0));
            let target = RouteTarget::Group(&table, group.id());
            self.run_target(target, body, 0, retry, deadline, None)
        });
        let mut already = None;
        let mut done = 0;
        for answer in join_all(requests).await {
            match answer {
                Ok(_) => done += 1,
                Err(RequestError::Failed(error))
                    if matches!(error.reason, Reason::Compacted { .. }) =>
                {
                    already = Some(error);
                }
                Err(RequestError::Failed(error)) => return Err(error),
                // The request addresses a group by id and names no vnodes, so the group cannot reject its map as stale.
                Err(RequestError::Stale { .. }) => return Err(no_map()),
            }
        }
        match already {
            Some(error) if done == 0 => Err(error),
            Some(_) | None => Ok(()),
        }
    }
}
