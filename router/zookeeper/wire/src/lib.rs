//! The messages of the ZooKeeper protocol, for both directions of a connection.
//!
//! ```text
//!  client ── ConnectRequest ─▶ server      each length-prefixed and encoded in jute (`jute`)
//!         ◀─ ConnectResponse ──
//!         ── xid, Request ────▶            requests may be pipelined; responses keep their order
//!         ◀─ ReplyHeader and response, or a WatcherEvent at any time
//! ```
//!
//! ```
//! use caucus_zookeeper_wire::{Request, jute::Input};
//!
//! // exists("/a", watch)
//! let mut input = Input::new(b"\0\0\0\x02/a\x01"[..].into());
//! let request = Request::read(3, &mut input).unwrap();
//! assert!(matches!(request, Request::Exists(read) if read.path == "/a" && read.watch));
//! ```
//!
//! The crate contains no server logic.

#[cfg(feature = "client")]
pub mod client;
mod code;
pub mod jute;
mod messages;
pub mod path;
mod request;

pub use code::{Code, EventType, SYNC_CONNECTED};
pub use messages::*;
pub use request::{MultiStepResult, Request, ZkResponse, operation};

/// The reserved xids for watch events, pings, authentication and `setWatches`.
pub mod xid {
    /// The xid of a watch event.
    pub const EVENT: i32 = -1;
    /// The xid of a ping and its response.
    pub const PING: i32 = -2;
    /// The xid of an `auth` request and its response.
    pub const AUTH: i32 = -4;
    /// The xid of a `setWatches` request and its response.
    pub const SET_WATCHES: i32 = -8;
}
