//! Skips revisions, for restores and imports.

use caucus_api::PlacementRequestBody;
use caucus_api::placement::LastGranted;
use caucus_ring::Revision;
use tokio::time::Instant;

use crate::{Error, Router};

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
        self.granted(deadline).await
    }
}
