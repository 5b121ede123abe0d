//! Skips revisions, for restores and imports.

use caucus_api::placement::{GrantRequest, LastGranted};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_ring::Revision;
use futures::future::try_join_all;
use tokio::time::Instant;

use crate::granted::UNEXPECTED;
use crate::{Error, Outcome, Router};

/// The maximum number of revisions in one grant.
const BLOCK_MAX: u64 = 1 << 20;
/// The maximum number of concurrent block requests.
const BLOCKS: usize = 64;

impl Router {
    /// Skips all revisions up to `revision`, so that later writes get higher ones, and returns the last granted
    /// revision. This lets the cluster replace another store whose revisions clients have already seen.
    pub async fn skip_to(&self, revision: Revision, deadline: Instant) -> Result<Revision, Error> {
        self.announce_skip(revision.0, deadline).await?;
        let skip = PlacementRequestBody::LastGranted(LastGranted {
            skip_to: revision.0,
            ..LastGranted::default()
        });
        self.call_placement(skip, deadline).await?;
        let mut last = self.granted(deadline).await?.0;
        // The oracle of an earlier release ignores that request, and skips only in blocks.
        while last < revision.0 {
            // One leadership confirmation covers all concurrent requests.
            let missing = (last..revision.0).step_by(BLOCK_MAX as usize);
            let blocks = missing
                .take(BLOCKS)
                .map(|from| (revision.0 - from).min(BLOCK_MAX));
            let granted = try_join_all(blocks.map(|count| self.skip(count as u32, deadline)));
            last = granted.await?.into_iter().fold(last, u64::max);
        }
        self.observe_revision(last);
        Ok(Revision(last))
    }

    /// Skips `count` revisions and returns the last of them.
    async fn skip(&self, count: u32, deadline: Instant) -> Result<u64, Error> {
        let question = PlacementRequestBody::GrantRequest(GrantRequest {
            count,
            ..GrantRequest::default()
        });
        match self.call_placement(question, deadline).await? {
            PlacementResponseBody::Granted(block) => {
                Ok(block.first + u64::from(block.count).saturating_sub(1))
            }
            _ => Err(Error::unavailable(UNEXPECTED, Outcome::Read)),
        }
    }
}
