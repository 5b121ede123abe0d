//! The ZooKeeper protocol server. Clients see a tree of znodes, which are stored as ordinary keys
//! (`caucus_api::znode`).
//!
//! ```text
//!  connection ─▶ pipeline: request batches ─▶ read  ─▶ Get, List                  one read each
//!       ▲                                  ╰▶ write ─▶ Znodes, many in one entry  validated when applied
//!       ╰── events ◀─ watches: one watch of the whole tree for all clients of a node
//!
//!  sessions are leases, which the node renews for its active clients
//! ```
//!
//! A connection that cannot continue is closed without a response. The client reconnects, to this node or another, and
//! resumes its session. This happens whenever the outcome of a write is unknown.
//!
//! The nearest replica serves reads. They are linearizable, unless the options select sequential reads.

mod acl;
mod built_in;
mod children;
mod client;
mod connection;
mod disconnect;
mod due;
mod failure;
mod four_letter;
mod handshake;
mod identity;
mod keepalive;
mod kerberos;
mod metrics;
mod pipeline;
mod read;
mod sasl;
mod sasl_digest;
mod serve;
mod session;
mod slow;
mod stat;
mod statistics;
mod tree;
mod unauthenticated;
mod usage;
mod watches;
mod wire;
mod write;

pub use self::metrics::describe as describe_metrics;
pub use four_letter::FOUR_LETTER_COMMANDS;
pub use kerberos::{HAS_KERBEROS, KerberosOptions, check_keytab};
pub use serve::{GREETING_MAX, Options, Server};
