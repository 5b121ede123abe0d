//! Starting the local placement replica, and sending requests to the placement group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_accounts::Accounts;
use caucus_api::placement::move_report::Step;
use caucus_api::placement::move_status::State;
use caucus_api::placement::{
    AccountsSince, Activate, ChangeReport, ChangeStatus, GrantRequest, MoveReport, Request, Retire,
    RulesReport,
};
use caucus_api::shard::EarlyGrant;
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_client::{AuthCache, Leading, Maps, PlacementClient, PlacementError};
use caucus_placement::{Placement, PlacementParts};
use caucus_raft::Host;
use caucus_ring::{FormatLevel, GroupId, NodeId};
use caucus_shard::{PlacementReporter, RevisionSource};
use futures::future::BoxFuture;
use prost::Message as _;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::last_known::LastKnown;
use crate::own_placement::OwnPlacement;
use crate::{Error, NodeHooks, NodeSettings};

/// The timeout of a revision request. The waiting batch retries much sooner.
const ORACLE_TIMEOUT: Duration = Duration::from_millis(500);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for reporting a step of a move. The vnodes are frozen in the meantime.
const MOVE_TIMEOUT: Duration = Duration::from_millis(500);
const ACCOUNTS_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts a placement replica on this node.
pub(crate) async fn start(
    settings: &NodeSettings,
    hooks: &NodeHooks,
    replica: u64,
    host: &Arc<Host>,
    shutdown: &CancellationToken,
) -> Result<Arc<Placement>, Error> {
    let (machine, view) = caucus_placement::machine();
    let group = host
        .start(GroupId::PLACEMENT.0, replica, Box::new(machine))
        .await?;
    let voters = settings.voters.clone();
    // The first of the initial members initializes the group. This is a no-op if the group already has a log.
    if voters.first().is_some_and(|first| first.replica == replica) {
        let replicas: BTreeMap<u64, u32> = voters.iter().map(|v| (v.replica, v.node)).collect();
        let begun = group.initialize(replicas).await;
        begun.map_err(|error| Error::System(error.to_string()))?;
    }
    let mut random = [0; 16];
    (hooks.random)(&mut random).map_err(Error::System)?;
    Ok(Placement::start(PlacementParts {
        group,
        view,
        voters,
        bootstrap: settings.bootstrap.clone(),
        random,
        liveness: settings.liveness,
        limits: settings.limits,
        leader_zone: settings.leader_zone.clone(),
        clock: monotonic(),
        unix_ms: settings.router.unix_ms,
        // A child token, because the replica may be removed before the node stops.
        shutdown: shutdown.child_token(),
    }))
}

