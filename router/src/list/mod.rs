//! Listings: the replies of all groups that can hold keys of the range, merged into one page.

mod shared;
mod split;

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::RequestBody;
use caucus_api::shard::{self, Reply};
use caucus_planted as planted;
use caucus_ring::{Revision, VnodeRanges};
use futures::future::BoxFuture;
use futures::future::try_join_all;
use tokio::time::Instant;

use self::split::GroupPart;
use crate::attempt::{RequestError, RouteTarget};
use crate::group_buffer::{GroupBuffer, PageSize};
use crate::merge::{self, MergeLimits};
use crate::retry::Retry;
use crate::route::RoutingTable;
use crate::router::unexpected_reply;
pub(crate) use crate::state::SharedListings;
pub use crate::state::{Listing, Page, ReadCoalescer};
use crate::{Error, Outcome, Router, trace};

/// One attempt to read a page, with one routing table.
#[derive(Clone, Copy)]
struct PageQuery<'a> {
    router: &'a Router,
    table: &'a Arc<RoutingTable>,
    listing: &'a Listing,
    at_least: Revision,
    deadline: Instant,
}

impl Router {
    /// Performs the read of [`list`](Self::list).
    fn list_unshared<'a>(
        &'a self,
        listing: &'a Listing,
        at_least: Revision,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(async move {
            if let Some(revision) = listing.revision.filter(|_| !listing.prefers_local) {
                self.check_granted(revision, deadline).await?;
            }
            let mut retry = Retry::new(false, listing.start.len() as u64);
            loop {
                let result = match &self.table() {
                    None => Err(RequestError::Stale { is_unknown: false }),
                    Some(table) => {
                        let query = PageQuery {
                            router: self,
                            table,
                            listing,
                            at_least,
                            deadline,
                        };
                        query.list_groups().await
                    }
                };
                match result {
                    Ok(page) => return Ok(page),
                    Err(failed) => self.pause_for_map(failed, &mut retry, deadline).await?,
                }
            }
        })
    }
}

