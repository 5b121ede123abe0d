//! Dispatches requests to their handlers.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use caucus_access::{Asks, Frontend, Peer};
use caucus_accounts::Duty;
use futures::future::{BoxFuture, FutureExt};
use http::header::ORIGIN;
use http::request::Parts;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::accounts::{self, Encrypted};
use super::call::Call;
use super::payload::Payload;
use super::problem::{Code, Problem};
use super::reply::{Answer, Body, streamed, whole};
use super::sites::Sites;
use super::traces::Watcher;
use super::{
    Backups, Hooks, MetricsText, Mounts, ServerOptions, backup, batch, compact, kv, listing,
    openapi, operator, probes, quotas, stream, txn, watch,
};
use crate::metrics::HttpMetrics;
use crate::recipes::Recipe;
use crate::route::{KEY_PREFIX, Route, route};

/// Dispatches the requests of all connections.
pub(super) struct Front {
    router: Frontend,
    mounts: Box<dyn Mounts>,
    cold: TowerToHyperService<axum::Router>,
    metrics: HttpMetrics,
    watcher: Watcher,
    sites: Sites,
    body_timeout: Duration,
    shutdown: CancellationToken,
}

/// The shared state of the axum handlers.
#[derive(Clone)]
pub(super) struct Cold {
    pub(super) router: Frontend,
    pub(super) metrics_text: MetricsText,
    pub(super) backups: Option<Backups>,
}

impl Front {
    pub(super) fn new(
        router: Frontend,
        here: Hooks,
        options: &ServerOptions,
        shutdown: CancellationToken,
    ) -> Arc<Front> {
        let cold = Cold {
            router: router.as_system(),
            metrics_text: here.metrics_text,
            backups: here.backups,
        };
        Arc::new(Front {
            mounts: here.mounts,
            router,
            cold: TowerToHyperService::new(cold_routes(cold)),
            metrics: HttpMetrics::default(),
            watcher: Watcher::new(here.traces),
            sites: Sites::new(options.origins.clone()),
            body_timeout: options.body_timeout,
            shutdown,
        })
    }

    /// Whether the node is about to shut down.
    pub(super) fn is_leaving(&self) -> bool {
        self.router.is_leaving()
    }

    pub(super) async fn answer(&self, request: Request<Incoming>, peer: &Peer) -> Response<Body> {
        let started = Instant::now();
        let (mut parts, body) = request.into_parts();
        let route = route(&parts, |parts| self.mounts.select(parts));
        if route == Route::Auth && peer.is_encrypted {
            parts.extensions.insert(Encrypted);
        }
        let visitor = match self.router.asks_who() {
            true => Box::pin(self.router.admit(&parts.headers, peer)).await,
            false => None,
        };
        let asked = Asked {
            route,
            started,
            visitor: visitor.as_ref(),
        };
        let watched = self.watcher.begin(&parts.headers, started);
        let method = parts.method.clone();
        let answering = pin!(self.answer_at(asked, parts, body));
        let Some(watched) = watched else {
            return answering.await;
        };
        let answer = watched.trace.watch(answering).await;
        let (name, took) = ((&method, asked.route.name()), started.elapsed());
        self.watcher.end(&watched, name, answer.status(), took);
        answer
    }

