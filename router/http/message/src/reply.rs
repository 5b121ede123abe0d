//! Builders for successful responses.

use std::marker::PhantomData;

use bytes::Bytes;
use caucus_api::shard::Position;
use caucus_ring::{NodeId, Revision};
use caucus_router::NodeHint;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, HeaderName};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::{Either, Full};
use serde::Serialize;

use super::json::ObjectWriter;

/// A buffered response, as handlers return it.
pub type FullResponse = Response<Full<Bytes>>;

/// A streaming response, as handlers return it.
pub type Streamed = Response<axum::body::Body>;

/// A response body: usually one buffer, otherwise a stream.
pub type Body = Either<Full<Bytes>, axum::body::Body>;

/// A buffered response whose JSON body is a `T`. A handler that returns it declares the schema of its operation.
pub struct Reply<T>(FullResponse, PhantomData<fn() -> T>);

impl<T: Serialize> Reply<T> {
    /// Returns a 200 response.
    pub fn ok(body: &T) -> Reply<T> {
        let body = serde_json::to_vec(body).expect("a body has only string keys");
        Reply(json(StatusCode::OK, body), PhantomData)
    }

    /// Returns a 200 response that must not be cached, because it is specific to the caller.
    pub fn uncached(body: &T) -> Reply<T> {
        let (mut reply, no_store) = (Reply::ok(body), HeaderValue::from_static("no-store"));
        reply.headers_mut().insert(CACHE_CONTROL, no_store);
        reply
    }

    /// Returns a 200 response with a revision header.
    pub fn at(revision: Revision, body: &T) -> Reply<T> {
        let mut reply = Reply::ok(body);
        set_revision(reply.headers_mut(), revision);
        reply
    }
}

impl<T> Reply<T> {
    /// Replaces the status.
    pub fn with_status(mut self, status: StatusCode) -> Reply<T> {
        *self.0.status_mut() = status;
        self
    }

    /// Returns the headers.
    pub fn headers_mut(&mut self) -> &mut HeaderMap {
        self.0.headers_mut()
    }
}

impl<T> From<Reply<T>> for FullResponse {
    fn from(reply: Reply<T>) -> FullResponse {
        reply.0
    }
}

/// The header for the store revision at which the response is valid.
const REVISION: HeaderName = HeaderName::from_static("caucus-revision");
const POSITION: HeaderName = HeaderName::from_static("caucus-position");
const HINT: HeaderName = HeaderName::from_static("caucus-hint");
const NODE: HeaderName = HeaderName::from_static("caucus-node");

/// Returns a response with already serialized JSON.
#[inline]
pub fn json(status: StatusCode, body: Vec<u8>) -> FullResponse {
    typed(status, HeaderValue::from_static("application/json"), body)
}

/// Returns a JSON object response, with `write` producing its fields.
pub fn object(status: StatusCode, write: impl FnOnce(&mut ObjectWriter<'_>)) -> FullResponse {
    let mut body = Vec::new();
    super::json::object(&mut body, write);
    json(status, body)
}

/// Returns a JSON object response with a revision header.
pub fn object_at(revision: Revision, write: impl FnOnce(&mut ObjectWriter<'_>)) -> FullResponse {
    let mut response = object(StatusCode::OK, write);
    set_revision(response.headers_mut(), revision);
    response
}

/// Returns 204 No Content with a revision header.
pub fn done_at(revision: Revision) -> FullResponse {
    let mut response = empty(StatusCode::NO_CONTENT);
    set_revision(response.headers_mut(), revision);
    response
}

/// Wraps a buffered response.
#[inline]
pub fn whole(response: FullResponse) -> Response<Body> {
    response.map(Either::Left)
}

/// Wraps a streaming response.
pub fn streamed(response: Streamed) -> Response<Body> {
    response.map(Either::Right)
}

/// A response with a body of the given media type.
pub fn typed(
    status: StatusCode,
    content_type: HeaderValue,
    body: impl Into<Bytes>,
) -> FullResponse {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// A response without a body.
pub fn empty(status: StatusCode) -> FullResponse {
    let mut response = Response::new(Full::default());
    *response.status_mut() = status;
    response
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
