//! Ends leases: a single revoked lease, or a batch of expired ones.
//!
//! If no other group is registered, all keys of a lease are local, and one transaction removes the listed keys and the
//! lease. That transaction is rejected if a key was attached concurrently. In that case, or if other groups are
//! registered, or if the keys do not fit in one entry, the lease ends in steps:
//!
//! 1. BEGIN stops further attaches and registrations.
//! 2. CLOSE in each registered group waits for prepared transactions that attach keys.
//! 3. The keys are read, and one cross-group transaction removes those that are still attached to this grant of the
//!    lease.
//! 4. END removes the lease.
//!
//! Each step is one entry or one transaction for the whole batch of leases.
//!
//! As in etcd, all keys of a lease are deleted at one revision, up to [`KEYS_MAX`] and the size that a transaction may
//! replace. Larger sets are deleted in chunks. The lease is reported as gone only afterwards.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{
    AttachedTo, Lease, LeaseCall, Operation, Remove, RequestId, Span, Txn, TxnDone,
};
use caucus_api::{Failure, LeaseStepKind, ProblemKind, ReplyBody, RequestBody, TxnOp};
use caucus_planted as planted;
use caucus_state::leases;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::{Lessor, RETRY_DELAY, STEP_WAIT, all, over, step};
use crate::failure::engine_failure;
use crate::txn::unknown;

/// The maximum number of keys that one transaction removes.
const KEYS_MAX: usize = 1000;

/// A lease to end: its id and its grant revision.
pub(super) type LeaseToEnd = (u64, u64);
/// A lease that is past BEGIN, with its id.
type BegunLease = (u64, Lease);

/// The reason why leases end.
#[derive(Clone, Copy)]
pub(crate) enum EndCause {
    Expiry,
    /// A client revokes a single lease. Only a 0.6.0 router that has no map yet omits the request ID.
    Revocation {
        request: Option<RequestId>,
        auth_version: u64,
    },
}

impl EndCause {
    /// Returns the ID of the request, and the version of the accounts that authorized it.
    fn request(self) -> (Option<RequestId>, u64) {
        match self {
            EndCause::Expiry => (None, 0),
            EndCause::Revocation {
                request,
                auth_version,
            } => (request, auth_version),
        }
    }
}

/// The entry with which a lease began to end.
struct FirstStep {
    revision: u64,
    /// Whether an earlier attempt of the request has logged the entry.
    is_duplicate: bool,
    /// Whether the entry is BEGIN, which deletes no key.
    is_begin: bool,
}

impl FirstStep {
    /// Whether this attempt has deleted the lease and all of its keys with one entry.
    fn is_own_drop(&self) -> bool {
        !self.is_begin && !self.is_duplicate
    }
}

/// The revisions of the steps that follow BEGIN.
#[derive(Default)]
struct LaterSteps {
    /// The last removal of keys, if any were left.
    removal: Option<u64>,
    /// Whether that removal covered all keys that were left.
    is_complete: bool,
    /// END, or 0 if no lease needed it.
    end: u64,
}

