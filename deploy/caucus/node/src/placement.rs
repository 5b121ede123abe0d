//! Requests to the placement group, which go to the local replica first.

use std::sync::{Arc, Weak};
use std::time::Duration;

use caucus_api::placement::move_report::Step;
use caucus_api::placement::move_status::State;
use caucus_api::placement::{
    AccountsSince, Activate, Backing, ChangeReport, ChangeStatus, GrantRequest, MoveReport,
    Request, Response, Retire, RulesReport,
};
use caucus_api::shard::EarlyGrant;
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_metrics::BackgroundTask;
use caucus_node_client::{
    AccountsSource, AuthCache, LocalPlacement, PlacementClient, PlacementError,
};
use caucus_peer::AccountsFloor;
use caucus_placement::Placement;
use caucus_ring::NodeId;
use caucus_shard::{AdaptiveTimeout, PlacementReporter, RevisionSource};
use caucus_sync::{ArcSwapOption, Guard, Mutex};
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use crate::last_known::LastKnown;

/// The shortest timeout of a revision request. The waiting batch retries much sooner.
const ORACLE_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The longest timeout of a revision request. A distant oracle needs several round trips.
const ORACLE_TIMEOUT_MAX: Duration = Duration::from_millis(1500);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a move's flip, while its vnodes are frozen. The rollback that follows a timeout must be able to wait longer.
const FLIP_TIMEOUT: Duration = Duration::from_millis(500);
const ACCOUNTS_TIMEOUT: Duration = Duration::from_secs(2);

/// The current placement replica on this node, if any.
#[derive(Default)]
pub(crate) struct OwnPlacement(ArcSwapOption<Placement>);

impl OwnPlacement {
    pub(crate) fn now(&self) -> Guard<Option<Arc<Placement>>> {
        self.0.load()
    }

    pub(crate) fn set(&self, placement: Option<Arc<Placement>>) {
        self.0.store(placement);
    }

    /// Sends a request to the replica. Returns `None` if there is no replica or it cannot serve the request.
    async fn call(&self, question: &PlacementRequestBody) -> Option<PlacementResponseBody> {
        let is_for_leader = matches!(question, PlacementRequestBody::GrantRequest(_));
        let own = self.0.load_full();
        let own = own.filter(|own| !is_for_leader || own.group().leadership().here)?;
        let body = Some(question.clone());
        let response = own.handle(Request { body }).await.body;
        response.filter(|it| !matches!(it, PlacementResponseBody::Error(_)))
    }
}

/// The client's reference to the local replica. It is weak, because the replica's tasks hold the client.
struct WeakOwnPlacement(Weak<OwnPlacement>);

impl LocalPlacement for WeakOwnPlacement {
    fn backing(&self) -> Option<Backing> {
        self.0.upgrade()?.now().as_ref()?.backing()
    }

    fn unconfirmed_last_granted(&self) -> Option<(u64, u64)> {
        self.0.upgrade()?.now().as_ref()?.unconfirmed_last_granted()
    }

    fn offer_early_grant(&self, may_grant: bool) -> Option<EarlyGrant> {
        let own = self.0.upgrade()?.now().clone()?;
        own.offer_early_grant(may_grant)
    }

    fn call_if_leader(&self, request: &Request) -> Option<BoxFuture<'static, Response>> {
        let own = self.0.upgrade()?.now().clone();
        let own = own.filter(|own| own.group().leadership().here)?;
        let request = request.clone();
        Some(Box::pin(async move { own.handle(request).await }))
    }
}

/// Returns this node's cache of users and roles, which is fed by the placement group.
pub(crate) fn auth_cache(
    node: NodeId,
    proxy: Arc<PlacementProxy>,
    last_known: Arc<LastKnown>,
    floor: AccountsFloor,
) -> AuthCache {
    let source: AccountsSource = Arc::new(move |version, wait| {
        let (proxy, last_known) = (proxy.clone(), last_known.clone());
        Box::pin(async move {
            // The request acknowledges `version`.
            last_known.await_durable(version).await;
            let question = PlacementRequestBody::AccountsSince(AccountsSince {
                version,
                node: node.0,
                wait_ms: wait.as_millis() as u32,
            });
            match proxy.call(question, wait + ACCOUNTS_TIMEOUT).await? {
                PlacementResponseBody::Accounts(delta) => Ok(delta),
                _ => Err(PlacementError::Unavailable {
                    last: "unexpected response type".to_owned(),
                }),
            }
        })
    });
    AuthCache::with_floor(source, floor)
}