    /// Boxes each kind of request separately, so that no future is as large as the largest kind.
    fn answer_at<'a>(
        &'a self,
        asked: Asked<'a>,
        parts: Parts,
        body: Incoming,
    ) -> BoxFuture<'a, Response<Body>> {
        match asked.route {
            // No origin check is needed: a web page cannot send gRPC without a CORS preflight.
            Route::Grpc => {
                let method = parts.method.clone();
                let called = self
                    .mounts
                    .grpc(Request::from_parts(parts, body), asked.visitor);
                Box::pin(called.map(move |answer| self.answered(asked, &method, streamed(answer))))
            }
            _ if parts.headers.contains_key(ORIGIN) => {
                Box::pin(self.answer_page(asked, parts, body))
            }
            Route::Gateway => Box::pin(self.answer_gateway(asked, parts, body)),
            _ => Box::pin(self.answer_own(asked, parts, body)),
        }
    }

    /// Handles a request with an `Origin` header, applying CORS and rejecting cross-site writes.
    async fn answer_page(&self, asked: Asked<'_>, parts: Parts, body: Incoming) -> Response<Body> {
        let guest = match self.sites.examine(&parts) {
            Ok(guest) => guest,
            Err(problem) => {
                let payload = Payload::new(body, self.body_timeout);
                return self.refuse(asked, &parts.method, payload, problem).await;
            }
        };
        let permitted = guest.as_ref().and_then(|guest| guest.permit(&parts));
        let mut answer = match (permitted, asked.route) {
            (Some(permitted), _) => whole(permitted),
            (None, Route::Gateway) => self.answer_gateway(asked, parts, body).await,
            (None, _) => self.answer_own(asked, parts, body).await,
        };
        if let Some(guest) = guest {
            guest.show(answer.headers_mut());
        }
        answer
    }

    async fn answer_own(&self, asked: Asked<'_>, parts: Parts, body: Incoming) -> Response<Body> {
        let mut payload = Payload::new(body, self.body_timeout);
        // Reject unauthenticated clients first.
        if let Err(problem) = self.allow(asked, Asks::SignedIn).await {
            return self.refuse(asked, &parts.method, payload, problem).await;
        }
        if let Route::Recipe(recipe) = asked.route {
            return self
                .answer_recipe(asked, recipe, &parts, &mut payload)
                .await;
        }
        if is_stream(asked.route, &parts) {
            return self.answer_stream(asked, &parts, payload).await;
        }
        let router = self.router(asked);
        let answered = match asked.route {
            Route::Key => {
                let path_key = parts.uri.path().strip_prefix(KEY_PREFIX);
                kv::handle(router, &parts, path_key, &mut payload).await
            }
            Route::Listing => listing::handle(router, &parts).await,
            Route::Batch => batch::handle(router, &parts, &mut payload).await,
            Route::Compact => compact::handle(router, &parts, &mut payload).await,
            Route::Txn => txn::handle(router, &parts, &mut payload).await,
            Route::Console => self.mounts.console(&parts),
            Route::Auth | Route::Users | Route::Roles => {
                accounts::handle(router, &parts, &mut payload).await
            }
            Route::Quotas => quotas::handle(router, &parts, &mut payload).await,
            // This future is by far the largest. Boxing it keeps the common one small.
            Route::Restore => Box::pin(backup::restore(router, &parts, &mut payload)).await,
            _ if operator::change::is_asked_for(&parts) && asked.route.is_operated() => {
                operator::change::handle(router, &parts, &mut payload).await
            }
            Route::Watch
            | Route::Backup
            | Route::Backups
            | Route::Recipe(_)
            | Route::Cluster
            | Route::Ring
            | Route::Top
            | Route::Rebalance
            | Route::Nodes
            | Route::Groups
            | Route::Vnodes
            | Route::Routes
            | Route::Healthz
            | Route::Readyz
            | Route::Metrics
            | Route::Openapi
            | Route::Grpc
            | Route::Gateway
            | Route::Other => {
                let usable = payload.drain().await;
                return self.answer_cold(asked, parts, usable).await;
            }
        };
        let usable = payload.drain().await;
        let answer = answered.unwrap_or_else(|mut problem| {
            problem.closes |= !usable;
            problem.into_response()
        });
        self.answered(asked, &parts.method, whole(answer))
    }

    async fn answer_gateway(
        &self,
        asked: Asked<'_>,
        parts: Parts,
        body: Incoming,
    ) -> Response<Body> {
        let method = parts.method.clone();
        let request = Request::from_parts(parts, body);
        let limit = self.body_timeout + self.router.options().timeout_max;
        let answer = self.mounts.json(request, asked.visitor, limit).await;
        self.answered(asked, &method, streamed(answer))
    }

    async fn answer_recipe(
        &self,
        asked: Asked<'_>,
        recipe: Recipe,
        parts: &Parts,
        payload: &mut Payload,
    ) -> Response<Body> {
        let call = Call {
            router: self.router(asked),
            parts,
            payload,
            rest: recipe.rest(parts.uri.path()),
            shutdown: &self.shutdown,
        };
        let answered = recipe.handle(call).await;
        let usable = payload.drain().await;
        let answer = answered.unwrap_or_else(|mut problem| {
            problem.closes |= !usable;
            whole(problem.into_response())
        });
        self.answered(asked, &parts.method, answer)
    }

    async fn answer_stream(
        &self,
        asked: Asked<'_>,
        parts: &Parts,
        mut payload: Payload,
    ) -> Response<Body> {
        let router = self.router(asked);
        let begun = match asked.route {
            Route::Watch => watch::begin(router, parts, &self.shutdown).await,
            Route::Backup => backup::begin(router, parts).await,
            _ => stream::begin(router, parts).await,
        };
        let usable = payload.drain().await;
        let answer = match begun {
            Ok(answer) => streamed(answer),
            Err(mut problem) => {
                problem.closes |= !usable;
                whole(problem.into_response())
            }
        };
        self.answered(asked, &parts.method, answer)
    }

    async fn answer_cold(&self, asked: Asked<'_>, parts: Parts, usable: bool) -> Response<Body> {
        let method = parts.method.clone();
        // These handlers read the cluster's state as the system principal, so check the privilege here.
        let answer = match self.allow(asked, Asks::Duty(Duty::Status)).await {
            Err(problem) => whole(problem.into_response()),
            Ok(()) if usable => {
                let request = Request::from_parts(parts, axum::body::Body::empty());
                let Ok(answer): Result<_, Infallible> = self.cold.call(request).await;
                streamed(answer)
            }
            Ok(()) => {
                let mut problem =
                    Problem::new(Code::BodyTooLarge, "this route does not accept a body");
                problem.closes = true;
                whole(problem.into_response())
            }
        };
        self.answered(asked, &method, answer)
    }

    /// Authorizes an action, unless the route is public.
    async fn allow(&self, asked: Asked<'_>, asks: Asks<'_>) -> Result<(), Problem> {
        if asked.is_for_all() {
            return Ok(());
        }
        let deadline = asked.started + self.router.options().timeout;
        Ok(self.router(asked).allow(asks, deadline).await?)
    }

    async fn refuse(
        &self,
        asked: Asked<'_>,
        method: &http::Method,
        mut payload: Payload,
        mut problem: Problem,
    ) -> Response<Body> {
        problem.closes |= !payload.drain().await;
        self.answered(asked, method, whole(problem.into_response()))
    }

    /// Returns the frontend of the request's principal, which is anonymous if the client was not authenticated.
    fn router<'a>(&'a self, asked: Asked<'a>) -> &'a Frontend {
        asked.visitor.unwrap_or(&self.router)
    }

    fn answered(
        &self,
        asked: Asked<'_>,
        method: &http::Method,
        answer: Response<Body>,
    ) -> Response<Body> {
        let took = asked.started.elapsed();
        self.metrics
            .record(asked.route, method, answer.status(), took);
        answer
    }
}

