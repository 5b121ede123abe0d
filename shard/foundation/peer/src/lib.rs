//! Connections between nodes. Each pair of nodes exchanges frames over one socket per direction.
//!
//! ```text
//!   Peers ── Peer(addr) ──dial──▶ Link ═══ socket ═══ Link ◀── Server(listener)
//!             │ call(service, body)                      │ Handler::frame(link, frame)
//!             └ one-way frames, replies matched by id    └ replies on the same link
//! ```
//!
//! ```
//! # use std::{sync::Arc, time::Duration};
//! # use caucus_peer::*;
//! # use tokio::{net::TcpListener, runtime::Runtime};
//! struct Echo;
//! impl Handler for Echo {
//!     fn frame(&self, link: &Arc<Link>, frame: Frame) {
//!         let _ = link.send_now(frame.reply(frame.body.clone()));
//!     }
//! }
//!
//! # Runtime::new()?.block_on(async {
//! let listener = TcpListener::bind("127.0.0.1:0").await?;
//! let addr = listener.local_addr()?.to_string();
//! let options = ServerOptions { cluster_name: "example".to_owned(), links_max: 10 };
//! tokio::spawn(serve(listener, options, Arc::new(Echo), Default::default()));
//!
//! let hello = Hello::new("example", 0);
//! let peers = Peers::new(Arc::new(TcpNet::default()), hello, PeersOptions::default());
//! let peer = peers.peer(&addr);
//! let response = peer.call(Service::Shard, "hello".into(), Duration::from_secs(10));
//! assert_eq!(response.await.unwrap(), "hello");
//! # Ok::<(), std::io::Error>(()) })?;
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! A frame is `length | service | id | body`. All traffic between nodes (Raft, the oracle, forwarded requests) is
//! multiplexed as frames on the same link. A link's writer drains its queue and writes it with one system call. There
//! is no other batching, so a frame is sent immediately on an idle link and is batched on a busy one.
//!
//! The protocol avoids HTTP/2 because header compression, flow-control windows and per-stream state would dominate the
//! cost of a put or a heartbeat. Bodies are protobuf. TLS wraps the socket behind [`Net`].
//!
//! If the direct link to a peer is cut, another node relays the connection ([`Peers::monitor`]). A link that reaches
//! the wrong node is closed ([`Peers::set_recipients`]).
//!
//! Invariants: the frames of a link arrive in queue order; queues, frames and connection attempts are bounded; a link
//! that loses a frame is closed; a received frame pins at most 16 times its size.

mod accounts_floor;
mod batching;
mod dialer;
mod error;
mod fence;
mod frame;
mod hello;
mod lane;
mod link;
mod mismatch;
mod net;
mod overdue;
mod path_state;
mod paths;
mod peers;
mod recipient;
mod relay;
mod resolver;
mod server;

pub use accounts_floor::AccountsFloor;
pub use batching::Batching;
pub use dialer::PeersOptions;
pub use error::{CallError, Gone};
pub use fence::{Fence, FenceRecord};
pub use frame::{FRAME_BYTES_MAX, Frame, REPLY, Service};
pub use hello::{Hello, PROTOCOL_VERSION};
pub use lane::Lane;
pub use link::Link;
pub use net::{Listener, Net, Socket, TcpNet, set_up};
pub use path_state::Topology;
pub use peers::{Handler, Peer, Peers};
pub use recipient::describe as describe_metrics;
pub use server::{ServerOptions, serve};
