//! The rules by which identical listings share a page.

use caucus_ring::Revision;
use tokio::time::Instant;

use super::{Listing, Page, SharedListings};
use crate::state::{ListingKey, PageResult};
use crate::{Error, Outcome, Router};

impl Router {
    /// Reads one page of a range from all groups that can hold its keys.
    ///
    /// Each group is read linearizably, but the groups are not read at one revision. The page's revision is therefore
    /// the lowest of theirs, so a client that resumes from it misses no change. It is never below `at_least`, or below
    /// the revisions of the keys that the groups returned in the first round. If the listing has a revision, all groups
    /// are read at that revision. A page always shows a snapshot of each directory, even of a split one.
    ///
    /// Identical concurrent listings share a read that starts after their arrival. Each page reports the whole cost.
    pub async fn list(
        &self,
        listing: &Listing,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<Page, Error> {
        let key = ListingKey {
            listing: listing.clone(),
            unseen: (at_least > self.highest()).then_some(at_least),
        };
        let accepts = move |result: &PageResult| satisfies(result, at_least);
        let read = move || async move {
            (
                at_least,
                self.list_unshared(listing, at_least, deadline).await,
            )
        };
        let SharedListings(reads) = &self.shared.listings;
        match reads.read(key, deadline, accepts, read).await {
            Some((_, result)) => result,
            None => Err(Error::unavailable(
                "the shared listing timed out",
                Outcome::Read,
            )),
        }
    }
}

/// Whether another caller's result is valid for a caller with this minimum revision.
fn satisfies((required, result): &PageResult, at_least: Revision) -> bool {
    match result {
        Ok(page) => at_least <= page.revision.max(*required),
        Err(error) => !error.is_transient(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_page_and_a_transient_error_are_not_shared() {
        let page = super::super::page(&mut [], &[], &Listing::default(), Revision(7));
        for (result, at_least, is_shared) in [
            (Ok(page.clone()), 7, true),
            (Ok(page), 8, false),
            (Err(Error::compacted(3)), 0, true),
            (Err(Error::no_map(Outcome::Read)), 0, false),
        ] {
            assert_eq!(
                satisfies(&(Revision(5), result), Revision(at_least)),
                is_shared
            );
        }
    }
}
