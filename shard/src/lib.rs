//! The data groups of a node.
//!
//! ```text
//!  Requests ─▶ node ─┬─▶ write ─▶ raft::Group ─▶ state ─▶ engine
//!                    ├─▶ read ─▶ confirm ─▶ engine   │
//!                    ├─▶ txn: cross-group commits    │
//!                    ├─▶ lease: TTLs and expiry      │
//!                    ├─▶ moves: vnode transfers      │
//!                    └─▶ watch ◀── feed of changes ◀─┘
//! ```
//!
//! The state machine of a group is pure. This example applies a put to it without a log:
//!
//! ```
//! # use caucus_api::{CommandBody, WriteAction, shard::{Batch, Bootstrap, Command, Put, RequestId, Write}};
//! # use caucus_raft::{Position, StateMachine, StateView, Txn};
//! # use caucus_ring::{Rules, Vnode, VnodeSet, wire};
//! # use caucus_shard::state::{AppliedBatch, GroupState, WriteVerdict};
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

mod caller;
mod compaction;
mod conversion;
mod lease;
mod load;
mod metrics;
mod moves;
mod node;
mod options;
mod read;
mod replica;
pub mod state;
#[cfg(test)]
mod tests;
mod txn;
mod watch;
mod write;

pub use metrics::describe as describe_metrics;
pub use node::replicas::follow_changes;
pub use node::report::LedGroup;
pub use node::server::Server;
pub use node::shard::{PlacementReporter, Shard, ShardParts};
pub use options::Options;
pub use txn::OtherGroups;
pub use write::idempotency_clock::MonotonicClock;
pub use write::revisions::RevisionSource;
