//! Dispatches requests to their handlers.

mod writes;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use caucus_access::{
    Accessor, AdmissionClass, AdmissionGate, AdmissionPermit, AuthAction, ConnectionBudget,
    Encrypted, Peer, RequestCharge,
};
use caucus_accounts::ClusterPrivilege;
use caucus_router::Trace;
use futures::future::{BoxFuture, Either, FutureExt};
use http::header::{CONNECTION, ORIGIN};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, Version};
use hyper::body::Incoming;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::call::{HttpCall, ViewSources};
use super::cors::AllowedOrigins;
use super::payload::Payload;
use super::problem::{Code, Problem};
use super::reply::{Body, streamed, whole};
use super::traces::RequestTracer;
use super::{
    Hooks, Mounts, ServerOptions, admission, batch, connection_limits, hosts, kv, listing, stream,
    txn,
};
use crate::contract::run_steps;
use crate::handler::Handled;
use crate::metrics::HttpMetrics;
use crate::params::{AdmissionWait, Params};
use crate::query::Query;
use crate::recipes::config;
use crate::retries::AbandonedWrites;
use crate::route::{AUTH, Route, RoutingTable};
use crate::services::Service;
use crate::slow::SlowRequestGuard;

/// The size of a header field beyond its name and value, as HTTP/2 counts it.
const FIELD_BYTES: usize = 32;

/// A shorter wait at the admission gate is not worth the allocation that deducts it from the timeout.
const DEDUCTED_WAIT_MIN: Duration = Duration::from_millis(10);

/// Dispatches the requests of all connections.
pub(super) struct Dispatcher {
    accessor: Accessor,
    gate: AdmissionGate,
    mounts: Box<dyn Mounts>,
    routes: &'static RoutingTable,
    views: ViewSources,
    metrics: HttpMetrics,
    tracer: RequestTracer,
    sites: AllowedOrigins,
    body_timeout: Duration,
    abandoned: AbandonedWrites,
    shutdown: CancellationToken,
}

impl Dispatcher {
    pub(super) fn new(
        accessor: Accessor,
        here: Hooks,
        options: &ServerOptions,
        shutdown: CancellationToken,
    ) -> Arc<Dispatcher> {
        let routes = RoutingTable::get();
        let views = ViewSources {
            system: accessor.as_system(),
            metrics_text: here.metrics_text,
            backups: here.backups,
        };
        Arc::new(Dispatcher {
            gate: accessor.extension::<AdmissionGate>().clone(),
            mounts: here.mounts,
            // A retry may wait for one timeout, and then run for another.
            abandoned: AbandonedWrites::new(2 * accessor.options().timeout_max),
            accessor,
            routes,
            views,
            metrics: HttpMetrics::new(routes.count()),
            tracer: RequestTracer::new(here.traces),
            sites: AllowedOrigins::new(options.origins.clone()),
            body_timeout: options.body_timeout,
            shutdown,
        })
    }

    /// Whether the node is about to shut down.
    pub(super) fn is_leaving(&self) -> bool {
        self.accessor.is_leaving()
    }

    /// Handles a request. With a `budget`, also returns the request's share of it, which the response must keep.
    pub(super) async fn respond(
        self: &Arc<Self>,
        request: Request<Incoming>,
        peer: &Peer,
        budget: Option<&ConnectionBudget>,
    ) -> (Response<Body>, Option<RequestCharge>) {
        let started = Instant::now();
        let (mut parts, mut body) = request.into_parts();
        let (route, query) = self.route(&parts);
        let meter = self.metrics.begin(route, &parts.method, started);
        if peer.is_encrypted && depends_on_scheme(route, parts.uri.path()) {
            parts.extensions.insert(Encrypted);
        }
        let charge = match budget.map(|budget| (budget, self.charge(budget, route, &mut parts))) {
            None => None,
            Some((_, Ok(charge))) => Some(charge),
            Some((budget, Err(error))) => {
                let refusal = self.over_budget(route, &parts, error);
                meter.finish(refusal.status());
                return charge_refusal(budget, refusal);
            }
        };
        let client_frontend = self.identify(&parts, peer).await;
        let client = client_frontend.as_ref().unwrap_or(&self.accessor);
        if !peer.is_encrypted && hosts::is_foreign(client, route, &parts) {
            let payload = Payload::new(&parts, body, self.body_timeout);
            let refusal = Box::pin(refuse(payload, hosts::refusal(&parts))).await;
            meter.finish(refusal.status());
            return (refusal, charge);
        }
        if peer.slot.is_provisional() {
            let check = connection_limits::establish(&peer.slot, client, route, parts.uri.path());
            if let Err(error) = Box::pin(check).await {
                let refusal = Box::pin(self.refuse_connection(route, &parts, body, error)).await;
                meter.finish(refusal.status());
                return (refusal, charge);
            }
        }
        if let Some((budget, accessor)) = budget.zip(client_frontend.as_ref()) {
            budget.identify(accessor);
        }
        let target = (route, &query);
        let admitted = self.admit(target, &mut parts, &mut body, charge.as_ref(), client);
        let Some(permit) = admitted.await else {
            let refusal = self.refuse_overloaded(route, &parts, body).await;
            meter.finish(refusal.status());
            return (refusal, charge);
        };
        let request_trace = self.tracer.begin(&parts.headers, started);
        let context = HttpRequestContext {
            route,
            query: &query,
            started,
            client_frontend: client_frontend.as_ref(),
            trace: request_trace.as_ref().map(|traced| &*traced.trace),
        };
        let method = parts.method.clone();
        let answering = pin!(self.respond_at(context, parts, body, charge.clone()));
        let response = match &request_trace {
            None => answering.await,
            Some(traced) => traced.trace.watch(answering).await,
        };
        if let Some(traced) = &request_trace {
            let (name, took) = ((&method, route.name), started.elapsed());
            self.tracer.end(traced, name, response.status(), took);
        }
        permit.finish(admission::is_served(&response));
        meter.finish(response.status());
        (response, charge)
    }

