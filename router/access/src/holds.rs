//! History holds, and the permission to read below the floor.

use std::pin::pin;

use caucus_accounts::ClusterPrivilege;
use caucus_api::holds::{BACKUP_HOLD, HistoryHolds, HoldCommand, NewHold};
use caucus_ring::Revision;
use caucus_router::{Completion, Error, Router};
use tokio::time::Instant;

use super::audit::audited;
use crate::{Accessor, AuthAction};

impl Accessor {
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
        self.confirm(ClusterPrivilege::Admin, deadline).await?;
        let draft = self.draft("hold", || format!("{command:?}").into());
        let line = self.admit_change(draft, deadline).await?;
        let work = self.shared.router.change_holds(command, deadline);
        audited(line, crate::changes::recorded(work.await))
    }

    /// Hides the history below a revision from clients. It requires the same privilege as a compaction.
    pub async fn raise_floor(
        &self,
        revision: Revision,
        is_physical: bool,
        deadline: Instant,
    ) -> Result<(), Error> {
        let line = self.admit_compaction(revision, deadline).await?;
        let this = self.clone();
        let steps = async move {
            let work = pin!(
                this.shared
                    .router
                    .raise_floor(revision, is_physical, deadline)
            );
            audited(line, this.authorized(AuthAction::Compact, work).await)
        };
        Completion::new(steps).await
    }

    /// Hides the history before a full restore from clients, and discards it as far as the holds allow.
    pub async fn end_history(&self, revision: Revision, deadline: Instant) -> Result<(), Error> {
        let line = self.admit_compaction(revision, deadline).await?;
        let router = &self.shared.router;
        let steps = async {
            let restore = HoldCommand::Restore(revision.0);
            router.change_holds(restore, deadline).await?;
            discard_unheld(router, revision, deadline).await
        };
        audited(
            line,
            self.authorized(AuthAction::Compact, pin!(steps)).await,
        )
    }

    /// Returns the revision at which the last full restore began, or 0 if the catalog has recorded none.
    pub async fn restored_at(&self, deadline: Instant) -> Result<u64, Error> {
        Ok(self.shared.router.holds(deadline).await?.restored_at)
    }

    /// The number of revisions that automatic compaction keeps, if new writes alone can make it discard history.
    pub async fn revisions_kept(&self, deadline: Instant) -> Result<Option<u64>, Error> {
        let Some(kept) = self.shared.router.revisions_kept() else {
            return Ok(None);
        };
        let holds = self.shared.router.holds(deadline).await?;
        Ok(holds.pause.is_none().then_some(kept))
    }

    /// Whether the principal's undo may read below the history floor.
    pub fn may_undo_below_floor(&self) -> bool {
        self.may(AuthAction::ClusterPrivilege(ClusterPrivilege::Admin))
    }
}

async fn discard_unheld(
    router: &Router,
    revision: Revision,
    deadline: Instant,
) -> Result<(), Error> {
    let hidden = router.raise_floor(revision, false, deadline).await;
    // An earlier, unfinished restore may already have reached this revision.
    hidden.or_else(Error::unless_compacted)?;
    let holds = router.holds(deadline).await?;
    if !holds.is_enabled {
        return Ok(());
    }
    // The next scheduled backup is a full one, which needs no earlier history.
    if let Some(hold) = holds
        .get(BACKUP_HOLD)
        .filter(|hold| hold.revision < revision.0)
    {
        let moved = HoldCommand::Take(NewHold {
            name: hold.name.clone(),
            revision: revision.0,
            ttl_s: hold.ttl_s,
        });
        let taken = router.change_holds(moved, deadline).await;
        taken.map(drop).or_else(Error::unless_compacted)?;
    }
    let remove = HoldCommand::Remove(revision.0);
    let removable = router.change_holds(remove, deadline).await?.removable;
    if removable == 0 {
        return Ok(());
    }
    let removed = router.compact(Revision(removable), deadline).await;
    removed.or_else(Error::unless_compacted)
}
