//! Watches: streams of every change to keys and ranges from a start revision, across all groups.
//!
//! ```text
//!  leader of a group ◀─ Follow, one at a time ─ GroupFollower ─┬─▶ group watch ─────────▶ Watches
//!                     ── Followed: events once ▶  (a task)     ├─▶ group watch ─┐           ▲
//!                                                              │                ├─▶ Merger ─┘
//!  leader of another ◀───────────────────────▶ GroupFollower ──┴─▶ group watch ─┘  whole revisions, in order
//! ```
//!
//! A *group watch* is a watch within one group. It is *synced* when the follower forwards the leader's events to it. A
//! new group watch, or one with a slow consumer, first *catches up*: it takes pages of history, which `history_reader` reads
//! for many watches at once, until it reaches the live events. Buffers are therefore bounded, and no event is
//! lost unless it is compacted.
//!
//! A watch on one directory is a single group watch. A watch across groups must order its events: revision r is
//! delivered once all of its groups have reached r. Watches across the same groups share the rounds that ask idle
//! groups for progress (`frontier`), and `pacing` limits their rate.
//!
//! A watch with a client-chosen start revision is rejected if that revision is compacted, even if it would miss no
//! event. Any other watch fails as compacted only if it has missed an event.

mod catch_up;
mod follow;
mod group_follower;
mod history_reader;
mod merger;
mod progress_requests;
mod replay_batch;
#[cfg(test)]
pub(crate) mod tests;
mod watches;

pub use crate::fan_out::event::{End, Event, WatchUpdate};
pub use crate::fan_out::sender::WatchMessage;
pub use watches::{WatchSpec, Watches};
