//! Queries the placement leader for the wall-clock times of revisions.

use caucus_api::placement::{TimeMarks, TimesQuery};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_ring::FormatLevel;
use tokio::time::Instant;

use crate::{Error, Outcome, Router};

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
        let PlacementResponseBody::Times(marks) = self.call_placement(request, deadline).await?
        else {
            let why = "unexpected response from the placement leader";
            return Err(Error::unavailable(why, Outcome::Read));
        };
        Ok(Some(marks))
    }
}
