//! Compaction: every group discards its history up to one revision, or only hides it below its floor (placement/protocols/history-holds.md).
//!
//! Each group records both revisions in its log, so an interrupted compaction may cover only some groups. Only those groups
//! reject historical reads, until a retry or the placement leader completes the compaction.

mod holds;

use std::collections::BTreeSet;
use std::time::Duration;

use caucus_api::holds::HoldCommand;
use caucus_api::{RequestBody, shard};
use caucus_ring::{GroupId, Revision};
use futures::future::BoxFuture;
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::attempt::{RequestError, RouteTarget};
use crate::retry::Retry;
use crate::{Error, Outcome, Reason, Router};

/// The time for a request about holds that a compaction can do without.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of one compaction.
#[derive(Default)]
struct CompactedGroups {
    visited: BTreeSet<GroupId>,
    has_advanced: bool,
    /// The error of a group that was already that far. Its outcome is unknown if a lost attempt may be the cause.
    already: Option<Error>,
}

impl CompactedGroups {
    fn is_unknown(&self) -> bool {
        matches!(&self.already, Some(error) if error.outcome == Outcome::Unknown)
    }

    fn result(self) -> Result<(), Error> {
        self.already
            .filter(|_| !self.has_advanced)
            .map_or(Ok(()), Err)
    }
}

impl Router {
    /// Discards history up to a revision in all groups, regardless of holds and pins. Reads below that revision are then rejected.
    /// Fails with [`Reason::Compacted`] if all groups were already compacted that far, and with
    /// [`Reason::FutureRevision`] if the revision was never granted.
    pub async fn compact(&self, revision: Revision, deadline: Instant) -> Result<(), Error> {
        self.check_granted(revision, deadline).await?;
        // A router that cannot reach the groups must not break any hold.
        self.serving_table(deadline).await?;
        let now = Instant::now();
        let halfway = now + deadline.saturating_duration_since(now) / 2;
        match self.break_holds(revision, halfway).await {
            Ok(true) => {}
            Ok(false) => return self.remove_unheld(revision, deadline).await,
            // A full disk can be the cause, so the compaction proceeds. The leader's survey marks the holds later.
            Err(error) => {
                tracing::warn!(%error, "failed to mark the holds that a compaction breaks");
                if error.outcome != Outcome::Unknown {
                    return self.discard(revision, true, deadline).await;
                }
            }
        }
        let Err(error) = self.discard(revision, true, deadline).await else {
            return Ok(());
        };
        // The collector now works towards the same revision, so it can overtake this request or complete it.
        match error.reason {
            Reason::Compacted { revision: reached } if reached == revision.0 => Ok(()),
            Reason::Compacted { .. } => Err(error),
            _ => Err(Error {
                outcome: Outcome::Unknown,
                ..error
            }),
        }
    }

    /// Marks the broken holds before any group loses their history. Returns `false` if no hold can be in the way.
    async fn break_holds(&self, revision: Revision, deadline: Instant) -> Result<bool, Error> {
        let before = self.call_holds(None, deadline).await?.0;
        if !before.is_enabled || revision.0 <= before.removable {
            return Ok(false);
        }
        let force = HoldCommand::Force(revision.0);
        self.change_holds(force, deadline).await.map(|_| true)
    }

    /// Discards history that no hold can keep, and then informs the catalog.
    async fn remove_unheld(&self, revision: Revision, deadline: Instant) -> Result<(), Error> {
        self.discard(revision, true, deadline).await?;
        let soon = deadline.min(Instant::now() + OPTIONAL_TIMEOUT);
        if let Err(error) = self
            .change_holds(HoldCommand::Force(revision.0), soon)
            .await
        {
            tracing::warn!(%error, "failed to record a compaction in the catalog");
        }
        Ok(())
    }