impl PageQuery<'_> {
    /// Queries the groups of the range.
    async fn list_groups(self) -> Result<Page, RequestError> {
        let PageQuery { table, listing, .. } = self;
        let vnodes = table.map().route_range(&listing.start, &listing.end);
        let mut groups = table.map().split_by_group(&vnodes);
        groups.retain(|(group, _)| listing.only_group.is_none_or(|only| only == *group));
        trace::record_range_groups(groups.len());
        if groups.is_empty() && listing.revision.is_some() {
            // A compacted revision must be reported even for an empty range.
            let any = table.groups().iter().find(|group| group.can_serve());
            groups.extend(any.map(|group| (group.id(), VnodeRanges::new())));
        }
        let is_snapshot =
            listing.revision.is_some() || planted::is(planted::SPLIT_LISTING_NOT_ATOMIC);
        match !is_snapshot && split::spans_ranges(&groups) {
            // This rare path is boxed to keep the common future small.
            true => Box::pin(self.list_snapshot(groups)).await,
            false => self.query_groups(groups).await,
        }
    }

    async fn query_groups(self, groups: Vec<GroupPart>) -> Result<Page, RequestError> {
        let only = |(_, keys): &GroupPart| keys.vnodes().only();
        let shared = groups.first().and_then(only).filter(|_| groups.len() > 1);
        if self.listing.revision.is_some()
            && shared.is_some()
            && groups.iter().all(|part| only(part) == shared)
        {
            return Box::pin(self.list_in_order(groups)).await;
        }
        self.list_shares(&groups).await
    }

    /// Reads a page from a share of each group, or from the items that the previous page has left.
    async fn list_shares(self, groups: &[GroupPart]) -> Result<Page, RequestError> {
        let PageQuery { table, listing, .. } = self;
        let (limits, is_alone) = (MergeLimits::new(listing, groups.len()), groups.len() == 1);
        let origin = listing.revision.map(|revision| (table.epoch(), revision));
        let ahead = listing.read_ahead.as_ref().zip(origin);
        let ahead = ahead.filter(|_| !is_alone && !listing.count_only);
        // A count needs a new reply from each group.
        let reusable = ahead.filter(|_| !listing.count);
        let kept = reusable.map(|(ahead, origin)| ahead.take(origin, &listing.start));
        let mut kept = kept.unwrap_or_default();
        let mut buffers = try_join_all(groups.iter().map(|part| {
            let buffer = kept.remove(&part.0);
            async move {
                match buffer {
                    Some(buffer) => Ok(buffer),
                    None => self.list_group(part, limits.share, is_alone).await,
                }
            }
        }))
        .await?;
        let page = self.complete_page(groups, &mut buffers, &limits).await?;
        if let (Some((ahead, origin)), Some(next)) = (ahead, &page.next) {
            let buffers = groups.iter().map(|part| part.0).zip(buffers).collect();
            ahead.keep(origin, next.clone(), buffers, limits.share.bytes);
        }
        Ok(page)
    }

    /// Completes the page from the first reply of each group. Without a revision, each group responds at its own highest
    /// revision, which may be far below a key returned by another group. Such a response is not known to be complete up to
    /// that key's revision, so the group is queried again with that revision as the minimum.
    async fn complete_page(
        self,
        groups: &[GroupPart],
        buffers: &mut [GroupBuffer],
        limits: &MergeLimits,
    ) -> Result<Page, RequestError> {
        let mut order = self.fill(groups, buffers, limits).await?;
        if self.listing.revision.is_none() {
            let newest = buffers.iter().filter_map(newest_item).max().unwrap_or(0);
            let behind = Vec::from_iter(
                (0..buffers.len())
                    .filter(|index| buffers[*index].revision < newest)
                    .map(|index| (index, PageSize::default())),
            );
            if !behind.is_empty() {
                let at_least = Revision(newest);
                let query = PageQuery { at_least, ..self };
                query.refill(groups, buffers, &behind, limits).await?;
                order = query.fill(groups, buffers, limits).await?;
            }
        }
        Ok(page(buffers, &order, self.listing, self.at_least))
    }

    /// Refills the buffers until they hold the page, and returns the order of its items.
    async fn fill(
        self,
        groups: &[GroupPart],
        buffers: &mut [GroupBuffer],
        limits: &MergeLimits,
    ) -> Result<Vec<usize>, RequestError> {
        let mut previous = 0;
        loop {
            let plan = merge::plan(buffers, limits);
            let progress: usize = buffers.iter().map(progress_of).sum();
            // Concurrent writes can shorten a repeated read. The page then ends early.
            if plan.refills.is_empty() || progress <= previous {
                return Ok(plan.order);
            }
            previous = progress;
            self.refill(groups, buffers, &plan.refills, limits).await?;
        }
    }

    /// Extends some buffers in one round. At a revision, a group continues after its buffer. Without one, the group
    /// starts again, because a page must show each directory in one state.
    async fn refill(
        self,
        groups: &[GroupPart],
        buffers: &mut [GroupBuffer],
        refills: &[(usize, PageSize)],
        limits: &MergeLimits,
    ) -> Result<(), RequestError> {
        let (is_snapshot, is_alone) = (self.listing.revision.is_some(), groups.len() == 1);
        let replies = try_join_all(refills.iter().map(|&(index, size)| {
            let (part, buffer) = (&groups[index], &buffers[index]);
            let (start, size) = match is_snapshot {
                true => (buffer.next_key(), size),
                false => (None, limits.replacement(buffer, size)),
            };
            async move {
                let mut listing = self.listing.clone();
                if is_snapshot {
                    // The first reply has the totals of the whole range.
                    listing.start = start.ok_or_else(unexpected)?;
                    (listing.count, listing.hash, listing.beside) = (false, false, Bytes::new());
                }
                let listing = &listing;
                let query = PageQuery { listing, ..self };
                query.list_group(part, size, is_alone).await
            }
        }))
        .await?;
        for ((index, _), reply) in refills.iter().zip(replies) {
            match is_snapshot {
                true => buffers[*index].append(reply),
                false => buffers[*index].replace(reply),
            }
        }
        Ok(())
    }

    /// Requests up to `size` from a group. `is_alone` means that the listing has no other group.
    async fn list_group(
        self,
        part: &GroupPart,
        size: PageSize,
        is_alone: bool,
    ) -> Result<GroupBuffer, RequestError> {
        let (router, table, listing) = (self.router, self.table, self.listing);
        let (at_least, deadline) = (self.at_least, self.deadline);
        let (group, mut vnodes) = part.clone();
        // All pages name the group's whole part of a split vnode, because its page cache compares the sets.
        let split = table.map().splits().vnodes().intersection(vnodes.vnodes());
        vnodes.union_with(&table.map().owned_in(group, split));
        let body = RequestBody::List(shard::List {
            start: listing.start.clone(),
            end: listing.end.clone(),
            vnodes: vnodes.to_packed().into(),
            limit: size.keys as u32,
            keys_only: listing.keys_only,
            delimiter: listing.delimiter.clone(),
            prefix_length: listing.prefix_length as u32,
            bytes_max: size.bytes as u32,
            revision: match planted::is(planted::LISTING_NOT_AT_REVISION) {
                true => 0,
                false => listing.revision.map_or(0, |revision| revision.0),
            },
            filter: listing.filter,
            count: listing.count,
            count_only: listing.count_only,
            hash: listing.hash,
            beside: listing.beside.clone(),
            may_shorten: listing.may_shorten,
            below_floor: listing.below_floor,
            is_pinned: listing.pin.is_some(),
        });
        if listing.prefers_local {
            let prefers_local = router.send_to_any_replica(table, group, &body, deadline);
            return prefers_local.await.and_then(buffer_of);
        }
        if is_alone && listing.revision.is_none() {
            let local =
                router.read_locally((table, group), &body, listing.mode, at_least, deadline);
            if let Some(reply) = local.await.map_err(RequestError::Failed)? {
                return buffer_of(reply);
            }
        }
        let retry = Retry::new(false, u64::from(group.0));
        let target = RouteTarget::Group(table, group);
        let sent = router.run_target(target, &body, at_least.0, retry, deadline, None);
        sent.await.and_then(buffer_of)
    }
}

