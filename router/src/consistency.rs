//! Requests about the consistency checks of a group.

use caucus_api::placement::consistency_request::Step;
use caucus_api::placement::{ConsistencyRequest, ConsistencyResponse};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_ring::{GroupId, NodeId};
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
        let nodes = self.consistency_by_node(group, start, deadline).await?;
        Ok(ConsistencyResponse {
            is_checking: nodes.iter().any(|(_, it)| it.is_checking),
            last: (nodes.into_iter().filter_map(|(_, it)| it.last))
                .max_by_key(|check| (check.index, check.time_ms)),
            ..ConsistencyResponse::default()
        })
    }

    /// Like [`Router::consistency`], but returns the state of each node that has responded. With `start`, the list contains
    /// only the nodes that run the check. The list is never empty.
    pub async fn consistency_by_node(
        &self,
        group: GroupId,
        start: bool,
        deadline: Instant,
    ) -> Result<Vec<(NodeId, ConsistencyResponse)>, PlacementError> {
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
        let nodes = Vec::from_iter(nodes);
        let calls = nodes.iter();
        let calls = calls.map(|it| client.call_replica(&it.peer_address, request.clone(), limit));
        let responses = join_all(calls).await;
        let mut states = Vec::new();
        for (node, response) in nodes.iter().zip(responses) {
            if let Ok(PlacementResponseBody::Consistency(response)) = response
                && (response.is_checking || !start)
            {
                states.push((node.id, *response));
            }
        }
        match (states.is_empty(), start) {
            (false, _) => Ok(states),
            (true, true) => Err(unavailable(
                "the group has no reachable leader that supports consistency checks",
            )),
            (true, false) => Err(unavailable(
                "no replica that supports consistency checks has responded",
            )),
        }
    }
}
