//! An oracle round whose two halves run on different nodes, without a message of its own (shard/protocols/sequencer.md).
//!
//! ```text
//!   follower: its vote ───────────── with a write ─▶ oracle: confirms with that vote, and grants
//!   oracle: an unconfirmed revision ─ with a write ─▶ follower: confirms with its own vote
//! ```

use caucus_api::shard::EarlyGrant;
use caucus_planted as planted;
use caucus_raft::{Backing, Confirmed};

use crate::Placement;
use crate::oracle::{Granted, OracleRequest};

impl Placement {
    /// Returns this replica's half of an oracle round for a write that already exists. The oracle's half consumes a
    /// revision, so it requires `may_grant`.
    pub fn offer_early_grant(&self, may_grant: bool) -> Option<EarlyGrant> {
        if let Some(Backing { term, replica }) = self.group.backing() {
            return Some(EarlyGrant {
                term,
                revision: 0,
                replicas: vec![replica],
            });
        }
        let term = self.group.leadership().term;
        let replicas = self.group.partners(term);
        if !may_grant || replicas.is_empty() {
            return None;
        }
        // The receiver completes the confirmation, or discards the revision.
        let revision = self.grant_one(Confirmed { term })?;
        Some(EarlyGrant {
            term,
            revision,
            replicas,
        })
    }

    /// Completes another node's half. Returns a revision above all that were granted before the offer.
    pub fn complete_early_grant(&self, offer: &EarlyGrant) -> Option<u64> {
        let term = offer.term;
        if offer.revision == 0 {
            let replica = *offer.replicas.first()?;
            return self.grant_one(self.group.confirm_by(Backing { term, replica })?);
        }
        let confirms = |own: Backing| own.term == term && offer.replicas.contains(&own.replica);
        let is_confirmed = self.group.backing().is_some_and(confirms);
        (is_confirmed || planted::is(planted::EARLY_GRANT_NOT_CONFIRMED)).then_some(offer.revision)
    }

    fn grant_one(&self, confirmed: Confirmed) -> Option<u64> {
        match self
            .oracle
            .grant_at_once(OracleRequest::Block(1), confirmed)?
        {
            Granted::Block(block) => Some(block.first),
            Granted::Last { .. } => None,
        }
    }
}
