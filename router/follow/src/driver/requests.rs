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
use metrics::counter;
use tokio::time::{Instant, timeout};

use super::Work;
use crate::error::{FollowResult, refused};
use crate::ingester::{GroupSteps, owning_groups};
use crate::metrics::COPIED_REQUESTS;

/// The maximum number of records or incarnations in one log entry.
const ENTRY_ITEMS_MAX: usize = 1000;
/// A batch ends at this number of records, summed over the receiving groups.
const BATCH_ITEMS_MAX: usize = 64_000;
/// The number of broadcast records that a transfer remembers.
const BROADCASTS_MAX: usize = 100_000;
/// No further round before the fence follows a round of this duration.
const SHORT_ROUND: Duration = Duration::from_secs(1);
/// The maximum wait for the changes that the records of a page acknowledge.
const PAGE_WAIT_MAX: Duration = Duration::from_secs(300);
/// The minimum interval between two updates of the stored progress. Each one goes to all nodes.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

/// The progress of one attempt's transfer.
#[derive(Default)]
pub(super) struct RequestTransfer {
    /// The position in each of the primary's groups.
    cursors: BTreeMap<u32, RequestCursor>,
    /// The revisions and IDs of the newest records that all groups have received. After an earlier promotion, each of the
    /// primary's groups lists the same records. This cache only saves work, because a group ignores a duplicate.
    broadcasts: BTreeSet<(u64, u64, u64)>,
    identity: Option<RequestIdentity>,
    /// The number of copied records, including those that a later round has repeated.
    copied: u64,
    /// The time of the next update of the stored progress. Behind the fence, an update would prolong the pause of writes.
    progress_due_at: Option<Instant>,
}

impl Work<'_> {
    /// Copies records until a round is short, because the round behind the fence copies what was written during it.
    /// Further rounds are useless once they stop getting shorter.
    pub(super) async fn copy_most_requests(self, transfer: &mut RequestTransfer) -> FollowResult {
        let mut previous = Duration::MAX;
        transfer.progress_due_at = Some(Instant::now() + PROGRESS_EVERY);
        loop {
            let begun = Instant::now();
            self.copy_requests(transfer).await?;
            let took = begun.elapsed();
            if took < SHORT_ROUND || took >= previous {
                transfer.progress_due_at = None;
                return Ok(());
            }
            previous = took;
        }
    }

    /// Copies the records that the transfer lacks.
    async fn copy_requests(self, transfer: &mut RequestTransfer) -> FollowResult {
        let source = self.source()?;
        let index = source.requests().await?;
        if index.groups.is_empty() {
            return Ok(());
        }
        // The last records of a removed group keep their age, so they can lie behind the cursor of their new group.
        if transfer.cursors.keys().any(|it| !index.groups.contains(it)) {
            transfer.cursors.clear();
            transfer.broadcasts.clear();
        }
        let mut groups = self.driver.groups.lock().await;
        if transfer.cursors.is_empty() {
            // Clients may have reused the IDs of this cluster's earlier records.
            groups.ingester.forget_requests().await?;
        }
        let is_routed = routes_alike(&index, groups.ingester.map());
        drop(groups);
        let mut unfinished = index.groups;
        transfer.identity = index.identity;
        while !unfinished.is_empty() {
            let mut reads = Vec::new();
            for &group in &unfinished {
                let known = transfer.cursors.get(&group).copied().unwrap_or_default();
                reads.push(source.request_page(RequestCursor { group, ..known }));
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
            let (count, mut requests) = (requests.len() as u64, requests.into_iter());
            while !requests.as_slice().is_empty() {
                let mut groups = self.driver.groups.lock().await;
                let steps = transfer.next_batch(&mut requests, is_routed, groups.ingester.map());
                groups.ingester.run(steps, false).await?;
            }
            self.record_progress(transfer, count).await?;
        }
        Ok(())
    }

    /// Counts copied records for the metric, and at intervals for the status.
    async fn record_progress(self, transfer: &mut RequestTransfer, count: u64) -> FollowResult {
        counter!(COPIED_REQUESTS).increment(count);
        transfer.copied += count;
        let is_due = transfer
            .progress_due_at
            .is_some_and(|at| at <= Instant::now());
        if is_due {
            let copied = transfer.copied;
            self.update(|state| state.copied_requests = copied).await?;
            transfer.progress_due_at = Some(Instant::now() + PROGRESS_EVERY);
        }
        Ok(())
    }

    /// Completes the transfer. The primary must be fenced, and its accounts copied.
    pub(super) async fn finish_requests(self, mut transfer: RequestTransfer) -> FollowResult {
        self.copy_requests(&mut transfer).await?;
        let Some(mut identity) = transfer.identity else {
            return Ok(());
        };
        // Any client of a primary without authentication can derive its key of recorded responses.
        if self.follower.requires_credentials && !self.source()?.accounts().await?.auth_enabled {
            return Ok(());
        }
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
    /// Returns `false` if the record is known to have been broadcast. An expired ID can recur with another revision.
    fn note_broadcast(&mut self, request: &MovedRequest) -> bool {
        let revision = request.outcome.unwrap_or_default().revision;
        let is_new = self
            .broadcasts
            .insert((revision, request.session, request.sequence));
        if self.broadcasts.len() > BROADCASTS_MAX {
            self.broadcasts.pop_first();
        }
        is_new
    }

    /// Assigns the next records to all groups that their retries may reach. A record names its vnode, but not its key.
    fn next_batch(
        &mut self,
        requests: &mut impl Iterator<Item = MovedRequest>,
        is_routed: bool,
        map: &ClusterMap,
    ) -> GroupSteps {
        let all: BTreeSet<GroupId> = owning_groups(map).collect();
        let mut shares: BTreeMap<GroupId, Vec<MovedRequest>> = BTreeMap::new();
        let mut items = 0;
        while items < BATCH_ITEMS_MAX
            && let Some(mut request) = requests.next()
        {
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
            } else if self.note_broadcast(&request) {
                request.vnode = ANY_VNODE;
                all.clone()
            } else {
                continue;
            };
            items += groups.len();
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

#[cfg(test)]
mod tests {
    use super::{BROADCASTS_MAX, MovedRequest, RequestTransfer};

    #[test]
    fn the_broadcast_cache_is_bounded_and_skips_only_duplicates() {
        let mut transfer = RequestTransfer::default();
        let mut request = MovedRequest::default();
        for revision in 0..BROADCASTS_MAX as u64 + 10 {
            request.outcome.get_or_insert_default().revision = revision;
            assert!(transfer.note_broadcast(&request));
            assert!(!transfer.note_broadcast(&request));
        }
        assert!(transfer.note_broadcast(&MovedRequest::default()));
        assert_eq!(transfer.broadcasts.len(), BROADCASTS_MAX);
    }
}
