//! etcd's v3 API on the client port: gRPC and its JSON gateway, over the same router as `/v1`.
//!
//! ```text
//!  gRPC ─▶ tonic ───┐                   ┌─ one key ──────▶ Router::get_at, Router::write
//!                   ├─▶ Etcd (services) ─┼─ a range ──────▶ Router::list, at one revision
//!                   │                   ├─ watches ──────▶ Router::watches
//!  /v3/ ─▶ gateway ─┘                   └─ a transaction ▶ Router::txn
//! ```
//!
//! Every read asks the oracle first which revision was granted last, and is made at or above that; so the
//! revision in headers never goes back, whichever node is asked. Only those that are `serializable` do without (`moment`).
//! What differs from etcd: revisions have gaps, `member_id` is the answering node's, `raft_term` and `leader`
//! are the placement group's, `HashKV` is the same from every node, keys have at most 4 KiB.

mod alike;
mod auth;
mod cluster;
mod election;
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
mod tree;
mod unary;
mod watch;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{Asks, Frontend};
use caucus_etcd::etcdserverpb::ResponseHeader;
use caucus_ring::{NodeId, Revision};
use futures::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::metadata::MetadataMap;

pub use mount::{Mount, is_gateway, is_grpc};

use self::alike::Alike;
use self::oracle::Listeners;
use crate::metrics::EtcdMetrics;

/// The answer to a call.
type Answer<T> = Result<tonic::Response<T>, Status>;

/// The node's word about itself.
pub trait NodeFacts: Send + Sync + 'static {
    /// Its id.
    fn node(&self) -> NodeId;
    /// Its database.
    fn database(&self) -> Database;
    /// Rewrites the database's files so that what was deleted takes no space; `Err` says why not.
    fn defragment(&self) -> BoxFuture<'static, Result<(), String>>;
    /// A folder for what is needed for a moment.
    fn scratch(&self) -> PathBuf;
}

/// A node's database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Database {
    /// Bytes on disk, its log included.
    pub bytes: u64,
    /// Of these, bytes of data files.
    pub data_bytes: u64,
    /// Whether writes are refused for want of space.
    pub is_full: bool,
    /// Whether corruption has been found in it.
    pub is_corrupt: bool,
}

/// Settings of the API.
#[derive(Debug, Clone, Copy)]
pub struct EtcdOptions {
    /// Operations of a branch of a transaction, or its compares; etcd's `--max-txn-ops`.
    pub txn_operations_max: usize,
    /// A watch whose client asked for that hears how far it has got when nothing has happened for so long;
    /// etcd's `--experimental-watch-progress-notify-interval`.
    pub watch_progress_interval: Duration,
    /// Whether clients speak TLS, and nodes with each other: the addresses of members say so.
    pub speak_tls: (bool, bool),
}

impl Default for EtcdOptions {
    fn default() -> Self {
        EtcdOptions {
            txn_operations_max: caucus_etcd::check::MAX_TXN_OPS,
            watch_progress_interval: Duration::from_secs(600),
            speak_tls: (false, false),
        }
    }
}

/// The longest that a call of many steps takes.
const LONG_MAX: Duration = Duration::from_secs(600);

/// The time for a call that may go through the whole store.
#[derive(Debug, Clone, Copy)]
struct Patience {
    /// Each of its steps.
    step: Duration,
    /// All.
    until: Instant,
}

impl Patience {
    /// Of a client that has asked for a timeout or not. `usual`: that of a step of one that hasn't; `max`: of any step.
    fn new(asked: Option<Duration>, usual: Duration, max: Duration) -> Patience {
        Patience {
            step: asked.unwrap_or(usual).min(max),
            until: Instant::now() + asked.unwrap_or(LONG_MAX).min(LONG_MAX),
        }
    }

    /// The deadline of a step that begins now.
    fn next(self) -> Instant {
        self.until.min(Instant::now() + self.step)
    }
}

impl From<Instant> for Patience {
    fn from(until: Instant) -> Patience {
        Patience {
            step: LONG_MAX,
            until,
        }
    }
}

/// All services.
#[derive(Clone)]
pub(crate) struct Etcd {
    router: Frontend,
    node: Arc<dyn NodeFacts>,
    options: EtcdOptions,
    metrics: Arc<EtcdMetrics>,
    /// Ranges that are being read, for those who ask for the same; encoded.
    alike: Arc<Alike<Result<Bytes, Status>>>,
    /// The subscribers to the availability of the oracle.
    listeners: Arc<Listeners>,
    /// Ends streams.
    shutdown: CancellationToken,
}

impl Etcd {
    fn header(&self, revision: Revision) -> ResponseHeader {
        let map = self.router.map();
        let cluster = map.map_or(0, |map| map.cluster_id().short());
        ResponseHeader {
            cluster_id: cluster,
            member_id: u64::from(self.node.node().0),
            revision: revision.0 as i64,
            raft_term: self.router.placement_facts().term,
        }
    }

    /// Refuses who may not do what is no matter of keys.
    async fn need(&self, asks: Asks<'_>) -> Result<(), Status> {
        let deadline = Instant::now() + self.router.options().timeout;
        let allowed = self.router.allow(asks, deadline).await;
        allowed.map_err(reply::refused)
    }

    /// As [`deadline`](Self::deadline) for ranges, which may be long: where the client names no deadline, each step has
    /// one of its own. etcd has no limit for them.
    fn patience(&self, metadata: &MetadataMap) -> Patience {
        let options = self.router.options();
        Patience::new(
            asked_timeout(metadata),
            options.timeout,
            options.timeout_max,
        )
    }

    fn deadline(&self, metadata: &MetadataMap) -> Instant {
        let options = self.router.options();
        let timeout = asked_timeout(metadata)
            .unwrap_or(options.timeout)
            .min(options.timeout_max);
        Instant::now() + timeout
    }
}

/// The time that a client waits, if it says so.
fn asked_timeout(metadata: &MetadataMap) -> Option<Duration> {
    grpc_timeout(metadata.get("grpc-timeout")?.to_str().ok()?)
}

/// A timeout as gRPC writes it: at most eight digits and a unit.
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

/// The answer for a call that isn't built.
fn unimplemented(what: &str) -> Status {
    Status::unimplemented(format!("caucus: {what} is not supported"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_call_without_a_deadline_has_one_for_each_step() {
        let second = Duration::from_secs(1);
        let (usual, max) = (5 * second, 60 * second);
        let began = Instant::now();
        let unasked = Patience::new(None, usual, max);
        let asked = Patience::new(Some(20 * second), usual, max);
        let later = Instant::now();
        assert!((began + LONG_MAX..=later + LONG_MAX).contains(&unasked.until));
        assert!(unasked.next() <= Instant::now() + usual);
        assert!((began + 20 * second..=later + 20 * second).contains(&asked.next()));
        let over = Patience {
            until: began,
            ..unasked
        };
        assert_eq!(over.next(), began, "no step goes on for longer than all");
    }

    #[test]
    fn timeouts_of_grpc() {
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
