//! The etcd v3 API on the client port: gRPC and its JSON gateway, over the same router as `/v1`.
//!
//! ```text
//!  gRPC ─▶ tonic ───┐                   ┌─ one key ──────▶ Router::get_at, Router::write
//!                   ├─▶ etcd services ──┼─ a range ──────▶ Router::list, at one revision
//!                   │                   ├─ watches ──────▶ Router::watches
//!  /v3/ ─▶ gateway ─┘                   └─ a transaction ▶ Router::txn
//! ```
//!
//! Every read first fetches the last granted revision from the oracle and reads at or above it, so the header revision
//! never decreases, even across nodes. Only `serializable` reads skip this step (see `moment`).
//!
//! The differences from etcd: revisions have gaps, `member_id` identifies the responding node, `raft_term` and `leader`
//! are the placement group's, `HashKV` is the same on every node, and keys are limited to 4 KiB.

mod admission;
mod alarms;
mod auth;
mod cluster;
mod election;
mod following;
mod health;
mod kv;
mod leaderless;
mod lease;
mod lock;
mod maintenance;
pub mod metrics;
mod moment;
mod mount;
mod oracle;
mod probes;
mod range;
mod range_stream;
mod ranges;
mod read_only;
mod reply;
mod size_limit;
mod snapshot;
mod snapshot_auth;
mod tree;
mod unary;
mod watch;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{Accessor, AuthAction};
use caucus_accounts::ClusterPrivilege;
use caucus_etcd_wire::etcdserverpb::ResponseHeader;
use caucus_ring::{NodeId, Revision};
use futures::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::metadata::MetadataMap;

pub use admission::{admission_class, deduct_wait, poll_priority};
pub use mount::{Mount, is_gateway, is_grpc};

use self::oracle::OracleLoss;
use crate::metrics::EtcdMetrics;

/// The result of an RPC.
type RpcResult<T> = Result<tonic::Response<T>, Status>;

/// Information about the local node, and operations on it.
pub trait NodeFacts: Send + Sync + 'static {
    /// Returns the node id.
    fn node(&self) -> NodeId;
    /// Returns the status of the node's database.
    fn database(&self) -> Database;
    /// Rewrites the database files to reclaim the space of deleted data. `Err` holds the reason for a failure.
    fn defragment(&self) -> BoxFuture<'static, Result<(), String>>;
    /// Returns a directory for temporary files.
    fn scratch(&self) -> PathBuf;
}

/// The status of a node's database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Database {
    /// The size on disk, including the log.
    pub bytes: u64,
    /// The part of `bytes` that holds data: the data files, and the log records that are not in them yet.
    pub data_bytes: u64,
    /// Whether writes are rejected for lack of disk space.
    pub is_full: bool,
    /// Whether corruption has been detected.
    pub is_corrupt: bool,
}

/// The settings of the etcd API.
#[derive(Debug, Clone, Copy)]
pub struct EtcdOptions {
    /// The maximum number of operations per transaction branch, and of comparisons; etcd's `--max-txn-ops`.
    pub txn_operations_max: usize,
    /// The idle time after which a watch with `progress_notify` gets a progress notification; etcd's
    /// `--experimental-watch-progress-notify-interval`.
    pub watch_progress_interval: Duration,
    /// Whether peer connections use TLS, which determines the scheme of peer URLs. Client URLs have the scheme of the
    /// caller's connection.
    pub peers_use_tls: bool,
}

impl Default for EtcdOptions {
    fn default() -> Self {
        EtcdOptions {
            txn_operations_max: caucus_etcd_wire::check::MAX_TXN_OPS,
            watch_progress_interval: Duration::from_secs(600),
            peers_use_tls: false,
        }
    }
}

/// The permission for changes to the members and for their maintenance.
const REBALANCE: AuthAction<'static> = AuthAction::ClusterPrivilege(ClusterPrivilege::Rebalance);

/// The maximum duration of a multi-step call.
const LONG_MAX: Duration = Duration::from_secs(600);

/// The deadlines of a call that may scan the whole store.
#[derive(Debug, Clone, Copy)]
struct CallDeadlines {
    /// The timeout of each step.
    step: Duration,
    /// The deadline of the whole call.
    until: Instant,
}

impl CallDeadlines {
    /// Derives the deadlines from the client's optional timeout. `usual` is the step timeout if the client sets none,
    /// and `max` caps any step.
    fn new(requested: Option<Duration>, usual: Duration, max: Duration) -> CallDeadlines {
        CallDeadlines {
            step: requested.unwrap_or(usual).min(max),
            until: Instant::now() + requested.unwrap_or(LONG_MAX).min(LONG_MAX),
        }
    }

    /// Returns the deadline of a step that starts now.
    fn next(self) -> Instant {
        self.until.min(Instant::now() + self.step)
    }
}