impl Lessor {
    /// Ends leases, skipping those that are gone. Safe to restart at any step. If the batch has more keys than one
    /// transaction can remove, some leases remain afterwards.
    ///
    /// For a single lease, returns the revision that deleted its last keys, or that removed a lease without keys. After an
    /// earlier attempt of the same request, that revision is only known to lie in a range. `None` means that the lease is
    /// gone, and that this revocation has not ended it: another request or the expiry has logged BEGIN, or a revocation
    /// without a request ID has found the lease ending and without keys.
    ///
    /// Only the rejection of the request's own ID fails with [`Failure::Expired`].
    pub(crate) async fn end(
        &self,
        term: u64,
        leases: &[LeaseToEnd],
        cause: EndCause,
        deadline: Instant,
    ) -> Result<Option<RangeInclusive<u64>>, Failure> {
        let (mut by_steps, mut first_step) = (false, None);
        let awaits_copies = !matches!(cause, EndCause::Expiry);
        let (mut request, auth_version) = cause.request();
        let has_id = request.is_some();
        loop {
            let (first, begun) = self.plan(leases, request.is_some(), by_steps)?;
            if first.is_empty() {
                let is_dropped = first_step.as_ref().is_some_and(FirstStep::is_own_drop);
                if awaits_copies && begun.is_empty() && !is_dropped {
                    self.confirm_end(leases[0]).await?;
                }
                let later = self.end_begun(term, &begun, awaits_copies, deadline);
                let later = later.await.map_err(later_step_failure)?;
                return Ok(match first_step {
                    Some(first) => Some(self.deletion(&first, &later)),
                    None if has_id => None,
                    None => later.removal.map(|it| it..=it),
                });
            }
            if planted::fails(planted::LEASE_ENDING) {
                return Err(over());
            }
            let (txns, (id, grant)) = (&self.txns, leases[0]);
            let is_begin = first == [step(LeaseStepKind::Begin, id, grant)];
            let done = match request {
                Some(request) => {
                    let first = unless_ending((id, grant), first);
                    let txns = txns.clone().authorized_by(auth_version);
                    txns.run_lease_request(first, (id, request), term, deadline)
                        .await?
                }
                None => txns.run_local_txn(all(first), term, deadline).await?,
            };
            planted::at(planted::LEASE_ENDED);
            match done.problem.map(|problem| problem.kind()) {
                // An earlier attempt has revoked a previous lease with the same ID.
                None if request.is_some() && done.forgotten && done.revision < grant => {
                    return Ok(Some(self.revisions_since(done.revision)));
                }
                None => {
                    request = None;
                    first_step = Some(FirstStep {
                        revision: done.revision,
                        is_duplicate: done.forgotten,
                        is_begin,
                    });
                }
                // Another request or the expiry has ended the lease. This request only completes the deletion.
                Some(ProblemKind::LeaseNotFound) if request.is_some() => request = None,
                // A key was attached concurrently, or the transaction is too large. Neither prevents BEGIN.
                Some(
                    ProblemKind::LeaseHasKeys
                    | ProblemKind::LeaseNotFound
                    | ProblemKind::TooManyBytes,
                ) => by_steps = true,
                Some(_) => did(&done)?,
            }
        }
    }

