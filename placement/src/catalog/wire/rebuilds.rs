//! The encoding of rebuild commands and records.

use std::collections::BTreeMap;

use caucus_ring::{GroupId, NodeId, ReplicaId};
use prost::Message;

use super::super::Rebuild;
use super::super::rebuilds::RebuildRecord;

#[derive(Clone, PartialEq, Message)]
pub(super) struct RebuildArgs {
    #[prost(uint32, tag = "1")]
    group: u32,
    #[prost(uint64, tag = "2")]
    replica: u64,
    #[prost(bool, tag = "3")]
    is_automatic: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredRebuild {
    #[prost(uint32, tag = "1")]
    group: u32,
    #[prost(uint32, tag = "2")]
    node: u32,
    #[prost(uint32, tag = "3")]
    automatic: u32,
    #[prost(uint64, tag = "4")]
    change: u64,
}

impl From<&Rebuild> for RebuildArgs {
    fn from(rebuild: &Rebuild) -> RebuildArgs {
        RebuildArgs {
            group: rebuild.group.0,
            replica: rebuild.replica.0,
            is_automatic: rebuild.is_automatic,
        }
    }
}

impl From<RebuildArgs> for Rebuild {
    fn from(args: RebuildArgs) -> Rebuild {
        Rebuild {
            group: GroupId(args.group),
            replica: ReplicaId(args.replica),
            is_automatic: args.is_automatic,
        }
    }
}

pub(super) fn encode(records: &BTreeMap<(GroupId, NodeId), RebuildRecord>) -> Vec<StoredRebuild> {
    let stored = records.iter().map(|((group, node), record)| StoredRebuild {
        group: group.0,
        node: node.0,
        automatic: record.automatic,
        change: record.change,
    });
    stored.collect()
}

pub(super) fn decode(stored: Vec<StoredRebuild>) -> BTreeMap<(GroupId, NodeId), RebuildRecord> {
    let records = stored.into_iter().map(|stored| {
        let record = RebuildRecord {
            automatic: stored.automatic,
            change: stored.change,
        };
        ((GroupId(stored.group), NodeId(stored.node)), record)
    });
    records.collect()
}
