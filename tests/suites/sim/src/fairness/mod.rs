//! The fairness phase: a steady load runs without a gap, and every other operation must finish within a bound.
//!
//! ```text
//!  load     ━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━━
//!  probes      reads ─▶ compaction ─▶ writes, leases, recipes ─▶ changes of the cluster
//! ```
//!
//! The order matters: a write, a move or a leadership transfer interrupts the chain of locks, and would release a starved
//! read. A fault would do the same, so the phase has a cluster of its own.

mod changes;
mod leases;
mod load;
mod operator;
mod overlaps;
mod prober;
mod reads;
mod recipes;
mod run;
mod writes;

pub(crate) use self::load::SteadyLoad;
pub(crate) use self::overlaps::simulate_overlaps;
pub(crate) use self::run::{FairnessOptions, simulate};