    /// Returns the accessor of a request's principal, unless the node's anonymous handle is sufficient.
    async fn identify(&self, parts: &Parts, peer: &Peer) -> Option<Accessor> {
        let (accessor, mut identified) = (&self.accessor, None);
        if accessor.identifies(&parts.headers, peer) {
            identified = accessor.admit(&parts.headers, peer).await;
        }
        accessor.apply_acl_options(&mut identified, &parts.headers, peer);
        identified.map(Accessor::for_request)
    }

    /// Parses the query of a request, and selects its route.
    fn route(&self, parts: &Parts) -> (&'static Route, Query) {
        let mut query = Query::parse(&parts.uri);
        let select = |parts: &Parts| self.mounts.select(parts);
        let route = self.routes.route(parts, &query, select);
        route.disable_flags(&parts.method, &mut query);
        (route, query)
    }

    /// Waits at the admission gate. Authentication comes first, because it raises the connection's budget.
    async fn admit(
        &self,
        (route, query): (&Route, &Query),
        parts: &mut Parts,
        body: &mut Incoming,
        charge: Option<&RequestCharge>,
        client: &Accessor,
    ) -> Option<AdmissionPermit<'_>> {
        let is_etcd = matches!(route.service, Service::Grpc | Service::Gateway);
        let has_priority = route.service == Service::Grpc
            && self.gate.is_queueing()
            && poll_fn(|context| self.mounts.poll_priority(parts, body, charge, context)).await;
        let class = match is_etcd {
            true if has_priority => AdmissionClass::Priority,
            true => self.mounts.admission_class(parts),
            false => admission::classify(route, parts, query, client.options()),
        };
        // A request that lacks valid credentials must not start shedding, or count as load.
        let class = match class {
            AdmissionClass::Ordinary(_)
                if client.is_auth_enabled() && client.user_name().is_none() =>
            {
                AdmissionClass::Blocking
            }
            class => class,
        };
        let mut permit = self.gate.admit(class, Instant::now()).await?;
        // A request that waits at its user's limit must not exclude other users.
        if client.has_cost_limit() {
            permit.release();
        }
        let waited = permit.waited();
        if waited >= DEDUCTED_WAIT_MIN && matches!(class, AdmissionClass::Ordinary(_)) {
            match is_etcd {
                true => self.mounts.deduct_wait(parts, waited),
                false => _ = parts.extensions.insert(AdmissionWait(waited)),
            }
        }
        Some(permit)
    }

    async fn refuse_overloaded(
        &self,
        route: &Route,
        parts: &Parts,
        body: Incoming,
    ) -> Response<Body> {
        if route.service == Service::Grpc {
            return streamed(self.mounts.overloaded(parts));
        }
        let mut payload = Payload::new(parts, body, self.body_timeout);
        let mut refusal = if route.service == Service::Gateway {
            Box::pin(payload.drain()).await;
            streamed(self.mounts.overloaded(parts))
        } else {
            Box::pin(refuse(payload, admission::overloaded(&parts.method))).await
        };
        if let Ok(Some(cross_origin)) = self.sites.examine(parts) {
            cross_origin.show(refusal.headers_mut());
        }
        refusal
    }

    /// Counts a request against its connection's budget, before anything waits.
    fn charge(
        &self,
        budget: &ConnectionBudget,
        route: &Route,
        parts: &mut Parts,
    ) -> Result<RequestCharge, caucus_router::Error> {
        budget.identify(&self.accessor);
        let fields = parts.headers.iter();
        let fields = fields.map(|(name, value)| FIELD_BYTES + name.as_str().len() + value.len());
        let path = parts.uri.path_and_query().map_or("", |path| path.as_str());
        let host = parts.uri.authority().map_or("", |host| host.as_str());
        let charge = budget.request(fields.sum::<usize>() + path.len() + host.len())?;
        if route.service != Service::Grpc {
            parts.extensions.insert(charge.clone());
        }
        Ok(charge)
    }

    /// Refuses a request at a connection limit. An HTTP/2 connection stays open, or its client would reconnect at once.
    async fn refuse_connection(
        &self,
        route: &Route,
        parts: &Parts,
        body: Incoming,
        error: caucus_router::Error,
    ) -> Response<Body> {
        if parts.version >= Version::HTTP_2 {
            return self.over_budget(route, parts, error);
        }
        // Unread data would reset the connection and discard the response.
        Payload::new(parts, body, self.body_timeout).drain().await;
        let mut refusal = self.over_budget(route, parts, error);
        let close = HeaderValue::from_static("close");
        refusal.headers_mut().insert(CONNECTION, close);
        refusal
    }

    fn over_budget(
        &self,
        route: &Route,
        parts: &Parts,
        error: caucus_router::Error,
    ) -> Response<Body> {
        match route.service {
            Service::Grpc | Service::Gateway => streamed(self.mounts.refusal(parts, error)),
            _ => whole(Problem::from(error).into_response()),
        }
    }

    /// Boxes each kind of request separately, so that no future is as large as the largest kind.
    fn respond_at<'a>(
        self: &'a Arc<Self>,
        context: HttpRequestContext<'a>,
        parts: Parts,
        body: Incoming,
        charge: Option<RequestCharge>,
    ) -> impl Future<Output = Response<Body>> + Send + 'a {
        let boxed: BoxFuture<'a, Response<Body>> = match context.route.service {
            // No origin check is needed: a web page cannot send gRPC without a CORS preflight.
            Service::Grpc => {
                let request = Request::from_parts(parts, body);
                let called = self.mounts.grpc(request, context.client_frontend, charge);
                return Either::Left(called.map(streamed));
            }
            _ if parts.headers.contains_key(ORIGIN) => {
                Box::pin(self.respond_to_browser(context, parts, body))
            }
            Service::Gateway => Box::pin(self.respond_gateway(context, parts, body)),
            _ => Box::pin(self.respond_own(context, parts, body)),
        };
        Either::Right(boxed)
    }

    /// Handles a request with an `Origin` header, applying CORS and rejecting cross-site writes.
    async fn respond_to_browser(
        self: &Arc<Self>,
        context: HttpRequestContext<'_>,
        parts: Parts,
        body: Incoming,
    ) -> Response<Body> {
        let cross_origin = match self.sites.examine(&parts) {
            Ok(cross_origin) => cross_origin,
            Err(problem) => {
                let payload = Payload::new(&parts, body, self.body_timeout);
                return refuse(payload, problem).await;
            }
        };
        let permitted = cross_origin
            .as_ref()
            .and_then(|cross_origin| cross_origin.permit(&parts));
        let mut response = match (permitted, context.route.service) {
            (Some(permitted), _) => whole(permitted),
            (None, Service::Gateway) => self.respond_gateway(context, parts, body).await,
            (None, _) => self.respond_own(context, parts, body).await,
        };
        if let Some(cross_origin) = cross_origin {
            cross_origin.show(response.headers_mut());
        }
        response
    }

    async fn respond_own(
        self: &Arc<Self>,
        context: HttpRequestContext<'_>,
        parts: Parts,
        body: Incoming,
    ) -> Response<Body> {
        let mut payload = Payload::new(&parts, body, self.body_timeout);
        // Reject unauthenticated clients first.
        if let Err(problem) = self.allow(context, AuthAction::SignedIn).await {
            return refuse(payload, problem).await;
        }
        if context.route.is_view(&parts) {
            return self.respond_view(context, &parts, &mut payload).await;
        }
        let guard = SlowRequestGuard {
            accessor: self.accessor(context),
            parts: &parts,
            query: context.query,
            route: context.route,
            started: context.started,
            trace: context.trace,
            response: None,
        };
        let answered = self.enforce(context, &parts, &mut payload).await;
        let usable = payload.drain().await;
        let answer = answered.unwrap_or_else(|mut problem| {
            if problem.code.is_validation_error() && context.route.is_recipe_write(&parts.method) {
                problem = problem.of_write();
            }
            problem.closes |= !usable;
            whole(problem.into_response())
        });
        guard.finish(answer.status(), context.started.elapsed());
        answer
    }

    async fn respond_gateway(
        &self,
        context: HttpRequestContext<'_>,
        parts: Parts,
        body: Incoming,
    ) -> Response<Body> {
        let request = Request::from_parts(parts, body);
        let limit = self.body_timeout + self.accessor.options().timeout_max;
        let response = self
            .mounts
            .json(request, context.client_frontend, limit)
            .await;
        streamed(response)
    }

    async fn handle(
        &self,
        context: HttpRequestContext<'_>,
        parts: &Parts,
        payload: &mut Payload,
    ) -> Handled {
        let params = Params::default();
        let call = HttpCall {
            accessor: self.accessor(context),
            parts,
            payload,
            query: context.query,
            params: &params,
            deadline: Instant::now() + self.accessor.options().timeout,
            shutdown: &self.shutdown,
            views: &self.views,
        };
        match context.route.service {
            Service::Key => kv::handle(call).await.map(whole),
            Service::Listing
                if parts.method == Method::GET && stream::is_requested(&parts.headers) =>
            {
                stream::begin(call).await.map(streamed)
            }
            Service::Listing => listing::handle(call).await.map(whole),
            Service::Batch => batch::handle(call).await,
            Service::Txn => txn::handle(call).await.map(whole),
            Service::Config => config::handle(call).await,
            Service::Console => self.mounts.console(parts).map(whole),
            Service::Plain | Service::Recipe | Service::Operator => {
                let steps = pin!(context.route.handle(call));
                match parts.method.is_safe() {
                    true => steps.await,
                    false => run_steps(steps).await,
                }
            }
            Service::Grpc | Service::Gateway | Service::Unknown => {
                Err(Problem::no_route(parts.uri.path()))
            }
        }
    }

    async fn respond_view(
        &self,
        context: HttpRequestContext<'_>,
        parts: &Parts,
        payload: &mut Payload,
    ) -> Response<Body> {
        let usable = payload.drain().await;
        // These handlers read the cluster's state as the system principal, so check the privilege here.
        let privilege = AuthAction::ClusterPrivilege(ClusterPrivilege::Status);
        let answered = match self.allow(context, privilege).await {
            Err(problem) => Err(problem),
            Ok(()) if usable => self.handle(context, parts, payload).await,
            Ok(()) => {
                let mut problem =
                    Problem::new(Code::BodyTooLarge, "this route does not accept a body");
                problem.closes = true;
                Err(problem)
            }
        };
        answered.unwrap_or_else(|problem| whole(problem.into_response()))
    }

    /// Authorizes an action, unless the route is public.
    async fn allow(
        &self,
        context: HttpRequestContext<'_>,
        auth_action: AuthAction<'_>,
    ) -> Result<(), Problem> {
        if context.route.is_public {
            return Ok(());
        }
        let deadline = context.started + self.accessor.options().timeout;
        Ok(self.accessor(context).allow(auth_action, deadline).await?)
    }

    /// Returns the accessor of the request's principal, which is anonymous if the client was not authenticated.
    fn accessor<'a>(&'a self, context: HttpRequestContext<'a>) -> &'a Accessor {
        context.client_frontend.unwrap_or(&self.accessor)
    }
}

