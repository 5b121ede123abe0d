//! Lease operations and their authorization.
//!
//! A user with write permission on all keys may use any lease. For other users the rules are:
//!
//! | lease | renew, attach a key | revoke |
//! |---|---|---|
//! | the user's own | allowed | write permission on its keys |
//! | another one, with keys | write permission on its keys | the same |
//! | another one, without keys | only if it has no owner and is not a ZooKeeper session | the same |
//!
//! A key is attached to another user's lease only if the owner may write that key, so the owner can still revoke the lease.
//! Revoking a ZooKeeper session is also subject to the ACLs of its znodes' parents.
//!
//! The check reads the lease before the operation is sent. The operation is bound to the checked grant, because the ID
//! may be granted again meanwhile (`router/protocols/ownership.md`).

mod checked;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use caucus_accounts::Access;
use caucus_api::registry::{is_index_key, options_key};
use caucus_api::shard::{Put, Txn, Write};
use caucus_api::txn::for_each_operation;
use caucus_api::{LeaseStepKind, TxnOp, WriteAction};
use caucus_ring::Revision;
use caucus_router::{
    Completion, Denial, Error, Granted, IdempotencyKey, LeaseError, LeaseStatus, Outcome, Reason,
    Revoked,
};
use futures::future::BoxFuture;
use futures::future::{join_all, try_join_all};
use tokio::time::Instant;

use self::checked::CheckedGrants;
use super::AuthAction;
use super::alarms::StoreEffect;
use crate::incarnation::ANONYMOUS_INCARNATION;
use crate::{Accessor, StepDemand, Upkeep};

/// The number of leases whose keys one request reads concurrently.
const LOOKUPS_MAX: usize = 32;

/// An operation on an existing lease.
#[derive(Debug, Clone)]
enum Use {
    Renew,
    /// Attaches these keys.
    Attach(Vec<Bytes>),
    Revoke,
    /// Drops the lease in a transaction. The group rejects this unless the same transaction deletes all keys of the
    /// lease.
    Drop,
}

/// The operations of a transaction on leases that it does not grant itself.
#[derive(Debug, Default)]
struct Uses {
    attached: BTreeMap<u64, Vec<Bytes>>,
    dropped: BTreeSet<u64>,
}

impl Uses {
    fn attach(&mut self, key: &Bytes, put: Option<&Put>, granted: &[u64]) {
        if let Some(put) = put.filter(|put| put.lease != 0 && !granted.contains(&put.lease)) {
            self.attached
                .entry(put.lease)
                .or_default()
                .push(key.clone());
        }
    }

    fn collect(&mut self, txn: &Txn) {
        for branch in [&txn.then, &txn.otherwise] {
            // A grant fails the transaction if the lease exists, so the rest of its branch uses a new lease.
            let mut granted = Vec::new();
            for operation in branch {
                match &operation.operation {
                    Some(TxnOp::Place(place)) => {
                        self.attach(&place.key, place.put.as_ref(), &granted)
                    }
                    Some(TxnOp::Sequence(next)) => {
                        self.attach(&next.prefix, next.put.as_ref(), &granted)
                    }
                    Some(TxnOp::Lease(step)) if step.kind() == LeaseStepKind::Grant => {
                        granted.push(step.id)
                    }
                    Some(TxnOp::Lease(step)) => _ = self.dropped.insert(step.id),
                    Some(TxnOp::Txn(inner)) => self.collect(inner),
                    // The session password authorizes the ephemeral znodes of a session.
                    Some(
                        TxnOp::Znodes(_) | TxnOp::Range(_) | TxnOp::Remove(_) | TxnOp::Change(_),
                    )
                    | None => {}
                }
            }
        }
    }

    fn into_list(self) -> Vec<(u64, Use)> {
        let attached = self.attached.into_iter();
        let attached = attached.map(|(id, keys)| (id, Use::Attach(keys)));
        let dropped = self.dropped.into_iter().map(|id| (id, Use::Drop));
        attached.chain(dropped).collect()
    }
}

/// Records the owner in every grant of a transaction.
fn set_owner(txn: &mut Txn, accessor: &Accessor) {
    for_each_operation(txn, &mut |operation| {
        if let TxnOp::Lease(step) = operation
            && step.kind() == LeaseStepKind::Grant
            && let Some(owner) = accessor.qualified_user()
        {
            step.owner = owner;
        }
    });
}

