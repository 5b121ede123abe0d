//! Listings that include a split directory.
//!
//! An undivided directory is in one group, so a page shows a snapshot of its keys. A split must not take that away, so a
//! page that includes several of its groups is read at one revision. Within the directory, the ranges are in key order, so
//! most pages need only the first group.

use caucus_api::ReplyBody;
use caucus_api::shard::Reply;
use caucus_ring::{GroupId, VnodeRanges, VnodeSet};
use futures::future::try_join_all;

use super::{Listing, PageQuery};
use crate::Reason;
use crate::attempt::RequestError;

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
    pub(super) async fn list_snapshot(
        self,
        groups: Vec<GroupPart>,
    ) -> Result<Vec<Reply>, RequestError> {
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
                Err(failed) => return Err(failed),
                Ok(mut replies) => {
                    // A group may have applied later writes, which the page does not reflect.
                    replies
                        .iter_mut()
                        .for_each(|reply| reply.revision = revision.0);
                    return Ok(replies);
                }
            }
        }
    }

    /// Queries several groups that share one vnode: the group with the first keys, and then the others as far as the page
    /// needs them.
    pub(super) async fn list_in_order(
        self,
        mut groups: Vec<GroupPart>,
    ) -> Result<Vec<Reply>, RequestError> {
        let listing = self.listing;
        groups.sort_by(|one, other| first_key(one).cmp(first_key(other)));
        let query = |part: &GroupPart, parts, listing| {
            PageQuery { listing, ..self }.list_group(part.clone(), parts)
        };
        let counting = Listing {
            limit: 1,
            keys_only: true,
            ..listing.clone()
        };
        if listing.count_only || listing.hash {
            return try_join_all(groups.iter().map(|part| query(part, groups.len(), listing)))
                .await;
        }
        let (first, rest) = (query(&groups[0], 1, listing).await?, &groups[1..]);
        let last = match &first.body {
            Some(ReplyBody::Listed(listed)) if listed.more => listed.items.last(),
            Some(_) | None => None,
        };
        let of_rest = match last.is_some_and(|last| &last.key[..] < first_key(&rest[0])) {
            true if !listing.count => return Ok(vec![first]),
            // The merge ends the page before any of their keys. A page of one key lets a group cache its count.
            true => &counting,
            false => listing,
        };
        let mut replies =
            try_join_all(rest.iter().map(|part| query(part, rest.len(), of_rest))).await?;
        replies.push(first);
        Ok(replies)
    }
}
