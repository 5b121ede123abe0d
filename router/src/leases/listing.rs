//! Listings of leases and of their keys. The groups' responses prove that no move has hidden an item (shard/protocols/moves.md).

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::range::successor;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{Attached, AttachedTo, LeaseCall, LeaseIds, LeaseNow, Leases, Unit};
use caucus_api::{ReplyBody, RequestBody};
use caucus_ring::{GroupId, Revision, Ring, VnodeSet};
use futures::future::BoxFuture;
use futures::future::try_join_all;
use tokio::time::Instant;

use super::{LeaseError, LeaseStatus, status, with_home};
use crate::attempt::RouteTarget;
use crate::retry::Retry;
use crate::router::unexpected_reply;
use crate::{Error, Outcome, Router};

/// The page size for listing the keys of a lease.
const KEYS_PAGE: u32 = 1000;
/// The last departure of a removed group, whose keys are all in other groups.
const REMOVED: u64 = u64::MAX;

/// A listing of leases in progress.
struct LeaseCoverage {
    /// The vnodes that no response has covered yet.
    missing: VnodeSet,
    found: BTreeMap<u64, LeaseNow>,
}

impl LeaseCoverage {
    /// Adds a group's response, which covers only the vnodes that the group has served throughout.
    fn add(&mut self, ring: &Ring, group: GroupId, listed: Leases) -> Result<(), Error> {
        let packed = listed.homes.as_deref();
        let homes = packed.and_then(|packed| VnodeSet::from_packed(packed).ok());
        let homes = homes.ok_or_else(|| unexpected_reply(Outcome::Read))?;
        for lease in listed.leases {
            let vnode = ring.lease_vnode(lease.id);
            if homes.contains(vnode) {
                self.found.insert(lease.id, with_home(lease, group));
            }
        }
        self.missing = self.missing.difference(&homes);
        Ok(())
    }
}

impl Router {
    /// Returns all leases, sorted by id.
    pub async fn leases(&self, deadline: Instant) -> Result<Vec<LeaseStatus>, LeaseError> {
        let mark = self.shared.departures.mark();
        let table = self.serving_table(deadline).await?;
        let mut groups = Vec::from_iter(table.groups_in_use().map(|group| group.id()));
        let vnodes = table.map().ring().vnodes();
        let mut coverage = LeaseCoverage {
            missing: VnodeSet::full(vnodes),
            found: BTreeMap::new(),
        };
        loop {
            let mut calls = Vec::new();
            for group in &groups {
                calls.push(self.call_unless_removed(*group, Call::List(Unit {}), deadline));
            }
            let bodies = try_join_all(calls).await?;
            for (group, body) in groups.into_iter().zip(bodies) {
                let Some(body) = body else { continue };
                let ReplyBody::Leases(listed) = body else {
                    return Err(unexpected_reply(Outcome::Read).into());
                };
                coverage.add(table.map().ring(), group, listed)?;
            }
            let next = coverage.missing.iter().next();
            let Some(vnode) = next else {
                let found = coverage.found.into_values();
                return Ok(found.map(|it| status(it, mark)).collect());
            };
            // The lookup of any ID in the vnode waits until a group serves it, and costs less than repeated lists.
            let id = u64::from(vnodes) + u64::from(vnode.0);
            let show = Call::Show(LeaseIds { ids: vec![id] });
            let (home, _) = self.call_home(id, show, deadline).await?;
            groups = vec![home];
        }
    }

    /// Returns the keys attached to a lease, in ascending order.
    pub async fn lease_keys(
        &self,
        lease: &LeaseStatus,
        deadline: Instant,
    ) -> Result<Vec<Bytes>, LeaseError> {
        let mut keys = self.attached_keys(lease, deadline).await?;
        // The new owner of a frozen key may already have deleted it.
        let frozen = Vec::from_iter(keys.iter().filter(|it| *it.1).map(|it| it.0.clone()));
        for some in frozen.chunks(KEYS_PAGE as usize) {
            let get = |key: &Bytes| self.get(key.clone(), true, Revision(0), deadline);
            let reads = try_join_all(some.iter().map(get)).await?;
            for (key, read) in some.iter().zip(reads) {
                if read.record.is_none_or(|record| record.lease != lease.id) {
                    keys.remove(key);
                }
            }
        }
        Ok(keys.into_keys().collect())
    }

    /// Like [`Router::lease_keys`], but does not wait for a move, and can include a key that was deleted just after its move.
    pub async fn possible_lease_keys(
        &self,
        lease: &LeaseStatus,
        deadline: Instant,
    ) -> Result<Vec<Bytes>, LeaseError> {
        let keys = self.attached_keys(lease, deadline).await?;
        Ok(keys.into_keys().collect())
    }

