//! Permissions for consistency checks.

use caucus_accounts::ClusterPrivilege;
use caucus_api::placement::ConsistencyResponse;
use caucus_client::PlacementError;
use caucus_ring::GroupId;
use tokio::time::Instant;

use crate::Frontend;
use crate::audit::audited;

impl Frontend {
    /// Returns the state of a group's consistency checks, which requires the `status` privilege. With `start`, also
    /// starts a check, which requires the `rebalance` privilege and is audited.
    pub async fn consistency(
        &self,
        group: GroupId,
        start: bool,
        deadline: Instant,
    ) -> Result<ConsistencyResponse, PlacementError> {
        let (privilege, draft) = match start {
            true => (
                ClusterPrivilege::Rebalance,
                self.draft("operate", || format!("Verify({group})").into()),
            ),
            false => (ClusterPrivilege::Status, None),
        };
        let allowed = self.require(privilege, deadline).await;
        allowed.map_err(|error| PlacementError::Refused(error.to_string()))?;
        let line = self.admit_placement_change(draft, deadline).await?;
        let work = self.shared.router.consistency(group, start, deadline);
        audited(line, work.await)
    }
}
