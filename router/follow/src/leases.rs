//! Copies the source's leases into their home groups, where they stay suspended until a promotion.

use std::collections::{BTreeMap, BTreeSet};

use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{AttachedTo, Lease, LeaseCall, LeaseUpdates, MovedLease};
use caucus_api::{IngestStep, ReplyBody, RequestBody};
use caucus_ring::GroupId;
use futures::future::try_join_all;

use crate::error::FollowResult;
use crate::follower::deadline;
use crate::ingester::{GroupSteps, Ingester};
use crate::{FollowError, Follower, SourceLease};

/// The TTL of a lease that has keys, although the last list of the source lacked it.
const UNKNOWN_TTL_S: u64 = 60;
/// The maximum number of leases in one log entry.
const ENTRY_LEASES_MAX: usize = 5000;
/// The maximum number of concurrent lookups of attached keys.
const LOOKUPS_MAX: usize = 256;

type LeasesById = BTreeMap<u64, Lease>;

/// The leases that the groups store, as one driver knows them.
#[derive(Default)]
pub(crate) struct LeaseCopy {
    stored: Option<LeasesById>,
}

impl LeaseCopy {
    /// Makes the stored leases equal to those of the source.
    pub(crate) async fn update(
        &mut self,
        ingester: &mut Ingester,
        listed: Vec<SourceLease>,
    ) -> FollowResult {
        let stored = match self.stored.take() {
            Some(stored) => stored,
            None => list(ingester).await?.0,
        };
        let wanted = by_id(listed);
        write(ingester, &stored, &wanted).await?;
        self.stored = Some(wanted);
        Ok(())
    }

    /// Prepares the leases for a promotion, after the last change. Each lease learns the groups that have its keys, and
    /// every attached key gets a lease that will delete it. Without `listed`, the stored leases remain.
    pub(crate) async fn finish(
        &mut self,
        follower: &Follower,
        ingester: &mut Ingester,
        listed: Option<Vec<SourceLease>>,
    ) -> FollowResult {
        self.stored = None;
        let (stored, attached) = list(ingester).await?;
        let is_exact = listed.is_some();
        let mut wanted = listed.map_or_else(|| stored.clone(), by_id);
        // The last poll may be older or newer than the keys, and so have seen another lease with the same ID.
        let is_uncertain = |(id, _): &(u64, GroupId)| !is_exact || !wanted.contains_key(id);
        let uncertain = Vec::from_iter(attached.iter().copied().filter(is_uncertain));
        for part in uncertain.chunks(LOOKUPS_MAX) {
            let lookups = Vec::from_iter(
                part.iter()
                    .map(|&(id, group)| grant_of_keys(follower, id, group)),
            );
            let grants = try_join_all(lookups).await?;
            for (&(id, _), grant) in part.iter().zip(grants) {
                match_keys(&mut wanted, id, grant);
            }
        }
        for lease in wanted.values_mut() {
            (lease.rest_ms, lease.groups) = (0, Vec::new());
        }
        for (id, group) in attached {
            if group != home(ingester, id)
                && let Some(lease) = wanted.get_mut(&id)
            {
                lease.groups.push(group.0);
            }
        }
        write(ingester, &stored, &wanted).await
    }
}

fn by_id(listed: Vec<SourceLease>) -> LeasesById {
    let stored = |lease: SourceLease| {
        let stored = Lease {
            grant: lease.grant,
            ttl_s: lease.ttl_s.max(1),
            owner: lease.owner,
            ..Lease::default()
        };
        (lease.id, stored)
    };
    listed.into_iter().map(stored).collect()
}

fn home(ingester: &Ingester, id: u64) -> GroupId {
    let map = ingester.map();
    map.owner(map.ring().lease_vnode(id))
}

/// Returns the stored leases, and each lease ID with the groups that have its keys.
async fn list(ingester: &mut Ingester) -> FollowResult<(LeasesById, BTreeSet<(u64, GroupId)>)> {
    let (mut stored, mut attached) = (LeasesById::new(), BTreeSet::new());
    for (group, listed) in ingester.list_leases().await? {
        let leases = listed.leases.into_iter();
        stored.extend(leases.map(|it| (it.id, it.lease.unwrap_or_default())));
        attached.extend(listed.attached.into_iter().map(|id| (id, group)));
    }
    Ok((stored, attached))
}

/// Ensures that a lease has the grant number of its keys, because its end deletes no others.
fn match_keys(leases: &mut LeasesById, id: u64, grant: Option<u64>) {
    if let Some(grant) = grant
        && leases.get(&id).is_none_or(|lease| lease.grant != grant)
    {
        let unknown = Lease {
            grant,
            ttl_s: UNKNOWN_TTL_S,
            ..Lease::default()
        };
        leases.insert(id, unknown);
    }
}

/// Returns the grant number of the keys that a group has attached to a lease ID.
async fn grant_of_keys(follower: &Follower, id: u64, group: GroupId) -> FollowResult<Option<u64>> {
    let first = AttachedTo {
        id,
        limit: 1,
        ..AttachedTo::default()
    };
    let body = RequestBody::Lease(LeaseCall {
        call: Some(Call::Attached(first)),
    });
    let reply = follower.router.call_group(group.0, &body, deadline()).await;
    let reply = reply.map_err(|failure| FollowError::Unavailable(failure.to_string()))?;
    let Some(ReplyBody::Attached(attached)) = reply.body else {
        return Err(FollowError::Unavailable(format!(
            "group {group}: unexpected response"
        )));
    };
    Ok(attached.keys.first().map(|key| key.lease_grant))
}

/// Sends the differences to the home groups.
async fn write(ingester: &mut Ingester, stored: &LeasesById, wanted: &LeasesById) -> FollowResult {
    let removed = stored.keys().filter(|id| !wanted.contains_key(id));
    let changed = wanted
        .iter()
        .filter(|(id, lease)| stored.get(id) != Some(lease));
    let mut updates: BTreeMap<GroupId, Vec<MovedLease>> = BTreeMap::new();
    for &id in removed.chain(changed.map(|(id, _)| id)) {
        let lease = wanted.get(&id).cloned();
        updates
            .entry(home(ingester, id))
            .or_default()
            .push(MovedLease { id, lease });
    }
    let step = |part: &[MovedLease]| {
        Some(IngestStep::Leases(LeaseUpdates {
            leases: part.to_vec(),
        }))
    };
    let steps = updates
        .into_iter()
        .map(|(group, all)| (group, all.chunks(ENTRY_LEASES_MAX).map(step).collect()));
    ingester
        .run(steps.collect::<GroupSteps>(), false)
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_lease_id_takes_the_grant_of_its_keys() {
        let polled = SourceLease {
            id: 7,
            grant: 20,
            ttl_s: 5,
            owner: "ann".to_owned(),
        };
        for (id, grant, expected) in [
            (7, 20, (5, "ann")),
            (7, 10, (UNKNOWN_TTL_S, "")),
            (7, 30, (UNKNOWN_TTL_S, "")),
            (8, 20, (UNKNOWN_TTL_S, "")),
        ] {
            let mut leases = by_id(vec![polled.clone()]);
            match_keys(&mut leases, id, Some(grant));
            let lease = &leases[&id];
            assert_eq!(lease.grant, grant);
            assert_eq!((lease.ttl_s, lease.owner.as_str()), expected);
        }
    }
}