/// Passes the leader to the node's client as soon as the local replica learns of it. Ends when the replica stops.
pub(crate) async fn follow_leader(own: Arc<Placement>, client: PlacementClient) {
    let mut leadership = own.watch_leadership();
    loop {
        let now = *leadership.borrow_and_update();
        if let Some(node) = now.leader {
            client.observe(Leading {
                node,
                term: now.term,
            });
        }
        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Returns a monotonic clock that starts at zero.
pub(crate) fn monotonic() -> Arc<dyn Fn() -> Duration + Send + Sync> {
    let origin = Instant::now();
    Arc::new(move || origin.elapsed())
}

/// Sends a request to the placement group. The local replica is tried first, and responds immediately if it is the
/// leader.
pub(crate) async fn call_placement(
    own: &OwnPlacement,
    client: &PlacementClient,
    question: PlacementRequestBody,
    limit: Duration,
) -> Result<PlacementResponseBody, PlacementError> {
    let deadline = Instant::now() + limit;
    let here = own.now().clone();
    if let Ok(Some(response)) = timeout_at(deadline, call_local(here.as_deref(), &question)).await {
        return Ok(response);
    }
    client.call(question, deadline).await
}

/// Returns this node's cache of users and roles, which is fed by the placement group.
pub(crate) fn auth_cache(
    node: NodeId,
    own: Arc<OwnPlacement>,
    client: PlacementClient,
    last_known: Arc<LastKnown>,
    maps: Maps,
) -> AuthCache {
    AuthCache::new(Arc::new(move |version, wait| {
        let (own, client, last_known) = (own.clone(), client.clone(), last_known.clone());
        let maps = maps.clone();
        Box::pin(async move {
            // The request acknowledges `version`.
            last_known.await_durable(version).await;
            let question = PlacementRequestBody::AccountsSince(AccountsSince {
                version,
                node: node.0,
                wait_ms: wait.as_millis() as u32,
            });
            let limit = wait + ACCOUNTS_TIMEOUT;
            let response = call_placement(&own, &client, question, limit).await;
            let level = maps.current().map(|map| map.pending().level);
            accounts_of(response, level, last_known.accounts_version())
        })
    }))
}

/// Returns the encoded accounts of a response. A leader of the first release rejects the request as invalid. That means
/// "no users" only if the cluster's format level cannot store any, and this node has never stored any.
fn accounts_of(
    response: Result<PlacementResponseBody, PlacementError>,
    level: Option<u32>,
    stored_version: Option<u64>,
) -> Result<Bytes, PlacementError> {
    let predates_users = level.is_some_and(|level| level < FormatLevel::Accounts.number())
        && stored_version.is_none_or(|version| version == 0);
    match response {
        Ok(PlacementResponseBody::Accounts(delta)) => Ok(delta),
        Ok(_) => Err(PlacementError::Unavailable {
            last: "unexpected response type".to_owned(),
        }),
        Err(PlacementError::Invalid(_)) if predates_users => {
            Ok(Accounts::default().delta(0).encode_to_vec().into())
        }
        Err(error) => Err(error),
    }
}

/// Sends a request to the local replica. Returns `None` if there is no replica or it cannot serve the request.
async fn call_local(
    own: Option<&Placement>,
    question: &PlacementRequestBody,
) -> Option<PlacementResponseBody> {
    let is_for_leader = matches!(question, PlacementRequestBody::GrantRequest(_));
    let own = own.filter(|own| !is_for_leader || own.group().leadership().here)?;
    let request = Request {
        body: Some(question.clone()),
    };
    match own.handle(request).await.body {
        Some(PlacementResponseBody::Error(_)) | None => None,
        Some(response) => Some(response),
    }
}

/// The data groups' interface to the placement group.
pub(crate) struct PlacementProxy {
    pub(crate) own: Arc<OwnPlacement>,
    pub(crate) client: PlacementClient,
}

impl RevisionSource for PlacementProxy {
    fn request_revisions(&self, count: u32) -> BoxFuture<'static, Option<u64>> {
        let question = PlacementRequestBody::GrantRequest(GrantRequest {
            count,
            ..GrantRequest::default()
        });
        let response = self.call_placement(question, ORACLE_TIMEOUT);
        Box::pin(async move {
            match response.await {
                Ok(PlacementResponseBody::Granted(granted)) if granted.count == count => {
                    Some(granted.first)
                }
                Ok(_) => None,
                Err(error) => {
                    tracing::debug!(%error, "revision request failed");
                    None
                }
            }
        })
    }

    fn offer_early_grant(&self) -> Option<EarlyGrant> {
        self.own.now().as_ref()?.offer_early_grant(true)
    }

    fn complete_early_grant(&self, offer: &EarlyGrant) -> Option<u64> {
        self.own.now().as_ref()?.complete_early_grant(offer)
    }
}

impl PlacementReporter for PlacementProxy {
    fn activate(&self, group: u32) -> BoxFuture<'static, bool> {
        self.note(PlacementRequestBody::Activate(Activate { group }))
    }

    fn wants_change(&self, group: u32, number: u64) -> BoxFuture<'static, bool> {
        let response = self.report_change(group, number, false);
        Box::pin(async move { response.await.is_some_and(|change| change.is_wanted) })
    }

    fn end_change(&self, group: u32, number: u64) -> BoxFuture<'static, ()> {
        let response = self.report_change(group, number, true);
        Box::pin(async move {
            // The notification is repeated as long as the map lists the change.
            _ = response.await;
        })
    }

    fn retire(&self, group: u32, epoch: u64) -> BoxFuture<'static, bool> {
        self.note(PlacementRequestBody::Retire(Retire { group, epoch }))
    }

    fn report_rules(&self, report: RulesReport) -> BoxFuture<'static, bool> {
        self.note(PlacementRequestBody::RulesReport(report))
    }

    fn step_move(&self, number: u64, step: Step) -> BoxFuture<'static, Option<State>> {
        let question = PlacementRequestBody::MoveReport(MoveReport {
            r#move: number,
            step: step.into(),
        });
        let response = self.call_placement(question, MOVE_TIMEOUT);
        Box::pin(async move {
            match response.await {
                Ok(PlacementResponseBody::MoveStatus(status)) => Some(status.state()),
                Ok(_) | Err(_) => None,
            }
        })
    }
}

impl PlacementProxy {
    /// Sends a notification to the placement group, and returns whether it was acknowledged.
    fn note(&self, report: PlacementRequestBody) -> BoxFuture<'static, bool> {
        let response = self.call_placement(report, CHANGE_TIMEOUT);
        Box::pin(async move { matches!(response.await, Ok(PlacementResponseBody::Activated(_))) })
    }

    fn report_change(
        &self,
        group: u32,
        number: u64,
        is_done: bool,
    ) -> impl Future<Output = Option<ChangeStatus>> + Send + use<> {
        let question = PlacementRequestBody::ChangeReport(ChangeReport {
            group,
            number,
            is_done,
        });
        let response = self.call_placement(question, CHANGE_TIMEOUT);
        async move {
            match response.await {
                Ok(PlacementResponseBody::ChangeStatus(change)) => Some(change),
                Ok(_) | Err(_) => None,
            }
        }
    }

    fn call_placement(
        &self,
        question: PlacementRequestBody,
        limit: Duration,
    ) -> impl Future<Output = Result<PlacementResponseBody, PlacementError>> + Send + use<> {
        let (own, client) = (self.own.clone(), self.client.clone());
        async move { call_placement(&own, &client, question, limit).await }
    }
}

#[cfg(test)]
mod tests {
    use caucus_accounts::AccountsDelta;

    use super::*;

    #[test]
    fn a_rejected_request_means_no_users_only_below_their_format_level() {
        let rejected =
            |level, stored| accounts_of(Err(PlacementError::Invalid(String::new())), level, stored);
        for stored in [None, Some(0)] {
            let delta = AccountsDelta::decode(rejected(Some(1), stored).unwrap()).unwrap();
            assert!(delta.has_header() && delta.version() == 0);
        }
        for (level, stored) in [(None, None), (Some(3), None), (Some(1), Some(7))] {
            assert!(rejected(level, stored).is_err(), "{level:?} {stored:?}");
        }
    }
}
