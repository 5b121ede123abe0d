//! History holds, and the permission to read below the floor.

use caucus_accounts::ClusterPrivilege;
use caucus_api::holds::{HistoryHolds, HoldCommand};
use caucus_ring::Revision;
use caucus_router::{Completion, Error};
use tokio::time::Instant;

use super::audit::audited;
use crate::{AuthAction, Frontend};

impl Frontend {
    /// Returns the history holds. Requires the `status` privilege.
    pub async fn holds(&self, deadline: Instant) -> Result<HistoryHolds, Error> {
        self.require(ClusterPrivilege::Status, deadline).await?;
        self.shared.router.holds(deadline).await
    }

    /// Changes the history holds. They use the disks of all nodes, so this requires the `admin` privilege.
    pub async fn change_holds(
        &self,
        command: HoldCommand,
        deadline: Instant,
    ) -> Result<HistoryHolds, Error> {
        self.require(ClusterPrivilege::Admin, deadline).await?;
        let draft = self.draft("hold", || format!("{command:?}").into());
        let line = self.admit_change(draft, deadline).await?;
        let work = self.shared.router.change_holds(command, deadline);
        audited(line, work.await)
    }

    /// Hides the history below a revision from clients. It requires the same privilege as a compaction.
    pub async fn raise_floor(
        &self,
        revision: Revision,
        is_physical: bool,
        deadline: Instant,
    ) -> Result<(), Error> {
        let line = self.admit_compaction(revision, deadline).await?;
        let router = self.shared.router.clone();
        let steps = async move {
            let work = router.raise_floor(revision, is_physical, deadline);
            audited(line, work.await)
        };
        Completion::new(steps).await
    }

    /// Whether the principal's undo may read below the history floor.
    pub fn may_undo_below_floor(&self) -> bool {
        self.may(AuthAction::ClusterPrivilege(ClusterPrivilege::Admin))
    }
}