fn unexpected() -> RequestError {
    RequestError::Failed(unexpected_reply(Outcome::Read))
}

fn buffer_of(reply: Reply) -> Result<GroupBuffer, RequestError> {
    GroupBuffer::new(reply).ok_or_else(unexpected)
}

/// Returns a number that grows with each item of a group, and at the end of its keys.
fn progress_of(buffer: &GroupBuffer) -> usize {
    buffer.listed.items.len() + usize::from(!buffer.listed.more)
}

/// Returns the highest modification revision among the keys that a group listed.
fn newest_item(buffer: &GroupBuffer) -> Option<u64> {
    let items = buffer.listed.items.iter();
    let records = items.filter_map(|item| item.record.as_ref());
    records.map(|record| record.mod_revision).max()
}

/// Takes the items of `order` from the buffers, and adds up the totals of the groups.
fn page(
    buffers: &mut [GroupBuffer],
    order: &[usize],
    listing: &Listing,
    at_least: Revision,
) -> Page {
    let lowest = buffers.iter().map(|buffer| buffer.revision).min();
    let lowest = lowest.map_or(at_least, Revision);
    let (items, next) = merge::take(buffers, order);
    let mut page = Page {
        items,
        next,
        revision: listing.revision.unwrap_or(lowest),
        count: 0,
        bytes: 0,
        metadata_bytes: 0,
        hash: 0,
        compacted: Revision(0),
        beside: None,
        scanned_bytes: 0,
    };
    for buffer in buffers {
        let listed = &mut buffer.listed;
        page.count += listed.count;
        page.bytes += listed.bytes;
        page.metadata_bytes += listed.metadata_bytes;
        page.hash = page.hash.wrapping_add(listed.hash);
        page.compacted = page.compacted.max(Revision(listed.compacted));
        page.beside = page.beside.take().or(listed.beside.take());
        page.scanned_bytes += buffer.scanned_bytes;
    }
    page
}
