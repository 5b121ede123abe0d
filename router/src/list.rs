//! Listings: one question to each group that can hold keys of the range, one merged page.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::limits::PAGE_BYTES_MAX;
use caucus_api::shard::{self, Filter, Item, Record, Reply};
use caucus_api::{ReplyBody, RequestBody};
use caucus_planted as planted;
use caucus_ring::{GroupId, Revision, VnodeSet};
use futures::future::{BoxFuture, try_join_all};
use tokio::time::Instant;

use crate::attempt::{RequestError, Target};
use crate::merge::merge;
use crate::retry::Retry;
use crate::route::Table;
use crate::router::nonsense;
use crate::{Error, Outcome, ReadAhead, Router};

/// No group's part of a page is smaller than this.
const GROUP_BYTES_MIN: usize = 64 << 10;

/// The keys to list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// The first key.
    pub start: Bytes,
    /// The first key after the range; empty: no end.
    pub end: Bytes,
    /// Items of the page, folded ones included.
    pub limit: usize,
    /// Records without their values.
    pub keys_only: bool,
    /// Keys that hold this after the first `prefix_length` bytes are folded; empty: none are.
    pub delimiter: Bytes,
    /// The bytes of `start` that all keys have in common.
    pub prefix_length: usize,
    /// As of this revision: one snapshot of all groups. `None`: as each group is.
    pub revision: Option<Revision>,
    /// Only records within these bounds, whatever their keys.
    pub filter: Option<Filter>,
    /// Count all keys from `start` on, also those beyond the page and outside the filter.
    pub count: bool,
    /// Nothing but the count.
    pub count_only: bool,
    /// The hash of all records of the range as well.
    pub hash: bool,
    /// A key of the only vnode that has keys of the range, read at the same moment; empty: none.
    pub beside: Bytes,
    /// With a revision: any replicas answer that have all up to there, without a majority.
    pub near: bool,
    /// For a caller that reads page after page at a revision, without a delimiter, a hash or a key beside the range.
    pub read_ahead: Option<ReadAhead>,
}

/// A page of a listing.
#[derive(Debug, Clone, PartialEq)]
pub struct Page {
    /// In ascending order; folded prefixes have no record.
    pub items: Vec<Item>,
    /// The beginning of the next page; `None`: this was the last.
    pub next: Option<Bytes>,
    /// All changes up to this revision are in what was read.
    pub revision: Revision,
    /// Keys of the range, if that was asked for.
    pub count: u64,
    /// The bytes of all keys of the range and of their values, if nothing but the count was asked for.
    pub bytes: u64,
    /// The sum of the hashes of all records of the range, if that was asked for.
    pub hash: u64,
    /// The highest revision below which nothing can be read in some group that was asked.
    pub compacted: Revision,
    /// The record of the key that was to be read beside the range.
    pub beside: Option<Box<Record>>,
}

impl Router {
    /// Reads a page of a range, from all groups that can hold keys of it.
    ///
    /// Each group is read linearizably, but not all at one revision; so the page's revision is the
    /// smallest of theirs: whoever goes on from there misses nothing. It is never below `at_least`, nor
    /// below what the groups that were asked first showed. With a revision in the listing, all are read
    /// as of that.
    ///
    /// Boxed, so that it is compiled in this crate, and not in each one that calls it.
    pub fn list<'a>(
        &'a self,
        listing: &'a Listing,
        at_least: Revision,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Page, Error>> {
        Box::pin(self.list_all(listing, at_least, deadline))
    }

