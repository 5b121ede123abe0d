//! The identity of the node that owns a data directory.

use std::path::Path;

/// The fields of the file `IDENTITY` that a registration sets.
#[derive(Debug, serde::Deserialize)]
pub(crate) struct RegisteredNode {
    pub(crate) node: u32,
    pub(crate) cluster_id: String,
}

impl RegisteredNode {
    /// Returns `None` if the file is missing or invalid, or if the node has not joined a cluster yet.
    pub(crate) fn read(data_dir: &Path) -> Option<RegisteredNode> {
        serde_json::from_slice(&std::fs::read(data_dir.join("IDENTITY")).ok()?).ok()
    }
}
