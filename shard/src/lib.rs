//! The data groups of a node.
//!
//! ```text
//!  node                    starts replicas and dispatches requests
//!  sequencer               batches writes into log entries
//!  lease, moves            TTLs and expiry; vnode transfers
//!  txn                     cross-group commits
//!  read                    confirmed, local and historical reads
//!  compaction, conversion  background work on stored data
//!  watch                   the feed of changes
//!  write, scans            queued writes and their revisions; the scan budget
//!  short_scans             the threads of short reads
//!  queue_load              admission by queueing delay
//!  replica                 the Raft group, its published state and its in-flight writes
//!  throttle                the share of time that foreground requests leave to background work
//! ```
//!
//! A module depends only on those below it. The state machine itself is in `caucus_state`.

mod caller;
mod compaction;
mod conversion;
mod failure;
mod idempotency;
mod ingest;
mod lease;
mod live_attempts;
mod metrics;
mod moves;
mod node;
mod options;
mod other_groups;
mod pins;
mod queue_load;
mod read;
mod replica;
mod reporter;
mod scans;
mod sequencer;
mod short_scans;
#[cfg(test)]
mod tests;
mod throttle;
mod txn;
mod watch;
mod write;

pub use caucus_state::digest::StateDigest;
pub use metrics::describe as describe_metrics;
pub use node::replicas::follow_changes;
pub use node::report::LedGroup;
pub use node::server::Server;
pub use node::shard::{Shard, ShardParts};
pub use options::Options;
pub use other_groups::OtherGroups;
pub use replica::idempotency_clock::MonotonicClock;
pub use reporter::PlacementReporter;
pub use sequencer::adaptive_timeout::AdaptiveTimeout;
pub use write::revisions::RevisionSource;
