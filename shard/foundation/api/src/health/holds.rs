//! The disks that override history holds.

use super::{HealthProblem, Kind, Status, View, listed};

/// A disk is nearly full once its free space is below this fraction of the store. The engine needs the rest to rewrite files.
const STORE_TO_FREE_MAX: u64 = 4;

/// Whether a disk is so full that history holds and pins give way. `is_low` means that the disk is below its reserve, and
/// `store_bytes` includes the write-ahead logs.
pub fn is_nearly_full(is_low: bool, free_bytes: u64, store_bytes: u64) -> bool {
    // An engine without a disk reports no free bytes.
    is_low || (1..store_bytes / STORE_TO_FREE_MAX).contains(&free_bytes)
}

impl View<'_> {
    /// Adds the override of the history holds to the view.
    #[must_use]
    pub fn with_overridden_holds(mut self, are_overridden: bool) -> Self {
        self.are_holds_overridden = are_overridden;
        self
    }

    /// Returns the reporting nodes that store history on a nearly full disk.
    pub fn nearly_full_nodes(&self) -> Vec<u32> {
        let nodes = self
            .map
            .nodes()
            .iter()
            .filter(|node| self.stores_history(node.id));
        let full = nodes.filter(|node| {
            self.about(node.id)
                .is_some_and(|it| is_nearly_full(it.low_space, it.free_bytes, it.disk_bytes))
        });
        full.map(|node| node.id.0).collect()
    }

    pub(super) fn overridden_holds(&self) -> Option<HealthProblem> {
        let full = self
            .are_holds_overridden
            .then(|| self.nearly_full_nodes())?;
        (!full.is_empty()).then(|| HealthProblem {
            status: Status::Degraded,
            kind: Kind::HoldsOverridden,
            problem: format!(
                "disk space is short on {}: compacted history is removed despite holds, so backups may be full ones",
                listed("node", full)
            ),
            advice: "free or add disk space; `caucus hold list` shows the broken holds".to_owned(),
        })
    }
}