/// The node's interface to the placement group.
pub(crate) struct PlacementProxy {
    own: Arc<OwnPlacement>,
    client: PlacementClient,
    oracle_timeout: Arc<Mutex<AdaptiveTimeout>>,
}

impl RevisionSource for PlacementProxy {
    fn request_revisions(&self, count: u32) -> BoxFuture<'static, Option<u64>> {
        let question = PlacementRequestBody::GrantRequest(GrantRequest {
            count,
            ..GrantRequest::default()
        });
        let (timeout, started) = (self.oracle_timeout.clone(), Instant::now());
        let limit = timeout.lock().expect("the mutex is not poisoned").now();
        let response = self.call(question, limit);
        Box::pin(async move {
            let response = response.await;
            let mut timeout = timeout.lock().expect("the mutex is not poisoned");
            match started.elapsed() {
                took if took < limit => timeout.answered(took),
                _ => timeout.passed(),
            }
            drop(timeout);
            match response {
                Ok(PlacementResponseBody::Granted(granted)) if granted.count == count => {
                    Some(granted.first)
                }
                Ok(_) => None,
                Err(error) => {
                    BackgroundTask::Oracle
                        .retries(format_args!("revision request failed: {error}"));
                    None
                }
            }
        })
    }

    fn is_local(&self) -> bool {
        (self.own.now().as_ref()).is_some_and(|own| own.group().leadership().here)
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
        let limit = match step == Step::Flip {
            true => FLIP_TIMEOUT,
            false => CHANGE_TIMEOUT,
        };
        let response = self.report(question, limit);
        Box::pin(async move {
            match response.await {
                Some(PlacementResponseBody::MoveStatus(status)) => Some(status.state()),
                Some(_) | None => None,
            }
        })
    }
}

impl PlacementProxy {
    /// Also makes the current local replica back the client's requests to the oracle.
    pub(crate) fn new(own: Arc<OwnPlacement>, client: PlacementClient) -> Arc<PlacementProxy> {
        client.set_local(WeakOwnPlacement(Arc::downgrade(&own)));
        let timeout = AdaptiveTimeout::new(ORACLE_TIMEOUT_MIN, ORACLE_TIMEOUT_MAX);
        Arc::new(PlacementProxy {
            own,
            client,
            oracle_timeout: Arc::new(Mutex::new(timeout)),
        })
    }

    /// Sends a report that its caller repeats after a failure.
    fn report(
        &self,
        report: PlacementRequestBody,
        limit: Duration,
    ) -> impl Future<Output = Option<PlacementResponseBody>> + Send + use<> {
        let response = self.call(report, limit);
        async move {
            let response = response.await;
            response
                .inspect_err(|error| BackgroundTask::PlacementReport.retries(error))
                .ok()
        }
    }

    /// Sends a notification to the placement group, and returns whether it was acknowledged.
    fn note(&self, report: PlacementRequestBody) -> BoxFuture<'static, bool> {
        let response = self.report(report, CHANGE_TIMEOUT);
        Box::pin(async move { matches!(response.await, Some(PlacementResponseBody::Activated(_))) })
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
        let response = self.report(question, CHANGE_TIMEOUT);
        async move {
            match response.await {
                Some(PlacementResponseBody::ChangeStatus(change)) => Some(change),
                Some(_) | None => None,
            }
        }
    }

    /// Sends a request to the placement group. The local replica is tried first, and responds immediately if it is the
    /// leader.
    pub(crate) fn call(
        &self,
        question: PlacementRequestBody,
        limit: Duration,
    ) -> impl Future<Output = Result<PlacementResponseBody, PlacementError>> + Send + use<> {
        let (own, client) = (self.own.clone(), self.client.clone());
        async move {
            let deadline = Instant::now() + limit;
            match timeout_at(deadline, own.call(&question)).await {
                Ok(Some(response)) => Ok(response),
                Ok(None) | Err(_) => client.call(question, deadline).await,
            }
        }
    }
}
