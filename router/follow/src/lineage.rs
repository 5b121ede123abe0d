//! The lineage of a cluster's data, and the decisions that compare two lineages (protocols.md §21; model AE). Pure.

use caucus_lineage::Lineage;
use prost::Message;

/// The origin, promotions, restores and recoveries of a cluster's data. A standby has the lineage of its source.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DataLineage {
    /// The forks.
    #[prost(message, required, tag = "1")]
    pub forks: Lineage,
    /// The revision above which the last forced promotion continued, or 0. It orders two primaries.
    #[prost(uint64, tag = "2")]
    pub forced_to: u64,
}