/// The context of a request in flight.
#[derive(Clone, Copy)]
struct Asked<'a> {
    route: Route,
    started: Instant,
    /// The client's frontend, if authentication or the audit log is enabled.
    visitor: Option<&'a Frontend>,
}

impl Asked<'_> {
    /// Whether the route needs no permission: it reveals nothing sensitive, or it is used to log in.
    fn is_for_all(&self) -> bool {
        matches!(
            self.route,
            Route::Healthz
                | Route::Readyz
                | Route::Metrics
                | Route::Openapi
                | Route::Console
                | Route::Auth
                | Route::Other
        )
    }
}

/// Whether the response is streamed.
fn is_stream(route: Route, parts: &Parts) -> bool {
    match route {
        Route::Watch | Route::Backup => true,
        Route::Listing => parts.method == http::Method::GET && stream::is_asked_for(&parts.headers),
        _ => false,
    }
}

fn cold_routes(cold: Cold) -> axum::Router {
    axum::Router::new()
        .route("/v1/cluster", get(operator::cluster))
        .route("/v1/ring", get(operator::ring))
        .route("/v1/top", get(operator::top))
        .route("/v1/rebalance", get(operator::rebalance))
        .route("/v1/rebalance/plan", get(operator::plan))
        .route("/v1/rebalance/explain", get(operator::explain))
        .route("/v1/nodes", get(operator::nodes))
        .route("/v1/nodes/{node}", get(operator::node))
        .route("/v1/nodes/{node}/safe-to-stop", get(operator::safe_to_stop))
        .route("/v1/groups", get(operator::groups))
        .route("/v1/groups/{group}", get(operator::group))
        .route("/v1/routes", get(operator::routes))
        .route("/v1/vnodes", get(operator::vnodes))
        .route("/v1/vnodes/{vnode}", get(operator::vnode))
        .route("/v1/backups", get(backup::list))
        .route("/healthz", get(probes::healthz))
        .route("/readyz", get(probes::readyz))
        .route("/metrics", get(probes::metrics))
        .route("/v1/openapi.json", get(openapi::document))
        .route("/v1/docs", get(openapi::page))
        .route("/v1/docs/{file}", get(openapi::file))
        .method_not_allowed_fallback(method_not_allowed)
        .fallback(not_found)
        .with_state(cold)
}

async fn method_not_allowed() -> Answer {
    Problem::method_not_allowed("GET, HEAD").into_response()
}

async fn not_found(uri: http::Uri) -> Answer {
    let path: String = uri.path().chars().take(128).collect();
    Problem::new(Code::NotFound, format!("there is no route `{path}`")).into_response()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Every route under `/v1/` is in the OpenAPI document, and every documented operation has a handler.
    #[test]
    fn every_route_is_described() {
        let mut described = BTreeSet::new();
        for (method, path) in openapi::places() {
            let uri = path.replace(['{', '}'], "");
            let request = Request::builder().method(method).uri(uri).body(());
            let (parts, ()) = request.expect("a request").into_parts();
            let route = route(&parts, |_| None);
            assert!(route != Route::Other, "{path}");
            described.insert(route.name());
        }
        let own = crate::route::OWN_ROUTES.iter().copied();
        let recipes = Recipe::ALL.iter().copied().map(Route::Recipe);
        for name in own.chain(recipes).map(Route::name) {
            let is_api = name.starts_with("/v1/");
            assert!(!is_api || described.contains(name), "{name}");
        }
    }
}