impl From<Instant> for CallDeadlines {
    fn from(until: Instant) -> CallDeadlines {
        CallDeadlines {
            step: LONG_MAX,
            until,
        }
    }
}

/// The implementation of all etcd services.
#[derive(Clone)]
pub(crate) struct EtcdServices {
    accessor: Accessor,
    node: Arc<dyn NodeFacts>,
    options: EtcdOptions,
    /// Whether the caller's connection uses TLS. It is set only for the calls that return client URLs.
    is_encrypted: bool,
    metrics: Arc<EtcdMetrics>,
    /// The in-flight range reads, whose encoded responses identical requests share.
    alike: Arc<caucus_router::ReadCoalescer<Bytes, Result<Bytes, Status>>>,
    /// Reports that the placement group has no leader.
    oracle_loss: Arc<OracleLoss>,
    /// Ends streams at shutdown.
    shutdown: CancellationToken,
}

impl EtcdServices {
    fn header(&self, revision: Revision) -> ResponseHeader {
        let map = self.accessor.map();
        let cluster = map.map_or(0, |map| map.cluster_id().short());
        ResponseHeader {
            cluster_id: cluster,
            member_id: u64::from(self.node.node().0),
            revision: revision.0 as i64,
            raft_term: self.accessor.placement_facts().term,
        }
    }

    /// Authorizes an action that involves no keys.
    async fn need(&self, action: AuthAction<'_>) -> Result<(), Status> {
        let deadline = Instant::now() + self.accessor.options().timeout;
        let allowed = self.accessor.allow(action, deadline).await;
        allowed.map_err(reply::refused)
    }

    /// Like [`deadline`](Self::deadline), for range requests, which may be long. If the client sets no deadline, each
    /// step gets its own. etcd has no time limit for ranges.
    fn call_deadlines(&self, metadata: &MetadataMap, range_end: &[u8]) -> CallDeadlines {
        let options = self.accessor.options();
        let usual = match range_end.is_empty() {
            true => options.timeout,
            false => self.page_timeout(),
        };
        CallDeadlines::new(client_timeout(metadata), usual, options.timeout_max)
    }

    /// Returns the default timeout of a page. At a cost limit, a page waits for those of the user's other ranges, and its
    /// refusal would discard the pages that the user has paid for.
    fn page_timeout(&self) -> Duration {
        let options = self.accessor.options();
        match self.accessor.has_cost_limit() {
            true => options.timeout_max.max(options.timeout),
            false => options.timeout,
        }
    }

    fn deadline(&self, metadata: &MetadataMap) -> Instant {
        let options = self.accessor.options();
        let timeout = client_timeout(metadata)
            .unwrap_or(options.timeout)
            .min(options.timeout_max);
        Instant::now() + timeout
    }
}

/// Returns the client's timeout, if it set one.
fn client_timeout(metadata: &MetadataMap) -> Option<Duration> {
    grpc_timeout(metadata.get("grpc-timeout")?.to_str().ok()?)
}

/// Parses a `grpc-timeout` value: at most eight digits and a unit.
fn grpc_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let amount: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(amount * 3600),
        "M" => Duration::from_secs(amount * 60),
        "S" => Duration::from_secs(amount),
        "m" => Duration::from_millis(amount),
        "u" => Duration::from_micros(amount),
        "n" => Duration::from_nanos(amount),
        _ => return None,
    })
}

/// Returns the error for an unsupported operation.
fn unimplemented(what: &str) -> Status {
    Status::unimplemented(format!("caucus: {what} is not supported"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_call_without_a_timeout_has_a_deadline_per_step() {
        let second = Duration::from_secs(1);
        let (usual, max) = (5 * second, 60 * second);
        let began = Instant::now();
        let unasked = CallDeadlines::new(None, usual, max);
        let requested = CallDeadlines::new(Some(20 * second), usual, max);
        let later = Instant::now();
        assert!((began + LONG_MAX..=later + LONG_MAX).contains(&unasked.until));
        assert!(unasked.next() <= Instant::now() + usual);
        assert!((began + 20 * second..=later + 20 * second).contains(&requested.next()));
        let over = CallDeadlines {
            until: began,
            ..unasked
        };
        assert_eq!(over.next(), began, "no step outlasts the overall deadline");
    }

    #[test]
    fn grpc_timeouts_are_parsed() {
        assert_eq!(grpc_timeout("5S"), Some(Duration::from_secs(5)));
        assert_eq!(grpc_timeout("250m"), Some(Duration::from_millis(250)));
        assert_eq!(
            grpc_timeout("99999999H").map(|d| d.as_secs()),
            Some(359_999_996_400)
        );
        for wrong in ["", "S", "5", "123456789S", "-1S", "5s", "1é"] {
            assert_eq!(grpc_timeout(wrong), None, "{wrong:?}");
        }
    }
}
