//! Queries the placement leader for the wall-clock times of revisions.

use caucus_api::placement::{TimeMarks, TimesQuery};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use tokio::time::Instant;

use crate::{Error, Outcome, Router};

impl Router {
    /// Returns the time marks that a query selects.
    pub async fn time_marks(
        &self,
        query: TimesQuery,
        deadline: Instant,
    ) -> Result<TimeMarks, Error> {
        let request = PlacementRequestBody::Times(query);
        let PlacementResponseBody::Times(marks) = self.call_placement(request, deadline).await?
        else {
            let why = "unexpected response from the placement leader";
            return Err(Error::unavailable(why, Outcome::Read));
        };
        Ok(marks)
    }
}
