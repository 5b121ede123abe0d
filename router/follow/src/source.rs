//! The interface to a followed store.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use caucus_accounts::EventGap;
use caucus_api::backup::ClusterMetadata;
use caucus_api::shard::{Item, RequestCursor, RequestPage, SourceChange};
use caucus_api::standby::{PrimaryRequests, SOURCE_RESTORES};
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use crate::etcd::{EtcdConnection, EtcdSource};
use crate::standby::PrimarySource;
use crate::{SourceKind, SourceOptions, SourceStanding, Ticket};

/// The start of the message of [`SourceError::Unavailable`].
pub(crate) const UNRESPONSIVE: &str = "the source does not respond";

/// The failure of a request to a source.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// The requested history is gone.
    #[error("the source has compacted the history that this cluster needs")]
    Compacted,
    /// The requested history is so large that reading it would stall the source.
    #[error(
        "this cluster is too far behind to catch up without stalling the source, and needs a new copy"
    )]
    TooFarBehind,
    /// The changes of this revision exceed the memory limit of a stream.
    #[error(
        "the source's revision {0} is too large to replicate, so this cluster needs a new copy"
    )]
    OversizedRevision(u64),
    /// The source has rejected the request, or the options are invalid. The text names the cause.
    #[error("{0}")]
    Refused(String),
    /// The source did not respond, or cannot serve the request yet. A change may have taken effect.
    #[error("{}", describe_outage(.0))]
    Unavailable(String),
}

fn describe_outage(cause: &str) -> String {
    match cause.contains(SOURCE_RESTORES) {
        true => format!("{SOURCE_RESTORES}, which is unavailable to standbys meanwhile"),
        false => format!("{UNRESPONSIVE}: {cause}"),
    }
}

/// The pending result of a request to a source. Every request has a timeout of its own.
pub type SourceResult<'a, T> = BoxFuture<'a, Result<T, SourceError>>;
/// A stream of results from a source, with a bounded buffer. An error ends it.
pub type SourceStream<T> = BoxStream<'static, Result<T, SourceError>>;

/// The current state of a source, read linearizably.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceHead {
    /// Identifies the cluster and its history. It is never empty.
    pub id: String,
    /// The current revision.
    pub revision: u64,
    /// The revision below which its clients cannot read.
    pub floor: u64,
    /// See [`FollowState::promotions`](crate::FollowState::promotions).
    pub promotions: u64,
    /// The attempts of the asking follower that currently fence the source, or have left a claim in it.
    pub fences: Vec<u64>,
    /// The lineage and the phase of a Caucus cluster.
    pub standing: SourceStanding,
}

/// Consecutive changes of a source.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ChangeBatch {
    /// The changes of whole revisions, in ascending order, with at most one change per key and revision.
    pub changes: Vec<SourceChange>,
    /// The revision up to which the stream is complete.
    pub through: u64,
    /// The gaps that the source has recorded as a follower, in these changes or in later ones.
    pub gaps: Vec<EventGap>,
}

/// A lease of a source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceLease {
    /// The lease ID.
    pub id: u64,
    /// The number that the records of its keys have as their `lease_grant`.
    pub grant: u64,
    /// The full TTL in seconds.
    pub ttl_s: u64,
    /// The user that owns the lease; empty if it has no owner.
    pub owner: String,
}

/// A store that a cluster can follow. Every method may be repeated, and may be cancelled at any point.
pub trait Source: Send + Sync {
    /// Returns the current state. `follower` is this cluster's [`Ticket::follower`].
    fn head(&self, follower: u64) -> SourceResult<'_, SourceHead>;

    /// Fails if an endpoint is unsuitable for a follower.
    fn check_endpoints(&self) -> SourceResult<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the keys from `start` at a revision, in ascending order and in pages of a few MiB.
    fn read(&self, revision: u64, start: Bytes) -> SourceStream<Vec<Item>>;

    /// Like [`read`](Self::read), but a record may have only its revisions and its version.
    fn read_revisions(&self, revision: u64, start: Bytes) -> SourceStream<Vec<Item>> {
        self.read(revision, start)
    }

    /// Returns all changes above a revision. The stream reaches every revision that [`head`](Self::head) reports.
    fn changes(&self, after: u64) -> SourceStream<ChangeBatch>;

    /// Starts to buffer the changes during a copy at a revision, until the result is dropped. [`changes`](Self::changes)
    /// then continues from that buffer. A source whose history is cheap to read does nothing.
    fn prefetch(&self, _revision: u64) -> Option<SourceStream<ChangeBatch>> {
        None
    }

    /// Returns all current leases.
    fn leases(&self) -> SourceResult<'_, Vec<SourceLease>>;

    /// Returns the current users, roles, quotas, sequence offset and authentication setting.
    fn accounts(&self) -> SourceResult<'_, Arc<ClusterMetadata>>;

    /// Describes the items that the last result of [`accounts`](Self::accounts) lacks. The list is bounded.
    fn omissions(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async { Vec::new() })
    }

    /// Describes the idempotency records. The result is empty for a source that provides none.
    fn requests(&self) -> SourceResult<'_, PrimaryRequests> {
        Box::pin(async { Ok(PrimaryRequests::default()) })
    }

    /// Returns a page of the idempotency records of a group that [`requests`](Self::requests) names.
    fn request_page(&self, _cursor: RequestCursor) -> SourceResult<'_, RequestPage> {
        Box::pin(async { Ok(RequestPage::default()) })
    }

    /// Asks the source to keep its history from a revision on, or with `None` to release it. A source may ignore this.
    fn retain(&self, follower: u64, revision: Option<u64>) -> SourceResult<'_, ()>;

    /// Waits until this node's stream of changes is open, if [`blockers`](Self::blockers) relies on that.
    fn until_streaming(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Returns the conditions of the source that prevent a promotion, each with its remedy.
    fn blockers(&self, follower: u64, ignores_clients: bool) -> SourceResult<'_, Vec<String>>;

    /// Stops all writes to the source, and returns its last revision. At most one follower succeeds at a time.
    fn fence<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, u64>;

    /// Whether this attempt currently stops the source's writes.
    fn has_fence<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, bool> {
        Box::pin(async move {
            let head = self.head(ticket.follower).await?;
            Ok(head.fences.contains(&ticket.attempt))
        })
    }

    /// Undoes [`fence`](Self::fence) for this attempt, and leaves the fences of other attempts in place.
    fn unfence<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, ()>;

    /// Reports a completed promotion. After a forced one, the source must stop accepting writes.
    fn hand_over<'a>(&'a self, ticket: &'a Ticket) -> SourceResult<'a, ()>;

    /// Returns the connection through which this node forwards the requests of etcd's clients.
    fn etcd(&self) -> Option<&EtcdConnection> {
        None
    }
}

/// Creates the client of a source.
pub trait Connector: Send + Sync {
    /// Validates the options. The first request connects.
    fn connect(&self, options: &SourceOptions) -> Result<Arc<dyn Source>, SourceError>;
}

/// The connector to real servers.
#[derive(Debug, Clone)]
pub struct NetworkConnector {
    /// A directory for temporary files.
    pub scratch: PathBuf,
}

impl Connector for NetworkConnector {
    fn connect(&self, options: &SourceOptions) -> Result<Arc<dyn Source>, SourceError> {
        Ok(match options.kind() {
            SourceKind::Etcd => Arc::new(EtcdSource::new(options, self.scratch.clone())?),
            SourceKind::Caucus => Arc::new(PrimarySource::new(options)?),
        })
    }
}
