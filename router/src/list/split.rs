//! Listings that include a split directory.
//!
//! An undivided directory is in one group, so a page shows a snapshot of its keys. A split must not take that away, so a
//! page that includes several of its groups is read at one revision. Within the directory, the ranges are in key order, so
//! most pages need only the first group.

use caucus_ring::{GroupId, VnodeRanges, VnodeSet};
use futures::future::try_join_all;

use super::{Listing, Page, PageQuery, page};
use crate::Reason;
use crate::attempt::RequestError;
use crate::group_buffer::PageSize;
use crate::merge::{self, MergeLimits};

/// A group, and its part of a listing.
pub(super) type GroupPart = (GroupId, VnodeRanges);

fn first_key((_, keys): &GroupPart) -> &[u8] {
    keys.iter().next().map_or(&[], |(_, start, _)| start)
}

/// Whether several groups of a listing share a vnode.
pub(super) fn spans_ranges(groups: &[GroupPart]) -> bool {
    let mut seen = VnodeSet::new();
    groups.iter().any(|(_, keys)| {
        let is_shared = !keys.vnodes().intersection(&seen).is_empty();
        seen.union_with(keys.vnodes());
        is_shared
    })
}

impl PageQuery<'_> {
    /// Reads a listing without a revision at the last granted revision.
    pub(super) async fn list_snapshot(self, groups: Vec<GroupPart>) -> Result<Page, RequestError> {
        loop {
            let granted = self.router.granted(self.deadline).await;
            let revision = granted.map_err(RequestError::Failed)?;
            let listing = &Listing {
                revision: Some(revision),
                pin: Some(self.router.pin(revision)),
                // The buffer serves one revision, and the next page has another.
                read_ahead: None,
                ..self.listing.clone()
            };
            let snapshot = PageQuery { listing, ..self };
            match snapshot.query_groups(groups.clone()).await {
                // The pin is broken, and the client did not ask for this revision.
                Err(RequestError::Failed(error))
                    if matches!(error.reason, Reason::Compacted { .. }) => {}
                result => return result,
            }
        }
    }

    /// Queries several groups that share one vnode: the group with the first keys, and then the others as far as the page
    /// needs them.
    pub(super) async fn list_in_order(
        self,
        mut groups: Vec<GroupPart>,
    ) -> Result<Page, RequestError> {
        let listing = self.listing;
        groups.sort_by(|one, other| first_key(one).cmp(first_key(other)));
        if listing.count_only || listing.hash {
            return self.list_shares(&groups).await;
        }
        let rest = &groups[1..];
        let limits = MergeLimits::new(listing, rest.len());
        let first = self.list_group(&groups[0], limits.page, false).await?;
        let last = first.listed.items.last().filter(|_| first.listed.more);
        let ends_in_first = last.is_some_and(|last| &last.key[..] < first_key(&rest[0]));
        let mut buffers = vec![first];
        if !ends_in_first {
            let shares = try_join_all(
                rest.iter()
                    .map(|part| self.list_group(part, limits.share, false)),
            );
            buffers.extend(shares.await?);
            return self.complete_page(&groups, &mut buffers, &limits).await;
        }
        if listing.count {
            // The merge ends the page before any of their keys. A page of one key lets a group cache its count.
            let listing = &Listing {
                keys_only: true,
                ..listing.clone()
            };
            let counting = PageQuery { listing, ..self };
            let size = PageSize {
                keys: 1,
                ..limits.share
            };
            let counts = try_join_all(
                rest.iter()
                    .map(|part| counting.list_group(part, size, false)),
            );
            buffers.extend(counts.await?);
        }
        let order = merge::plan(&buffers, &limits).order;
        Ok(page(&mut buffers, &order, listing, self.at_least))
    }
}
