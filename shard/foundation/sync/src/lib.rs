//! The types through which a node's threads share state, the [`Backoff`] of retry loops, and the [`invariant!`] macro.
//!
//! Each wrapper has the API of its namesake in `std`, `arc_swap` or `tokio`. It calls [`pause_point`] before every access and
//! after every store, so that a test can suspend a thread between any two accesses. Without the feature `pauses`, the
//! wrappers compile to the original types.
//!
//! # Lock-free state
//!
//! Variables that must agree with each other belong under one lock, or to one owner. State may be lock-free only in these
//! forms:
//!
//! | form | examples | test in `tests/suites/loom` |
//! |---|---|---|
//! | an independent counter, flag or hint | ids, statistics, budgets, a route's leader, free disk space | none |
//! | a value that only one owner, or the holder of a lock, replaces as a whole | the routing table, accounts, a node's replicas | none |
//! | a [`PublishedU64`] | the applied index and term, the storage id, the map's epoch, a router's highest revision | one for the type |
//! | one variable that several threads update on a hot path | `Latest`, `FailureStreak`, `Overdue` | one for each source file |

pub mod atomic;
mod backoff;
mod invariant;
mod locks;
mod pause;
mod published;
mod swap;
pub mod watch;

pub use arc_swap::Guard;
pub use backoff::Backoff;
pub use invariant::{invariant_failed, is_invariant_failure};
pub use locks::{Mutex, RwLock};
pub use pause::pause_point;
#[cfg(feature = "pauses")]
pub use pause::set_pause_hook;
pub use published::PublishedU64;
pub use swap::{ArcSwap, ArcSwapAny, ArcSwapOption};