    async fn list_all(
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
            let failed = match self.table() {
                None => RequestError::Stale { is_unknown: false },
                Some(table) => match self.list_groups(&table, listing, at_least, deadline).await {
                    Ok(replies) => {
                        let mut page = page(replies, listing.limit, at_least)?;
                        page.revision = listing.revision.unwrap_or(page.revision);
                        return Ok(page);
                    }
                    Err(failed) => failed,
                },
            };
            self.pause_for_map(failed, &mut retry, deadline).await?;
        }
    }

    /// Asks every group of the range. A group answers with its own highest revision, which may lie far
    /// below what another one shows, and nothing says then that it is complete up to there: it is asked
    /// once more, for an answer at or above that.
    async fn list_groups(
        &self,
        table: &Arc<Table>,
        listing: &Listing,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<Vec<Reply>, RequestError> {
        let vnodes = table.map().route_range(&listing.start, &listing.end);
        let mut groups = table.map().split_by_group(&vnodes);
        if groups.is_empty() && listing.revision.is_some() {
            // Whether that revision is kept is told even of a range that can't hold anything.
            let any = table.groups().iter().find(|group| group.can_serve());
            groups.extend(any.map(|group| (group.id(), VnodeSet::new())));
        }
        let parts = groups.len();
        let is_buffered = parts > 1 && listing.revision.is_some() && !listing.count_only;
        let ahead = listing.read_ahead.as_ref().filter(|_| is_buffered);
        let ask = &|(group, vnodes), at_least| async move {
            let reusable = ahead.filter(|_| !listing.count);
            let rest = reusable.and_then(|ahead| ahead.rest(table.epoch(), group, &listing.start));
            if let Some(rest) = rest {
                return Ok(rest);
            }
            let reply = self.list_group(table, group, vnodes, parts, listing, at_least, deadline);
            let reply = reply.await?;
            if let Some(ahead) = ahead {
                ahead.keep(table.epoch(), group, &reply);
            }
            Ok::<Reply, RequestError>(reply)
        };
        let first = groups.iter().cloned().map(|group| ask(group, at_least));
        let mut replies = try_join_all(first).await?;
        if listing.revision.is_some() {
            return Ok(replies);
        }
        let newest = replies.iter().filter_map(newest_item).max().unwrap_or(0);
        let asked = replies.iter_mut().zip(groups);
        let behind = asked.filter(|(reply, _)| reply.revision < newest);
        let again = behind.map(|(reply, group)| async move {
            *reply = ask(group, Revision(newest)).await?;
            Ok::<(), RequestError>(())
        });
        try_join_all(again).await?;
        Ok(replies)
    }

    #[allow(clippy::too_many_arguments)]
    async fn list_group(
        &self,
        table: &Arc<Table>,
        group: GroupId,
        vnodes: VnodeSet,
        parts: usize,
        listing: &Listing,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<Reply, RequestError> {
        let body = RequestBody::List(shard::List {
            start: listing.start.clone(),
            end: listing.end.clone(),
            vnodes: vnodes.to_packed().into(),
            // Any one group may hold the whole page.
            limit: listing.limit as u32,
            keys_only: listing.keys_only,
            delimiter: listing.delimiter.clone(),
            prefix_length: listing.prefix_length as u32,
            bytes_max: (PAGE_BYTES_MAX / parts).max(GROUP_BYTES_MIN) as u32,
            revision: match planted::is(planted::LISTING_NOT_AT_REVISION) {
                true => 0,
                false => listing.revision.map_or(0, |revision| revision.0),
            },
            filter: listing.filter,
            count: listing.count,
            count_only: listing.count_only,
            hash: listing.hash,
            beside: listing.beside.clone(),
        });
        if listing.near {
            return self.ask_any(table, group, &body, deadline).await;
        }
        let retry = Retry::new(false, u64::from(group.0));
        let target = Target::Group(table, group);
        self.run_target(target, &body, at_least.0, retry, deadline, None)
            .await
    }
}

/// The revision of the newest key that a group listed.
fn newest_item(reply: &Reply) -> Option<u64> {
    let Some(ReplyBody::Listed(listed)) = &reply.body else {
        return None;
    };
    let records = listed.items.iter().filter_map(|item| item.record.as_ref());
    records.map(|record| record.mod_revision).max()
}

fn page(replies: Vec<Reply>, limit: usize, at_least: Revision) -> Result<Page, Error> {
    let revision = replies.iter().map(|reply| reply.revision).min();
    let mut pages = Vec::with_capacity(replies.len());
    let (mut count, mut bytes, mut hash, mut compacted) = (0, 0, 0_u64, 0);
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
            Some(_) | None => return Err(nonsense(Outcome::Read)),
        }
    }
    let merged = merge(pages, limit).ok_or_else(|| nonsense(Outcome::Read))?;
    Ok(Page {
        items: merged.items,
        next: merged.next,
        revision: revision.map_or(at_least, Revision),
        count,
        bytes,
        hash,
        compacted: Revision(compacted),
        beside,
    })
}