/// The router's lease operations.
impl Accessor {
    /// Grants a lease that the principal owns.
    pub async fn grant(
        &self,
        id: Option<u64>,
        ttl_s: u64,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Granted, LeaseError> {
        self.enter(AuthAction::SignedIn, deadline).await?;
        self.check_effect(|| StoreEffect::Adds)?;
        let retried = name.and(caucus_router::Router::chosen_lease_id(id, name));
        let slot = self.reserve_lease(retried, deadline).await?;
        let draft = self.draft("grant_lease", || id.map(|id| id.to_string()).into());
        let mut line = self.admit_change(draft, deadline).await?;
        let this = self.clone();
        let granting = async move {
            let (router, owner) = (&this.shared.router, this.qualified_user());
            let work = pin!(router.grant_to(owner.as_deref(), id, ttl_s, name, deadline));
            let granted = this.authorized(AuthAction::SignedIn, work).await;
            if let (Some(line), Ok(granted)) = (&mut line, &granted) {
                line.set_subject(granted.id.to_string().into());
            }
            match &granted {
                Err(LeaseError::Store(error)) if error.outcome == Outcome::Unknown => drop(slot),
                known => slot.finish(known.as_ref().ok().map(|granted| granted.id)),
            }
            crate::audit::audited(line, granted)
        };
        Completion::new(granting).await
    }

    /// Chooses a lease id that belongs to the group of a key.
    pub async fn draw_for_key(
        &self,
        key: &[u8],
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<u64, Error> {
        self.enter(AuthAction::SignedIn, deadline).await?;
        self.shared.router.draw_for_key(key, name, deadline).await
    }

    /// Renews a lease that the principal may use.
    pub async fn keep_alive(&self, id: u64, deadline: Instant) -> Result<Duration, LeaseError> {
        self.enter_upkeep(Upkeep::Keepalive, deadline).await?;
        self.renew_admitted(id, deadline).await
    }

    /// Like `keep_alive`, for a stream that cannot refuse one renewal. The rate limit delays it by up to a second.
    pub async fn keep_alive_paced(
        &self,
        id: u64,
        deadline: Instant,
    ) -> Result<Duration, LeaseError> {
        self.allow(AuthAction::SignedIn, deadline).await?;
        self.wait_for_rate_limit(Some((Upkeep::Keepalive, 0)))
            .await?;
        let paid = self.clone().prepaid();
        paid.renew_admitted(id, deadline).await
    }

    async fn renew_admitted(&self, id: u64, deadline: Instant) -> Result<Duration, LeaseError> {
        self.check_primary()?;
        let mut action = AuthAction::Lease(id);
        if !self.may_use_all_leases() {
            self.allow_uses(vec![(id, Use::Renew)], deadline)
                .await?
                .of(id)?;
            action = AuthAction::SignedIn;
        }
        let work = pin!(self.shared.router.keep_alive(id, deadline));
        self.authorized(action, work).await
    }

    /// Fails if the principal may not renew one of the leases. Leases of other home groups are renewed regardless.
    pub async fn keep_all_alive(
        &self,
        ids: Vec<u64>,
        deadline: Instant,
    ) -> Result<Vec<(u64, Option<Duration>)>, LeaseError> {
        self.enter_upkeep(Upkeep::Keepalive, deadline).await?;
        self.check_primary()?;
        if self.may_use_all_leases() {
            let action = AuthAction::Lease(ids.first().copied().unwrap_or(0));
            let work = pin!(self.shared.router.keep_all_alive(ids, deadline));
            return self.authorized(action, work).await;
        }
        Box::pin(self.check_and_renew(ids, deadline)).await
    }

    async fn check_and_renew(
        &self,
        ids: Vec<u64>,
        deadline: Instant,
    ) -> Result<Vec<(u64, Option<Duration>)>, LeaseError> {
        // Each home group is checked and renewed separately, so an unavailable group does not let the others' leases expire.
        let map = self.map();
        let home = |id: u64| {
            map.as_ref()
                .map(|map| map.owner(map.ring().lease_vnode(id)))
        };
        let mut homes: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for id in &ids {
            homes.entry(home(*id)).or_default().push(*id);
        }
        let renewals = homes.into_values().map(|ids| async move {
            let uses = ids.iter().map(|id| (*id, Use::Renew)).collect();
            let checked = self.allow_uses(uses, deadline).await?;
            let ids = checked.0.into_keys().collect();
            let work = pin!(self.shared.router.keep_all_alive(ids, deadline));
            self.authorized(AuthAction::SignedIn, work).await
        });
        let mut ttls = BTreeMap::new();
        for renewed in join_all(renewals).await {
            ttls.extend(renewed?);
        }
        let ttl = |id: u64| (id, ttls.get(&id).copied().flatten());
        Ok(ids.into_iter().map(ttl).collect())
    }

    /// Returns the status of a lease, which every user may read.
    pub async fn lease(&self, id: u64, deadline: Instant) -> Result<LeaseStatus, LeaseError> {
        self.enter(AuthAction::SignedIn, deadline).await?;
        self.check_current(deadline).await?;
        let lease = self.shared.router.lease(id, deadline).await;
        self.check_result(AuthAction::SignedIn, deadline).await?;
        lease
    }

    /// Returns the keys of a lease. The principal needs read permission on all of them.
    pub async fn lease_keys(
        &self,
        lease: &LeaseStatus,
        deadline: Instant,
    ) -> Result<Vec<Bytes>, LeaseError> {
        let charge = self
            .enter_step(AuthAction::SignedIn, StepDemand::Scan, deadline)
            .await?;
        self.check_readable()?;
        let keys = charge.settle(self.shared.router.lease_keys(lease, deadline).await)?;
        for key in &keys {
            let mut allowed = self
                .allow(AuthAction::Key(Access::Read, key), deadline)
                .await;
            // The caller has not sent the key, so the error must not name it.
            if let Err(error) = &mut allowed
                && let Reason::Denied(Denial::NoRight(why)) = &mut error.reason
            {
                *why = format!(
                    "the user may not read all keys of the lease {:016x}",
                    lease.id
                );
            }
            allowed?;
        }
        Ok(keys)
    }

    /// Lists all leases for a principal that may read all keys. Other users see their own leases, and ownerless leases
    /// whose keys they may read.
    pub async fn leases(&self, deadline: Instant) -> Result<Vec<LeaseStatus>, LeaseError> {
        let charge = self
            .enter_step(AuthAction::SignedIn, StepDemand::Scan, deadline)
            .await?;
        let leases = self.shared.router.leases(deadline).await?;
        charge.finish(size_of_val(&leases[..]));
        self.check_result(AuthAction::SignedIn, deadline).await?;
        if self.may(AuthAction::Range(Access::Read, &[], &[])) {
            return Ok(leases);
        }
        let (ownerless, mut visible): (Vec<_>, Vec<_>) = leases.into_iter().partition(is_ownerless);
        visible.retain(|lease| self.owns(lease));
        for chunk in ownerless.chunks(LOOKUPS_MAX) {
            let keys = chunk.iter().map(|lease| self.client_keys(lease, deadline));
            let keys = try_join_all(keys).await?;
            for (lease, keys) in chunk.iter().zip(keys) {
                if self.may_all_of(Access::Read, &keys) {
                    visible.push(lease.clone());
                }
            }
        }
        visible.sort_unstable_by_key(|lease| lease.id);
        Ok(visible)
    }

    /// Revokes a lease that the principal may use.
    pub async fn revoke(&self, id: u64, deadline: Instant) -> Result<Revoked, LeaseError> {
        self.enter_upkeep(Upkeep::Release, deadline).await?;
        let mut grant = None;
        if !self.may_use_all_leases() {
            let checked = self.allow_uses(vec![(id, Use::Revoke)], deadline).await?;
            grant = Some(checked.of(id)?);
        }
        self.check_effect(|| StoreEffect::Removes)?;
        let denial = Box::pin(self.session_denial(id, deadline)).await;
        if let Some(denial) = denial.map_err(|error| crate::not_applied(error.reason))? {
            return Err(crate::not_applied(Reason::Denied(denial)).into());
        }
        self.revoke_allowed(id, grant, deadline).await
    }

    /// Returns the revision that deleted the keys of a revoked lease. After an internal retry, this reads the history.
    pub async fn deletion_revision(&self, revoked: Revoked, deadline: Instant) -> Revision {
        let router = &self.shared.router;
        router.deletion_revision(revoked, deadline).await
    }

    /// Revokes the lease of a recipe after its key was deleted. The deletion is applied already, so a lease that the principal
    /// may not revoke is left to expire, and an error never claims that nothing was applied.
    pub async fn revoke_released(&self, id: u64, deadline: Instant) -> Result<(), Error> {
        let revoked = async {
            let mut grant = None;
            self.check_primary()?;
            if !self.may_use_all_leases() {
                let lease = self.shared.router.lease(id, deadline).await?;
                grant = Some(lease.grant);
                if !self.may_use(&lease, &Use::Revoke, deadline).await? {
                    return Ok(());
                }
            }
            if Box::pin(self.session_denial(id, deadline)).await?.is_some() {
                return Ok(());
            }
            self.revoke_allowed(id, grant, deadline).await.map(drop)
        };
        match Box::pin(revoked).await {
            Ok(()) | Err(LeaseError::NotFound | LeaseError::Exists) => Ok(()),
            Err(LeaseError::Store(error)) => Err(Error {
                outcome: Outcome::Unknown,
                ..error
            }),
        }
    }

    async fn revoke_allowed(
        &self,
        id: u64,
        grant: Option<Revision>,
        deadline: Instant,
    ) -> Result<Revoked, LeaseError> {
        let draft = self.draft("revoke_lease", || id.to_string().into());
        let line = self.admit_change(draft, deadline).await?;
        let action = grant.map_or(AuthAction::Lease(id), |_| AuthAction::SignedIn);
        let work = pin!(self.shared.router.revoke_checked(id, grant, deadline));
        let work = self.authorized(action, work);
        crate::audit::audited(line, work.await).inspect(|_| self.uncount_lease(id))
    }
}

/// Authorization.
impl Accessor {
    /// Rejects a write that attaches its key to a lease which the principal may not use.
    pub(super) async fn allow_leases_of_write(
        &self,
        write: &mut Write,
        deadline: Instant,
    ) -> Result<(), Error> {
        match &mut write.action {
            Some(WriteAction::Put(put)) if put.lease != 0 && !self.may_use_all_leases() => {
                let uses = vec![(put.lease, Use::Attach(vec![write.key.clone()]))];
                let checked = self.allow_uses(uses, deadline).await?;
                checked.bind_put(put);
                Ok(())
            }
            Some(WriteAction::Txn(txn)) => Box::pin(self.allow_leases_of_txn(txn, deadline)).await,
            _ => Ok(()),
        }
    }

    /// Authorizes the leases that a transaction uses, and makes the principal the owner of those that it grants.
    pub(super) async fn allow_leases_of_txn(
        &self,
        txn: &mut Txn,
        deadline: Instant,
    ) -> Result<(), Error> {
        if self.user_name().is_some() {
            set_owner(txn, self);
        }
        if self.may_use_all_leases() {
            return Ok(());
        }
        let mut uses = Uses::default();
        uses.collect(txn);
        let uses = uses.into_list();
        if !uses.is_empty() {
            let checked = self.allow_uses(uses, deadline).await?;
            checked.bind_txn(txn);
        }
        Ok(())
    }

    /// Authorizes the operations on the leases that exist, and returns those leases.
    fn allow_uses(
        &self,
        uses: Vec<(u64, Use)>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<CheckedGrants, Error>> {
        Box::pin(async move {
            let not_applied = |error: Error| crate::not_applied(error.reason);
            let ids: Vec<u64> = uses.iter().map(|(id, _)| *id).collect();
            let leases = self.shared.router.leases_by_id(&ids, deadline).await;
            let leases = leases.map_err(not_applied)?.into_iter();
            let current = self.check_result(AuthAction::SignedIn, deadline).await;
            current.map_err(not_applied)?;
            let leases: BTreeMap<u64, LeaseStatus> =
                leases.map(|lease| (lease.id, lease)).collect();
            for chunk in uses.chunks(LOOKUPS_MAX) {
                let mut checks = Vec::with_capacity(chunk.len());
                for (id, usage) in chunk {
                    if let Some(lease) = leases.get(id) {
                        checks.push(self.allow_use(lease, usage, deadline));
                    }
                }
                try_join_all(checks).await.map_err(not_applied)?;
            }
            let grants = leases.values().map(|lease| (lease.id, lease.grant));
            Ok(CheckedGrants(grants.collect()))
        })
    }

    async fn allow_use(
        &self,
        lease: &LeaseStatus,
        usage: &Use,
        deadline: Instant,
    ) -> Result<(), Error> {
        if self.may_use(lease, usage, deadline).await? {
            return Ok(());
        }
        // A permission may have been granted through another node just now.
        let version = self.accounts_version();
        self.shared.auth_cache.refresh(deadline).await;
        if self.accounts_version() != version && self.may_use(lease, usage, deadline).await? {
            return Ok(());
        }
        self.allow(AuthAction::Lease(lease.id), deadline).await
    }

    async fn may_use(
        &self,
        lease: &LeaseStatus,
        usage: &Use,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let is_own = self.owns(lease);
        if is_own && !matches!(usage, Use::Revoke) {
            return Ok(true);
        }
        let mut keys = self.client_keys(lease, deadline).await?;
        if keys.is_empty() {
            return Ok(is_own || is_ownerless(lease));
        }
        // Roles from release 0.5 may not cover the options of a service instance, so the permission for the instance applies.
        let options = keys.iter().find_map(|key| options_key(key));
        let is_checked = |key: &Bytes| options.as_ref() != Some(key);
        keys.retain(is_checked);
        Ok(match usage {
            Use::Drop => true,
            Use::Renew | Use::Revoke => self.may_all_of(Access::Write, &keys),
            Use::Attach(new) => {
                let new = Vec::from_iter(new.iter().filter(|key| is_checked(key)).cloned());
                self.may_all_of(Access::Write, &keys) && self.owner_may_write(lease, &new)
            }
        })
    }

    /// The keys of a lease, without the index entries that nodes attach to the leases of service instances.
    async fn client_keys(
        &self,
        lease: &LeaseStatus,
        deadline: Instant,
    ) -> Result<Vec<Bytes>, Error> {
        let router = &self.shared.router;
        match router.possible_lease_keys(lease, deadline).await {
            Ok(keys) => Ok(keys.into_iter().filter(|key| !is_index_key(key)).collect()),
            Err(LeaseError::NotFound | LeaseError::Exists) => Ok(Vec::new()),
            Err(LeaseError::Store(error)) => Err(error),
        }
    }

    /// Whether the owner of a lease, if that user exists, may write keys. A ZooKeeper session accepts only its own znodes.
    fn owner_may_write(&self, lease: &LeaseStatus, keys: &[Bytes]) -> bool {
        let owner = self.owner_of(lease);
        let known = self.shared.auth_cache.now();
        let permissions = known
            .as_deref()
            .and_then(|known| match lease.owner_incarnation {
                Some(ANONYMOUS_INCARNATION) => Some(known.anonymous_permissions().clone()),
                _ => known.permissions_of(owner?),
            });
        !lease.is_session
            && permissions.is_none_or(|permissions| {
                keys.iter().all(|key| permissions.may(Access::Write, key))
            })
    }

    pub(crate) fn may(&self, auth_action: AuthAction<'_>) -> bool {
        matches!(self.judge(&auth_action), Some(Ok(())))
    }

    fn may_all_of(&self, access: Access, keys: &[Bytes]) -> bool {
        keys.iter()
            .all(|key| self.may(AuthAction::Key(access, key)))
    }

    pub(super) fn may_use_all_leases(&self) -> bool {
        self.may(AuthAction::Range(Access::Write, &[], &[]))
    }

    pub(crate) fn owns(&self, lease: &LeaseStatus) -> bool {
        let recorded = lease.owner_incarnation;
        lease.owner.is_some()
            && lease.owner.as_deref() == self.user_name()
            && (recorded.is_none() || recorded == self.own_incarnation())
    }

    /// The owner's name, unless the lease belongs to a deleted user of that name.
    fn owner_of<'a>(&self, lease: &'a LeaseStatus) -> Option<&'a str> {
        let (owner, recorded) = (lease.owner.as_deref()?, lease.owner_incarnation);
        (recorded.is_none() || recorded == self.incarnation_of(owner)).then_some(owner)
    }
}

/// Whether only its keys protect a lease: it was granted without authentication, or before owners were recorded.
fn is_ownerless(lease: &LeaseStatus) -> bool {
    lease.owner.is_none() && !lease.is_session
}
