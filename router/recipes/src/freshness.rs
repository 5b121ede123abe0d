//! The choice between a linearizable read and one that needs no quorum.

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::shard::Span;
use caucus_api::txn::below;
use caucus_ring::Revision;
use caucus_router::Error;
use tokio::time::Instant;

/// How recent the result of a read must be.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Freshness {
    /// The read is linearizable.
    #[default]
    Latest,
    /// The read may be stale, and needs no quorum.
    Serializable,
}

impl Freshness {
    /// Returns the revision at which to read the keys under a prefix, and whether nearby replicas serve that revision.
    pub(crate) async fn revision(
        self,
        accessor: &Accessor,
        prefix: &Bytes,
        deadline: Instant,
    ) -> Result<(Revision, bool), Error> {
        self.revision_of(accessor, &[below(prefix)], deadline).await
    }

    /// Like [`revision`](Self::revision), for one snapshot of several spans.
    pub(crate) async fn revision_of(
        self,
        accessor: &Accessor,
        spans: &[Span],
        deadline: Instant,
    ) -> Result<(Revision, bool), Error> {
        if self == Freshness::Serializable {
            let (revision, prefers_local) = accessor.common_revision(spans, deadline).await?;
            if revision.0 > 0 {
                return Ok((revision, prefers_local));
            }
        }
        Ok((accessor.granted(deadline).await?, false))
    }
}
