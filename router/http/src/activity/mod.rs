//! The recent activity of the whole cluster. The responses name the nodes whose data is missing.

mod events;
mod hot_keys;
mod names;
mod query;
mod slow_requests;
mod traffic;

pub(crate) use self::query::ActivityQuery;
use crate::accounts::json_of;
use crate::call::HttpCall;
use crate::openapi::Operation;
use crate::problem::Problem;
use crate::reply::Answer;

pub(crate) fn operations() -> Vec<Operation> {
    vec![
        traffic::operation(),
        hot_keys::operation(),
        slow_requests::operation(),
        events::operation(),
        names::operation(),
    ]
}

pub(crate) async fn handle(call: HttpCall<'_>) -> Result<Answer, Problem> {
    call.only("GET")?;
    let (frontend, parts) = (call.frontend, call.parts);
    let body = match parts.uri.path() {
        traffic::PATH => traffic::get(frontend, parts).await,
        hot_keys::PATH => hot_keys::get(frontend, parts).await,
        slow_requests::PATH => slow_requests::get(frontend, parts).await,
        events::PATH => events::get(frontend, parts).await,
        names::PATH => names::get(frontend, parts).await,
        path => Err(Problem::no_route(path)),
    };
    Ok(json_of(&body?))
}
