//! History holds. `caucus_api::holds` has their rules.

use caucus_api::holds::{HistoryHolds, HoldCommand};

use super::change::{Change, HandlerResult};
use super::state::CatalogCluster;
use super::{Catalog, CommandOutput, Refusal};

impl Catalog {
    /// Returns the history holds, or `None` before the cluster is initialized.
    pub fn holds(&self) -> Option<&HistoryHolds> {
        self.cluster.as_ref().map(|cluster| &cluster.holds)
    }
}

pub(super) fn apply(cluster: &mut CatalogCluster, command: &HoldCommand) -> HandlerResult {
    let change = match cluster.holds.apply(command).map_err(Refusal::Hold)? {
        true => Change::Hidden,
        false => Change::Nothing,
    };
    Ok((CommandOutput::Done, change))
}
