//! Lease operations: grant, keepalive, lookup and revocation in the lease's home group, and the setup for attaching a
//! key to a lease.
//!
//! The id determines the home (`Ring::lease_vnode`), so a caller that chooses the id also chooses the home.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use caucus_api::limits::LEASE_TTL_S_MAX;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{AttachedTo, CheckedLease, LeaseCall, LeaseIds, LeaseNow, LeaseStep, Unit};
use caucus_api::txn::{TxnBuilder, lease_step};
use caucus_api::{LeaseStepKind, ReplyBody, RequestBody};
use caucus_ring::{Epoch, FormatLevel, GroupId, Revision, Vnode};
use futures::future::{join_all, try_join_all};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::attempt::{RequestError, RouteTarget};
use crate::lease_attach::home;
use crate::retry::Retry;
use crate::route::RoutingTable;
use crate::router::unexpected_reply;
use crate::{IdempotencyKey, Outcome, Router, Transacted};

/// The page size for listing the keys of a lease.
const KEYS_PAGE: u32 = 1000;

/// A newly granted lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Granted {
    /// The lease id.
    pub id: u64,
    /// The lease's TTL.
    pub ttl: Duration,
    /// The revision at which it was granted.
    pub revision: Revision,
}

/// The state of a lease in its home group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The lease id.
    pub id: u64,
    /// The granted TTL.
    pub ttl: Duration,
    /// The remaining TTL.
    pub rest: Duration,
    /// The revision of the grant, or 0 if it was not requested.
    pub grant: Revision,
    /// The user who was granted the lease, if one is recorded.
    pub owner: Option<String>,
    /// The owner's incarnation, if it is recorded.
    pub owner_incarnation: Option<u64>,
    /// Whether the lease is a ZooKeeper session.
    pub is_session: bool,
    /// The groups in which keys may be attached to the lease.
    groups: Vec<u32>,
    /// The epoch before the lookup, unless a move was running. A move can outdate `groups`.
    epoch: Option<Epoch>,
}

