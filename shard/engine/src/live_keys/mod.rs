//! An index of the live keys in ranges that consist mostly of tombstones.
//!
//! A RocksDB iterator visits every tombstone in its range until a compaction removes it, so a busy lock or queue would become
//! slower with each operation. A scan therefore passes at most [`SKIPPED_ENTRIES_MAX`] entries between two live keys. A longer
//! run becomes an *indexed range*, for which the index lists every key that may be live. Later scans read the listed keys with
//! point reads, which pass no tombstones.
//!
//! ```text
//!   store   a  b  ✗ ✗ ✗ ✗ ✗ ✗ ✗ ✗ m ✗ ✗ ✗ ✗ ✗ ✗ ✗ t  u  v
//!   index        [                m               t]
//!   scan    iterate ▶       get m, get t           ▶ iterate
//! ```
//!
//! The index is a bounded cache in memory. It holds no values, and the loss of a range costs only one more pass. Scans periodically
//! iterate over a range to probe it. A probe that reaches the limit renews the range, and a range without such a run expires.
//!
//! **Views.** Each write of indexed kinds takes a ticket from a counter. The [`ViewTicket`] of a view is the lowest ticket that
//! was unfinished before the view was opened, so the view includes all writes below it. A range has a ticket too, and the
//! invariant is: *a range lists every key that is live in a view with the same or a higher ticket*. An older view iterates.
//!
//! - A put adds its key to the range before it becomes visible.
//! - A new range starts to record puts first, and only then reads the latest state. Its ticket is above all writes that this
//!   read can have seen. A write that was in progress adds its keys again before it finishes.
//! - A delete leaves the index unchanged. The first scan that misses the key marks it, if its view includes all puts of the key.
//!   The removal of a marked key raises the range's ticket to that of the mark.
//!
//! RocksDB's own remedies do not bound a scan. A range tombstone from `min_tombstones_for_range_conversion` skips only older
//! levels, not the memtable that holds it. The flush triggers cost a flush and a compaction of the whole state for each run.

mod range;
mod ranges;
mod scan;
#[cfg(test)]
mod tests;
mod tracker;

pub use scan::{LimitedScan, SKIPPED_ENTRIES_MAX};
pub use tracker::{LiveKeyIndex, ViewTicket, WriteGuard};
