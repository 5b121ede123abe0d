//! Copies a primary's idempotency records in a planned promotion: most before the fence, and the rest behind it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_accounts::{FollowCommand, RequestIdentity};
use caucus_api::IngestStep;
use caucus_api::shard::{CopiedRequests, MovedRequest, RequestCursor};
use caucus_api::standby::{ANY_VNODE, PrimaryRequests};
use caucus_ring::wire::RuleEntry;
use caucus_ring::{ClusterMap, GroupId, Vnode};
use futures::future::try_join_all;
use tokio::time::{Instant, timeout};

use super::Work;
use crate::error::{FollowResult, refused};
use crate::ingester::{GroupSteps, owning_groups};

/// The maximum number of records or incarnations in one log entry.
const ENTRY_ITEMS_MAX: usize = 1000;
/// The number of earlier records that are copied if every group must store all of them.
const UNROUTED_MAX: usize = 100_000;
/// No further round before the fence follows a round of this duration.
const SHORT_ROUND: Duration = Duration::from_secs(1);
/// The maximum wait for the changes that the records of a page acknowledge.
const PAGE_WAIT_MAX: Duration = Duration::from_secs(300);

/// The progress of one attempt's transfer.
#[derive(Default)]
pub(super) struct RequestTransfer {
    /// The position in each of the primary's groups.
    cursors: BTreeMap<u32, RequestCursor>,
    /// The IDs and revisions of the records that all groups have received. An expired ID can be used again.
    unrouted: BTreeSet<(u64, u64, u64)>,
    identity: Option<RequestIdentity>,
}

impl Work<'_> {
    /// Copies records until a round is short, because the round behind the fence copies what was written during it.
    pub(super) async fn copy_most_requests(self, transfer: &mut RequestTransfer) -> FollowResult {
        let mut previous = Duration::MAX;
        loop {
            let begun = Instant::now();
            self.copy_requests(transfer).await?;
            let took = begun.elapsed();
            if took < SHORT_ROUND || took > previous / 2 {
                return Ok(());
            }
            previous = took;
        }
    }

    /// Copies the records that the transfer lacks, if both clusters have format level 13.
    async fn copy_requests(self, transfer: &mut RequestTransfer) -> FollowResult {
        if !self.follower.has_level_13(self.task) {
            return Ok(());
        }
        let source = self.source()?;
        let index = source.requests().await?;
        if index.groups.is_empty() {
            return Ok(());
        }
        // The last records of a removed group keep their age, so they can lie behind the cursor of their new group.
        if transfer.cursors.keys().any(|it| !index.groups.contains(it)) {
            *transfer = RequestTransfer::default();
        }
        let mut groups = self.driver.groups.lock().await;
        if transfer.cursors.is_empty() {
            // Clients may have reused the IDs of this cluster's earlier records.
            groups.ingester.forget_requests().await?;
        }
        let is_routed = routes_alike(&index, groups.ingester.map());
        drop(groups);
        let newest = match is_routed {
            true => 0,
            false => UNROUTED_MAX.div_ceil(index.groups.len()) as u32,
        };
        let mut unfinished = index.groups;
        transfer.identity = index.identity;
        while !unfinished.is_empty() {
            let mut reads = Vec::new();
            for &group in &unfinished {
                let known = transfer.cursors.get(&group).copied().unwrap_or_default();
                reads.push(source.request_page(RequestCursor {
                    group,
                    newest,
                    ..known
                }));
            }
            let (pages, mut requests) = (try_join_all(reads).await?, Vec::new());
            for (group, page) in std::mem::take(&mut unfinished).into_iter().zip(pages) {
                transfer
                    .cursors
                    .insert(group, page.next.unwrap_or_default());
                unfinished.extend(page.more.then_some(group));
                requests.extend(page.requests);
            }
            // After an abort and a forced promotion, no record may acknowledge a lost write.
            let reached = timeout(PAGE_WAIT_MAX, self.reach(last_revision(&requests))).await;
            reached.or_else(|_| refused("the follower did not catch up in time"))??;
            let mut groups = self.driver.groups.lock().await;
            let steps = transfer.distribute(requests, is_routed, groups.ingester.map());
            groups.ingester.run(steps, false).await?;
        }
        Ok(())
    }

    /// Completes the transfer. The primary must be fenced, and its accounts copied.
    pub(super) async fn finish_requests(self, mut transfer: RequestTransfer) -> FollowResult {
        self.copy_requests(&mut transfer).await?;
        let Some(mut identity) = transfer.identity else {
            return Ok(());
        };
        let mut users = std::mem::take(&mut identity.incarnations).into_iter();
        for _ in 0..users.len().div_ceil(ENTRY_ITEMS_MAX).max(1) {
            identity.incarnations = users.by_ref().take(ENTRY_ITEMS_MAX).collect();
            let command = FollowCommand::AdoptIdentity(identity.clone());
            self.follower.propose(self.driver.number, command).await?;
        }
        Ok(())
    }
}

/// Whether every key has the same vnode in both clusters.
fn routes_alike(primary: &PrimaryRequests, map: &ClusterMap) -> bool {
    let rules: Vec<RuleEntry> = map.rules().entries().iter().map(Into::into).collect();
    primary.vnodes == map.ring().vnodes() && primary.rules == rules
}

fn last_revision(requests: &[MovedRequest]) -> u64 {
    let outcomes = requests.iter().filter_map(|request| request.outcome);
    outcomes.map(|outcome| outcome.revision).max().unwrap_or(0)
}

impl RequestTransfer {
    /// Assigns each record to all groups that its retry may reach. A record names its vnode, but not its key.
    fn distribute(
        &mut self,
        requests: Vec<MovedRequest>,
        is_routed: bool,
        map: &ClusterMap,
    ) -> GroupSteps {
        let all: BTreeSet<GroupId> = owning_groups(map).collect();
        let mut shares: BTreeMap<GroupId, Vec<MovedRequest>> = BTreeMap::new();
        for mut request in requests {
            let revision = request.outcome.unwrap_or_default().revision;
            let groups: BTreeSet<GroupId> = if is_routed && request.vnode < map.ring().vnodes() {
                let vnode = Vnode(request.vnode as u16);
                let ranges = map
                    .splits()
                    .in_vnode(vnode)
                    .iter()
                    .flat_map(|it| &it.ranges);
                ranges
                    .map(|it| it.group)
                    .chain([map.owner(vnode)])
                    .collect()
            } else if self
                .unrouted
                .insert((request.session, request.sequence, revision))
            {
                request.vnode = ANY_VNODE;
                all.clone()
            } else {
                continue;
            };
            for group in groups {
                shares.entry(group).or_default().push(request.clone());
            }
        }
        let step = |part: &[MovedRequest]| {
            Some(IngestStep::Requests(CopiedRequests {
                requests: part.to_vec(),
                ..CopiedRequests::default()
            }))
        };
        let shares = shares.into_iter();
        shares
            .map(|(group, share)| (group, share.chunks(ENTRY_ITEMS_MAX).map(step).collect()))
            .collect()
    }
}
