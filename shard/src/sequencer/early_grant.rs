//! Early grants: the message that brings a write to its leader also carries half of the oracle round (shard/protocols/sequencer.md).
//!
//! ```text
//!  put           reply (read mark) ─▶ next write (mark, the router's half) ─▶ the leader's half ─▶ propose
//!  transaction   read mark ─▶ Prepare ─▶ yes (the participant's half) ─▶ the coordinator's half ─▶ propose Settle
//! ```
//!
//! One of the two nodes must be the oracle's. Only entries with a single write take part: a busy group shares each oracle
//! round among many writes, and would overtake most early grants. A failed early grant wastes a revision, unless the leader
//! is on the oracle's node. Other leaders therefore invite early grants only if the oracle is distant.

use std::sync::Arc;

use super::{Sequencer, touched};
use crate::replica::LocalReplica;
use crate::replica::inflight::InFlightTicket;
use crate::write::job::{Step, WriteJob};
use crate::write::revisions::RevisionSource;

/// The addition to a write's reply that lets the caller's next step skip its oracle request.
pub(super) enum Invitation {
    /// A read mark of the leader in this term, for a router.
    ReadMark(Arc<LocalReplica>, u64),
    /// An early grant, for a coordinator.
    EarlyGrant(Arc<dyn RevisionSource>),
}

impl Invitation {
    /// Must be called after the write was applied: a commit revision has to follow the Prepare.
    pub(super) fn attach_to(self, job: &mut WriteJob) {
        match self {
            Invitation::ReadMark(replica, term) => {
                job.caller.read_mark = replica.inflight.recent_reads().mark(term).map(Box::new);
            }
            Invitation::EarlyGrant(source) => {
                job.caller.early_grant = source.offer_early_grant().map(Box::new);
            }
        }
    }
}

impl Sequencer {
    /// Returns the invitation for the caller of an entry's only write.
    pub(super) fn invitation(&self, term: u64, jobs: &[WriteJob]) -> Option<Invitation> {
        let [job] = jobs else { return None };
        let (source, is_distant) = (&self.revisions.source, self.revisions.is_oracle_distant());
        match job.step {
            None if is_distant || source.is_local() => {
                Some(Invitation::ReadMark(self.replica.clone(), term))
            }
            Some(Step::Join { .. }) if is_distant => Some(Invitation::EarlyGrant(source.clone())),
            None | Some(_) => None,
        }
    }

    /// Returns the revision and the ticket of a single write whose early grant is valid.
    pub(super) fn use_early_grant(
        &mut self,
        term: u64,
        jobs: &mut [WriteJob],
    ) -> Option<(u64, InFlightTicket)> {
        let [job] = jobs else { return None };
        let is_eligible =
            matches!(job.step, None | Some(Step::Settle { .. })) && job.revisions == 1;
        let (offer, mark) = job.early_grant.take().filter(|_| is_eligible)?;
        let (inflight, keys) = (&self.replica.inflight, touched(jobs));
        let ticket = inflight.open(keys.clone());
        let floor = inflight.recent_reads().floor(term, *mark, &keys);
        // The log would reject a revision that a later one has overtaken.
        let assigned = self
            .last_revision
            .max(self.replica.published.view().highest);
        let revision = floor.and_then(|floor| {
            let revision = self.revisions.source.complete_early_grant(&offer)?;
            (revision > floor.max(assigned)).then_some(revision)
        });
        let Some(revision) = revision else {
            ticket.settle();
            return None;
        };
        self.replica.meters.early_grants.increment(1);
        caucus_planted::Mark::EarlyGrant.reach();
        self.last_revision = revision;
        Some((revision, ticket))
    }
}