    /// Returns the keys that the groups list for a lease, each with whether a move has frozen it.
    ///
    /// At the lookup of the lease, each key was in one of its groups. The key stays there until that group's next departure.
    /// After a departure, the listing looks the lease up again, and resumes at the first key that some group had not passed.
    fn attached_keys<'a>(
        &'a self,
        lease: &'a LeaseStatus,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<BTreeMap<Bytes, bool>, LeaseError>> {
        Box::pin(async move {
            let (mut keys, mut mark) = (BTreeMap::new(), lease.mark);
            let mut starts = Vec::from_iter(lease.groups.iter().map(|it| (*it, Bytes::new())));
            while let Some(lowest) = starts.iter().map(|(_, start)| start).min().cloned() {
                let read = |(group, start)| self.page_in(GroupId(group), lease.id, start, deadline);
                let pages = try_join_all(starts.drain(..).map(read)).await?;
                let mut has_gap = false;
                for (group, page) in pages {
                    has_gap |= self.shared.departures.record(group, page.left) > mark;
                    let last = page.keys.last().filter(|_| page.more);
                    starts.extend(last.map(|last| (group.0, successor(&last.key))));
                    keys.extend(page.keys.into_iter().map(|it| (it.key, it.is_frozen)));
                }
                if has_gap {
                    let now = match Box::pin(self.lease(lease.id, deadline)).await {
                        Ok(now) if now.grant == lease.grant => now,
                        // The lease has ended, so a missed key no longer exists.
                        Ok(_) | Err(LeaseError::NotFound) => break,
                        Err(error) => return Err(error),
                    };
                    starts = Vec::from_iter(now.groups.iter().map(|it| (*it, lowest.clone())));
                    mark = now.mark;
                }
            }
            Ok(keys)
        })
    }

    /// Returns a page of a lease's keys in one group.
    async fn page_in(
        &self,
        group: GroupId,
        id: u64,
        start: Bytes,
        deadline: Instant,
    ) -> Result<(GroupId, Attached), Error> {
        let limit = KEYS_PAGE;
        let call = Call::Attached(AttachedTo { id, start, limit });
        let page = match self.call_unless_removed(group, call, deadline).await? {
            Some(ReplyBody::Attached(page)) => page,
            Some(_) => return Err(unexpected_reply(Outcome::Read)),
            None => Attached {
                left: REMOVED,
                ..Attached::default()
            },
        };
        Ok((group, page))
    }

    /// Sends a read to a group. Returns `None` if the group has been removed.
    async fn call_unless_removed(
        &self,
        group: GroupId,
        call: Call,
        deadline: Instant,
    ) -> Result<Option<ReplyBody>, Error> {
        let body = RequestBody::Lease(LeaseCall { call: Some(call) });
        let mut retry = Retry::new(false, 0);
        while !self.is_gone(group) {
            let table = self.serving_table(deadline).await?;
            let target = RouteTarget::Group(&table, group);
            let sent = self.run_target(target, &body, 0, retry.clone(), deadline, None);
            match sent.await {
                Ok(reply) => {
                    let body = reply.body.ok_or_else(|| unexpected_reply(Outcome::Read))?;
                    return Ok(Some(body));
                }
                Err(failed) => self.pause_for_map(failed, &mut retry, deadline).await?,
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_serving_group_covers_a_vnode() {
        let (ring, all) = (Ring::shared(4096).unwrap(), VnodeSet::full(4096));
        let moving = VnodeSet::single(ring.lease_vnode(1));
        let mut coverage = LeaseCoverage {
            missing: all.clone(),
            found: BTreeMap::new(),
        };
        // The source group still has a copy of the revoked lease 1.
        let mut add = |group: u32, id: u64, homes: &VnodeSet| {
            let listed = Leases {
                leases: vec![LeaseNow {
                    id,
                    ..LeaseNow::default()
                }],
                homes: Some(homes.to_packed().into()),
            };
            coverage.add(&ring, GroupId(group), listed).unwrap();
            (
                coverage.missing.len(),
                Vec::from_iter(coverage.found.keys().copied()),
            )
        };
        assert_eq!(add(1, 1, &all.difference(&moving)), (1, vec![]));
        assert_eq!(add(2, 4097, &moving), (0, vec![4097]));
        assert_eq!(coverage.found[&4097].groups, [2]);
        let without_homes = coverage.add(&ring, GroupId(3), Leases::default());
        assert!(without_homes.is_err());
    }
}
