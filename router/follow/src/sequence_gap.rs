//! The gap that a forced promotion leaves in sequences, which advance as far as the revisions do.
//!
//! One allocation can take 2^32 numbers, for which the clock revision needs 72 minutes. The time since the previous fork
//! is therefore no bound for the numbers that the source has issued unseen.

use bytes::Bytes;
use caucus_api::forks::REVISIONS_SKIPPED;
use caucus_api::range::prefix_end;
use caucus_ring::Revision;
use caucus_router::Listing;

use crate::Follower;
use crate::follower::deadline;

const COUNTERS: &[u8] = b"/@counter/";

/// Returns `revision`, raised if it is less than a full skip above `known`. Two standbys keep their order.
fn with_full_skip(known: u64, revision: u64) -> u64 {
    match revision.saturating_sub(known) < REVISIONS_SKIPPED {
        true => revision.saturating_add(REVISIONS_SKIPPED),
        false => revision,
    }
}

impl Follower {
    /// Raises the revision of a forced promotion to a full skip above `known`, unless the copy has no counter.
    pub(crate) async fn cover_sequences(&self, known: u64, revision: u64) -> u64 {
        let raised = with_full_skip(known, revision);
        if raised == revision {
            return revision;
        }
        let listing = Listing {
            start: Bytes::from_static(COUNTERS),
            end: prefix_end(COUNTERS).unwrap_or_default(),
            limit: 1,
            keys_only: true,
            ..Listing::default()
        };
        match self.router.list(&listing, Revision(0), deadline()).await {
            Ok(page) if page.items.is_empty() => revision,
            Ok(_) => raised,
            Err(error) => {
                tracing::warn!(%error, "failed to list the counters, so the promotion assumes that some exist");
                raised
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::forks::{clock_revision, revision_after_fork};

    use super::*;

    #[test]
    fn sequences_get_a_full_skip_soon_after_a_fork() {
        let now_ms = 1_900_000_000_000;
        let forced = |known, now_ms| with_full_skip(known, revision_after_fork(known, now_ms));
        let recent = clock_revision(now_ms - 60_000);
        assert!(forced(recent, now_ms) >= recent + REVISIONS_SKIPPED);
        assert!(forced(recent, now_ms + 1) > forced(recent, now_ms));
        assert_eq!(forced(7, now_ms), clock_revision(now_ms));
    }
}
