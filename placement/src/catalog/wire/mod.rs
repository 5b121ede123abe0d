//! The encoding of commands and of the whole catalog: protobuf messages defined directly in Rust.
//!
//! **Tags must never change**, because they are persisted in the placement group's log and state. A retired tag is
//! listed as reserved and never reused. Nodes, groups, replicas and rules use the cluster map's messages
//! (`caucus_ring::wire`).

mod command;
mod plans;
mod rebuilds;
mod splits;
mod state;

use caucus_ring::{InvalidVnodeSet, wire};

use super::{StorageUuid, Violation};

/// The bytes are not a valid command or catalog.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not valid protobuf.
    #[error("not a protobuf message: {0}")]
    Protobuf(#[from] prost::DecodeError),
    /// A field is missing or has a kind that this process does not know.
    #[error("{0} is missing or of an unknown kind")]
    Missing(&'static str),
    /// A message shared with the cluster map is invalid.
    #[error(transparent)]
    Map(#[from] wire::DecodeError),
    /// A vnode set is invalid.
    #[error(transparent)]
    Vnodes(#[from] InvalidVnodeSet),
    /// The stored catalog violates an invariant.
    #[error(transparent)]
    Broken(#[from] Violation),
}

/// The encoding of [`super::ClusterSettings`].
#[derive(Clone, PartialEq, prost::Message)]
struct ClusterSettings {
    #[prost(bytes = "vec", tag = "1")]
    cluster_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    vnodes: u32,
    #[prost(uint32, tag = "3")]
    groups_wanted: u32,
    #[prost(uint32, tag = "4")]
    replication: u32,
    #[prost(uint64, tag = "5")]
    created_at_ms: u64,
}

impl From<&super::ClusterSettings> for ClusterSettings {
    fn from(settings: &super::ClusterSettings) -> ClusterSettings {
        ClusterSettings {
            cluster_id: settings.cluster_id.0.to_vec(),
            vnodes: settings.vnodes,
            groups_wanted: settings.groups_wanted,
            replication: settings.replication,
            created_at_ms: settings.created_at_ms,
        }
    }
}

impl TryFrom<ClusterSettings> for super::ClusterSettings {
    type Error = DecodeError;

    fn try_from(settings: ClusterSettings) -> Result<super::ClusterSettings, DecodeError> {
        Ok(super::ClusterSettings {
            cluster_id: wire::cluster_id(&settings.cluster_id)?,
            vnodes: settings.vnodes,
            groups_wanted: settings.groups_wanted,
            replication: settings.replication,
            created_at_ms: settings.created_at_ms,
        })
    }
}

fn storage(bytes: &[u8]) -> Result<StorageUuid, DecodeError> {
    let bytes = bytes
        .try_into()
        .map_err(|_| DecodeError::Missing("the storage uuid"))?;
    Ok(StorageUuid(bytes))
}

/// Converts all items, stopping at the first error.
fn all<A, B, E>(items: Vec<A>) -> Result<Vec<B>, DecodeError>
where
    B: TryFrom<A, Error = E>,
    DecodeError: From<E>,
{
    let converted = items.into_iter().map(|item| Ok(B::try_from(item)?));
    converted.collect()
}
