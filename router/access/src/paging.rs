//! Reads in several steps that share one pinned revision.

use caucus_api::shard::Item;
use caucus_ring::Revision;
use caucus_router::{Error, HistoryPin, Listing, Page, PartialRead, Read, Reason};
use tokio::time::Instant;

use crate::accessor::Accessor;

impl Accessor {
    /// Pins a revision that this node has chosen, or one at which the reader has already succeeded.
    pub fn pin(&self, revision: Revision) -> HistoryPin {
        self.shared.router.pin(revision)
    }

    /// Fetches the value of a partial read. Its batch has already checked the permission and charged for the value.
    pub async fn complete_read(
        &self,
        partial: &PartialRead,
        deadline: Instant,
    ) -> Result<Read, Error> {
        self.shared.router.complete_read(partial, deadline).await
    }

    /// Pins the last revision that the oracle has granted.
    pub async fn pin_latest(&self, deadline: Instant) -> Result<HistoryPin, Error> {
        Ok(self.pin(self.granted(deadline).await?))
    }

    /// Runs a read that has sent nothing to its client. If its pin is broken, the read restarts at the latest revision,
    /// until the deadline.
    pub async fn read_pinned<T, F>(
        &self,
        mut pin: HistoryPin,
        deadline: Instant,
        read: impl Fn(HistoryPin) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match read(pin).await {
                Err(error) if matches!(error.reason, Reason::Compacted { .. }) => {}
                result => return result,
            }
            pin = self.pin_latest(deadline).await?;
        }
    }

    /// Reads the first page of a listing. If the listing's pin is broken, the listing moves to the latest revision.
    pub async fn list_first(
        &self,
        listing: &mut Listing,
        deadline: Instant,
    ) -> Result<Page, Error> {
        let Some(pin) = listing.pin.clone() else {
            return self.list(listing, Revision(0), deadline).await;
        };
        let original = &*listing;
        let read = move |pin: HistoryPin| async move {
            let mut attempt = original.clone();
            // The nearby replicas may not have a later revision.
            attempt.prefers_local &= attempt.revision == Some(pin.revision());
            attempt.read_at(pin);
            let page = self.list(&attempt, Revision(0), deadline).await;
            page.map(|page| (page, attempt))
        };
        // The box keeps this future out of the memory of listings without a pin.
        let (page, attempt) = Box::pin(self.read_pinned(pin, deadline, read)).await?;
        *listing = attempt;
        Ok(page)
    }

    /// Visits the items of all pages of a listing at one revision, and returns that revision.
    pub async fn scan(
        &self,
        mut listing: Listing,
        deadline: Instant,
        mut visit: impl FnMut(Item),
    ) -> Result<Revision, Error> {
        let mut page = self.list(&listing, Revision(0), deadline).await?;
        let revision = page.revision;
        loop {
            page.items.into_iter().for_each(&mut visit);
            let Some(next) = page.next else {
                return Ok(revision);
            };
            (listing.start, listing.revision) = (next, Some(revision));
            listing.pin.get_or_insert_with(|| self.pin(revision));
            page = self.list(&listing, Revision(0), deadline).await?;
        }
    }
}
