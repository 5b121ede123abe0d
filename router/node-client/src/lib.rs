//! The async client for nodes, used by routers and the command line.
//!
//! ```text
//!   Router ── NodeHandle ──┬─ in this process ──▶ Groups::submit
//!                          └─ NodeLink: queue ─▶ task ═ one `Requests` frame ═▶ node
//!                                        ▲─── calls completed ◀═ `Replies` ════╯
//!   PlacementClient ── one request at a time, follows the leader ──▶ placement group
//!   Maps::follow ── long poll ──▶ any placement replica; publishes maps in epoch order
//! ```
//!
//! ```
//! # use std::sync::Arc;
//! # use caucus_api::{Groups, ReplyTo, shard::{Reply, Request, SessionProgress}};
//! # use caucus_node_client::{LinksOptions, NodeLinks};
//! # use caucus_peer::{Hello, Peers, PeersOptions, TcpNet};
//! # use caucus_ring::NodeId;
//! /// Data groups that reply to every request at revision 7.
//! struct Seven;
//! impl Groups for Seven {
//!     fn submit(&self, request: Request, reply: ReplyTo) {
//!         reply(Reply { call: request.call, revision: 7, ..Reply::default() });
//!     }
//!     fn progress(&self, _: SessionProgress) {}
//! }
//!
//! # tokio::runtime::Runtime::new().unwrap().block_on(async {
//! # let peers = Peers::new(Arc::new(TcpNet::default()), Hello::default(), PeersOptions::default());
//! let here = (NodeId(1), Arc::new(Seven) as Arc<dyn Groups>);
//! let links = NodeLinks::new(peers, LinksOptions::default(), 1, Some(here));
//! let reply = links.node(NodeId(1), "this process").submit(Request::default())?.await?;
//! assert_eq!(reply.revision, 7);
//! # Ok::<(), caucus_node_client::CallError>(()) }).unwrap();
//! ```
//!
//! Requests that are queued for a node while its task is not running are sent in one frame; there is no other batching.
//! A reply is matched to its caller by the request's call id (`calls.rs`). Ids are not reused, so a late reply is
//! dropped. [`CallError::is_unsent`] reports whether the node can have received a failed request.
//!
//! Retries, redirects and deadlines for requests to data groups belong to the router, which knows which requests are
//! safe to resend.

mod auth_cache;
mod calls;
mod error;
mod leading;
mod links;
mod maps;
mod node;
mod options;
mod placement;
mod progress;

pub use auth_cache::{AccountsSource, AuthCache, AuthSnapshot};
pub use caucus_api::placement::Leading;
pub use caucus_peer::Batching;
pub use error::{CallError, PlacementError};
pub use links::{NodeHandle, NodeLinks, Pending};
pub use maps::Maps;
pub use options::LinksOptions;
pub use placement::{LocalPlacement, PlacementClient};
pub use progress::SessionWatermark;
