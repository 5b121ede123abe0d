//! Heartbeats for blocking requests: the section "Heartbeats" in `docs/reference/clients.md`.
//!
//! HTTP/1.1 has no ping, and proxies drop informational responses. A slow response therefore travels in the body of an
//! *envelope*, after one newline for each interval of the wait. Dropping the body cancels the handler, so a disconnect does too.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{StreamExt as _, TryStreamExt as _, once, unfold};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, ORIGIN};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use serde_json::json;
use tokio::time::timeout;

use super::frames::BUFFERING;

/// In a request, this header asks for heartbeats. In a response, it confirms that the node supports them.
const HEADER: HeaderName = HeaderName::from_static("caucus-heartbeats");
const ENABLED: HeaderValue = HeaderValue::from_static("true");
const ENVELOPE: &str = "application/vnd.caucus.envelope";
/// Clients of all releases rely on this interval, so it must never grow.
const INTERVAL: Duration = Duration::from_secs(2);
const HEARTBEAT: Bytes = Bytes::from_static(b"\n");

type PendingResponse = BoxFuture<'static, Response<Body>>;

/// Whether a request asks for heartbeats and can have them. An envelope precedes the CORS decision, and `HEAD` has no body.
pub(super) fn is_requested<B>(request: &Request<B>) -> bool {
    let (headers, path) = (request.headers(), || request.uri().path());
    headers.get(HEADER).is_some_and(|value| value == "true")
        && request.method() != Method::HEAD
        && !headers.contains_key(ORIGIN)
        && (path().starts_with("/v1/") || path() == "/healthz")
}

/// Returns the response if it is ready within one interval, and otherwise an envelope for it.
pub(super) async fn respond(mut pending: PendingResponse) -> Response<Body> {
    let mut response = match timeout(INTERVAL, &mut pending).await {
        Ok(response) => response,
        Err(_) => envelope(pending),
    };
    response.headers_mut().insert(HEADER, ENABLED);
    response
}

fn envelope(pending: PendingResponse) -> Response<Body> {
    // hyper stops polling a body while the HTTP/2 window is full. The handler needs its own task, or it would then miss its
    // deadline, keep its admission slot, and stop renewing its queue entry.
    let (handler, pending) = pending.remote_handle();
    tokio::spawn(handler);
    let parts = unfold(Some(pending), |pending| async move {
        let mut pending = pending?;
        Some(match timeout(INTERVAL, &mut pending).await {
            Ok(response) => (enclose(response), None),
            Err(_) => (Body::from(HEARTBEAT), Some(pending)),
        })
    });
    let parts = once(async { Body::from(HEARTBEAT) }).chain(parts);
    let mut response = Response::new(Body::from_stream(parts.flat_map(Body::into_data_stream)));
    *response.status_mut() = StatusCode::ACCEPTED;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(ENVELOPE));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(BUFFERING, HeaderValue::from_static("no"));
    response
}

/// Encodes a response as one line of JSON with its status and headers, followed by its body.
fn enclose(response: Response<Body>) -> Body {
    let (head, body) = response.into_parts();
    let fields = head.headers.iter();
    let fields = fields.map(|(name, it)| (name.as_str(), String::from_utf8_lossy(it.as_bytes())));
    let line = json!({"status": head.status.as_u16(), "headers": Vec::from_iter(fields)});
    let line = Ok::<_, Infallible>(Bytes::from(format!("{line}\n")));
    let line = once(async { line }).map_err(axum::Error::new);
    Body::from_stream(line.chain(body.into_data_stream()))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use tokio::sync::oneshot;
    use tokio::time::sleep;

    use super::*;

    async fn refusal_after(seconds: u64) -> (StatusCode, Bytes) {
        let handler = async move {
            sleep(Duration::from_secs(seconds)).await;
            let refusal = Response::builder().status(409).header("retry-after", "1");
            refusal.body(Body::from("\nlate")).unwrap()
        };
        let (head, body) = respond(handler.boxed()).await.into_parts();
        assert_eq!(head.headers[HEADER], "true");
        (head.status, body.collect().await.unwrap().to_bytes())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_slow_response_has_an_envelope() {
        let fast = refusal_after(1).await;
        assert_eq!(fast, (StatusCode::CONFLICT, Bytes::from("\nlate")));
        let (status, body) = refusal_after(7).await;
        assert_eq!(status, StatusCode::ACCEPTED);
        let line = json!({"status": 409, "headers": [["retry-after", "1"]]});
        assert_eq!(body, format!("\n\n\n{line}\n\nlate"));
    }

    #[tokio::test(start_paused = true)]
    async fn dropping_the_envelope_cancels_the_handler() {
        let (mut sender, receiver) = oneshot::channel::<Response<Body>>();
        let response = respond(receiver.map(Result::unwrap).boxed()).await;
        assert!(!sender.is_closed());
        drop(response);
        timeout(INTERVAL, sender.closed()).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn the_handler_runs_while_the_envelope_is_unread() {
        let (sender, receiver) = oneshot::channel();
        let handler = async move {
            sleep(2 * INTERVAL).await;
            sender.send(()).unwrap();
            Response::new(Body::empty())
        };
        let _unread = respond(handler.boxed()).await;
        timeout(2 * INTERVAL, receiver).await.unwrap().unwrap();
    }
}
