//! Watches on a group: routers long-poll the leader for changes of the keys that they watch.
//!
//! ```text
//!  apply ─▶ feed ─▶ server ─┬─ session of a router: its interests and its delivered revision
//!                           │     ▲ Follow (turn, changed interests) ── completes when there are events
//!                           └─ resolve: a round that proves that no change at or below a revision follows
//! ```
//!
//! A router keeps one poll open per group. It sends each interest once and the leader stores it, which keeps polls
//! small. If the two get out of sync, the router resends all interests. An event is sent to a router once, however many
//! of its clients watch the key.

mod past;
mod resolve;
mod server;
mod session;
mod undecided;

pub(crate) use past::past;
pub(crate) use resolve::resolve_up_to;
pub(crate) use server::WatchServer;
pub(crate) use session::{FollowJob, interests};
