//! The driver's writes to the groups, and the frontier that commits them.
//!
//! ```text
//!  stage batch n (and commit n - 1) ─▶ advance the frontier ─▶ stage n + 1 (and commit n), or only commit
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caucus_accounts::FollowCommand;
use caucus_api::shard::move_stepped::Result as Stepped;
use caucus_api::shard::{
    CopiedKeys, CopiedRequests, Ingest, Ingested, Item, MovedKey, Resolve, StagedChanges, Unit,
};
use caucus_api::{IngestStep, ReplyBody, RequestBody};
use caucus_ring::{ClusterMap, GroupId};
use futures::future::try_join_all;
use prost::Message;
use tokio::time::sleep;

use crate::error::FollowResult;
use crate::follower::deadline;
use crate::{ChangeBatch, FollowError, Follower};

/// The size at which a group's share of a batch continues in another log entry.
const PART_BYTES: usize = 2 << 20;
/// The pause before a step is repeated that waits for a transaction.
const REPEAT_AFTER: Duration = Duration::from_millis(2);

/// The steps for each group, in order.
pub(crate) type GroupSteps = BTreeMap<GroupId, Vec<Option<IngestStep>>>;

/// Returns the groups that own keys or leases. Others may be removed at any time.
pub(crate) fn owning_groups(map: &ClusterMap) -> impl Iterator<Item = GroupId> + '_ {
    let groups = map.groups().iter().map(|group| group.id);
    groups.filter(|id| map.owners().contains(id) || map.splits().has_ranges_in(*id))
}

/// One driver's session with the groups. No key changes its group meanwhile.
pub(crate) struct Ingester {
    follower: Follower,
    driver: u64,
    map: Arc<ClusterMap>,
    frontier: u64,
    /// The number of steps that may have been sent to any one group.
    sent: u64,
    /// The groups that have not learned of the frontier that commits their changes.
    uncommitted: BTreeSet<GroupId>,
    /// Whether a write was interrupted. Only a new driver can determine its outcome.
    is_broken: bool,
}

impl Ingester {
    /// Starts the session of a driver that the catalog has just recorded, so that no other one can raise the frontier.
    pub(crate) async fn new(follower: &Follower, driver: u64) -> FollowResult<Ingester> {
        Ok(Ingester {
            follower: follower.clone(),
            driver,
            map: follower.current_map().await?,
            frontier: follower.frontier().await?,
            sent: 0,
            uncommitted: BTreeSet::new(),
            is_broken: false,
        })
    }

    pub(crate) fn map(&self) -> &ClusterMap {
        &self.map
    }

    pub(crate) fn frontier(&self) -> u64 {
        self.frontier
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Fences the earlier drivers in all groups, and completes or drops their last batch.
    pub(crate) async fn begin(&mut self) -> FollowResult {
        self.broadcast(IngestStep::Begin(Unit {})).await
    }

    /// Restarts the TTLs of all leases.
    pub(crate) async fn end(&mut self) -> FollowResult {
        self.broadcast(IngestStep::End(Unit {})).await
    }

    /// Deletes all keys, leases and idempotency records, for a copy at a revision.
    pub(crate) async fn clear(&mut self, revision: u64) -> FollowResult {
        caucus_sync::invariant!(
            revision >= self.frontier,
            "a copy must not be older than the frontier (router/protocols/follower-mode.md)"
        );
        // A recovery can leave the frontier below a group. No group may delete its keys for a copy that another refuses.
        let groups: Vec<_> = self.groups().map(|group| self.resolved(group)).collect();
        let resolved = try_join_all(groups).await?.into_iter().max().unwrap_or(0);
        if revision < resolved {
            return Err(FollowError::Diverged(format!(
                "the source has been restored: it is at revision {revision}, and this cluster at {resolved}"
            )));
        }
        self.broadcast(IngestStep::Clear(revision)).await?;
        // A former primary's records would acknowledge the retries of its lost writes.
        self.forget_requests().await
    }

    /// Returns the resolved revision of a group.
    async fn resolved(&self, group: GroupId) -> FollowResult<u64> {
        let body = RequestBody::Resolve(Resolve { revision: 0 });
        let reply = self.follower.router.call_group(group.0, &body, deadline());
        let revision = reply.await.map(|reply| reply.revision);
        revision.map_err(|failure| FollowError::Unavailable(format!("group {group}: {failure}")))
    }

    /// Stores a page of the copy.
    pub(crate) async fn load(&mut self, items: Vec<Item>) -> FollowResult {
        let load = |items| {
            IngestStep::Load(CopiedKeys {
                items,
                complete: false,
            })
        };
        let encoded = |item: Item| {
            Some(MovedKey {
                record: item.record?.encode_to_vec().into(),
                key: item.key,
                ..MovedKey::default()
            })
        };
        let items = items.into_iter().filter_map(encoded).collect();
        let steps = self.distribute(items, |item| &item.key, load);
        self.run(steps, false).await.map(drop)
    }

    /// Makes the copy at a revision visible.
    pub(crate) async fn complete_copy(&mut self, revision: u64) -> FollowResult {
        let last = CopiedKeys {
            items: Vec::new(),
            complete: true,
        };
        self.broadcast(IngestStep::Load(last)).await?;
        self.uncommitted = self.groups().collect();
        self.advance(revision).await?;
        self.commit().await
    }

    /// Stages and decides a batch. The next write commits it.
    pub(crate) async fn apply(&mut self, batch: ChangeBatch) -> FollowResult {
        let through = batch.through;
        let first = batch.changes.first().map_or(through, |it| it.revision);
        caucus_sync::invariant!(
            first > self.frontier,
            "a change at or below the frontier must not be staged (router/protocols/follower-mode.md)"
        );
        caucus_sync::invariant!(
            batch.changes.last().is_none_or(|it| it.revision <= through),
            "the frontier that commits a batch must cover its changes (router/protocols/follower-mode.md)"
        );
        let stage = |changes| IngestStep::Stage(StagedChanges { through, changes });
        let steps = self.distribute(batch.changes, |change| &change.key, stage);
        let staged = steps.keys().copied().collect();
        self.run(steps, false).await?;
        self.uncommitted = staged;
        self.advance(through).await
    }

    /// Commits the last batch.
    pub(crate) async fn commit(&mut self) -> FollowResult {
        self.run(GroupSteps::new(), false).await.map(drop)
    }

    /// Raises the frontier.
    pub(crate) async fn advance(&mut self, to: u64) -> FollowResult {
        self.check_intact()?;
        self.is_broken = true;
        self.follower
            .propose(self.driver, FollowCommand::Advance(to))
            .await?;
        self.is_broken = false;
        self.frontier = self.frontier.max(to);
        Ok(())
    }

    /// Returns the leases of each group.
    pub(crate) async fn list_leases(&mut self) -> FollowResult<BTreeMap<GroupId, Ingested>> {
        let steps = self.groups().map(|group| (group, vec![None])).collect();
        self.run(steps, true).await
    }

    /// Deletes all idempotency records.
    pub(crate) async fn forget_requests(&mut self) -> FollowResult {
        let none = CopiedRequests {
            replaces: true,
            ..CopiedRequests::default()
        };
        self.broadcast(IngestStep::Requests(none)).await
    }

    fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        owning_groups(&self.map)
    }

