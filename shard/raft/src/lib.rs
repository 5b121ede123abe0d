//! Multi-Raft: many Raft groups in one process, built on openraft with custom log storage, transport and state storage.
//!
//! ```text
//!            Group (propose, confirm, leadership)        one per replica
//!              │
//!   openraft ──┼── log/    one writer and one fsync for all groups
//!              ├── net/    appends, votes, ReadIndex, snapshots as frames on the peer links
//!              └── state/  StateMachine of the layer above, one engine batch per apply round
//! ```
//!
//! ```
//! # use std::{collections::BTreeMap, sync::Arc};
//! # use caucus_engine::{Error, memory::MemoryEngine};
//! # use caucus_peer::{Hello, Peers, PeersOptions, TcpNet};
//! # use caucus_raft::*;
//! /// Counts the bytes of all commands.
//! struct Bytes(usize);
//! impl StateMachine for Bytes {
//!     fn open(&mut self, _: &StateView) -> Result<(), Error> {
//!         Ok(())
//!     }
//!     fn apply(&mut self, _: &mut Txn, _: Position, command: bytes::Bytes, _: bool) -> Result<Reply, Error> {
//!         self.0 += command.len();
//!         Ok(Reply::new(self.0))
//!     }
//!     fn published(&mut self, _: Position) {}
//! }
//! # struct Nowhere;
//! # impl Directory for Nowhere {
//! #     fn peer_addr(&self, _: u32) -> Option<String> { None }
//! # }
//!
//! # tokio::runtime::Runtime::new().unwrap().block_on(async {
//! let host = Host::open(HostParts {
//!     engine: Arc::new(MemoryEngine::new()),
//! #   peers: Peers::new(Arc::new(TcpNet::default()), Hello::default(), PeersOptions::default()),
//! #   directory: Arc::new(Nowhere),
//!     options: Options::default(),
//!     marks: None,
//!     // ... and the connections to other nodes
//! }).unwrap();
//! let group = host.start(1, 11, Box::new(Bytes(0))).await.unwrap();
//! group.initialize(BTreeMap::from([(11, 1)])).await.unwrap();
//! while group.confirm().await.is_err() {}
//! let answer = group.propose(group.leadership().term, "hello".into()).await.unwrap();
//! assert_eq!(answer.await.unwrap().take::<usize>(), Some(5));
//! # host.shutdown().await;
//! # });
//! ```
//!
//! This crate exposes no openraft type, and uses its own disk and wire encodings (`wire`), so an openraft upgrade
//! cannot change the format. Snapshots are never files: the state is always in the engine, so building a snapshot only
//! records its position, and sending one scans the state.
//!
//! The crate deliberately has no lease reads (a restarted voter may vote while the old leader's lease lasts), no group
//! hibernation, and no quorum reads on followers.

mod campaign;
mod checkpoint;
mod confirm;
mod contact;
mod error;
mod force;
mod group;
mod host;
mod leadership;
mod log;
mod members;
mod metrics;
mod net;
mod options;
mod pulse;
mod quarantine;
mod quorum_wait;
mod run_blocking;
mod space;
mod stall;
mod state;
mod step_aside;
mod stop;
mod stored;
#[cfg(test)]
mod tests;
mod transfer;
mod transfer_gate;
mod types;
mod wire;

pub use confirm::{Backing, Confirmed};
pub use contact::Contact;
pub use error::{ConfirmError, HostError, ProposeError, TransferError};
pub use force::{ForceError, LogEnd};
pub use group::{Group, Progress};
pub use host::{CorruptReplica, Host, HostParts};
pub use leadership::Leadership;
pub use members::Members;
pub use metrics::describe as describe_metrics;
pub use net::{CopyRate, Directory, Inbox};
pub use options::Options;
pub use run_blocking::run_blocking;
pub use space::GroupSpace;
pub use stall::{Stall, StallCause};
pub use state::{
    Checkpoint, CheckpointSink, Position, ProtectionCause, SetAsideCopy, StateMachine, StateView,
    Txn,
};
pub use stored::{LogExtent, StoredCommands, StoredReplica};
pub use transfer::{TRANSFER_TIMEOUT, TransferTarget};
pub use types::Reply;
