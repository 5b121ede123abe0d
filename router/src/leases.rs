//! Lease operations: grant, keepalive, lookup and revocation in the lease's home group, and the setup for attaching a
//! key to a lease.
//!
//! The id determines the home (`Ring::lease_vnode`), so a caller that chooses the id also chooses the home.

mod deletion;
mod listing;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use caucus_api::limits::LEASE_TTL_S_MAX;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{CheckedLease, LeaseCall, LeaseIds, LeaseNow, LeaseStep, NoOpMode};
use caucus_api::txn::{TxnBuilder, lease_step};
use caucus_api::{LeaseStepKind, ReplyBody, RequestBody};
use caucus_ring::{ClusterMap, GroupId, Revision, Vnode};
use futures::future::BoxFuture;
use futures::future::join_all;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::attempt::{RequestError, RouteTarget};
use crate::lease_attach::home;
use crate::outage::GroupOutage;
use crate::retry::Retry;
use crate::route::RoutingTable;
use crate::router::{IDS_MAX, unexpected_reply};
use crate::{IdempotencyKey, Outcome, Router, Transacted};

pub use deletion::Revoked;

/// The maximum number of ids that one grant generates to find an available home group.
const DRAWS_MAX: usize = 64;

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
    /// The groups in which keys may be attached to the lease, including its home.
    groups: Vec<u32>,
    /// The mark of the known departures before the lookup. A later departure can outdate `groups`.
    mark: u64,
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
    /// A generated id avoids unavailable groups, unless an idempotency key determines it.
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
        if let (None, Some(derived)) = (id, chosen)
            && let Some(outage) = self.unavailable_home(derived)
        {
            // The probe is boxed to keep the common future small.
            self.probe_outage(outage, "lease", deadline).await?;
        }
        loop {
            let drawn = chosen.unwrap_or_else(|| self.draw_available());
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

    /// Like `draw`, but chooses the home like the vnode of a random key. Groups own equal shares of the ring, and new groups
    /// get theirs from a few long arcs, so a uniform choice of vnodes would leave most leases in the oldest groups.
    fn draw_by_arc(&self) -> u64 {
        let drawn = self.draw();
        self.map().map_or(drawn, |map| {
            id_in_vnode_of(&map, format!("{drawn:x}").as_bytes(), drawn)
        })
    }

    /// Like `draw_by_arc`, but prefers an id whose home group is available.
    fn draw_available(&self) -> u64 {
        let mut ids = std::iter::repeat_with(|| self.draw_by_arc()).take(DRAWS_MAX);
        let found = ids.find(|id| self.unavailable_home(*id).is_none());
        found.unwrap_or_else(|| self.draw_by_arc())
    }

    /// Returns the outage of a lease's home group, if the placement leader reports one.
    fn unavailable_home(&self, id: u64) -> Option<GroupOutage> {
        self.outage_of(|table| home(table, id))
    }

    /// Like `draw`, for a lease whose home is the vnode of `key`. The same idempotency key yields the same id.
    pub async fn draw_for_key(
        &self,
        key: &[u8],
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<u64, crate::Error> {
        let table = self.serving_table(deadline).await?;
        let drawn = match name {
            Some(name) => id_of(name),
            None => self.draw(),
        };
        Ok(id_in_vnode_of(table.map(), key, drawn))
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
        let mark = self.shared.departures.mark();
        let found = self.call_homes(ids, Call::Show, deadline).await?;
        Ok(found.into_iter().map(|it| status(it, mark)).collect())
    }

    /// Sends one call to each home group of `ids`. All calls run to completion, even if one fails.
    pub(crate) fn call_homes<'a>(
        &'a self,
        ids: &'a [u64],
        call_of: fn(LeaseIds) -> Call,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Vec<LeaseNow>, crate::Error>> {
        Box::pin(async move {
            let table = self.serving_table(deadline).await?;
            let mut homes: BTreeMap<GroupId, Vec<u64>> = BTreeMap::new();
            for id in ids {
                homes.entry(home(&table, *id)).or_default().push(*id);
            }
            let calls = homes.into_iter();
            let calls =
                calls.map(|(group, ids)| self.call_in(&table, group, ids, call_of, deadline));
            let found: Result<Vec<_>, _> = join_all(calls).await.into_iter().collect();
            found.map(|found| found.concat())
        })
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
        let retry = Retry::new(false, ids.first().copied().unwrap_or(0));
        let target = RouteTarget::Group(table, group);
        let sent = self.run_target(target, &body, 0, retry, deadline, None);
        match sent.await {
            Ok(reply) => return leases_of((group, reply.body)),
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
            leases_of(self.call_home(first, call, deadline).await?)
        });
        // All calls run to completion, even if one fails.
        let responses: Result<Vec<_>, _> = join_all(calls).await.into_iter().collect();
        responses.map(|found| found.concat())
    }

    /// Returns the state of a lease.
    pub async fn lease(&self, id: u64, deadline: Instant) -> Result<LeaseStatus, LeaseError> {
        let mark = self.shared.departures.mark();
        let lease = self.one_lease(id, Call::Show, deadline).await?;
        Ok(status(lease, mark))
    }

    async fn one_lease(
        &self,
        id: u64,
        call_of: fn(LeaseIds) -> Call,
        deadline: Instant,
    ) -> Result<LeaseNow, LeaseError> {
        let call = call_of(LeaseIds { ids: vec![id] });
        let found = leases_of(self.call_home(id, call, deadline).await?)?;
        found.into_iter().next().ok_or(LeaseError::NotFound)
    }

    /// Revokes a lease, and returns the revision of its keys' deletion. When this returns, none of them is visible.
    pub async fn revoke(&self, id: u64, deadline: Instant) -> Result<Revision, LeaseError> {
        let revoked = self.revoke_checked(id, None, deadline).await?;
        Ok(self.deletion_revision(revoked, deadline).await)
    }

    /// Revokes a lease. A lease with another revision than `grant` counts as missing.
    pub async fn revoke_checked(
        &self,
        id: u64,
        grant: Option<Revision>,
        deadline: Instant,
    ) -> Result<Revoked, LeaseError> {
        let mut ids = 1;
        let reply = loop {
            let ticket = self.begin(1);
            let lease = CheckedLease {
                id,
                grant: grant.map(|grant| grant.0),
                request: Some(ticket.id(0)),
            };
            let call = Call::RevokeChecked(lease);
            let result = self.call_home(id, call, deadline).await;
            // A long-idle router has a stale stamp, and the rejection carried a newer revision.
            let is_stale = result.as_ref().is_err_and(crate::Error::is_stale_id);
            if !is_stale || ids == IDS_MAX || !self.newer(&ticket) {
                break result?.1;
            }
            ids += 1;
        };
        let revisions = match reply {
            Some(ReplyBody::Outcome(outcome)) => outcome.found_revision..=outcome.revision,
            Some(ReplyBody::Leases(_)) => return Err(LeaseError::NotFound),
            _ => return Err(unexpected_reply(Outcome::Unknown).into()),
        };
        Ok(Revoked { id, revisions })
    }

    /// Sends a call to the home of a lease, and returns the group that has responded. Every call must be safe to repeat.
    fn call_home(
        &self,
        id: u64,
        call: Call,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(GroupId, Option<ReplyBody>), crate::Error>> {
        Box::pin(async move {
            let is_write = matches!(call, Call::RevokeChecked(_));
            // The home skips the duplicate check for a missing lease until an attempt may have been executed.
            let no_op_mode = if is_write {
                NoOpMode::Skip
            } else {
                NoOpMode::Execute
            };
            let body = RequestBody::Lease(LeaseCall { call: Some(call) });
            // A revocation may wait for locks, and a second attempt would only wait for the first.
            let retry = Retry::new(is_write, id).with_queueing(is_write);
            let mut retry = retry.with_no_op_mode(no_op_mode);
            loop {
                let table = self.serving_table(deadline).await?;
                let group = home(&table, id);
                let target = RouteTarget::Group(&table, group);
                let sent = self.run_target(target, &body, 0, retry.clone(), deadline, None);
                match sent.await {
                    Ok(reply) => return Ok((group, reply.body)),
                    Err(failed) => self.pause_for_map(failed, &mut retry, deadline).await?,
                }
            }
        })
    }
}

/// Derives a lease id from an idempotency key. The id is positive as a signed integer.
fn id_of(name: IdempotencyKey) -> u64 {
    name.id(Revision(0)).sequence >> 1
}

/// Adjusts an id so that its home is the vnode of `key`. The result is not 0.
fn id_in_vnode_of(map: &ClusterMap, key: &[u8], id: u64) -> u64 {
    let vnodes = u64::from(map.ring().vnodes());
    match id - id % vnodes + u64::from(map.vnode(key).0) {
        0 => vnodes,
        adjusted => adjusted,
    }
}

/// Adds the responding home group to a lease's groups. The map may name another home by the time they are used.
fn with_home(mut lease: LeaseNow, home: GroupId) -> LeaseNow {
    if !lease.groups.contains(&home.0) {
        lease.groups.push(home.0);
    }
    lease
}

/// The leases in a group's response.
fn leases_of((group, body): (GroupId, Option<ReplyBody>)) -> Result<Vec<LeaseNow>, crate::Error> {
    match body {
        Some(ReplyBody::Leases(found)) => Ok(found
            .leases
            .into_iter()
            .map(|it| with_home(it, group))
            .collect()),
        Some(_) | None => Err(unexpected_reply(Outcome::Read)),
    }
}

fn status(lease: LeaseNow, mark: u64) -> LeaseStatus {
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
        mark,
    }
}
