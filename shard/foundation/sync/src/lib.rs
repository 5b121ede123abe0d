//! The types through which a node's threads share state, and the [`invariant!`] macro.
//!
//! Each type has the API of its namesake in `std`, `arc_swap` or `tokio`. It calls [`pause_point`] before every access and
//! after every store, so that a test can suspend a thread between any two accesses. Without the feature `pauses`, the
//! wrappers compile to the original types.

pub mod atomic;
mod invariant;
mod locks;
mod pause;
mod swap;
pub mod watch;

pub use arc_swap::Guard;
pub use invariant::{invariant_failed, is_invariant_failure};
pub use locks::{Mutex, RwLock};
pub use pause::pause_point;
#[cfg(feature = "pauses")]
pub use pause::set_pause_hook;
pub use swap::{ArcSwap, ArcSwapAny, ArcSwapOption};
