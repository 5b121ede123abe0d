//! What a primary provides to its standbys (router/protocols/follower-mode.md). A standby receives everything that a backup holds, so each
//! request requires the `admin` privilege. Keys and changes also require read permission.

mod accounts;
mod changes;

use std::time::Duration;

use bytes::Bytes;
use caucus_accounts::{Access, Accounts, Alarm, ClusterPrivilege};
use caucus_api::holds::{HoldCommand, NewHold};
use caucus_api::shard::{Lease, MovedLease};
use caucus_api::standby::{PrimaryHead, PrimaryLeases, SOURCE_RESTORES, history_id};
use caucus_ring::Revision;
use caucus_router::{Error, LeaseError, LeaseStatus, Outcome, Reason};
use caucus_sync::Mutex;
use futures::stream::BoxStream;
use serde_json::Value;
use tokio::time::Instant;

use crate::audit::{AuditResult, audited};
use crate::{Accessor, AuthAction, unavailable};

/// The time for which a primary keeps the history for a standby that does not renew its hold.
const HOLD_TTL_S: u32 = 86_400;
/// The time for which a node reuses the floor, whose lookup takes a request to every group.
const FLOOR_TTL: Duration = Duration::from_secs(1);
/// The time after which the lookup is abandoned, because a promotion may be waiting for the response.
const FLOOR_TIMEOUT: Duration = Duration::from_millis(200);

/// The last known floor, and the time of the last lookup.
#[derive(Default)]
struct StandbyFloor(Mutex<(u64, Option<Instant>)>);

/// The error of a step of a promotion, with its outcome for the audit log.
struct PromotionStepError<E>(E, Outcome);

impl<E> AuditResult for PromotionStepError<E> {
    fn audit_result(&self) -> &'static str {
        match self.1 {
            Outcome::Unknown => "unknown",
            Outcome::Read | Outcome::NotApplied => "failed",
        }
    }
}

impl Accessor {
    async fn allow_standby(&self, deadline: Instant) -> Result<(), Error> {
        self.require(ClusterPrivilege::Admin, deadline).await
    }

    /// Returns the current ID of the history that a standby copies.
    pub async fn standby_history(&self, deadline: Instant) -> Result<String, Error> {
        self.allow_standby(deadline).await?;
        self.copyable_history(self.newest_accounts(deadline).await?.accounts())
    }

    /// Returns the ID of the history, unless the cluster holds only a part of it.
    fn copyable_history(&self, accounts: &Accounts) -> Result<String, Error> {
        let (following, restores) = (accounts.following(), accounts.restores());
        if following.hides_data {
            return Err(Error {
                reason: Reason::Invalid(format!(
                    "the source has no complete data to copy, and reports: {}",
                    following.refusal
                )),
                outcome: Outcome::Read,
            });
        }
        if !restores.unfinished.is_empty() {
            return Err(unavailable(SOURCE_RESTORES, Outcome::Read));
        }
        let missing = || unavailable("the node has no cluster map yet", Outcome::Read);
        let cluster = self.map().ok_or_else(missing)?.cluster_id().to_string();
        Ok(history_id(&cluster, self.generation_with(restores)))
    }

    /// Returns the ID, the revision, the floor, and the alarms as blockers. The caller adds the state of follower mode.
    pub async fn standby_head(&self, deadline: Instant) -> Result<PrimaryHead, Error> {
        self.allow_standby(deadline).await?;
        // A user who cannot read the keys is refused before the standby clears its own.
        self.allow(AuthAction::Range(Access::Read, &[], &[]), deadline)
            .await?;
        let (revision, floor) = tokio::join!(self.granted(deadline), self.recent_floor());
        // A restore is recorded before its first write, so the ID is read last.
        let (revision, id) = (revision?.0, self.standby_history(deadline).await?);
        let known = self.shared.auth_cache.now().clone();
        let floor = known.map_or(0, |it| it.accounts().following().shared_floor(floor));
        let blocker = |alarm: &Alarm| {
            let kind = alarm.kind().name();
            format!("the primary has a {kind} alarm: resolve its cause, and disarm it")
        };
        Ok(PrimaryHead {
            id,
            revision,
            floor: floor.min(revision),
            blockers: self.alarms().iter().map(blocker).collect(),
            ..PrimaryHead::default()
        })
    }

