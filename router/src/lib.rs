//! Request routing: finds the group that owns a key and its leader, sends the request, retries it and merges the
//! results.
//!
//! ```text
//!  Router ─▶ route (key ▶ vnode ▶ group ▶ leader) ─▶ NodeLinks ─▶ groups
//!    ▲ retry (pure): resend, redirect, back off or fail ◀───────────┘
//! ```
//!
//! ```
//! # use std::{sync::Arc, time::Duration};
//! # use caucus_api::shard::Write;
//! # use caucus_node_client::{LinksOptions, Maps, NodeLinks, PlacementClient};
//! # use caucus_peer::{Hello, Peers, PeersOptions, TcpNet};
//! # use caucus_router::{Outcome, Router, RouterOptions};
//! # tokio::runtime::Runtime::new().unwrap().block_on(async {
//! # let peers = Peers::new(Arc::new(TcpNet::default()), Hello::default(), PeersOptions::default());
//! let links = NodeLinks::new(peers.clone(), LinksOptions::default(), 1, None);
//! let placement = PlacementClient::new(peers, Vec::new());
//! let router = Router::new(RouterOptions::default(), links, placement, Maps::default());
//!
//! // There is no cluster map, so the write was never sent.
//! let deadline = tokio::time::Instant::now() + Duration::from_millis(20);
//! let refused = router.write(Write::default(), None, deadline).await.unwrap_err();
//! assert_eq!(refused.outcome, Outcome::NotApplied);
//! # });
//! ```
//!
//! This crate implements the guarantees common to all clients: reads, writes, transactions, listings, batches, leases
//! and watches across groups. Protocols and recipes use it through `caucus-access`.
//!
//! A router holds only soft state: a cluster map whose epoch never decreases, leader hints, and the highest revision
//! seen in any reply. Every read requires at least that revision, so reads through one router are monotonic.
//!
//! Every write carries a request id that stays the same across attempts. Groups deduplicate by that id, so a failed
//! attempt can be retried and the write is applied at most once. Every request has a deadline. The error of a failed
//! write says whether the write may have been applied.
//!
//! The router deliberately caches no values and does not depend on Raft.

mod attempt;
mod authorization;
mod auto_compaction;
mod batch;
mod compact;
mod completion;
mod consistency;
mod cross_group;
mod disks;
mod error;
mod failure_streak;
mod fan_out;
mod get;
mod global_read;
mod granted;
mod group_buffer;
mod hint;
mod idempotency_key;
mod latches;
mod lease_attach;
mod leases;
mod list;
mod local;
mod merge;
mod metrics;
mod outage;
mod partial_read;
mod passed_probe;
mod pins;
mod read_ahead;
mod ready;
mod recovery;
mod relations;
mod retention;
mod retry;
mod retry_budget;
mod route;
mod router;
mod serializable;
mod session;
mod shared_probes;
mod skip;
mod state;
mod timeline;
mod times;
mod trace;
mod txn;
pub mod watch;
mod write;

pub use attempt::progress::FailingGroups;
pub use authorization::Authorization;
pub use batch::{BatchOpResponse, Op};
pub use caucus_node_client::PlacementError;
pub use completion::Completion;
pub use error::{Denial, Error, NODE_OF_TREE, Outcome, Reason};
pub use fan_out::lag::WatchLag;
pub use granted::PlacementFacts;
pub use hint::NodeHint;
pub use idempotency_key::IdempotencyKey;
pub use latches::{LatchMode, LatchProgress};
pub use leases::{Granted, LeaseError, LeaseStatus, Revoked};
pub use list::{Listing, Page, ReadCoalescer};
pub use metrics::describe as describe_metrics;
pub use partial_read::PartialRead;
pub use read_ahead::ReadAhead;
pub use ready::Readiness;
pub use recovery::{RecoveredGroup, RecoveryError, RecoveryReport, SetAsideReplica};
pub use relations::{Disagreement, SharedState};
pub use retention::Retention;
pub use router::{Read, Router, RouterOptions};
pub use state::HistoryPin;
pub use timeline::AgeLookup;
pub use trace::{Attempt, Trace, steps_of};
pub use txn::pieces::with_deletion_share;
pub use txn::{Transacted, smallest_key};
pub use write::Written;
