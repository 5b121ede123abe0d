//! The comparison with the source at each contact.

use caucus_api::shard::SourceChange;
use caucus_ring::Revision;
use caucus_router::Reason;
use futures::StreamExt as _;

use super::Work;
use crate::control::check_revisions;
use crate::error::{FollowResult, refused};
use crate::follower::deadline;
use crate::{FollowError, FollowState, SkippedKeys, SourceError, SourceHead, Ticket};

impl Work<'_> {
    /// Returns the state of the source and adopts its lineage, or fails unless its history continues the frontier.
    pub(super) async fn head(self) -> FollowResult<SourceHead> {
        // In this order, the lineage is as new as the frontier, and the head as new as both.
        let frontier = self.frontier().await;
        let state = self.follower.state();
        let head = self.source()?.head(self.follower.id()).await?;
        caucus_api::source::check_revision(head.revision)?;
        // The frontier of a former primary starts at its oracle's ceiling, which lies above its last write.
        if self.task.may_have_keys {
            check_revisions(frontier, &head)?;
        }
        if state.awaits_source(&head, frontier) {
            return refused(format!(
                "the new source has yet to reach this cluster's revision {frontier}"
            ));
        }
        if let Some(why) = state.find_divergence(&head, frontier) {
            self.update(|state| state.rival_revision = state.rival_revision.max(head.revision))
                .await?;
            return Err(FollowError::Diverged(why));
        }
        Box::pin(self.adopt(&state, &head)).await?;
        Ok(head)
    }

    /// Stores the lineage of a head that was compared with the state `before`.
    async fn adopt(self, before: &FollowState, head: &SourceHead) -> FollowResult {
        let own = self.follower.own_history();
        let mut adopted = before.clone();
        adopted.adopt_lineage(head, own);
        // A new copy takes the lineage when it is complete.
        if adopted == *before || !self.task.phase().replicates() || self.has_recovered() {
            return Ok(());
        }
        // A concurrent contact may have stored a later lineage, and an operator may have named another source.
        let is_unchanged = |state: &FollowState| {
            (&state.lineage, &state.source_id, state.promotions)
                == (&before.lineage, &before.source_id, before.promotions)
        };
        self.update(|state| {
            if is_unchanged(state) {
                state.adopt_lineage(head, own);
            }
        })
        .await?;
        match self.follower.current_state().await?.lineage == adopted.lineage {
            true => Ok(()),
            false => Err(FollowError::Superseded),
        }
    }

    /// Returns the ticket of this attempt, with the lineage of the last contact.
    pub(super) fn current_ticket(self) -> FollowResult<Ticket> {
        let state = self.follower.state();
        match state.has_task_of(self.task) {
            true => Ok(self.follower.ticket(&state)),
            false => Err(FollowError::Superseded),
        }
    }

    /// Deposes this new primary if its former source has a later forced promotion, and returns whether it has.
    pub(super) async fn yield_to_source(self) -> FollowResult<bool> {
        // The caller reports the refusal that has led here, and retries.
        let Ok(head) = self.source()?.head(self.follower.id()).await else {
            return Ok(false);
        };
        let own = self.follower.lineage(self.task);
        let Some(ticket) = own.and_then(|own| self.task.ticket_of_rival(&own, &head)) else {
            return Ok(false);
        };
        Box::pin(self.follower.hand_over(&ticket, Default::default())).await?;
        Ok(true)
    }

    /// Whether a change deletes a key that the source had, and that the copy lacked.
    pub(super) async fn deletes_unknown_key(self, change: &SourceChange) -> FollowResult<bool> {
        if change.record.is_some() || change.revision <= 1 {
            return Ok(false);
        }
        let (key, before) = (&change.key, change.revision - 1);
        let (router, at) = (&self.follower.router, Some(Revision(before)));
        let read = router.get_at(key.clone(), false, at, Revision(0), deadline());
        match read.await {
            Ok(read) if read.record.is_none() => {}
            Ok(_) => return Ok(false),
            Err(error) if matches!(error.reason, Reason::Compacted { .. }) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        // The key may have been oversized, or may have existed only within its revision.
        let mut pages = self.source()?.read(before, key.clone());
        let page = match pages.next().await {
            None | Some(Err(SourceError::Compacted)) => return Ok(false),
            Some(page) => page?,
        };
        let item = page.first().filter(|item| item.key == *key);
        Ok(item.is_some_and(|item| SkippedKeys::default().admit(key, item.record.as_ref())))
    }
}
