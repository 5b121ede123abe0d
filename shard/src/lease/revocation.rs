//! Revocations, and the deduplication of their retries (shard/protocols/leases.md).
//!
//! The first log entry of a revocation, DROP or BEGIN, carries its request ID. The outcome moves with the lease's home
//! vnode, so any later leader of that vnode recognizes a retry. A request that finds the lease ending records no ID: it
//! completes the deletion, and then reports the lease as missing.

use std::ops::RangeInclusive;
use std::sync::Arc;

use caucus_api::shard::{CheckedLease, Lease, Leases, NoOpMode, Outcome, RequestId};
use caucus_api::{Failure, LeaseStepKind, ReplyBody};
use tokio::time::Instant;

use super::{EndCause, Lessor, all, over, step};
use crate::txn::unknown;

/// A grant revision that no lease has.
const NO_GRANT: u64 = u64::MAX;

impl Lessor {
    /// Revokes a lease. Replies with an empty list if the lease does not exist. Without a request ID, that is also the
    /// reply if an interrupted revocation has already deleted the keys.
    pub(super) async fn revoke(
        self: &Arc<Self>,
        term: u64,
        lease: CheckedLease,
        (no_op_mode, auth_version): (NoOpMode, u64),
        deadline: Instant,
    ) -> Result<ReplyBody, Failure> {
        let (id, mut deletion) = (lease.id, None);
        if let Some(grant) = self.claim(term, id, lease.grant).await? {
            let this = self.clone();
            let cause = EndCause::Revocation {
                request: lease.request,
                auth_version,
            };
            let ending = tokio::spawn(async move {
                let ended = this.end(term, &[(id, grant)], cause, deadline).await;
                this.release(term, id, grant);
                ended.map_err(|failure| revocation_failure(failure, this.lease(id, grant).as_ref()))
            });
            deletion = ending.await.unwrap_or_else(|_| Err(over()))?;
            self.replica.meters.leases_revoked.increment(1);
        }
        if deletion.is_none()
            && no_op_mode != NoOpMode::Skip
            && let Some(request) = lease.request
        {
            deletion = self.earlier_revocation(term, id, request, deadline).await?;
        }
        Ok(match deletion {
            Some(revisions) => ReplyBody::Outcome(Outcome {
                found_revision: *revisions.start(),
                revision: *revisions.end(),
                ..Outcome::default()
            }),
            None => ReplyBody::Leases(Leases::default()),
        })
    }

    /// Waits until no other operation on a lease is in flight, and reserves the lease. Returns its grant revision, or `None`
    /// if the lease does not exist or has another grant.
    async fn claim(
        &self,
        term: u64,
        id: u64,
        checked_grant: Option<u64>,
    ) -> Result<Option<u64>, Failure> {
        let mut settled = self.settled.subscribe();
        let grant = loop {
            settled.borrow_and_update();
            let claimed = self.with(term, |expiry| expiry.claim(id));
            match claimed.ok_or_else(over)? {
                None => return Ok(None),
                Some(Some(grant)) => break grant,
                Some(None) => _ = settled.changed().await,
            }
        };
        if checked_grant.is_some_and(|checked| checked != grant) {
            self.release(term, id, grant);
            return Ok(None);
        }
        Ok(Some(grant))
    }

    fn release(&self, term: u64, id: u64, grant: u64) {
        self.with(term, |expiry| expiry.release(id, grant));
        self.settle();
    }

    /// Returns a range with the revision of the keys' deletion, if an earlier attempt of the request has ended the lease.
    /// The step matches no lease, so the group rejects it unless it is a duplicate.
    async fn earlier_revocation(
        &self,
        term: u64,
        id: u64,
        request: RequestId,
        deadline: Instant,
    ) -> Result<Option<RangeInclusive<u64>>, Failure> {
        let probe = all(vec![step(LeaseStepKind::Begin, id, NO_GRANT)]);
        let done = self
            .txns
            .run_lease_request(probe, (id, request), term, deadline)
            .await?;
        if done.problem.is_some() {
            return Ok(None);
        }
        // The lease may have been missing because its home was moving, and may still have keys.
        let lease = self.lease_at_home(id)?;
        match lease.is_some_and(|lease| lease.grant < done.revision) {
            true => Err(unknown(over())),
            false => Ok(Some(self.revisions_since(done.revision))),
        }
    }
}

/// Converts the failure of one step of a revocation. It stays definite only if the lease is still intact, or if the
/// group has rejected the request's ID as stale, which the router then replaces.
fn revocation_failure(failure: Failure, lease: Option<&Lease>) -> Failure {
    match failure == Failure::Expired || lease.is_some_and(|lease| !lease.ends) {
        true => failure,
        false => unknown(failure),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_that_fails_after_begin_has_an_unknown_outcome() {
        let ending = Lease {
            ends: true,
            ..Lease::default()
        };
        assert_eq!(revocation_failure(over(), Some(&Lease::default())), over());
        assert!(revocation_failure(over(), Some(&ending)).is_unknown());
        assert!(revocation_failure(over(), None).is_unknown());
    }

    #[test]
    fn a_stale_request_id_is_reported_for_an_ending_lease() {
        let ending = Lease {
            ends: true,
            ..Lease::default()
        };
        let failure = revocation_failure(Failure::Expired, Some(&ending));
        assert_eq!(failure, Failure::Expired);
    }
}
