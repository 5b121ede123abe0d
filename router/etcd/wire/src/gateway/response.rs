//! Encodes responses, errors and stream lines as etcd's gateway does.

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use prost::Message;
use serde::Serialize;
use tonic::{Code, Status};

/// A larger response is encoded on a blocking thread, because it would occupy an async worker for milliseconds.
const INLINE_BYTES_MAX: usize = 512 << 10;

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum GatewayLine<T> {
    Result(T),
    Error(StreamError),
}

pub(super) fn line<T: Serialize>(response: Result<T, Status>) -> Bytes {
    let line = match response {
        Ok(response) => GatewayLine::Result(response),
        Err(status) => GatewayLine::Error(StreamError::from(&status)),
    };
    let mut text = serde_json::to_vec(&line).unwrap_or_default();
    text.push(b'\n');
    text.into()
}

/// The gateway's error body, which contains the text twice. etcd 3.6 dropped `error`, but clients still read it.
#[derive(Serialize)]
struct ErrorBody<'a> {
    error: &'a str,
    message: &'a str,
    code: i32,
}

/// An error within a stream. `code` matches etcd 3.6, and the other fields match 3.4.
#[derive(Serialize)]
struct StreamError {
    code: i32,
    grpc_code: i32,
    http_code: u16,
    message: String,
    http_status: &'static str,
}

impl From<&Status> for StreamError {
    fn from(status: &Status) -> Self {
        let http = http_status(status.code());
        Self {
            code: status.code().into(),
            grpc_code: status.code().into(),
            http_code: http.as_u16(),
            message: status.message().to_owned(),
            http_status: http.canonical_reason().unwrap_or_default(),
        }
    }
}

pub(super) async fn success(response: impl Message + Serialize + 'static) -> Response {
    if response.encoded_len() <= INLINE_BYTES_MAX {
        return encode(&response);
    }
    let encoded = tokio::task::spawn_blocking(move || encode(&response)).await;
    encoded.unwrap_or_else(|error| failure(&Status::internal(error.to_string())))
}

fn encode(response: &impl Serialize) -> Response {
    match serde_json::to_vec(response) {
        Ok(text) => json_response(StatusCode::OK, text.into()),
        Err(error) => failure(&Status::internal(error.to_string())),
    }
}

/// Builds the error response of a call.
pub fn failure(status: &Status) -> Response {
    let body = ErrorBody {
        error: status.message(),
        message: status.message(),
        code: status.code().into(),
    };
    let text = serde_json::to_vec(&body).unwrap_or_default();
    json_response(http_status(status.code()), text.into())
}

pub(super) fn json_response(status: StatusCode, body: Body) -> Response {
    let content_type = HeaderValue::from_static("application/json");
    (status, [(CONTENT_TYPE, content_type)], body).into_response()
}

/// Maps a gRPC code to an HTTP status, as the gateway does since etcd 3.5. Version 3.4 returned 412 for a failed
/// precondition and 408 for a cancellation.
pub(super) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // 499 is the non-standard status "client closed request".
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::REQUEST_TIMEOUT),
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn only_a_large_response_needs_a_blocking_thread() {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.max_blocking_threads(1).build().unwrap();
        let _entered = runtime.enter();
        let (_release, released) = std::sync::mpsc::channel::<()>();
        let _occupied = runtime.spawn_blocking(move || released.recv());
        let is_inline = |bytes: usize| success("x".repeat(bytes)).now_or_never().is_some();
        assert_eq!([1, INLINE_BYTES_MAX].map(is_inline), [true, false]);
    }
}
