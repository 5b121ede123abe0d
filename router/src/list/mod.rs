//! Listings: one request to each group that can hold keys of the range, merged into one page.

mod shared;
mod split;

use std::sync::Arc;

use caucus_api::limits::PAGE_BYTES_MAX;
use caucus_api::shard::{self, Reply};
use caucus_api::{ReplyBody, RequestBody};
use caucus_planted as planted;
use caucus_ring::{Revision, VnodeRanges};
use futures::future::try_join_all;
use tokio::time::Instant;

use crate::attempt::{RequestError, RouteTarget};
use crate::merge::merge;
use crate::retry::Retry;
use crate::route::RoutingTable;
use crate::router::unexpected_reply;
pub(crate) use crate::state::SharedListings;
pub use crate::state::{Listing, Page, ReadCoalescer};
use crate::{Error, Outcome, Router};

/// The minimum byte budget for one group's part of a page.
const GROUP_BYTES_MIN: usize = 64 << 10;
/// The byte budget of a page that the caller combines with others. It leaves room for the encoding within the 4 MiB that
/// a link reserves for a frame, because the link copies a frame that outgrows that buffer.
const COMBINED_PAGE_BYTES: usize = PAGE_BYTES_MAX / 8 * 7;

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
    async fn list_unshared(
        &self,
        listing: &Listing,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<Page, Error> {
        if let Some(revision) = listing.revision.filter(|_| !listing.near) {
            self.check_granted(revision, deadline).await?;
        }
        let mut retry = Retry::new(false, listing.start.len() as u64);
        loop {
            let replies = match &self.table() {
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
            match replies {
                Ok(replies) => return page(replies, listing, at_least),
                Err(failed) => self.pause_for_map(failed, &mut retry, deadline).await?,
            }
        }
    }
}

impl PageQuery<'_> {
    /// Queries the groups of the range.
    async fn list_groups(self) -> Result<Vec<Reply>, RequestError> {
        let PageQuery { table, listing, .. } = self;
        let vnodes = table.map().route_range(&listing.start, &listing.end);
        let mut groups = table.map().split_by_group(&vnodes);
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

    /// Queries groups and returns their replies. Without a revision, each group responds at its own highest revision,
    /// which may be far below a key returned by another group. Such a response is not known to be complete up to that
    /// key's revision, so the group is queried again with that revision as the minimum.
    async fn query_groups(self, groups: Vec<split::GroupPart>) -> Result<Vec<Reply>, RequestError> {
        let PageQuery { table, listing, .. } = self;
        let only = |(_, keys): &split::GroupPart| keys.vnodes().only();
        let shared = groups.first().and_then(only).filter(|_| groups.len() > 1);
        if listing.revision.is_some()
            && shared.is_some()
            && groups.iter().all(|part| only(part) == shared)
        {
            return Box::pin(self.list_in_order(groups)).await;
        }
        let parts = groups.len();
        let is_buffered = parts > 1 && listing.revision.is_some() && !listing.count_only;
        let ahead = listing.read_ahead.as_ref().filter(|_| is_buffered);
        let send_request = &|(group, vnodes), at_least| async move {
            let reusable = ahead.filter(|_| !listing.count);
            let rest = reusable.and_then(|ahead| ahead.rest(table.epoch(), group, &listing.start));
            if let Some(rest) = rest {
                return Ok(rest);
            }
            let query = PageQuery { at_least, ..self };
            let reply = query.list_group((group, vnodes), parts).await?;
            if let Some(ahead) = ahead {
                ahead.keep(table.epoch(), group, &reply);
            }
            Ok::<Reply, RequestError>(reply)
        };
        let first = groups
            .iter()
            .cloned()
            .map(|group| send_request(group, self.at_least));
        let mut replies = try_join_all(first).await?;
        if listing.revision.is_some() {
            return Ok(replies);
        }
        let newest = replies.iter().filter_map(newest_item).max().unwrap_or(0);
        let requests = replies.iter_mut().zip(groups);
        let behind = requests.filter(|(reply, _)| reply.revision < newest);
        let again = behind.map(|(reply, group)| async move {
            let discarded = reply.scanned_bytes;
            *reply = send_request(group, Revision(newest)).await?;
            reply.scanned_bytes += discarded;
            Ok::<(), RequestError>(())
        });
        try_join_all(again).await?;
        Ok(replies)
    }

    async fn list_group(
        self,
        (group, mut vnodes): split::GroupPart,
        parts: usize,
    ) -> Result<Reply, RequestError> {
        let (router, table, listing) = (self.router, self.table, self.listing);
        let (at_least, deadline) = (self.at_least, self.deadline);
        // All pages name the group's whole part of a split vnode, because its page cache compares the sets.
        let split = table.map().splits().vnodes().intersection(vnodes.vnodes());
        vnodes.union_with(&table.map().owned_in(group, split));
        let page_bytes = match listing.may_shorten {
            true => COMBINED_PAGE_BYTES,
            false => PAGE_BYTES_MAX,
        };
        let body = RequestBody::List(shard::List {
            start: listing.start.clone(),
            end: listing.end.clone(),
            vnodes: vnodes.to_packed().into(),
            // Any one group may hold the whole page.
            limit: listing.limit as u32,
            keys_only: listing.keys_only,
            delimiter: listing.delimiter.clone(),
            prefix_length: listing.prefix_length as u32,
            bytes_max: (page_bytes / parts).max(GROUP_BYTES_MIN) as u32,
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
        if listing.near {
            let near = router.send_to_any_replica(table, group, &body, deadline);
            return near.await.map(with_cost);
        }
        if parts == 1 && listing.revision.is_none() {
            let local =
                router.read_locally((table, group), &body, listing.mode, at_least, deadline);
            if let Some(reply) = local.await.map_err(RequestError::Failed)? {
                return Ok(with_cost(reply));
            }
        }
        let retry = Retry::new(false, u64::from(group.0));
        let target = RouteTarget::Group(table, group);
        let sent = router.run_target(target, &body, at_least.0, retry, deadline, None);
        sent.await.map(with_cost)
    }
}

fn with_cost(mut reply: Reply) -> Reply {
    reply.scanned_bytes = reply.scan_cost();
    reply
}

/// Returns the highest modification revision among the keys that a group listed.
fn newest_item(reply: &Reply) -> Option<u64> {
    let Some(ReplyBody::Listed(listed)) = &reply.body else {
        return None;
    };
    let records = listed.items.iter().filter_map(|item| item.record.as_ref());
    records.map(|record| record.mod_revision).max()
}

fn page(replies: Vec<Reply>, listing: &Listing, at_least: Revision) -> Result<Page, Error> {
    let lowest = replies.iter().map(|reply| reply.revision).min();
    let lowest = lowest.map_or(at_least, Revision);
    let mut pages = Vec::with_capacity(replies.len());
    let (mut count, mut bytes, mut hash, mut compacted) = (0, 0, 0_u64, 0);
    let scanned_bytes = replies.iter().map(|reply| reply.scanned_bytes).sum();
    let mut beside = None;
    for reply in replies {
        match reply.body {
            Some(ReplyBody::Listed(mut listed)) => {
                beside = beside.or(listed.beside.take());
                count += listed.count;
                bytes += listed.bytes;
                hash = hash.wrapping_add(listed.hash);
                compacted = listed.compacted.max(compacted);
                pages.push(listed);
            }
            Some(_) | None => return Err(unexpected_reply(Outcome::Read)),
        }
    }
    let metadata_bytes = pages.iter().map(|page| page.metadata_bytes).sum();
    let merged = merge(pages, listing.limit).ok_or_else(|| unexpected_reply(Outcome::Read))?;
    Ok(Page {
        items: merged.items,
        next: merged.next,
        revision: listing.revision.unwrap_or(lowest),
        count,
        bytes,
        metadata_bytes,
        hash,
        compacted: Revision(compacted),
        beside,
        scanned_bytes,
    })
}
