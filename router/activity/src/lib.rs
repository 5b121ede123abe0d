//! The recent activity of a cluster: traffic, usage by user, hot keys, slow requests and events.
//!
//! ```text
//!   protocol servers ─▶ traffic ┐
//!   protocol servers ─▶ slow ───┼─▶ Activity ◀── peer port ──▶ Activity of every other node
//!   maps, Raft, backups ─▶ events ┘
//! ```
//!
//! Each node records its own activity, and a query collects it directly from the nodes. No step uses Raft, so queries work
//! without a quorum and consume no revisions. All data is advisory: no decision of the cluster depends on it.

pub mod events;
mod node;
mod queries;
pub mod slow;
pub mod traffic;
pub mod users;
mod wire;

pub use node::{Activity, ActivitySettings, ActivitySources, MissingReason};
pub use queries::{Collected, HOT_KEYS_MAX};
pub use slow::describe as describe_metrics;

/// A client protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientProtocol {
    /// The native API.
    Http,
    /// The etcd API, over gRPC or the JSON gateway.
    Etcd,
    /// The ZooKeeper protocol.
    ZooKeeper,
}

impl ClientProtocol {
    /// All protocols.
    pub const ALL: [ClientProtocol; 3] = [Self::Http, Self::Etcd, Self::ZooKeeper];

    /// The name in responses and metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Etcd => "etcd",
            Self::ZooKeeper => "zookeeper",
        }
    }
}

fn lock<T>(mutex: &caucus_sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}