    /// Makes the history below a revision unreadable for clients, and fails like [`compact`](Self::compact) if it already
    /// is. The history is removed once the holds allow it; at once with `is_physical`, or if holds are disabled.
    pub async fn raise_floor(
        &self,
        revision: Revision,
        is_physical: bool,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.check_granted(revision, deadline).await?;
        let (holds, mut epoch) = self.call_holds(None, deadline).await?;
        if !holds.is_enabled {
            return self.discard(revision, is_physical, deadline).await;
        }
        if is_physical {
            let floors = self.oldest_readable(false, deadline).await?;
            return match floors
                .into_iter()
                .min()
                .filter(|floor| revision.0 <= *floor)
            {
                Some(floor) => Err(Error::compacted(floor)),
                None => self.compact(revision, deadline).await,
            };
        }
        let compact = shard::Compact {
            revision: revision.0,
            keeps_history: true,
            breaks_pins: false,
        };
        let mut groups = CompactedGroups::default();
        // A group that is added meanwhile may take keys from a group before that one has the floor.
        loop {
            let reached = timeout_at(deadline, self.shared.maps.reach(epoch)).await;
            reached.map_err(|_| Error::no_map(Outcome::Unknown))?;
            if !self.compact_groups(compact, &mut groups, deadline).await? {
                return groups.result();
            }
            let record = Some(HoldCommand::RaiseFloor(revision.0));
            epoch = self.call_holds(record, deadline).await?.1;
        }
    }

    /// Discards history up to a granted revision in all groups. Pins can delay the removal.
    pub(crate) async fn remove_history(
        &self,
        revision: Revision,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.discard(revision, false, deadline).await
    }

    /// Like [`remove_history`](Self::remove_history), but can also break the pins, even in a group that is already that far.
    fn discard(
        &self,
        revision: Revision,
        breaks_pins: bool,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let compact = shard::Compact {
                revision: revision.0,
                keeps_history: false,
                breaks_pins,
            };
            let mut groups = CompactedGroups::default();
            self.compact_groups(compact, &mut groups, deadline).await?;
            groups.result()
        })
    }

    /// Sends a compaction to the groups that have not received it, and returns whether there were any.
    async fn compact_groups(
        &self,
        compact: shard::Compact,
        progress: &mut CompactedGroups,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let no_map = || Error::no_map(Outcome::NotApplied);
        let table = self.table().ok_or_else(no_map)?;
        let body = &RequestBody::Compact(compact);
        let groups = table.groups().iter().filter(|group| group.can_serve());
        let mut groups: Vec<GroupId> = groups.map(|group| group.id()).collect();
        groups.retain(|group| progress.visited.insert(*group));
        let requests = groups.iter().map(|group| {
            let retry = Retry::of_compaction(u64::from(group.0));
            let target = RouteTarget::Group(&table, *group);
            self.run_target(target, body, 0, retry, deadline, None)
        });
        let mut failures = Vec::new();
        for response in join_all(requests).await {
            match response {
                Ok(_) => progress.has_advanced = true,
                Err(RequestError::Failed(error))
                    if matches!(error.reason, Reason::Compacted { .. }) =>
                {
                    if !progress.is_unknown() {
                        progress.already = Some(error);
                    }
                }
                Err(RequestError::Failed(error)) => failures.push(error),
                // The request addresses a group by id and names no vnodes, so the group cannot reject its map as stale.
                Err(RequestError::Stale { .. }) => failures.push(no_map()),
            }
        }
        let may_have_advanced = progress.has_advanced
            || progress.is_unknown()
            || failures.iter().any(|it| it.outcome == Outcome::Unknown);
        match failures.into_iter().next() {
            None => Ok(!groups.is_empty()),
            Some(error) if may_have_advanced => Err(Error {
                outcome: Outcome::Unknown,
                ..error
            }),
            Some(error) => Err(error),
        }
    }

    /// Fails with [`Reason::Compacted`] if a group has discarded the history at a revision. The floor is irrelevant.
    pub async fn check_retained(&self, revision: Revision, deadline: Instant) -> Result<(), Error> {
        match self
            .oldest_readable(true, deadline)
            .await?
            .into_iter()
            .max()
        {
            Some(oldest) if revision.0 < oldest => Err(Error::compacted(oldest)),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the floor of each group or, with `below_floor`, its compacted revision.
    pub(crate) async fn oldest_readable(
        &self,
        below_floor: bool,
        deadline: Instant,
    ) -> Result<Vec<u64>, Error> {
        let table = self.serving_table(deadline).await?;
        let groups = table.groups().iter().filter(|group| group.can_serve());
        let requests = groups.map(|group| self.compacted(group.id(), below_floor));
        let responses = timeout_at(deadline, join_all(requests)).await;
        let late = |_| Error::unavailable("a data group does not respond", Outcome::Read);
        let mut revisions = Vec::new();
        for response in responses.map_err(late)? {
            match response {
                Ok(revision) => revisions.push(revision),
                // The group has been removed, and its history has moved to the others.
                Err(RequestError::Stale { .. }) => {}
                Err(RequestError::Failed(error)) => return Err(error),
            }
        }
        Ok(revisions)
    }
}
