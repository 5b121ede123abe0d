//! Builders for successful responses.

use bytes::Bytes;
use caucus_api::shard::Position;
use caucus_ring::{NodeId, Revision};
use caucus_router::NodeHint;
use http::header::{CONTENT_TYPE, ETAG, HeaderName};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::{Either, Full};

use super::json::ObjectWriter;

/// A buffered response, as handlers return it.
pub type Answer = Response<Full<Bytes>>;

/// A streaming response, as handlers return it.
pub type Streamed = Response<axum::body::Body>;

/// A response body: usually one buffer, otherwise a stream.
pub type Body = Either<Full<Bytes>, axum::body::Body>;

/// The header for the store revision at which the response is valid.
const REVISION: HeaderName = HeaderName::from_static("caucus-revision");
const POSITION: HeaderName = HeaderName::from_static("caucus-position");
const HINT: HeaderName = HeaderName::from_static("caucus-hint");
const NODE: HeaderName = HeaderName::from_static("caucus-node");

/// Returns a response with already serialized JSON.
#[inline]
pub fn json(status: StatusCode, body: Vec<u8>) -> Answer {
    typed(status, HeaderValue::from_static("application/json"), body)
}

/// Returns a response with a JSON value.
pub fn value(status: StatusCode, body: &serde_json::Value) -> Answer {
    json(status, body.to_string().into_bytes())
}

/// Returns a JSON object response, with `write` producing its fields.
pub fn object(status: StatusCode, write: impl FnOnce(&mut ObjectWriter<'_>)) -> Answer {
    let mut body = Vec::new();
    super::json::object(&mut body, write);
    json(status, body)
}

/// Returns a JSON object response with a revision header.
pub fn object_at(revision: Revision, write: impl FnOnce(&mut ObjectWriter<'_>)) -> Answer {
    let mut answer = object(StatusCode::OK, write);
    set_revision(answer.headers_mut(), revision);
    answer
}

/// Returns 204 No Content with a revision header.
pub fn done_at(revision: Revision) -> Answer {
    let mut answer = empty(StatusCode::NO_CONTENT);
    set_revision(answer.headers_mut(), revision);
    answer
}

/// Returns `{"<what>": true}` with a revision header.
pub fn true_at(what: &str, revision: Revision) -> Answer {
    object_at(revision, |object| object.boolean(what, true))
}

/// Wraps a buffered response.
#[inline]
pub fn whole(answer: Answer) -> Response<Body> {
    answer.map(Either::Left)
}

/// Wraps a streaming response.
pub fn streamed(answer: Streamed) -> Response<Body> {
    answer.map(Either::Right)
}

/// A response with a body of the given media type.
pub fn typed(status: StatusCode, content_type: HeaderValue, body: impl Into<Bytes>) -> Answer {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, content_type);
    answer
}

/// A response without a body.
pub fn empty(status: StatusCode) -> Answer {
    let mut answer = Response::new(Full::default());
    *answer.status_mut() = status;
    answer
}

/// Sets the store revision at which the response is valid.
#[inline]
pub fn set_revision(headers: &mut HeaderMap, revision: Revision) {
    headers.insert(REVISION, HeaderValue::from(revision.0));
}

/// Sets the response's position in its group's log, as a structured dictionary (RFC 9651).
pub fn set_position(headers: &mut HeaderMap, position: Option<Position>) {
    let Some(at) = position else { return };
    let text = format!(
        "group={}, epoch={}, term={}, index={}",
        at.group, at.epoch, at.term, at.index
    );
    // Letters and digits are always a valid header value.
    if let Ok(text) = HeaderValue::try_from(text) {
        headers.insert(POSITION, text);
    }
}

/// Names a better node for the request's key, as a structured dictionary.
pub fn set_hint(headers: &mut HeaderMap, hint: Option<NodeHint>) {
    let Some(hint) = hint else { return };
    let (node, prefix, address) = (hint.node.0, hint.prefix_bytes, hint.address());
    let split = if hint.is_split { ", split" } else { "" };
    let text = format!("node={node}, prefix={prefix}, address=\"{address}\"{split}");
    if let Ok(text) = HeaderValue::try_from(text) {
        headers.insert(HINT, text);
    }
}

/// Names the responding node, so that a client can match hints to its endpoints.
pub fn set_node(headers: &mut HeaderMap, node: Option<NodeId>) {
    if let Some(node) = node {
        headers.insert(NODE, HeaderValue::from(node.0));
    }
}

/// Sets the ETag, which is the revision in quotes.
pub fn set_etag(headers: &mut HeaderMap, revision: u64) {
    // Digits and quotes are always a valid header value.
    if let Ok(tag) = HeaderValue::try_from(format!("\"{revision}\"")) {
        headers.insert(ETAG, tag);
    }
}