/// Whether a response can contain a cookie, or the client URLs of etcd's members.
fn depends_on_scheme(route: &Route, path: &str) -> bool {
    match route.service {
        Service::Grpc => path.starts_with("/etcdserverpb.Cluster/") || path.ends_with("/Snapshot"),
        Service::Gateway => path.contains("/cluster/") || path.ends_with("/snapshot"),
        _ => route.name == AUTH,
    }
}

/// Counts a refusal against its connection's budget, and omits the body if even that does not fit.
fn charge_refusal(
    budget: &ConnectionBudget,
    refusal: Response<Body>,
) -> (Response<Body>, Option<RequestCharge>) {
    match budget.refusal() {
        None => (whole(refusal.map(|_| Default::default())), None),
        charge => (refusal, charge),
    }
}

async fn refuse(mut payload: Payload, mut problem: Problem) -> Response<Body> {
    problem.closes |= !payload.drain().await;
    whole(problem.into_response())
}

/// The context of a request in flight.
#[derive(Clone, Copy)]
struct HttpRequestContext<'a> {
    route: &'static Route,
    query: &'a Query,
    started: Instant,
    /// The client's frontend, if authentication or the audit log is enabled.
    client_frontend: Option<&'a Accessor>,
    trace: Option<&'a Trace>,
}
