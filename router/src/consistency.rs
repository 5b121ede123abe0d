//! Requests about the consistency checks of a group.

use caucus_api::placement::consistency_request::Step;
use caucus_api::placement::{ConsistencyRequest, ConsistencyResponse};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_ring::GroupId;
use futures::future::join_all;
use tokio::time::{Duration, Instant};

use crate::{PlacementError, Router};

/// The timeout for one node, so that an unreachable replica does not use up the request's time.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

impl Router {
    /// Returns whether a consistency check of a group is running, and the latest result that any replica has. With
    /// `start`, the group's leader first starts a check unless one is running.
    pub async fn consistency(
        &self,
        group: GroupId,
        start: bool,
        deadline: Instant,
    ) -> Result<ConsistencyResponse, PlacementError> {
        let unavailable = |last: &str| PlacementError::Unavailable {
            last: last.to_owned(),
        };
        let map = self
            .map()
            .ok_or_else(|| unavailable("there is no cluster map yet"))?;
        let mut groups = map.groups().iter().chain([map.placement()]);
        let record = groups.find(|record| record.id == group);
        let replicas = record.into_iter().flat_map(|record| &record.replicas);
        let request = PlacementRequestBody::Consistency(ConsistencyRequest {
            step: if start { Step::Start } else { Step::Status }.into(),
            group: group.0,
            ..ConsistencyRequest::default()
        });
        let limit = NODE_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
        let nodes = replicas.filter_map(|replica| map.node(replica.node));
        let client = &self.shared.placement;
        let calls = nodes.map(|it| client.call_replica(&it.peer_address, request.clone(), limit));
        let mut merged = None;
        for response in join_all(calls).await {
            // After a start, only the leader's previous result is known to precede the new check.
            if let Ok(PlacementResponseBody::Consistency(response)) = response
                && (response.is_checking || !start)
            {
                let merged = merged.get_or_insert_with(ConsistencyResponse::default);
                merged.is_checking |= response.is_checking;
                let checks = merged.last.take().into_iter().chain(response.last);
                merged.last = checks.max_by_key(|check| (check.index, check.time_ms));
            }
        }
        merged.ok_or_else(|| match start {
            true => {
                unavailable("the group has no reachable leader that supports consistency checks")
            }
            false => unavailable("no replica that supports consistency checks has responded"),
        })
    }
}
