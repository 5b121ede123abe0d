//! The routes from which a standby reads.

use std::convert::Infallible;

use axum::body::Body;
use bytes::Bytes;
use caucus_api::backup;
use caucus_api::standby::MEDIA_TYPE;
use caucus_ring::Revision;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};

use super::{admit, encoded, problem, standby_id};
use crate::call::HttpCall;
use crate::key;
use crate::problem::{Code, Problem, invalid};
use crate::reply::{FullResponse, Streamed};

pub(super) async fn head(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let follower = admit(call.accessor, call.deadline).await?;
    let standby = standby_id(&call)?;
    let head = call.accessor.standby_head(call.deadline).await?;
    // The head has just refreshed the accounts, which contain the state.
    let head = follower.complete_head(head, standby).map_err(invalid)?;
    Ok(encoded(&head))
}

/// Returns the ID of the history, and fails if the request names another one.
async fn history(call: &HttpCall<'_>) -> Result<String, Problem> {
    admit(call.accessor, call.deadline).await?;
    let id = call.accessor.standby_history(call.deadline).await?;
    match call.params.text("history_id")? {
        Some(expected) if !expected.is_empty() && expected != id => {
            let why =
                format!("the source is another cluster or has been restored: its ID is now {id}");
            Err(Problem::new(Code::StalePlan, why))
        }
        Some(_) | None => Ok(id),
    }
}

pub(super) async fn keys(call: HttpCall<'_>) -> Result<Streamed, Problem> {
    history(&call).await?;
    let revision = call.params.revision()?;
    let revision = revision.ok_or_else(|| invalid("`revision` is required"))?;
    let start = key::base64(call.params.get("from64").unwrap_or_default())?;
    let entries = call.accessor.standby_keys(revision, start, call.deadline);
    let entries = entries.await?;
    Ok(streamed(&call, backup::MEDIA_TYPE, entries))
}

pub(super) async fn changes(call: HttpCall<'_>) -> Result<Streamed, Problem> {
    let history = history(&call).await?;
    let after = call.params.number("after", 0..=usize::MAX >> 1)?;
    let after = Revision(after.ok_or_else(|| invalid("`after` is required"))? as u64);
    let frames = call.accessor.standby_changes(after, history, call.deadline);
    let frames = frames.await?;
    Ok(streamed(&call, MEDIA_TYPE, frames))
}

pub(super) async fn leases(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    history(&call).await?;
    Ok(encoded(&call.accessor.standby_leases(call.deadline).await?))
}

pub(super) async fn retries(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    history(&call).await?;
    let follower = admit(call.accessor, call.deadline).await?;
    let seal_key = call.accessor.allow_request_export(call.deadline).await?;
    let response = match call.params.get("from64").map(key::base64).transpose()? {
        Some(cursor) => follower.request_page(cursor).await.map(|it| encoded(&it)),
        None => follower.requests(seal_key).await.map(|it| encoded(&it)),
    };
    response.map_err(problem)
}

pub(super) async fn accounts(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    history(&call).await?;
    let known = call.params.text("known")?.unwrap_or_default();
    let accounts = call.accessor.standby_accounts(known, call.deadline);
    Ok(encoded(&accounts.await?))
}

/// Returns a response that has no timeout, and ends when the node shuts down.
fn streamed(
    call: &HttpCall<'_>,
    media_type: &'static str,
    chunks: BoxStream<'static, Bytes>,
) -> Streamed {
    let chunks = chunks.take_until(call.shutdown.clone().cancelled_owned());
    let mut response = Response::new(Body::from_stream(chunks.map(Ok::<_, Infallible>)));
    let media_type = HeaderValue::from_static(media_type);
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}
