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
//! new group watch, or one with a slow consumer, first *catches up*: it reads history from the group's index in pages,
//! at the consumer's pace, until it reaches the follower's position. Buffers are therefore bounded, and no event is
//! lost unless it is compacted.
//!
//! A watch on one directory is a single group watch. A watch across groups must order its events: revision r is
//! delivered once all of its groups have reached r. An idle group is prompted for a progress notification (`reach`).
//! Only one request is in flight at a time, so waiting watches share it, and `pacing` limits the rate of these rounds.
//!
//! A watch with a client-chosen start revision is rejected if that revision is compacted, even if it would miss no
//! event. Any other watch fails as compacted only if it has missed an event.

mod catch_up;
mod follow;
mod group_follower;
mod merger;
#[cfg(test)]
mod tests;
mod watches;

pub use crate::fan_out::event::{End, Event, WatchUpdate};
pub use crate::fan_out::sender::WatchMessage;
pub use watches::{WatchSpec, Watches};
