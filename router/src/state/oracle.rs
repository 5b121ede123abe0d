//! The callers that wait for the last granted revision, and the oracle's earlier responses.

use caucus_node_client::Batching;
use caucus_ring::Revision;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, AtomicU64};
use tokio::sync::oneshot;

use crate::Error;
use crate::timeline::Timeline;

pub(crate) type RevisionWaiter = oneshot::Sender<Result<OracleRevision, Error>>;

/// A granted revision, with the term of the oracle that reported it. The term is 0 if the source was another one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OracleRevision {
    pub(crate) revision: Revision,
    pub(crate) term: u64,
}

/// The waiting callers, and the applied index of the oracle's replica in its last response.
#[derive(Default)]
pub(crate) struct OracleBatcher {
    pub(crate) waiting: Mutex<OracleWaiters>,
    pub(crate) applied: AtomicU64,
    /// Whether the oracle's last response had a revision that this router had not seen.
    pub(crate) was_news: AtomicBool,
    /// Samples of the last granted revision over time.
    pub(crate) timeline: Timeline,
}

#[derive(Default)]
pub(crate) struct OracleWaiters {
    /// Whether a task has a request in flight. That task serves the queued callers next.
    pub(crate) in_flight: bool,
    pub(crate) waiting: Vec<RevisionWaiter>,
    pub(crate) batching: Batching,
}
