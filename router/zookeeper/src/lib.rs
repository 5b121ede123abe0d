//! ZooKeeper's protocol: its clients have a tree of nodes, which are keys like others (`caucus_api::znode`).
//!
//! ```text
//!  connection ─▶ pipeline: runs of requests ─▶ read  ─▶ Get, List                 one linearizable read for each
//!       ▲                                   ╰▶ write ─▶ Znodes, many in one entry  rules are asked where they are executed
//!       ╰── events ◀─ watches: one watch of the whole tree for all clients of a node
//!
//!  sessions are leases; `alive` keeps those alive that this node heard from
//! ```
//!
//! A connection that can't go on is closed, and says nothing: its client comes back, to this node or another one, and goes on
//! with the session. That is so whenever it isn't known what became of a write.
//!
//! Deliberately absent: reads that may be old. What a client reads here is what there is.

mod acl;
mod alive;
mod client;
mod connection;
mod due;
mod failure;
mod greeting;
mod metrics;
mod pipeline;
mod read;
mod serve;
mod session;
mod stat;
mod tree;
mod watches;
mod wire;
mod words;
mod write;

pub use self::metrics::describe as describe_metrics;
pub use serve::{GREETING_MAX, Options, Server};
