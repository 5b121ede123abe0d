//! The storage engine: one ordered key-value store per node, with two key spaces and atomic batches.
//!
//! A node keeps the Raft logs ([`Space::Log`]) and the state machines ([`Space::State`]) of all its groups in one
//! engine. A single write-ahead log (WAL) orders them, so state is never durable ahead of the log entry that produced
//! it.
//!
//! ```text
//!   write(WriteBatch) ──▶ visible to readers ── sync ──▶ durable: survives a crash
//!        │ one WAL for both spaces
//!        ├── Space::Log    entries of all groups
//!        └── Space::State  keys of all groups
//! ```
//!
//! ```
//! # use caucus_engine::{memory::MemoryEngine, *};
//! let engine = MemoryEngine::new();
//! let put = |key: &'static str| {
//!     let mut batch = WriteBatch::new();
//!     batch.put(Space::State, key, "value");
//!     engine.write(batch)
//! };
//! put("synced")?;
//! engine.sync(Box::new(|outcome| outcome.unwrap()));
//! put("late")?;
//!
//! let restarted = engine.crash();
//! assert!(restarted.get(Space::State, b"synced")?.is_some());
//! assert!(restarted.get(Space::State, b"late")?.is_none());
//! # Ok::<(), Error>(())
//! ```
//!
//! Two implementations pass the same contract suite:
//!
//! - [`rocks::RocksEngine`] stores its data in RocksDB.
//! - [`memory::MemoryEngine`] models synced and unsynced data for simulation, and serves diskless nodes.
//!
//! Both guarantee the following:
//!
//! - A [`WriteBatch`] is atomic and ordered. A crash preserves a prefix of the batches, which includes
//!   every batch written before a completed [`Engine::sync`].
//! - A write is visible when [`Engine::write`] returns, and durable when a later sync completes.
//! - A failed sync is final. The kernel may have dropped the dirty pages, so a later successful fsync
//!   proves nothing. The engine rejects writes until it is reopened.
//!
//! The engine deliberately has no transactions, merge operators, TTLs or compaction filters. The crate depends on no
//! other workspace crate and exposes no RocksDB type.
//!
//! [`keys`] defines the layout of every key, and [`record`] the framing of log records. Both are on-disk formats:
//! golden tests pin them, and they never change in place.

#![deny(missing_docs)]

mod batch;
mod engine;
mod error;
mod in_place;
pub mod keys;
pub mod live_keys;
pub mod memory;
pub mod record;
pub mod rocks;

pub use batch::{Op, Space, WriteBatch};
pub use engine::{Direction, Engine, Reader, Scan, Snapshot, SpaceState, Stats, SyncDone, Visitor};
pub use error::{AtPath, Error};
pub use in_place::run_in_place;
