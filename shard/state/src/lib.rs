//! The state machine of a data group: commands in, outcomes out.
//!
//! ```text
//!  Command ──▶ GroupState::apply ──▶ owner? seen? rules? revision? ──▶ put / delete ──▶ Outcome
//!                                     │                                    │
//!                                     └ rejected: no state change          ├ record, vnode record
//!                                                                          └ de-duplication record
//! ```
//!
//! Invariants: a write to a vnode that the group does not own changes nothing; a request id executes at most once;
//! revisions increase along the log; all changes of a round of entries are written to the engine as one batch.
//! In-memory state (vnode records, heads, the de-duplication table) is derived from the engine and reloaded when a
//! snapshot is installed. Each round publishes one immutable [`ReplicaView`], which a reader loads once.
//!
//! This example applies a put to it without a log:
//!
//! ```
//! # use caucus_api::{CommandBody, WriteAction, shard::{Batch, Bootstrap, Command, Put, RequestId, Write}};
//! # use caucus_raft::{Position, StateMachine, StateView, Txn};
//! # use caucus_ring::{Rules, Vnode, VnodeSet, wire};
//! # use caucus_state::{AppliedBatch, GroupState, WriteVerdict};
//! # use prost::Message;
//! let view = StateView::new(std::sync::Arc::new(caucus_engine::memory::MemoryEngine::new()), 1);
//! let (mut state, _) = GroupState::new();
//! state.open(&view)?;
//! let mut txn = Txn::new(view);
//! let mut apply = |index, command| {
//!     let command = Command { command: Some(command) }.encode_to_vec();
//!     state.apply(&mut txn, Position { term: 1, index }, command.into(), true)
//! };
//!
//! let owned: VnodeSet = (0..16).map(Vnode).collect();
//! apply(1, CommandBody::Bootstrap(Bootstrap {
//!     group: 1,
//!     vnodes: 16,
//!     owned: owned.to_packed().into(),
//!     rules: wire::Rules::from(&Rules::default()).encode_to_vec().into(),
//!     ..Bootstrap::default()
//! }))?;
//! let put = Write {
//!     id: Some(RequestId { session: 1, sequence: 1, stamp: 0 }),
//!     key: "/name".into(),
//!     action: Some(WriteAction::Put(Put { value: "value".into(), ..Put::default() })),
//!     ..Write::default()
//! };
//! let writes = vec![put.encode_to_vec().into()];
//! let reply = apply(2, CommandBody::Batch(Batch { first_revision: 7, writes, ..Batch::default() }))?;
//! let applied: AppliedBatch = reply.take().unwrap();
//! assert!(matches!(applied.verdicts[0], WriteVerdict::Done(outcome) if outcome.revision == 7));
//! # Ok::<(), caucus_engine::Error>(())
//! ```

pub mod budget;
pub mod changes;
pub mod compaction;
pub mod copy_ratios;
mod dedup;
pub mod departure;
pub mod digest;
mod directories;
mod engine_view;
pub mod feed;
pub mod idempotency;
mod key_counts;
pub mod leases;
pub mod list;
pub mod load;
mod machine;
mod moving_keys;
mod number;
mod ownership;
pub mod packing;
pub mod paging;
mod prepared;
mod published;
pub mod range_scan;
mod range_states;
pub(crate) mod read_cache;
mod recent_commits;
pub mod record;
mod removal_gate;
mod replica_view;
pub mod resolved;
pub mod samples;
mod scope;
#[cfg(test)]
mod tests;
pub mod txn;
pub mod values;
mod verdict;
pub mod versions;
mod write;
mod write_cache;

pub use engine_view::EngineView;
pub use key_counts::KeyCounts;
pub use machine::moves::{MoveStep, copy_checkpoint, last_left};
pub use machine::offline::VnodeHolding;
pub use machine::replay::indexes_cross_group_transactions;
pub use machine::{GroupState, NO_REVISION, layout, rules};
pub use moving_keys::MovingKeys;
pub use prepared::{PreparedTxns, WriteKeys};
pub use published::PublishedState;
pub use read_cache::{CachedRecords, NodeReadCache};
pub use recent_commits::RecentCommits;
pub use record::stored_settings;
pub use replica_view::{LocalMoves, ReplicaView};
pub use scope::Scope;
pub use txn::{COPY_LOCK, Holder};
pub use verdict::{AppliedBatch, WriteRejection, WriteVerdict};

/// Returns the highest applied revision in the state that a reader sees.
pub fn highest(
    reader: &dyn caucus_engine::Reader,
    storage: caucus_engine::keys::StorageId,
) -> Result<u64, caucus_engine::Error> {
    record::position(reader, storage).map(|position| position.highest)
}

/// Returns the packed size of the separately stored values of a replica's current keys.
pub fn live_value_bytes(
    reader: &dyn caucus_engine::Reader,
    storage: caucus_engine::keys::StorageId,
) -> Result<u64, caucus_engine::Error> {
    record::position(reader, storage).map(|position| position.value_bytes)
}