    async fn broadcast(&mut self, step: IngestStep) -> FollowResult {
        let steps = self
            .groups()
            .map(|group| (group, vec![Some(step.clone())]))
            .collect();
        self.run(steps, false).await.map(drop)
    }

    /// Divides items among their groups, in parts of a limited size.
    fn distribute<T: Message>(
        &self,
        items: Vec<T>,
        key: impl Fn(&T) -> &[u8],
        step: impl Fn(Vec<T>) -> IngestStep,
    ) -> GroupSteps {
        let mut parts: BTreeMap<GroupId, Vec<(usize, Vec<T>)>> = BTreeMap::new();
        for item in items {
            let parts = parts.entry(self.map.locate(key(&item)).1).or_default();
            let size = item.encoded_len();
            match parts.last_mut().filter(|(bytes, _)| *bytes < PART_BYTES) {
                Some((bytes, part)) => {
                    *bytes += size;
                    part.push(item);
                }
                None => parts.push((size, vec![item])),
            }
        }
        let steps =
            |parts: Vec<(usize, Vec<T>)>| parts.into_iter().map(|(_, it)| Some(step(it))).collect();
        parts
            .into_iter()
            .map(|(group, parts)| (group, steps(parts)))
            .collect()
    }

    /// Sends each group its steps, and the frontier to the groups that wait for it. Returns the last response of each.
    pub(crate) async fn run(
        &mut self,
        mut steps: GroupSteps,
        lists_leases: bool,
    ) -> FollowResult<BTreeMap<GroupId, Ingested>> {
        self.check_intact()?;
        for group in std::mem::take(&mut self.uncommitted) {
            steps.entry(group).or_insert_with(|| vec![None]);
        }
        self.is_broken = true;
        let calls = steps
            .into_iter()
            .map(|(group, steps)| self.send(group, steps, lists_leases));
        let done = try_join_all(calls).await?;
        self.is_broken = false;
        self.sent = done
            .iter()
            .map(|(_, sent, _)| *sent)
            .fold(self.sent, u64::max);
        Ok(done
            .into_iter()
            .map(|(group, _, last)| (group, last))
            .collect())
    }

    /// Sends steps to one group, and returns the number of the last one with its response.
    async fn send(
        &self,
        group: GroupId,
        steps: Vec<Option<IngestStep>>,
        lists_leases: bool,
    ) -> FollowResult<(GroupId, u64, Ingested)> {
        let (mut number, mut last) = (self.sent, Ingested::default());
        for step in steps {
            loop {
                number += 1;
                last = self
                    .call(
                        group,
                        Ingest {
                            driver: self.driver,
                            number,
                            frontier: self.frontier,
                            lists_leases,
                            step: step.clone(),
                        },
                    )
                    .await?;
                match last.result() {
                    Stepped::Done => break,
                    Stepped::More => sleep(REPEAT_AFTER).await,
                    Stepped::Refused => return Err(FollowError::Superseded),
                }
            }
        }
        Ok((group, number, last))
    }

    async fn call(&self, group: GroupId, ingest: Ingest) -> FollowResult<Ingested> {
        let failed = |why: String| FollowError::Unavailable(format!("group {group}: {why}"));
        let body = RequestBody::Ingest(ingest);
        let reply = self.follower.router.call_group(group.0, &body, deadline());
        match reply
            .await
            .map_err(|failure| failed(failure.to_string()))?
            .body
        {
            Some(ReplyBody::Ingested(ingested)) => Ok(ingested),
            _ => Err(failed("unexpected response".to_owned())),
        }
    }

    fn check_intact(&self) -> FollowResult {
        match self.is_broken {
            true => Err(FollowError::Superseded),
            false => Ok(()),
        }
    }
}
