//! Queries the placement leader for the wall-clock times of revisions.

use caucus_api::placement::{TimeMarks, TimesQuery};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_ring::FormatLevel;
use tokio::time::Instant;

use crate::{Error, Outcome, Reason, Router};

impl Router {
    /// Returns the time marks that a query selects, or `None` if the cluster's format level records no times.
    pub async fn time_marks(
        &self,
        query: TimesQuery,
        deadline: Instant,
    ) -> Result<Option<TimeMarks>, Error> {
        let map = self.map().ok_or_else(|| Error::no_map(Outcome::Read))?;
        if !map.pending().supports(FormatLevel::Recovery) {
            return Ok(None);
        }
        let request = PlacementRequestBody::Times(query);
        let cause = match self.shared.placement.call(request, deadline).await {
            Ok(PlacementResponseBody::Times(marks)) => return Ok(Some(marks)),
            Ok(_) => "unexpected response from the placement leader".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(Error {
            reason: Reason::Unavailable(cause),
            outcome: Outcome::Read,
        })
    }
}
