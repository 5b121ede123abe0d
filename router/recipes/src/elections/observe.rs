//! Observes leader changes.

use std::sync::Arc;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::shard::Record;
use caucus_ring::Revision;
use caucus_router::Error;
use tokio::time::Instant;

use super::{ElectionCandidate, KIND, WaitQueue};
use crate::SharedResults;
use crate::sharing::SharedMirror;

/// Reports the current leader and its value, then every change in order.
pub struct Observer {
    mirror: SharedMirror<Record>,
    /// The create and mod revisions of the last reported leader, or zeros for none.
    reported: (u64, u64),
}

impl Observer {
    /// Observes the election whose candidates are in a queue.
    pub async fn begin(
        accessor: &Accessor,
        queue: &WaitQueue,
        deadline: Instant,
    ) -> Result<Observer, Error> {
        let mirror =
            SharedMirror::open(accessor, KIND, queue.prefix.clone(), parse, deadline).await?;
        accessor.check_current(deadline).await?;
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
        Ok((self.mirror.revision(), Arc::unwrap_or_clone(self.leader())))
    }

    /// Returns the results that this watch shares with others at its current revision.
    pub fn results(&self) -> SharedResults<'_> {
        self.mirror.results()
    }

    fn leader(&self) -> Arc<Option<ElectionCandidate>> {
        self.results().computed("leader", || {
            let entries = self.mirror.entries().iter();
            let candidates = entries.filter_map(|it| Some((it, it.value.as_ref()?)));
            let first = candidates.min_by_key(|(_, record)| record.create_revision);
            let leader = first.map(|(entry, record)| ElectionCandidate {
                key: entry.key.clone(),
                record: record.clone(),
            });
            (leader, first.map_or(0, |(entry, _)| entry.bytes))
        })
    }

    fn mark(&self) -> (u64, u64) {
        match &*self.leader() {
            Some(leader) => (leader.record.create_revision, leader.record.mod_revision),
            None => (0, 0),
        }
    }
}

fn parse(_: usize, _: &Bytes, record: &Record) -> Option<Record> {
    Some(record.clone())
}
