//! Follower mode: a cluster copies another store under that store's own revisions, and can take its place.
//!
//! ```text
//!  source ── changes ──▶ driver ── stage ──▶ groups ◀── commit ──╮
//!  (etcd or Caucus)         ╰───── advance the frontier ─▶ catalog
//! ```
//!
//! The catalog stores the [`FollowState`]. Any node changes it for an operator, and the *driver* on the placement leader
//! does the work of the current [`Phase`]. The rules are in router/protocols/follower-mode.md.

mod accounts;
mod control;
mod detach;
mod driver;
mod error;
pub mod etcd;
mod follower;
mod health;
mod ingester;
mod layout;
mod leases;
mod lineage;
mod losses;
mod metrics;
mod primary;
mod primary_head;
mod request_export;
mod secrets;
mod skipped;
mod source;
pub mod standby;
mod state;
mod status;
#[cfg(test)]
mod tests;
mod verify;

pub use control::PromotionOptions;
pub use error::FollowError;
pub use follower::{Follower, FollowerSlot};
pub use layout::PrimaryLayout;
pub use lineage::{DataLineage, RivalStore, SourceStanding};
pub use losses::{AccountDigests, SignInMethods};
pub use metrics::describe as describe_metrics;
pub use skipped::{SkippedKey, SkippedKeys};
pub use source::{
    ChangeBatch, Connector, NetworkConnector, Source, SourceError, SourceHead, SourceLease,
    SourceResult, SourceStream,
};
pub use state::{FollowState, Phase, SourceKind, SourceOptions, Ticket};
pub use status::FollowStatus;
pub use verify::{KeyDifference, VerifiedPart};
