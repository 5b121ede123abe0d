//! The state machine, which the layer above implements.

use bytes::Bytes;

use super::{StateView, Txn};
use crate::types::Reply;

/// The position of an entry in its group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The term of the leader that proposed it.
    pub term: u64,
    /// The log index.
    pub index: u64,
}

/// A deterministic state machine: the same commands produce the same state on every replica.
///
/// An implementation must not use a clock, randomness, or any I/O other than [`Txn`]. Errors are engine errors and stop
/// the replica; a rejected command is reported in its reply.
pub trait StateMachine: Send + Sync + 'static {
    /// Loads the in-memory state, at startup and after a snapshot is installed. The replaced state is deleted
    /// after the next [`StateMachine::published`].
    fn open(&mut self, state: &StateView) -> Result<(), caucus_engine::Error>;

    /// Executes one command. `wanted` is true if a local proposer is waiting for the reply.
    fn apply(
        &mut self,
        txn: &mut Txn,
        at: Position,
        command: Bytes,
        wanted: bool,
    ) -> Result<Reply, caucus_engine::Error>;

    /// Called when all changes up to `at` are in the engine and may be exposed to readers.
    fn published(&mut self, at: Position);

    /// Called instead of [`StateMachine::published`] if the engine has refused the changes. The replica then stops.
    fn write_failed(&mut self) {}

    /// Returns whether followers, too, must promptly apply the entries since the last [`StateMachine::finish`].
    /// Otherwise the leader may tell them of the commit a little later.
    fn is_followed(&self) -> bool {
        false
    }

    /// Called before the changes of several entries are written as one batch, to add per-batch records.
    fn finish(&mut self, txn: &mut Txn) -> Result<(), caucus_engine::Error> {
        let _ = txn;
        Ok(())
    }
}
