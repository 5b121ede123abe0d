//! The messages between routers, data groups and the placement group, and the log entries of a data group.
//!
//! ```text
//!  router ── Request ──▶ data group ── Command ──▶ its log      shard.proto
//!     │  ◀── Reply ────────╯   │ revisions
//!     ╰── the cluster map ──▶ placement group                   placement.proto
//! ```
//!
//! ```
//! use caucus_api::{shard::Put, txn::TxnBuilder};
//!
//! // The first writer creates the key.
//! let (key, mine) = ("/jobs/daily".into(), Put { value: "me".into(), ..Put::default() });
//! let txn = TxnBuilder::new().if_created(&key, 0).put(&key, mine).otherwise().read(&key);
//! assert_eq!(txn.build().compares.len(), 1);
//! ```
//!
//! The modules are generated from the definitions in `proto/`. The encoding is permanent: fields are only ever added,
//! and `tests/golden/` pins the encodings that are stored in logs.

/// Data groups: log commands, state records, requests.
pub mod shard {
    #![allow(missing_docs, unreachable_pub, clippy::all)]
    include!(concat!(env!("OUT_DIR"), "/caucus.shard.rs"));
}

/// The placement group's requests.
pub mod placement {
    #![allow(missing_docs, unreachable_pub, clippy::all)]
    include!(concat!(env!("OUT_DIR"), "/caucus.placement.rs"));
}

pub mod arrange;
pub mod backup;
pub mod buffers;
pub mod consistency;
mod failure;
pub mod forks;
mod full_nodes;
mod groups;
pub mod health;
pub mod holders;
pub mod holds;
pub mod interests;
pub mod latches;
pub mod limits;
mod liveness;
pub mod quota;
pub mod range;
pub mod recovery;
pub mod registry;
pub mod relations;
pub mod scan_cost;
pub mod source;
pub mod standby;
pub mod times;
pub mod txn;
pub mod znode;

pub use caucus_ring::FormatLevel;
pub use failure::Failure;
pub use full_nodes::FullNodes;
pub use groups::{Groups, ReplyTo, ScanGuard};

/// The bodies of a request to the placement group and of its response.
pub use placement::{
    request::Body as PlacementRequestBody, response::Body as PlacementResponseBody,
};
/// The command in a log entry of a data group.
pub use shard::command::Command as CommandBody;
/// A condition on a key.
pub use shard::condition::Kind as ConditionKind;
/// A step of the driver that copies another store's changes into a group.
pub use shard::ingest::Step as IngestStep;
/// A step in the lifecycle of a lease.
pub use shard::lease_step::Kind as LeaseStepKind;
/// The result of a write.
pub use shard::outcome::Kind as OutcomeKind;
/// The reason why an operation of a transaction was rejected.
pub use shard::problem::Kind as ProblemKind;
/// The body of a reply from a group.
pub use shard::reply::Body as ReplyBody;
/// The body of a request to a group.
pub use shard::request::Body as RequestBody;
/// The action of a write.
pub use shard::write::Action as WriteAction;
/// One operation of a transaction, and its result.
pub use shard::{op_response::Response as TxnOpResponse, operation::Operation as TxnOp};
/// The kind of a znode, the kind of a znode operation, and the reason for rejecting one.
pub use shard::{
    znode::Kind as ZnodeKind, znode_step::Kind as ZnodeStepKind,
    znodes_done::Refusal as ZnodeRefusal,
};
