//! The read-only routes that axum serves. Unless such a route is public, the dispatcher requires the `status` privilege
//! before it calls the handler.

use std::sync::Arc;

use axum::extract::{Extension, Path, State};
use axum::routing::MethodRouter;
use caucus_access::Frontend;
use futures::future::BoxFuture;
use http::{StatusCode, Uri};
use serde_json::Value;

use crate::operator::KeyNames;
use crate::params::Params;
use crate::problem::Problem;
use crate::{Backups, MetricsText, reply};

/// The shared state of the axum handlers.
#[derive(Clone)]
pub(crate) struct ColdState {
    pub(crate) frontend: Frontend,
    pub(crate) metrics_text: MetricsText,
    pub(crate) backups: Option<Backups>,
}

/// A request for a JSON report.
pub(crate) struct ViewRequest {
    /// The frontend of the system principal.
    pub(crate) frontend: Frontend,
    /// The key names that the caller may see.
    pub(crate) names: KeyNames,
    pub(crate) uri: Uri,
    /// The decoded parameter of the path; empty if the path has none.
    pub(crate) segment: String,
    pub(crate) backups: Option<Backups>,
}

impl ViewRequest {
    pub(crate) fn params(&self, allowed: &[&'static str]) -> Result<Params<'_>, Problem> {
        Params::parse(self.uri.query(), allowed)
    }
}

pub(crate) type Viewed = Result<Value, Problem>;

/// Returns the axum handler of a report.
pub(crate) fn get<F: Future<Output = Viewed> + Send + 'static>(
    view: fn(ViewRequest) -> F,
) -> MethodRouter<ColdState> {
    get_boxed(Arc::new(move |request| Box::pin(view(request))))
}

type BoxedView = Arc<dyn Fn(ViewRequest) -> BoxFuture<'static, Viewed> + Send + Sync>;

/// All reports share one instance of axum's generic code.
fn get_boxed(view: BoxedView) -> MethodRouter<ColdState> {
    axum::routing::get(
        move |State(cold): State<ColdState>,
              Extension(names): Extension<KeyNames>,
              segment: Option<Path<String>>,
              uri: Uri| {
            let viewed = view(ViewRequest {
                frontend: cold.frontend,
                names,
                uri,
                segment: segment.map(|Path(segment)| segment).unwrap_or_default(),
                backups: cold.backups,
            });
            async move {
                let body = viewed.await;
                body.map_or_else(Problem::into_response, |body| {
                    reply::value(StatusCode::OK, &body)
                })
            }
        },
    )
}
