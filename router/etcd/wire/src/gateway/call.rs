//! Translates HTTP requests into service method calls, with one function per RPC type.

use std::convert::Infallible;
use std::future::Future;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures::channel::oneshot;
use futures::stream::{self, Stream, StreamExt as _};
use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::codec::BufferSettings;
use tonic::metadata::MetadataMap;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::messages::{JsonMessageError, JsonMessageReader, refusal, too_large};
use super::response::{failure, http_status, json_response, line, success};
use super::{MAX_BODY_BYTES, MAX_MESSAGE_BYTES};
use crate::codec::framed;
use crate::json;

/// Handles a unary RPC.
pub(super) async fn unary<I, O, F>(
    request: Request,
    call: impl FnOnce(tonic::Request<I>) -> F,
) -> Response
where
    I: DeserializeOwned + Default,
    O: Message + Serialize + 'static,
    F: Future<Output = Result<tonic::Response<O>, Status>>,
{
    let called = async { call(message(request).await?).await };
    match called.await {
        Ok(response) => success(response.into_inner()).await,
        Err(status) => failure(&status),
    }
}

/// Handles a server-streaming RPC.
pub(super) async fn streamed<I, O, S, F>(
    request: Request,
    call: impl FnOnce(tonic::Request<I>) -> F,
) -> Response
where
    I: DeserializeOwned + Default,
    O: Serialize + Send + 'static,
    S: Stream<Item = Result<O, Status>> + Send + 'static,
    F: Future<Output = Result<tonic::Response<S>, Status>>,
{
    match message(request).await {
        Ok(request) => lines(call(request).await).await,
        Err(status) => failure(&status),
    }
}

/// Handles a bidirectional streaming RPC. Requests are read as they arrive, and responses are written while the body is
/// still open.
///
/// As in etcd, a malformed first message fails the call (with `UNKNOWN`, where other calls use `INVALID_ARGUMENT`), and
/// a malformed later message silently ends the request stream. An oversized message becomes an error in the request
/// stream, as over gRPC.
pub(super) async fn bidirectional<I, O, S, F>(
    request: Request,
    call: impl FnOnce(tonic::Request<Streaming<I>>) -> F,
) -> Response
where
    I: Message + DeserializeOwned + Default + 'static,
    O: Serialize + Send + 'static,
    S: Stream<Item = Result<O, Status>> + Send + 'static,
    F: Future<Output = Result<tonic::Response<S>, Status>>,
{
    let (head, body) = request.into_parts();
    let (tells, mut gone) = oneshot::channel();
    let mut messages = JsonMessageReader::new(body, tells);
    let first = match messages.next::<I>().await {
        Some(Err(JsonMessageError::Malformed(text))) => return failure(&Status::unknown(text)),
        first => first,
    };
    if let Ok(Some(())) = gone.try_recv() {
        return failure(&Status::cancelled("caucus: the request body is incomplete"));
    }
    // A handler that only writes responses does not notice a disconnect, and HTTP/1.1 waits for the last response.
    let gone = async {
        if gone.await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    let requests = requests(first, messages);
    let request = tonic::Request::from_parts(metadata(&head.headers), head.extensions, requests);
    let called = call(request).await;
    lines(called.map(|responses| responses.map(|responses| responses.take_until(gone)))).await
}

/// Re-encodes the messages as gRPC frames, the only input from which tonic builds a request stream.
fn requests<I>(
    first: Option<Result<I, JsonMessageError>>,
    messages: JsonMessageReader,
) -> Streaming<I>
where
    I: Message + DeserializeOwned + Default + 'static,
{
    let frames = stream::unfold(Some((first, messages)), |state| async {
        let (first, mut messages) = state?;
        let message = match first {
            Some(first) => first,
            None => messages.next::<I>().await?,
        };
        match message {
            Ok(message) => Some((framed(&message), Some((None, messages)))),
            Err(JsonMessageError::Malformed(_)) => None,
            Err(JsonMessageError::TooLarge(status)) => Some((Err(status), None)),
        }
    });
    let decoder = ProstCodec::<I, I>::raw_decoder(BufferSettings::default());
    // Like a gRPC stream, the body may be polled again after it has ended.
    let body = Body::from_stream(frames.fuse());
    Streaming::new_request(decoder, body, None, Some(MAX_MESSAGE_BYTES))
}

/// Streams the responses as JSON lines, followed by a line for the terminal error, if any.
///
/// As in etcd, the headers are held back until the first item, so an initial error determines the HTTP status. An empty
/// stream succeeds.
async fn lines<O, S>(called: Result<tonic::Response<S>, Status>) -> Response
where
    O: Serialize + Send + 'static,
    S: Stream<Item = Result<O, Status>> + Send + 'static,
{
    let responses = match called {
        Ok(responses) => Box::pin(responses.into_inner()).left_stream(),
        Err(status) => stream::iter([Err(status)]).right_stream(),
    };
    let mut responses = responses.fuse();
    let first = responses.next().await;
    let status = match &first {
        Some(Err(status)) => http_status(status.code()),
        _ => StatusCode::OK,
    };
    let responses = stream::iter(first).chain(responses);
    let lines = stream::unfold(Some(responses), |responses| async {
        let mut responses = responses?;
        let response = responses.next().await?;
        let goes_on = response.is_ok();
        let line = Ok::<Bytes, Infallible>(line(response));
        Some((line, goes_on.then_some(responses)))
    });
    json_response(status, Body::from_stream(lines))
}

async fn message<I: DeserializeOwned + Default>(
    request: Request,
) -> Result<tonic::Request<I>, Status> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, MAX_BODY_BYTES).collect().await;
    let body = body.map_err(|error| {
        if error.is::<http_body_util::LengthLimitError>() {
            return too_large(None);
        }
        refusal(&*error).unwrap_or_else(|| Status::invalid_argument(error.to_string()))
    })?;
    let message = json::parse(&body.to_bytes()).map_err(Status::invalid_argument)?;
    let metadata = metadata(&head.headers);
    let extensions = head.extensions;
    Ok(tonic::Request::from_parts(metadata, extensions, message))
}

/// Converts headers to gRPC metadata. Like other gateways, this forwards `Authorization`, `Grpc-Timeout` and the headers
/// prefixed with `grpc-metadata-`.
fn metadata(headers: &HeaderMap) -> MetadataMap {
    const PREFIX: &str = "grpc-metadata-";
    let mut passed = HeaderMap::new();
    for (name, value) in headers {
        if name == AUTHORIZATION || name.as_str() == "grpc-timeout" {
            passed.append(name.clone(), value.clone());
        } else if let Some(name) = name.as_str().strip_prefix(PREFIX)
            && let Ok(name) = name.parse::<http::HeaderName>()
        {
            passed.append(name, value.clone());
        }
    }
    MetadataMap::from_headers(passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_header_reaches_the_service() {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-timeout", http::HeaderValue::from_static("3S"));
        assert_eq!(metadata(&headers).into_headers(), headers);
    }
}