/// The failure of a lease operation.
#[derive(Debug, thiserror::Error)]
pub enum LeaseError {
    /// The request to the store failed.
    #[error(transparent)]
    Store(#[from] crate::Error),
    /// The lease does not exist or has expired.
    #[error("lease not found")]
    NotFound,
    /// The id is in use.
    #[error("a lease with this id already exists")]
    Exists,
}

impl Router {
    /// Grants a lease with the given id, or with a generated one if `id` is `None`. Grants with the same idempotency
    /// key create one lease. `ttl_s` ranges from 1 to [`LEASE_TTL_S_MAX`] seconds.
    /// An owner requires [`caucus_ring::FormatLevel::Privileges`].
    pub async fn grant_to(
        &self,
        owner: Option<&str>,
        id: Option<u64>,
        ttl_s: u64,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Granted, LeaseError> {
        let ttl_s = ttl_s.clamp(1, LEASE_TTL_S_MAX);
        let chosen = Router::chosen_lease_id(id, name);
        loop {
            let drawn = chosen.unwrap_or_else(|| self.draw());
            let txn = TxnBuilder::new().lease(LeaseStep {
                ttl_s,
                owner: owner.unwrap_or_default().to_owned(),
                ..lease_step(LeaseStepKind::Grant, drawn)
            });
            let transacted = self.txn(txn.build(), name, deadline).await;
            let done = transacted.or_else(Transacted::revision_only)?.done;
            match done.problem.map(|problem| problem.kind()) {
                None => {
                    return Ok(Granted {
                        id: drawn,
                        ttl: Duration::from_secs(ttl_s),
                        revision: Revision(done.revision),
                    });
                }
                // The generated id collided; retry with another.
                Some(_) if chosen.is_none() => {}
                Some(_) => return Err(LeaseError::Exists),
            }
        }
    }

    /// Returns the id that every attempt of a grant uses, or `None` if the router generates one.
    pub fn chosen_lease_id(id: Option<u64>, name: Option<IdempotencyKey>) -> Option<u64> {
        id.or_else(|| name.map(|name| id_of(name).max(1)))
    }

    /// Generates a lease id that is unique with high probability and positive as a signed integer.
    fn draw(&self) -> u64 {
        let mut seed = [0; 16];
        let ticket = self.begin(1);
        seed[..8].copy_from_slice(&self.session_number().to_le_bytes());
        seed[8..].copy_from_slice(&ticket.first.to_le_bytes());
        (xxh3_64(&seed) >> 1).max(1)
    }

    /// Like `draw`, for a lease whose home is the vnode of `key`. The same idempotency key yields the same id.
    pub async fn draw_for_key(
        &self,
        key: &[u8],
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<u64, crate::Error> {
        let table = self.serving_table(deadline).await?;
        let vnode = table.map().vnode(key);
        let vnodes = u64::from(table.map().ring().vnodes());
        let drawn = match name {
            Some(name) => id_of(name),
            None => self.draw(),
        };
        let id = drawn - drawn % vnodes + u64::from(vnode.0);
        Ok(match id {
            0 => vnodes,
            id => id,
        })
    }

    /// Renews a lease for its full TTL, counted from the arrival of the request, and returns the TTL.
    pub async fn keep_alive(&self, id: u64, deadline: Instant) -> Result<Duration, LeaseError> {
        let lease = self.one_lease(id, Call::KeepAlive, deadline).await?;
        Ok(Duration::from_secs(lease.ttl_s))
    }

    /// Renews several leases and returns their TTLs, with `None` for a lease that does not exist. If one group fails,
    /// the leases in the other groups are still renewed.
    pub async fn keep_all_alive(
        &self,
        ids: Vec<u64>,
        deadline: Instant,
    ) -> Result<Vec<(u64, Option<Duration>)>, LeaseError> {
        let found = self.call_homes(&ids, Call::KeepAlive, deadline).await?;
        let alive: HashMap<u64, u64> = found.iter().map(|lease| (lease.id, lease.ttl_s)).collect();
        let ttl = |id: &u64| alive.get(id).map(|ttl_s| Duration::from_secs(*ttl_s));
        Ok(ids.iter().map(|id| (*id, ttl(id))).collect())
    }

    /// The states of several leases. Leases that do not exist are omitted.
    pub async fn leases_by_id(
        &self,
        ids: &[u64],
        deadline: Instant,
    ) -> Result<Vec<LeaseStatus>, crate::Error> {
        let epoch = self.epoch_without_moves();
        let found = self.call_homes(ids, Call::Show, deadline).await?;
        Ok(found.into_iter().map(|it| status(it, epoch)).collect())
    }

    /// Sends one call to each home group of `ids`. All calls run to completion, even if one fails.
    pub(crate) async fn call_homes(
        &self,
        ids: &[u64],
        call_of: fn(LeaseIds) -> Call,
        deadline: Instant,
    ) -> Result<Vec<LeaseNow>, crate::Error> {
        let table = self.serving_table(deadline).await?;
        let mut homes: BTreeMap<GroupId, Vec<u64>> = BTreeMap::new();
        for id in ids {
            homes.entry(home(&table, *id)).or_default().push(*id);
        }
        let calls = homes.into_iter();
        let calls = calls.map(|(group, ids)| self.call_in(&table, group, ids, call_of, deadline));
        let found: Result<Vec<_>, _> = join_all(calls).await.into_iter().collect();
        found.map(|found| found.concat())
    }

    /// Sends one call for the leases of one group. The group rejects the whole call if one of them is moving or has moved.
    /// The call is then split by vnode, so that the other leases neither wait for that one nor follow it.
    async fn call_in(
        &self,
        table: &Arc<RoutingTable>,
        group: GroupId,
        ids: Vec<u64>,
        call_of: fn(LeaseIds) -> Call,
        deadline: Instant,
    ) -> Result<Vec<LeaseNow>, crate::Error> {
        let call = call_of(LeaseIds { ids: ids.clone() });
        let body = RequestBody::Lease(LeaseCall { call: Some(call) });
        let (target, retry) = (RouteTarget::Group(table, group), Retry::new(false, 0));
        let sent = self.run_target(target, &body, 0, retry, deadline, None);
        match sent.await {
            Ok(reply) => return leases_of(reply.body),
            Err(RequestError::Failed(error)) => return Err(error),
            Err(RequestError::Stale { .. }) => {}
        }
        let mut vnodes: BTreeMap<Vnode, Vec<u64>> = BTreeMap::new();
        for id in ids {
            let vnode = table.map().ring().lease_vnode(id);
            vnodes.entry(vnode).or_default().push(id);
        }
        let calls = vnodes.into_values().map(|ids| async move {
            let first = ids[0];
            let call = call_of(LeaseIds { ids });
            leases_of(Some(self.call_home(first, call, deadline).await?))
        });
        // All calls run to completion, even if one fails.
        let responses: Result<Vec<_>, _> = join_all(calls).await.into_iter().collect();
        responses.map(|found| found.concat())
    }

    /// Returns the state of a lease.
    pub async fn lease(&self, id: u64, deadline: Instant) -> Result<LeaseStatus, LeaseError> {
        let epoch = self.epoch_without_moves();
        let lease = self.one_lease(id, Call::Show, deadline).await?;
        Ok(status(lease, epoch))
    }

    async fn one_lease(
        &self,
        id: u64,
        call_of: fn(LeaseIds) -> Call,
        deadline: Instant,
    ) -> Result<LeaseNow, LeaseError> {
        let call = call_of(LeaseIds { ids: vec![id] });
        let found = leases_of(Some(self.call_home(id, call, deadline).await?))?;
        found.into_iter().next().ok_or(LeaseError::NotFound)
    }

    /// Returns the keys attached to a lease, in ascending order.
    pub async fn lease_keys(
        &self,
        lease: &LeaseStatus,
        deadline: Instant,
    ) -> Result<Vec<bytes::Bytes>, LeaseError> {
        let first = self.keys_once(lease, deadline).await?;
        let second = Box::pin(async {
            match self.lease(lease.id, deadline).await {
                Ok(now) if now.grant == lease.grant => self.keys_once(&now, deadline).await,
                Ok(_) | Err(LeaseError::NotFound) => Ok(Vec::new()),
                Err(error) => Err(error),
            }
        });
        let epochs = (lease.epoch, self.epoch_without_moves());
        let mut keys = repeat_if_moved(epochs, first, second).await?;
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }

    fn epoch_without_moves(&self) -> Option<Epoch> {
        let map = self.map()?;
        map.pending().moves.is_empty().then(|| map.epoch())
    }

    async fn keys_once(
        &self,
        lease: &LeaseStatus,
        deadline: Instant,
    ) -> Result<Vec<bytes::Bytes>, LeaseError> {
        let table = self.serving_table(deadline).await?;
        let home = home(&table, lease.id);
        let others = lease.groups.iter().map(|group| GroupId(*group));
        // A registration outlives its group, whose keys have moved to other registered groups.
        let others = others.filter(|group| !table.map().is_gone(*group));
        let groups = others.filter(|group| *group != home).chain([home]);
        let requests = groups.map(|group| self.keys_in(group, lease.id, deadline));
        Ok(try_join_all(requests).await?.concat())
    }

    async fn keys_in(
        &self,
        group: GroupId,
        id: u64,
        deadline: Instant,
    ) -> Result<Vec<bytes::Bytes>, crate::Error> {
        let (mut keys, mut start) = (Vec::new(), bytes::Bytes::new());
        loop {
            let call = Call::Attached(AttachedTo {
                id,
                start,
                limit: KEYS_PAGE,
            });
            let ReplyBody::Attached(page) =
                self.call_lease_group(|_| group, call, deadline).await?
            else {
                return Err(unexpected_reply(Outcome::Read));
            };
            keys.extend(page.keys.into_iter().map(|attached| attached.key));
            match keys.last().filter(|_| page.more) {
                Some(last) => start = [&last[..], &[0]].concat().into(),
                None => return Ok(keys),
            }
        }
    }

    /// Returns all leases, sorted by id.
    pub async fn leases(&self, deadline: Instant) -> Result<Vec<LeaseStatus>, LeaseError> {
        let epoch = self.epoch_without_moves();
        let first = self.leases_once(deadline).await?;
        let epochs = (epoch, self.epoch_without_moves());
        let second = Box::pin(self.leases_once(deadline));
        let mut all = repeat_if_moved(epochs, first, second).await?;
        all.sort_by_key(|lease| lease.id);
        all.dedup_by_key(|lease| lease.id);
        Ok(all.into_iter().map(|it| status(it, epoch)).collect())
    }

    async fn leases_once(&self, deadline: Instant) -> Result<Vec<LeaseNow>, LeaseError> {
        let table = self.serving_table(deadline).await?;
        let groups = Vec::from_iter(table.groups_in_use().map(|group| group.id()));
        let requests = groups.into_iter().map(|group| async move {
            let call = Call::List(Unit {});
            leases_of(Some(
                self.call_lease_group(|_| group, call, deadline).await?,
            ))
        });
        let all = try_join_all(requests).await?;
        Ok(all.into_iter().flatten().collect())
    }

    /// Revokes a lease, and returns the revision of its keys' deletion. When this returns, none of them is visible.
    pub async fn revoke(&self, id: u64, deadline: Instant) -> Result<Revision, LeaseError> {
        self.revoke_checked(id, None, deadline).await
    }

    /// Like [`revoke`](Self::revoke). From format level 13, a lease with another revision than `grant` counts as missing.
    pub async fn revoke_checked(
        &self,
        id: u64,
        grant: Option<Revision>,
        deadline: Instant,
    ) -> Result<Revision, LeaseError> {
        let is_supported = self
            .map()
            .is_some_and(|map| map.pending().supports(FormatLevel::Release0_5));
        let call = match grant.filter(|_| is_supported) {
            Some(Revision(grant)) => Call::RevokeChecked(CheckedLease { id, grant }),
            None => Call::Revoke(id),
        };
        match self.call_home(id, call, deadline).await? {
            // A leader of an earlier release reports only its highest revision.
            ReplyBody::Outcome(outcome) if outcome.revision == 0 => Ok(self.highest()),
            ReplyBody::Outcome(outcome) => Ok(Revision(outcome.revision)),
            ReplyBody::Leases(_) => Err(LeaseError::NotFound),
            _ => Err(unexpected_reply(Outcome::Unknown).into()),
        }
    }

    async fn call_home(
        &self,
        id: u64,
        call: Call,
        deadline: Instant,
    ) -> Result<ReplyBody, crate::Error> {
        self.call_lease_group(|table| home(table, id), call, deadline)
            .await
    }

    /// Sends a call to a group, resolved with the latest map on each attempt. Every call must be safe to repeat.
    async fn call_lease_group(
        &self,
        group: impl Fn(&RoutingTable) -> GroupId,
        call: Call,
        deadline: Instant,
    ) -> Result<ReplyBody, crate::Error> {
        let is_write = matches!(call, Call::Revoke(_) | Call::RevokeChecked(_));
        let body = RequestBody::Lease(LeaseCall { call: Some(call) });
        // A revocation may wait for locks, and a second attempt would report the lease as missing.
        let mut retry = Retry::new(is_write, 0).with_queueing(is_write);
        loop {
            let table = self.serving_table(deadline).await?;
            let target = RouteTarget::Group(&table, group(&table));
            let sent = self.run_target(target, &body, 0, retry.clone(), deadline, None);
            match sent.await {
                Ok(reply) => return reply.body.ok_or_else(|| unexpected_reply(Outcome::Read)),
                Err(failed) => self.pause_for_map(failed, &mut retry, deadline).await?,
            }
        }
    }
}

/// Derives a lease id from an idempotency key. The id is positive as a signed integer.
fn id_of(name: IdempotencyKey) -> u64 {
    name.id(Revision(0)).sequence >> 1
}

/// The leases in a group's response.
fn leases_of(answer: Option<ReplyBody>) -> Result<Vec<LeaseNow>, crate::Error> {
    match answer {
        Some(ReplyBody::Leases(found)) => Ok(found.leases),
        Some(_) | None => Err(unexpected_reply(Outcome::Read)),
    }
}

fn status(lease: LeaseNow, epoch: Option<Epoch>) -> LeaseStatus {
    let (owner, incarnation) = lease
        .owner
        .split_once('\0')
        .unwrap_or((lease.owner.as_str(), ""));
    LeaseStatus {
        id: lease.id,
        ttl: Duration::from_secs(lease.ttl_s),
        rest: Duration::from_millis(lease.rest_ms),
        grant: Revision(lease.grant),
        owner: (!owner.is_empty()).then(|| owner.to_owned()),
        owner_incarnation: incarnation.parse().ok(),
        is_session: lease.is_session,
        groups: lease.groups,
        epoch,
    }
}

/// Prepends a second listing if the first may have overlapped a move. A listing misses an item if it reads the target
/// group before the move and the source group after it. One move cannot hide an item from both listings.
async fn repeat_if_moved<T>(
    (before, after): (Option<Epoch>, Option<Epoch>),
    first: Vec<T>,
    second: impl Future<Output = Result<Vec<T>, LeaseError>>,
) -> Result<Vec<T>, LeaseError> {
    if before.is_some() && before == after {
        return Ok(first);
    }
    let mut all = second.await?;
    all.extend(first);
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_listing_that_overlaps_a_move_is_repeated() {
        let (old, new) = (Some(Epoch(1)), Some(Epoch(4)));
        let list = |epochs| repeat_if_moved(epochs, vec![1], std::future::ready(Ok(vec![2])));
        assert_eq!(list((old, old)).await.unwrap(), [1]);
        for epochs in [(old, new), (old, None), (None, new), (None, None)] {
            assert_eq!(list(epochs).await.unwrap(), [2, 1]);
        }
    }
}