    /// Returns a lower bound of the floor. The catalog does not know of every physical compaction, so the groups are asked too.
    async fn recent_floor(&self) -> u64 {
        let cache = &self.extension::<StandbyFloor>().0;
        let lock = || cache.lock().expect("the mutex is not poisoned");
        let now = Instant::now();
        {
            let (floor, asked_at) = &mut *lock();
            if asked_at.is_some_and(|at| now < at + FLOOR_TTL) {
                return *floor;
            }
            *asked_at = Some(now);
        }
        let (router, deadline) = (&self.shared.router, now + FLOOR_TIMEOUT);
        let (holds, retained) = tokio::join!(
            router.holds(deadline),
            router.check_retained(Revision(0), deadline)
        );
        let compacted = match retained.map_err(|error| error.reason) {
            Err(Reason::Compacted { revision }) => revision,
            Ok(()) | Err(_) => 0,
        };
        let found = holds.map_or(0, |holds| holds.floor).max(compacted);
        let mut cached = lock();
        cached.0 = cached.0.max(found);
        cached.0
    }

    /// Returns the keys at a revision from `start`, as the entries of a backup.
    pub async fn standby_keys(
        &self,
        revision: Revision,
        start: Bytes,
        deadline: Instant,
    ) -> Result<BoxStream<'static, Bytes>, Error> {
        self.allow_standby(deadline).await?;
        self.key_entries(revision, start, deadline).await
    }

    /// Authorizes the export of idempotency records, whose results contain values. Returns the key of recorded responses.
    pub async fn allow_request_export(&self, deadline: Instant) -> Result<Bytes, Error> {
        self.allow_standby(deadline).await?;
        self.allow(AuthAction::Range(Access::Read, &[], &[]), deadline)
            .await?;
        let missing = || unavailable("the node has no cluster map yet", Outcome::Read);
        Ok(self.seal_key().ok_or_else(missing)?.0)
    }

    /// Returns all leases, whether their TTLs run or are suspended.
    pub async fn standby_leases(&self, deadline: Instant) -> Result<PrimaryLeases, LeaseError> {
        self.allow_standby(deadline).await?;
        let listed = |status: LeaseStatus| MovedLease {
            id: status.id,
            lease: Some(Lease {
                grant: status.grant.0,
                ttl_s: status.ttl.as_secs(),
                owner: status.owner.unwrap_or_default(),
                ..Lease::default()
            }),
        };
        let all = self.shared.router.leases(deadline).await?;
        let leases = all.into_iter().map(listed).collect();
        Ok(PrimaryLeases { leases })
    }

    /// Takes, moves or, with `None`, releases a standby's hold. The call has no effect if holds are disabled or the history is
    /// gone. Renewals are not audited.
    pub async fn retain_for_standby(
        &self,
        standby: u64,
        revision: Option<Revision>,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.confirm(ClusterPrivilege::Admin, deadline).await?;
        let (router, name) = (&self.shared.router, format!("standby-{standby:016x}"));
        let holds = router.holds(deadline).await?;
        let exists = holds.get(&name).is_some();
        let command = match revision {
            Some(revision) if holds.is_enabled => HoldCommand::Take(NewHold {
                name,
                revision: revision.0,
                ttl_s: HOLD_TTL_S,
            }),
            None if exists => HoldCommand::Release(name),
            Some(_) | None => return Ok(()),
        };
        let is_renewal = exists && revision.is_some();
        let draft = self.draft("hold", || format!("{command:?}").into());
        let line = self
            .admit_change(draft.filter(|_| !is_renewal), deadline)
            .await?;
        let changed = audited(line, router.change_holds(command, deadline).await);
        changed.map(drop).or_else(Error::unless_compacted)
    }

    /// Authorizes and audits a step of a standby's promotion. The outer error means that `step` has not started.
    pub async fn run_promotion_step<T, E>(
        &self,
        (did, about): (&str, Value),
        step: impl Future<Output = Result<T, E>>,
        outcome: fn(&E) -> Outcome,
        deadline: Instant,
    ) -> Result<Result<T, E>, Error> {
        self.confirm(ClusterPrivilege::Admin, deadline).await?;
        let draft = self.draft(did, || about);
        let line = self.admit_change(draft, deadline).await?;
        let done = step.await.map_err(|error| {
            let outcome = outcome(&error);
            PromotionStepError(error, outcome)
        });
        Ok(audited(line, crate::changes::recorded(done)).map_err(|failed| failed.0))
    }
}
