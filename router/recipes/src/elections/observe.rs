//! Observes leader changes.

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::shard::Record;
use caucus_ring::Revision;
use caucus_router::Error;
use tokio::time::Instant;

use super::{ElectionCandidate, WaitQueue};
use crate::Mirror;

/// Reports the current leader and its value, then every change in order.
pub struct Observer {
    mirror: Mirror,
    /// The create and mod revisions of the last reported leader, or zeros for none.
    reported: (u64, u64),
}

impl Observer {
    /// Observes the election whose candidates are in a queue.
    pub async fn begin(
        frontend: &Frontend,
        queue: &WaitQueue,
        deadline: Instant,
    ) -> Result<Observer, Error> {
        let mirror = Mirror::open(frontend, &queue.prefix, deadline).await?;
        frontend.check_current(deadline).await?;
        Ok(Observer {
            mirror,
            reported: (0, 0),
        })
    }

    /// Whether the current leader or its value has not been reported yet.
    pub fn has_unreported_change(&self) -> bool {
        self.mark() != self.reported
    }

    /// Returns the next change, with `None` if there is no leader. Cancel safe.
    pub async fn next(&mut self) -> Result<(Revision, Option<ElectionCandidate>), Error> {
        while !self.has_unreported_change() {
            self.mirror.next().await?;
        }
        self.reported = self.mark();
        let leader = self.first().map(|(key, record)| ElectionCandidate {
            key: key.clone(),
            record: record.clone(),
        });
        Ok((self.mirror.revision(), leader))
    }

    fn first(&self) -> Option<(&Bytes, &Record)> {
        let candidates = self.mirror.keys().iter();
        candidates.min_by_key(|(_, record)| record.create_revision)
    }

    fn mark(&self) -> (u64, u64) {
        self.first().map_or((0, 0), |(_, record)| {
            (record.create_revision, record.mod_revision)
        })
    }
}
