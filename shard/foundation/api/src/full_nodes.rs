//! The nodes that a `no_space` error names.

use std::fmt;

/// The nodes whose lack of disk space made a group refuse a write. Empty if the group's leader runs a release that does not
/// name them. It displays as the whole error message, with the remedy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FullNodes(pub Vec<u32>);

impl FullNodes {
    /// Returns the encoding used in an error's `message` field.
    pub(crate) fn to_list(&self) -> String {
        let nodes: Vec<String> = self.0.iter().map(u32::to_string).collect();
        nodes.join(", ")
    }

    pub(crate) fn from_list(list: &str) -> FullNodes {
        let nodes = list.split(", ").filter_map(|node| node.parse().ok());
        FullNodes(nodes.collect())
    }
}

impl fmt::Display for FullNodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.len() {
            0 => write!(f, "no space left on a node's disk")?,
            1 => write!(f, "no space left on the disk of node {}", self.to_list())?,
            _ => write!(f, "no space left on the disks of nodes {}", self.to_list())?,
        }
        write!(
            f,
            "; free disk space there, or follow the advice of `caucus cluster status`"
        )
    }
}
