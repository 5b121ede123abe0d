//! Finds the revision at which a repeated revocation has deleted its keys (shard/protocols/leases.md).
//!
//! No group records that revision, because a new leader or the expiry can complete a revocation.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use caucus_ring::Revision;
use tokio::time::{Instant, timeout_at};

use crate::Router;
use crate::watch::{WatchSpec, WatchUpdate};

/// The search reads every group, but the revocation has succeeded and must not wait long for an unrelated one.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// A successful revocation. [`Router::deletion_revision`] returns its revision.
#[derive(Debug)]
pub struct Revoked {
    pub(super) id: u64,
    /// The revisions that can have deleted the keys.
    pub(super) revisions: RangeInclusive<u64>,
}

impl Router {
    /// Returns the revision at which a revoked lease has lost its last key, or a later one if the history is unavailable.
    pub async fn deletion_revision(&self, revoked: Revoked, deadline: Instant) -> Revision {
        let (id, (first, last)) = (revoked.id, revoked.revisions.into_inner());
        if first == last {
            return Revision(last);
        }
        // The other half of the remaining time is for the response.
        let now = Instant::now();
        let deadline = now + SEARCH_TIMEOUT.min((deadline - now) / 2);
        let search = Box::pin(self.last_detachment(id, first, last, deadline));
        let found = timeout_at(deadline, search).await;
        Revision(found.ok().flatten().unwrap_or(last))
    }

    /// Returns the last revision from `first` to `last` that changes a key of the lease, or `first` if none does.
    async fn last_detachment(
        &self,
        id: u64,
        first: u64,
        last: u64,
        deadline: Instant,
    ) -> Option<u64> {
        let spec = WatchSpec {
            end: Some(Bytes::new()),
            from: Some(Revision(first + 1)),
            previous: true,
            ..WatchSpec::default()
        };
        let (mut watches, mut found) = (self.watches(), first);
        watches.open(0, &spec, deadline).await.ok()?;
        watches.reach(0, Revision(last));
        loop {
            let WatchUpdate::Events { events, through } = watches.next().await.update else {
                return None;
            };
            for event in events {
                // A later lease can have the same ID.
                let previous = event.previous.as_ref();
                if previous.is_some_and(|it| it.lease == id && it.lease_grant < first) {
                    found = event.revision;
                }
            }
            if through >= last {
                return Some(found);
            }
        }
    }
}
