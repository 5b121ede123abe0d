//! The state of a replica: the state machine interface, and its adapter for openraft.

mod adapter;
pub(crate) mod applied;
mod damage;
mod instance;
mod machine;
mod places;
mod read_errors;
mod refusals;
mod staged;
mod txn;
mod view;

pub(crate) use adapter::{Adapter, OpenraftSnapshot, SnapshotSource, StateSnapshot};
pub use adapter::{Checkpoint, CheckpointSink};
pub(crate) use damage::CorruptionMonitor;
pub(crate) use instance::{Raft, membership, shut_down};
pub use machine::{Position, StateMachine};
pub(crate) use places::{Places, ReplicaStorage, RetentionRecord};
pub use places::{ProtectionCause, SetAsideCopy};
pub(crate) use read_errors::ReadErrors;
pub(crate) use staged::Staged;
pub use txn::Txn;
pub use view::StateView;
