//! The disks that override history holds.

use super::{HealthProblem, Kind, Status, View, listed};

/// A disk is nearly full once its free space is below this fraction of the store. The engine needs the rest to rewrite files.
const STORE_TO_FREE_MAX: u64 = 4;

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
            self.about(node.id).is_some_and(|about| {
                about.low_space || about.free_bytes < about.disk_bytes / STORE_TO_FREE_MAX
            })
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