    /// Confirms that a missing lease has ended. A lease that is missing because its home has moved may still have keys.
    async fn confirm_end(&self, (id, grant): LeaseToEnd) -> Result<(), Failure> {
        // A former leader can apply a whole move in one round, which evicts the lease before it publishes the scope.
        self.replica.confirm().await?;
        match self.lease_at_home(id)? {
            Some(lease) if lease.grant == grant => Err(Failure::Moved { epoch: 0 }),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the operations of the next entry, and the leases that are past BEGIN.
    fn plan(
        &self,
        leases: &[LeaseToEnd],
        has_request: bool,
        by_steps: bool,
    ) -> Result<(Vec<Operation>, Vec<BegunLease>), Failure> {
        let (mut first, mut begun) = (Vec::new(), Vec::new());
        for &(id, grant) in leases {
            let Some(lease) = self.lease(id, grant) else {
                continue;
            };
            // A request proposes BEGIN for an ending lease too, because only a duplicate then passes.
            match lease.ends && !has_request {
                true => begun.push((id, lease)),
                false => first.extend(self.first(id, &lease, first.len(), by_steps)?),
            }
        }
        Ok((first, begun))
    }

    /// Returns the revisions at which a lease can have lost its last keys.
    fn deletion(&self, first: &FirstStep, later: &LaterSteps) -> RangeInclusive<u64> {
        let has_ended_elsewhere = first.is_begin && later.end == 0;
        if !first.is_duplicate && !has_ended_elsewhere {
            let revision = later.removal.unwrap_or(first.revision.max(later.end));
            return revision..=revision;
        }
        match later.removal.filter(|_| later.is_complete) {
            // The removal of a former leader may have come first.
            Some(removal) => first.revision..=removal,
            None => self.revisions_since(first.revision),
        }
    }

    /// Returns a range with all steps of a completed revocation, given the revision of its first step.
    pub(super) fn revisions_since(&self, first_step: u64) -> RangeInclusive<u64> {
        first_step..=first_step.max(self.replica.published.view().highest)
    }

    pub(super) fn lease(&self, id: u64, grant: u64) -> Option<Lease> {
        let lease = self.replica.published.leases().get(id);
        lease.filter(|lease| lease.grant == grant)
    }

    /// Returns the operations that end a lease in one transaction. Returns BEGIN instead if other groups have keys, or
    /// if the local keys plus `others` operations of other leases exceed the limit.
    fn first(
        &self,
        id: u64,
        lease: &Lease,
        others: usize,
        by_steps: bool,
    ) -> Result<Vec<Operation>, Failure> {
        let begin = || vec![step(LeaseStepKind::Begin, id, lease.grant)];
        if by_steps || lease.ends || !lease.groups.is_empty() {
            return Ok(begin());
        }
        let view = self.replica.published.view();
        let (engine, storage) = (&view.engine, view.storage);
        let room = KEYS_MAX.saturating_sub(others);
        let held = |key: &[u8]| Ok(view.holds(key).then(|| Bytes::copy_from_slice(key)));
        let attached =
            engine.read(|reader| leases::select_attached(reader, storage, (id, b""), room, held));
        let (keys, more) = attached.map_err(engine_failure)?;
        if more {
            return Ok(begin());
        }
        let removes = keys.into_iter().map(|key| remove(key, id, lease.grant));
        let drop = step(LeaseStepKind::Drop, id, lease.grant);
        Ok(removes.chain([drop]).collect())
    }

    /// Finishes ending leases after BEGIN. No group can register any more, so their groups are known.
    async fn end_begun(
        &self,
        term: u64,
        mut leases: &[BegunLease],
        awaits_copies: bool,
        deadline: Instant,
    ) -> Result<LaterSteps, Failure> {
        self.close(leases, deadline).await?;
        let txns = &self.txns;
        let (mut keys_max, mut steps) = (KEYS_MAX, LaterSteps::default());
        while !leases.is_empty() {
            let reading = leases
                .iter()
                .map(|(id, lease)| self.removes(*id, lease, keys_max + 1, deadline));
            let (removes, whole) = page(try_join_all(reading).await?, keys_max);
            // Keys that moved with their lease were not seen here. The new home ends the lease and removes all keys at
            // once.
            self.are_at_home(leases.iter().map(|(id, _)| *id))?;
            let keys = removes.len();
            if keys > 0 {
                let done = txns.run_global_txn(all(removes), deadline).await?;
                match done.problem.map(|problem| problem.kind()) {
                    Some(ProblemKind::TooManyBytes) if keys > 1 => {
                        (leases, keys_max) = shrink(&leases[..whole.max(1)], keys);
                        continue;
                    }
                    Some(_) | None => did(&done)?,
                }
                (steps.removal, steps.is_complete) = (Some(done.revision), whole > 0);
            }
            if whole > 0 {
                let ended = self.log_end(term, &leases[..whole], awaits_copies, deadline);
                steps.end = ended.await?;
                break;
            }
        }
        Ok(steps)
    }

    /// Logs END and returns its revision. The group rejects END while it stores a frozen key that the key's new owner has
    /// deleted. With `awaits_copies`, the step is repeated for up to [`STEP_WAIT`].
    async fn log_end(
        &self,
        term: u64,
        leases: &[BegunLease],
        awaits_copies: bool,
        deadline: Instant,
    ) -> Result<u64, Failure> {
        let until = deadline.min(Instant::now() + STEP_WAIT);
        loop {
            let mut ends = Vec::new();
            for (id, lease) in leases {
                ends.push(step(LeaseStepKind::End, *id, lease.grant));
            }
            let done = self.txns.run_local_txn(all(ends), term, deadline).await?;
            let problem = done.problem.map(|problem| problem.kind());
            // A revocation has ended a lease first. The expiry ends the rest of its batch individually.
            if !awaits_copies && problem == Some(ProblemKind::LeaseNotFound) {
                return Ok(done.revision);
            }
            let can_wait = awaits_copies && Instant::now() + RETRY_DELAY < until;
            if !can_wait || problem != Some(ProblemKind::LeaseHasKeys) {
                return did(&done).map(|()| done.revision);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Closes the leases in all registered groups, so that no more keys can be attached there.
    async fn close(&self, leases: &[BegunLease], deadline: Instant) -> Result<(), Failure> {
        let groups = leases.iter().flat_map(|(_, lease)| lease.groups.clone());
        let groups: BTreeSet<u32> = groups.filter(|group| !self.txns.is_gone(*group)).collect();
        let closing = groups.iter().map(|group| {
            let there = leases
                .iter()
                .filter(|(_, lease)| lease.groups.contains(group));
            let steps = there.map(|(id, lease)| step(LeaseStepKind::Close, *id, lease.grant));
            self.txns.run_txn_in(*group, all(steps.collect()), deadline)
        });
        try_join_all(closing).await?.iter().try_for_each(did)
    }

    /// Returns the operations that remove the keys of a lease in all groups, at most `limit` per group.
    async fn removes(
        &self,
        id: u64,
        lease: &Lease,
        limit: usize,
        deadline: Instant,
    ) -> Result<Vec<Operation>, Failure> {
        // A key that moves from a group not yet read to a group already read is missed in both.
        let mut before = Vec::new();
        loop {
            let (removes, left) = self.removes_now(id, lease, limit, deadline).await?;
            if left.iter().all(|number| *number == 0) || left == before {
                return Ok(removes);
            }
            before = left;
        }
    }

    /// Reads all groups concurrently. Returns the removals and, per group, the last move in which it lost vnodes.
    async fn removes_now(
        &self,
        id: u64,
        lease: &Lease,
        limit: usize,
        deadline: Instant,
    ) -> Result<(Vec<Operation>, Vec<u64>), Failure> {
        let own = self.txns.this_group();
        let mut reading = vec![self.keys_in(own, (id, lease.grant), limit, deadline)];
        for &group in &lease.groups {
            if group != own && !planted::is(planted::LEASE_LEAVES_KEYS) {
                reading.push(self.keys_in(group, (id, lease.grant), limit, deadline));
            }
        }
        let (keys, left): (Vec<_>, Vec<_>) = try_join_all(reading).await?.into_iter().unzip();
        let removes = distinct(keys).map(|key| remove(key, id, lease.grant));
        Ok((removes.collect(), left))
    }

    async fn keys_in(
        &self,
        group: u32,
        (id, grant): LeaseToEnd,
        limit: usize,
        deadline: Instant,
    ) -> Result<(Vec<Bytes>, u64), Failure> {
        if self.txns.is_gone(group) {
            // Higher than any move number: the group's last keys may have moved to a group that was already read.
            return Ok((Vec::new(), u64::MAX));
        }
        let attached_call = Call::Attached(AttachedTo {
            id,
            start: Bytes::new(),
            limit: limit as u32,
        });
        let body = RequestBody::Lease(LeaseCall {
            call: Some(attached_call),
        });
        let ReplyBody::Attached(attached) = self.txns.call_group(group, body, deadline).await?
        else {
            return Err(over());
        };
        let keys = attached.keys.into_iter();
        let keys = keys.filter(|key| key.lease_grant == grant);
        Ok((keys.map(|key| key.key).collect(), attached.left))
    }
}

/// Builds the first transaction of a request. The group rejects RENEW for an ending lease, and a rejected transaction
/// records no request ID. At most one request per lease therefore has an outcome, even if an earlier BEGIN is in flight.
fn unless_ending((id, grant): LeaseToEnd, mut operations: Vec<Operation>) -> Txn {
    operations.insert(0, step(LeaseStepKind::Renew, id, grant));
    all(operations)
}

/// Converts the failure of a step after BEGIN. A stale ID there belongs to the deletion, and not to the revocation.
fn later_step_failure(failure: Failure) -> Failure {
    match failure == Failure::Expired {
        true => unknown(failure),
        false => failure,
    }
}

/// Returns each key once. Just after Take, both groups of a move list its keys, which must not count twice towards [`KEYS_MAX`].
fn distinct(by_group: Vec<Vec<Bytes>>) -> impl Iterator<Item = Bytes> {
    let (keys, mut seen) = (by_group.into_iter().flatten(), BTreeSet::new());
    keys.filter(move |key| seen.insert(key.clone()))
}

/// Fills one transaction with the removals of as many whole leases as fit, and returns the number of those leases. If
/// the first lease alone has too many keys, the transaction removes some of them.
fn page(attached: Vec<Vec<Operation>>, keys_max: usize) -> (Vec<Operation>, usize) {
    let counts = attached.iter().scan(0, |keys, more| {
        *keys += more.len();
        Some(*keys)
    });
    let whole = counts.take_while(|keys| *keys <= keys_max).count();
    let removes = attached.into_iter().take(whole.max(1)).flatten();
    (removes.take(keys_max).collect(), whole)
}

/// Halves the leases of an oversized transaction. Only a lease that is too large by itself loses its keys in chunks.
fn shrink<T>(leases: &[T], keys: usize) -> (&[T], usize) {
    match leases.len() / 2 {
        0 => (leases, keys / 2),
        half => (&leases[..half], KEYS_MAX),
    }
}

/// Builds an operation that removes a key if it is still attached to the lease.
fn remove(key: Bytes, lease: u64, lease_grant: u64) -> Operation {
    TxnOp::Remove(Remove {
        span: Some(Span {
            start: key,
            ..Span::default()
        }),
        previous: false,
        lease,
        lease_grant,
    })
    .into()
}

/// Converts a rejected step into a failure. A step that is rejected for one lease fails for the whole batch.
fn did(done: &TxnDone) -> Result<(), Failure> {
    match done.problem {
        None => Ok(()),
        Some(problem) => Err(Failure::Unavailable {
            reason: format!("failed to revoke a lease: {:?}", problem.kind()),
            unknown: true,
        }),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_oversized_batch_is_divided_between_leases_first() {
        assert_eq!(super::shrink(&[1, 2, 3, 4], 1000), (&[1, 2][..], 1000));
        assert_eq!(super::shrink(&[1, 2], 1000), (&[1][..], 1000));
        assert_eq!(super::shrink(&[1], 1000), (&[1][..], 500));
    }

    #[test]
    fn a_guarded_revocation_has_the_precedence_of_its_lease() {
        let begin = super::step(super::LeaseStepKind::Begin, 7, 50);
        let grants = [vec![begin], Vec::new()].map(|operations| {
            crate::write::seniority::ended_grant(&super::unless_ending((7, 50), operations))
        });
        assert_eq!(grants, [Some(50), None]);
    }

    #[test]
    fn a_stale_id_of_a_later_step_has_an_unknown_outcome() {
        assert!(super::later_step_failure(super::Failure::Expired).is_unknown());
    }

    #[test]
    fn the_copies_of_a_move_count_once() {
        let by_group = vec![vec!["b".into()], vec!["a".into(), "b".into()]];
        assert_eq!(Vec::from_iter(super::distinct(by_group)), ["b", "a"]);
    }
}
