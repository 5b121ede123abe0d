//! The stores that a former primary must stop if it accepts writes again: a source that it had not reached yet, and the
//! cluster that has demoted or deposed it.

use prost::Message;

use crate::{FollowState, Phase, SourceKind, SourceOptions, Ticket};

/// The number of remembered rivals. A further one replaces the oldest.
const RIVALS_MAX: usize = 4;

/// A store of the same lineage that may accept writes.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RivalStore {
    /// The addresses and credentials.
    #[prost(message, required, tag = "1")]
    pub options: SourceOptions,
    /// The [`Ticket::source_id`] of the hand-over.
    #[prost(string, tag = "2")]
    pub id: String,
    /// The [`Ticket::diverged_at`] of an interrupted hand-over.
    #[prost(uint64, tag = "3")]
    pub diverged_at: u64,
}

impl FollowState {
    /// Returns the source's ID. A former primary knows only the start of it until the first contact with its successor.
    pub(crate) fn known_source_id(&self) -> String {
        match self.source_id.is_empty() {
            true => format!("{:016x}", self.replaced_by),
            false => self.source_id.clone(),
        }
    }

    /// Whether a promotion of this cluster stops another store.
    pub(crate) fn has_hand_over(&self) -> bool {
        self.source.is_some() || !self.rivals.is_empty()
    }

    fn add_rival(&mut self, options: SourceOptions, id: String, diverged_at: u64) {
        self.rivals.retain(|it| !it.id.starts_with(&id));
        self.rivals.insert(
            0,
            RivalStore {
                options,
                id,
                diverged_at,
            },
        );
        self.rivals.truncate(RIVALS_MAX);
    }

    fn suspend_hand_over(&mut self) {
        if let Some(options) = self.source.take() {
            self.add_rival(options, self.known_source_id(), self.diverged_at);
        }
    }

    /// Makes the newest rival the receiver of this primary's next hand-over, unless one is still due.
    pub(crate) fn resume_hand_over(&mut self) {
        if self.source.is_none() && !self.rivals.is_empty() {
            let rival = self.rivals.remove(0);
            (self.source, self.source_id) = (Some(rival.options), rival.id);
            if self.diverged_at == 0 {
                self.diverged_at = rival.diverged_at;
            }
        }
    }

    /// Returns the state in which a rival receives the hand-over.
    pub(crate) fn at_turn_of(&self, rival: &RivalStore) -> FollowState {
        let mut state = self.clone();
        (state.source, state.rivals) = (None, vec![rival.clone()]);
        state.resume_hand_over();
        state
    }

    /// Stops this primary for a standby's planned promotion.
    pub(crate) fn begin_demotion(&mut self, ticket: &Ticket) {
        self.enter(Phase::Demoting);
        (self.successor, self.is_complete) = (Some(ticket.stored()), true);
        self.suspend_hand_over();
        self.forget_standby(ticket);
    }

    /// Makes the sender of a ticket a rival, unless `options` are empty.
    pub(crate) fn remember_standby(&mut self, ticket: &Ticket, options: &SourceOptions) {
        if options.kind() == SourceKind::Caucus && !options.endpoints.is_empty() {
            self.add_rival(options.clone(), format!("{:016x}", ticket.follower), 0);
        }
    }

    /// Removes the sender of a ticket from the rivals.
    pub(crate) fn forget_standby(&mut self, ticket: &Ticket) {
        let standby = format!("{:016x}", ticket.follower);
        self.rivals.retain(|it| !it.id.starts_with(&standby));
    }

    /// Stops this primary for a successor that lacks its writes after `shared`. `options` may be empty.
    pub(crate) fn depose(&mut self, ticket: &Ticket, options: &SourceOptions, shared: u64) {
        self.enter(Phase::Deposed);
        self.suspend_hand_over();
        self.remember_standby(ticket, options);
        let mut stored = ticket.stored();
        stored.accounts.clone_from(&ticket.accounts);
        self.successor = Some(stored);
        let forced_to = ticket.valid_lineage().map_or(0, |it| it.forced_to);
        self.rival_revision = self.rival_revision.max(forced_to);
        // This cluster's own forced promotion has compacted the revisions that it skipped, and they have no writes.
        self.diverged_at = match shared > 0 && shared == self.diverged_at {
            true => shared.max(self.skips_to),
            false => shared,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rival_behind_a_lost_source_gets_its_own_ticket() {
        let mut state = FollowState::default();
        state.add_rival(SourceOptions::default(), "live".to_owned(), 7);
        state.add_rival(SourceOptions::default(), "lost".to_owned(), 0);
        state.resume_hand_over();
        let turn = state.at_turn_of(&state.rivals[0]);
        assert_eq!(state.known_source_id(), "lost");
        assert_eq!(turn.known_source_id(), "live");
        assert_eq!(turn.diverged_at, 7);
    }
}
