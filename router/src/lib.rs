//! The way to the groups: finds the group of a key and its leader, sends, retries, merges.
//!
//! ```text
//!  Router ─▶ route (key ▶ vnode ▶ group ▶ leader) ─▶ NodeLinks ─▶ groups
//!    ▲ retry (pure): again, elsewhere, later, or give up ◀──────────┘
//! ```
//!
//! ```
//! # use std::{sync::Arc, time::Duration};
//! # use caucus_api::shard::Write;
//! # use caucus_client::{LinksOptions, Maps, NodeLinks, PlacementClient, PlacementOptions};
//! # use caucus_peer::{Hello, Peers, PeersOptions, TcpNet};
//! # use caucus_router::{Outcome, Router, RouterOptions};
//! # tokio::runtime::Runtime::new().unwrap().block_on(async {
//! # let peers = Peers::new(Arc::new(TcpNet::default()), Hello::default(), PeersOptions::default());
//! let links = NodeLinks::new(peers.clone(), LinksOptions::default(), 1, None);
//! let placement = PlacementClient::new(peers, PlacementOptions::default(), Vec::new());
//! let router = Router::new(RouterOptions::default(), links, placement, Maps::default());
//!
//! // There is no cluster map, so the write can't have gone anywhere.
//! let deadline = tokio::time::Instant::now() + Duration::from_millis(20);
//! let refused = router.write(Write::default(), None, deadline).await.unwrap_err();
//! assert_eq!(refused.outcome, Outcome::NotApplied);
//! # });
//! ```
//!
//! What must hold for every client is here: reads, writes, transactions, listings, batches, leases and watches over all
//! groups. Protocols and recipes use them from outside, through `caucus-access`.
//!
//! A router keeps nothing that can't be lost: a cluster map that never goes to a smaller epoch, hints
//! of who leads, and the highest revision that it has seen in any reply. Every read asks for at
//! least that revision, so what a client sees through one router never goes back.
//!
//! Every write carries a request id that groups remember, the same at each attempt; so it is sent
//! again whenever an attempt fails, and is applied once. Every request has a deadline. A write that
//! is given up says whether it may have been applied.
//!
//! Deliberately absent: caches of values, and knowledge of Raft.

mod attempt;
mod batch;
mod compact;
mod error;
mod get;
mod granted;
mod idempotency_key;
mod leases;
mod list;
mod merge;
mod metrics;
mod near;
mod cross_group;
mod read_ahead;
mod ready;
mod retention;
mod retry;
mod route;
mod router;
mod session;
mod slow;
mod timeline;
mod trace;
mod txn;
pub mod watch;

pub use caucus_client::PlacementError;
pub use error::{Denial, Error, NODE_OF_TREE, Outcome, Reason};
pub use granted::PlacementFacts;
pub use idempotency_key::IdempotencyKey;
pub use leases::{Granted, LeaseError, LeaseStatus};
pub use list::{Listing, Page};
pub use metrics::describe as describe_metrics;
pub use read_ahead::ReadAhead;
pub use ready::Readiness;
pub use retention::Retention;
pub use router::{Op, OpAnswer, Read, Router, RouterOptions, Written};
pub use timeline::AgeLookup;
pub use trace::{Attempt, Trace};
pub use txn::{Transacted, smallest_key};
