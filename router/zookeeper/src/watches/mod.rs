//! Watches of ZooKeeper's clients: one watch of the whole tree for all clients of a node, and a table of who wants to hear what.
//!
//! ```text
//!  a read that sets a watch:  stand ─▶ expect ─▶ read ─▶ reach what it shows ─▶ answer ─▶ settle
//!                                        ╰─ what happens from here on is kept ──────────────▲ and told if it wasn't shown
//! ```
//!
//! Invariant: an event is told before every answer that shows its revision or a later one. Recipes for locks rest on it.

mod again;
mod lane;
mod table;

pub(super) use lane::Lane;
pub(super) use table::{Kind, Reader, Told};
