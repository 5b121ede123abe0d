//! The requests of a standby to its primary, during and after a promotion.

use std::time::Duration;

use caucus_api::placement::Abort;
use caucus_api::placement::operate::Operation;

use crate::error::refused;
use crate::follower::deadline;
use crate::{FollowError, FollowState, Follower, Phase, SourceOptions, Ticket};

/// The time for which a request waits for the driver.
const DRIVER_WAIT: Duration = Duration::from_secs(8);
/// The number of standbys whose withdrawn attempts are remembered.
const WITHDRAWN_MAX: usize = 16;

fn is_successor(state: &FollowState, ticket: &Ticket) -> bool {
    let is_handing_over = matches!(state.phase(), Phase::Demoting | Phase::Demoted);
    is_handing_over && state.successor.as_ref().is_some_and(|it| it.is(ticket))
}

fn is_withdrawn(state: &FollowState, ticket: &Ticket) -> bool {
    let mut withdrawn = state.withdrawn.iter();
    withdrawn.any(|it| it.follower == ticket.follower && it.attempt >= ticket.attempt)
}

impl Follower {
    /// Stops all writes for a standby's promotion, and returns the last revision.
    pub async fn demote(&self, ticket: &Ticket) -> Result<u64, FollowError> {
        // Nodes learn of the first version of the accounts only from their next report. With a change of its own, that
        // delay precedes the pause of writes.
        self.update(|state| {
            state.is_complete |= state.phase() == Phase::Primary;
            Ok(())
        })
        .await?;
        self.update(|state| match state.phase() {
            _ if is_successor(state, ticket) => Ok(()),
            _ if is_withdrawn(state, ticket) || ticket.promotions <= state.promotions => {
                refused("the attempt is outdated")
            }
            Phase::Primary => {
                state.enter(Phase::Demoting);
                (state.successor, state.source) = (Some(ticket.clone()), None);
                state.is_complete = true;
                Ok(())
            }
            Phase::Demoting | Phase::Demoted => refused("another standby is being promoted"),
            phase => refused(format!("the source is not a primary, but {}", phase.name())),
        })
        .await?;
        let state = self
            .wait_within(DRIVER_WAIT, |it| it.phase() != Phase::Demoting)
            .await?;
        match is_successor(&state, ticket) {
            true => self.frontier().await,
            false => refused("the attempt is outdated"),
        }
    }

    /// Accepts writes again after a standby has aborted its promotion. The attempt can never demote this cluster afterwards.
    pub async fn reinstate(&self, ticket: &Ticket) -> Result<(), FollowError> {
        let reinstated = self.update(|state| {
            if is_successor(state, ticket) {
                state.enter(Phase::Opening);
                state.successor = None;
            }
            if !is_withdrawn(state, ticket) {
                state.withdrawn.retain(|it| it.follower != ticket.follower);
                state.withdrawn.insert(0, ticket.clone());
                state.withdrawn.truncate(WITHDRAWN_MAX);
            }
            Ok(())
        });
        reinstated.await.map(drop)
    }

    /// Records that a standby has taken over. After a planned promotion, this cluster follows it through `successor`.
    /// Otherwise this cluster keeps its data for an operator.
    pub async fn hand_over(
        &self,
        ticket: &Ticket,
        successor: SourceOptions,
    ) -> Result<(), FollowError> {
        let lost_nodes = self.router.lost_node_count() as u64;
        let change = |state: &mut FollowState| {
            let is_follower = !state.phase().accepts_writes() && state.successor.is_none();
            if ticket.promotions <= state.promotions || is_follower {
                return match state.replaced_by == ticket.follower {
                    true => Ok(()),
                    false => refused(
                        "another cluster has taken over from the source, and may also accept writes",
                    ),
                };
            }
            state.replaced_by = ticket.follower;
            if ticket.diverged_at == 0 && is_successor(state, ticket) {
                state.enter(Phase::Following);
                (state.source, state.successor) = (Some(successor.clone()), None);
                (state.source_id, state.skipped) = Default::default();
            } else {
                state.enter(Phase::Deposed);
                (state.source, state.successor) = (None, Some(ticket.clone()));
            }
            (state.promotions, state.diverged_at) = (ticket.promotions, ticket.diverged_at);
            (state.is_complete, state.lost_nodes) = (true, lost_nodes);
            Ok(())
        };
        let changed = self.update(change).await;
        if matches!(changed, Err(FollowError::Refused(_)))
            && ticket.promotions > self.state().promotions
            && !self.is_active()
        {
            // Moves prevent the change. The standby repeats its request.
            _ = self
                .router
                .operate(Operation::Abort(Abort::default()), deadline())
                .await;
        }
        changed.map(drop)
    }
}
