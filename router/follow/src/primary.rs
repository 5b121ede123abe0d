//! The requests of a standby to its primary, during and after a promotion.

use std::time::Duration;

use caucus_api::backup::SavedLineage;
use caucus_api::standby::cluster_of;
use prost::Message as _;

use crate::error::refused;
use crate::lineage::Succession;
use crate::{
    FollowError, FollowState, Follower, Phase, SourceKind, SourceOptions, SourceStanding, Ticket,
};

/// The time for which a request waits for the driver.
const DRIVER_WAIT: Duration = Duration::from_secs(8);
/// The number of standbys whose withdrawn attempts are remembered.
const WITHDRAWN_MAX: usize = 16;
const CONTESTED: &str =
    "another cluster has taken over from the source, and may also accept writes";

fn is_withdrawn(state: &FollowState, ticket: &Ticket) -> bool {
    let mut withdrawn = state.withdrawn.iter();
    withdrawn.any(|it| it.follower == ticket.follower && it.attempt >= ticket.attempt)
}

impl Follower {
    /// Returns the encoded [`SourceStanding`] for the head that a standby reads.
    pub fn encoded_standing(&self, state: &FollowState) -> Vec<u8> {
        let standing = SourceStanding {
            lineage: self.lineage(state),
            phase: state.phase,
            rival_revision: state.rival_revision,
            is_cut_off: !state.problem.is_empty() && state.phase().replicates(),
        };
        standing.encode_to_vec()
    }

    /// Records the lineage of a restored backup. The standbys of the lost cluster can then depose this one.
    pub async fn restore_lineage(&self, saved: &SavedLineage) -> Result<(), FollowError> {
        let joined = self.update(|state| {
            state.join_lineage(saved, self.own_history());
            Ok(())
        });
        joined.await.map(drop)
    }

    /// Whether a ticket names this cluster as its source, in any generation or by its short ID.
    fn is_source(&self, ticket: &Ticket) -> bool {
        self.router.map().is_some_and(|map| {
            let (own_id, named) = (map.cluster_id().to_string(), cluster_of(&ticket.source_id));
            named == own_id || own_id.get(..16) == Some(named)
        })
    }

    /// Validates a request to [reinstate](Self::reinstate) this cluster. The check ignores the generation: a group recovery
    /// during the promotion must not leave this cluster demoted.
    pub fn check_reinstatement(&self, ticket: &Ticket) -> Result<(), FollowError> {
        match self.is_source(ticket) {
            true => Ok(()),
            false => refused(
                "the source's addresses serve another cluster, and the primary may still be demoted",
            ),
        }
    }

    /// Validates a [hand-over](Self::hand_over), and returns whether it affects this cluster. It does not affect an unrelated
    /// cluster that has replaced the former primary at its addresses.
    pub async fn check_hand_over(
        &self,
        ticket: &Ticket,
        successor: &SourceOptions,
    ) -> Result<bool, FollowError> {
        if !self.is_source(ticket) {
            let state = self.current_state().await;
            let state = state.map_err(|error| FollowError::Unavailable(error.to_string()))?;
            if ticket.branches(self.lineage(&state).as_ref()).is_none() {
                return Ok(false);
            }
        }
        let is_reachable =
            successor.kind() == SourceKind::Caucus && !successor.endpoints.is_empty();
        if ticket.diverged_at == 0 && !is_reachable {
            return refused("a planned hand-over requires the new primary's addresses");
        }
        Ok(true)
    }

    /// Stops all writes for a standby's promotion, and returns the last revision. A forced promotion of the demoted
    /// cluster deposes the standby through `successor`.
    pub async fn demote(
        &self,
        ticket: &Ticket,
        successor: &SourceOptions,
    ) -> Result<u64, FollowError> {
        // Nodes learn of the first version of the accounts only from their next report. With a change of its own, that
        // delay precedes the pause of writes.
        self.update(|state| {
            state.is_complete |= state.phase() == Phase::Primary;
            Ok(())
        })
        .await?;
        self.update(|state| match state.phase() {
            _ if state.is_demoted_by(ticket) => Ok(()),
            _ if is_withdrawn(state, ticket)
                || state.has_outlived(self.lineage(state).as_ref(), ticket) =>
            {
                refused("the attempt is outdated")
            }
            Phase::Primary => {
                state.begin_demotion(ticket);
                state.remember_standby(ticket, successor);
                Ok(())
            }
            Phase::Demoting | Phase::Demoted => refused("another standby is being promoted"),
            phase => refused(format!("the source is not a primary, but {}", phase.name())),
        })
        .await?;
        let state = self
            .wait_within(DRIVER_WAIT, |it| it.phase() != Phase::Demoting)
            .await?;
        match state.is_demoted_by(ticket) {
            true => self.frontier().await,
            false => refused("the attempt is outdated"),
        }
    }

    /// Accepts writes again after a standby has aborted its promotion. The attempt can never demote this cluster afterwards.
    pub async fn reinstate(&self, ticket: &Ticket) -> Result<(), FollowError> {
        let reinstated = self.update(|state| {
            if state.is_demoted_by(ticket) {
                state.enter(Phase::Opening);
                state.successor = None;
                state.forget_standby(ticket);
            }
            if !is_withdrawn(state, ticket) {
                state.withdrawn.retain(|it| it.follower != ticket.follower);
                state.withdrawn.insert(0, ticket.stored());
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
            match state.succession(self.lineage(state).as_ref(), ticket) {
                Succession::Known => return Ok(()),
                Succession::Contested => return refused(CONTESTED),
                Succession::Follows => {
                    state.enter(Phase::Following);
                    state.forget_standby(ticket);
                    (state.source, state.successor) = (Some(successor.clone()), None);
                    (state.source_id, state.skipped, state.diverged_at) = Default::default();
                    state.lineage = ticket.valid_lineage().cloned();
                    state.lineage_generation = self.own_history().generation;
                }
                Succession::Deposed(shared) => state.depose(ticket, &successor, shared),
            }
            state.replaced_by = ticket.follower;
            state.promotions = ticket.promotions.max(state.promotions.saturating_add(1));
            (state.is_complete, state.lost_nodes) = (true, lost_nodes);
            Ok(())
        };
        self.update(change).await.map(drop)
    }
}
