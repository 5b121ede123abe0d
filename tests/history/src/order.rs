//! The total order of the writes in a history.

use std::collections::{BTreeMap, HashSet};

use serde_json::Value;

/// The changes in a history, ordered by revision.
#[derive(Debug, Default)]
pub struct Order {
    /// The writes at each revision: each key with its value, or `None` for a deletion.
    pub writes: BTreeMap<u64, BTreeMap<String, Option<Value>>>,
    /// The keys observed missing at a revision, whose deletion revision is unknown.
    pub gone: Vec<(String, u64)>,
    /// The keys that an indeterminate deletion may have removed from the final state.
    pub may_be_gone: HashSet<String>,
    /// The elements of each list, with the revisions at which they were appended.
    pub lists: BTreeMap<String, Vec<(String, u64)>>,
    /// The list elements whose append has an unknown outcome.
    pub maybe_appended: HashSet<(String, String)>,
}
