//! Dispatches the administrative routes that the axum router does not serve.

use caucus_access::Frontend;
use futures::future::BoxFuture;
use http::request::Parts;

use crate::payload::Payload;
use crate::problem::Problem;
use crate::reply::Answer;
use crate::route::Route;
use crate::{accounts, activity, backup, compact, operator, quotas, times, undo};

/// The response, or `None` for a route that has no handler here.
type Handled<'a> = BoxFuture<'a, Option<Result<Answer, Problem>>>;

/// The type of [`handle`]. A direct call would compile all of these handlers with the optimized dispatcher.
pub(crate) type Handler =
    for<'a> fn(Route, &'a Frontend, &'a Parts, &'a mut Payload) -> Handled<'a>;

#[inline]
pub(crate) fn handle<'a>(
    route: Route,
    frontend: &'a Frontend,
    parts: &'a Parts,
    payload: &'a mut Payload,
) -> Handled<'a> {
    Box::pin(async move {
        Some(match route {
            Route::Compact => compact::handle(frontend, parts, payload).await,
            Route::Undo => Box::pin(undo::handle(frontend, parts, payload)).await,
            Route::Times => Box::pin(times::handle(frontend, parts)).await,
            Route::Traffic
            | Route::HotKeys
            | Route::SlowRequests
            | Route::Events
            | Route::NodeNames => Box::pin(activity::handle(frontend, parts)).await,
            Route::Auth | Route::Users | Route::Roles => {
                accounts::handle(frontend, parts, payload).await
            }
            Route::Quotas => quotas::handle(frontend, parts, payload).await,
            Route::Restore => Box::pin(backup::restore(frontend, parts, payload)).await,
            _ if route.is_operated() && operator::change::is_requested(parts) => {
                operator::change::handle(frontend, parts, payload).await
            }
            Route::Key
            | Route::Listing
            | Route::Batch
            | Route::Txn
            | Route::Discovery
            | Route::Console
            | Route::Watch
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
            | Route::Splits
            | Route::Healthz
            | Route::Readyz
            | Route::Metrics
            | Route::Openapi
            | Route::Grpc
            | Route::Gateway
            | Route::Other => return None,
        })
    })
}
