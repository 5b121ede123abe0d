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
//! snapshot is installed.

pub(crate) mod changes;
mod dedup;
pub(crate) mod departure;
mod directories;
mod history_scan;
mod idempotency_keys;
pub(crate) mod layout;
pub(crate) mod leases;
mod machine;
mod moves;
mod number;
mod ownership;
pub(crate) mod packing;
mod prepared;
pub(crate) mod range_scan;
pub(crate) mod read_cache;
pub(crate) mod record;
mod replica_view;
pub(crate) mod rules;
mod settle;
#[cfg(test)]
mod tests;
mod transact;
pub(crate) mod txn;
pub(crate) mod values;
pub(crate) mod versions;
mod write;
mod write_cache;

pub use machine::{AppliedBatch, GroupState, WriteRejection, WriteVerdict};
pub use moves::MoveStep;
pub(crate) use moves::last_left;
pub(crate) use prepared::PreparedTxns;
pub use replica_view::ReplicaView;
pub(crate) use replica_view::{LocalMoves, Scope};
pub use txn::Holder;

/// Returns the highest applied revision in the state that a reader sees.
pub(crate) fn highest(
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
