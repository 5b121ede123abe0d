//! ZooKeeper's protocol: its messages, as they go over a connection in both directions.
//!
//! ```text
//!  client ── ConnectRequest ─▶ server      each behind its length, in jute (`jute`)
//!         ◀─ ConnectResponse ──
//!         ── xid, Request ────▶            many may be under way; answers come in their order
//!         ◀─ ReplyHeader, Answer, or a WatcherEvent at any time
//! ```
//!
//! ```
//! use caucus_zookeeper::{Request, jute::Input};
//!
//! // exists("/a", watch)
//! let mut input = Input::new(b"\0\0\0\x02/a\x01"[..].into());
//! let request = Request::read(3, &mut input).unwrap();
//! assert!(matches!(request, Request::Exists(asked) if asked.path == "/a" && asked.watch));
//! ```
//!
//! Deliberately absent: whatever a server does with them.

#[cfg(feature = "client")]
pub mod client;
mod code;
pub mod jute;
mod messages;
pub mod path;
mod request;

pub use code::{Code, EventType, KeeperState};
pub use messages::*;
pub use request::{Answer, Done, Request, operation};

/// The longest message, unless a server is told otherwise (`jute.maxbuffer`).
pub const FRAME_BYTES_MAX: usize = 0xfffff;
/// Answers to these come with these numbers: events, pings, who somebody is, and watches that are set again.
pub mod xid {
    /// Of an event.
    pub const EVENT: i32 = -1;
    /// Of a ping and its answer.
    pub const PING: i32 = -2;
    /// Of an `auth` and its answer.
    pub const AUTH: i32 = -4;
    /// Of `setWatches` and its answer.
    pub const SET_WATCHES: i32 = -8;
}
