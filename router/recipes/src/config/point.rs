//! Selects the revision of a read, and the replicas that serve it.

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::shard::{Record, Span};
use caucus_api::txn::{TxnBuilder, only};
use caucus_ring::Revision;
use caucus_router::{Error, HistoryPin, Listing};
use tokio::time::Instant;

use crate::Freshness;

/// The state of the store that a client wants to read. The default is the current state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReadPoint {
    /// Whether the read may be stale.
    pub freshness: Freshness,
    /// A fixed revision, such as that of a listing's first page.
    pub revision: Option<Revision>,
}

impl ReadPoint {
    /// Runs a read of the spans. `read` receives a listing without a range, which has the selected revision and replicas.
    /// That listing has no revision if the client wants the current state.
    pub(super) async fn read<T, F>(
        self,
        accessor: &Accessor,
        spans: &[Span],
        deadline: Instant,
        read: impl Fn(Listing) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        if self == ReadPoint::default() {
            return read(Listing::default()).await;
        }
        // The box keeps this future out of the memory of linearizable reads.
        Box::pin(self.read_snapshot(accessor, spans, deadline, read)).await
    }

    /// Like [`read`](Self::read), but always at one revision. The read runs again at the latest revision if a compaction
    /// passes a revision that this node has selected.
    pub(super) async fn read_snapshot<T, F>(
        self,
        accessor: &Accessor,
        spans: &[Span],
        deadline: Instant,
        read: impl Fn(Listing) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let selected = self.freshness.revision_of(accessor, spans, deadline);
        let (latest, prefers_local) = selected.await?;
        if let Some(revision) = self.revision {
            // A client's revision gets no pin, because it may be compacted already.
            let at = Listing {
                revision: Some(revision),
                prefers_local: prefers_local && revision <= latest,
                ..Listing::default()
            };
            return read(at).await;
        }
        let pinned = |pin: HistoryPin| {
            let mut at = Listing {
                prefers_local: prefers_local && pin.revision() == latest,
                ..Listing::default()
            };
            at.read_at(pin);
            read(at)
        };
        let pin = accessor.pin(latest);
        accessor.read_pinned(pin, deadline, pinned).await
    }

    /// Reads keys at one revision, and returns their records in order.
    pub(super) async fn records<const N: usize>(
        self,
        accessor: &Accessor,
        keys: &[Bytes; N],
        deadline: Instant,
    ) -> Result<([Option<Record>; N], Revision), Error> {
        if self == ReadPoint::default() {
            let steps = keys.iter().fold(TxnBuilder::new(), |it, key| it.read(key));
            let mut done = accessor.execute(steps, None, deadline).await?;
            return Ok((std::array::from_fn(|at| done.record(at)), done.store));
        }
        let read = |at: Listing| async move {
            let (mut records, mut revision) = ([const { None }; N], Revision(0));
            for (record, key) in records.iter_mut().zip(keys) {
                (*record, revision) = record_at(accessor, key, &at, deadline).await?;
            }
            Ok((records, revision))
        };
        let spans = keys.each_ref().map(only);
        Box::pin(self.read_snapshot(accessor, &spans, deadline, read)).await
    }
}

/// Reads one key within [`ReadPoint::read`], and also returns the revision of the read.
pub(super) async fn record_at(
    accessor: &Accessor,
    key: &Bytes,
    at: &Listing,
    deadline: Instant,
) -> Result<(Option<Record>, Revision), Error> {
    let (key, head) = (key.clone(), at.keys_only);
    let read = match at.revision.filter(|_| at.prefers_local) {
        Some(revision) => {
            let read = accessor.get_local(key, head, (revision, false), deadline);
            read.await?
        }
        None => {
            let read = accessor.get_at(key, head, at.revision, Revision(0), deadline);
            read.await?
        }
    };
    Ok((read.record, at.revision.unwrap_or(read.revision)))
}
