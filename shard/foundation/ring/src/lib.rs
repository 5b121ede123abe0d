//! Maps keys to groups.
//!
//! ```text
//!  key ──Rules──▶ routing key ──Ring──▶ vnode ──ClusterMap──▶ group
//! ```
//!
//! ```
//! use caucus_ring::{Ring, Rules};
//!
//! let (rules, ring) = (Rules::default(), Ring::new(4096)?);
//! let vnode = |key: &str| ring.vnode(rules.routing_key(key.as_bytes()));
//! // The keys of a directory stay together.
//! assert_eq!(vnode("/services/web/1"), vnode("/services/web/2"));
//! # Ok::<(), caucus_ring::RingError>(())
//! ```
//!
//! Routers, shard nodes and placement all use this crate for the three steps, so they can disagree only if their maps
//! have different epochs. The crate does no IO, reads no clock and does not log.
//!
//! The first two steps are fixed for the life of a cluster: [`hash`] defines the hash function, its seed and its input
//! bytes, and golden vectors pin them. Only the last step changes with the epoch: the vnode-to-group table, and
//! the [`Splits`] that assign key ranges of a vnode to other groups.
//!
//! Deciding where a vnode *should* be (the planner) and tracking node liveness belong to the placement crate.

mod format_level;
pub mod hash;
mod ids;
mod lease;
mod map;
mod range;
mod ring;
mod routing;
mod rules;
mod vnode_ranges;
mod vnode_set;

pub use format_level::FormatLevel;
pub use ids::{ClusterId, Epoch, GroupId, NodeId, ReplicaId, Revision, Vnode};
pub use lease::{lease_key, parse_lease_key};
pub use map::wire;
pub use map::{
    ALL_SPLIT_RANGES_MAX, SPLIT_DIRECTORIES_MAX, SPLIT_KEY_BYTES_MAX, SPLIT_RANGES_MAX,
    SplitDirectory, SplitError, SplitMode, SplitRange, Splits, check_split,
};
pub use map::{
    ClusterMap, DecodeError, Group, GroupState, MapContent, MapError, NextRules, Node,
    PendingChanges, PlannedMove, Replica, ReplicaChange, ReplicaRole, Roles, RulesChange,
    StopReservation, VnodeMove,
};
pub use range::route_range;
pub use ring::{Ring, RingError, VNODES_DEFAULT, VNODES_MAX, VNODES_MIN};
pub use routing::RoutingKey;
pub use rules::{
    PREFIX_BYTES_MAX, RULES_MAX, Rule, RuleEntry, Rules, RulesError, SEGMENTS_DEFAULT, SEGMENTS_MAX,
};
pub use vnode_ranges::VnodeRanges;
pub use vnode_set::{InvalidVnodeSet, VnodeSet};
