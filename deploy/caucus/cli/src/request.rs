//! Builds the requests of the HTTP API.

use std::fmt::Display;

use caucus_api::limits::REQUEST_BYTES_MAX;
use caucus_sdk::{ApiRequest, encoded};
use hyper::Method;
use serde::Serialize;

use crate::fatal::Fatal;

/// Rejects a body that exceeds the limit of a request. A node closes the connection during the upload of a much larger
/// body, so its response would be lost.
pub(crate) fn check_size(what: &str, bytes: usize) -> Result<(), Fatal> {
    match bytes <= REQUEST_BYTES_MAX {
        true => Ok(()),
        false => Err(Fatal::failed(format!(
            "body_too_large: {what} needs {bytes} bytes, but a request may have at most {REQUEST_BYTES_MAX}"
        ))),
    }
}

/// Returns a `GET` request.
pub fn get(path: impl Into<String>) -> ApiRequest {
    ApiRequest::new(Method::GET, path.into())
}

/// Returns a `DELETE` request.
pub fn delete(path: impl Into<String>) -> ApiRequest {
    ApiRequest::new(Method::DELETE, path.into())
}

/// Returns a `POST` request with a JSON body.
pub fn post(path: impl Into<String>, json: impl Display) -> ApiRequest {
    ApiRequest::new(Method::POST, path.into()).body(json.to_string())
}

/// Returns a `PUT` request with a JSON body.
pub fn put(path: impl Into<String>, json: impl Display) -> ApiRequest {
    ApiRequest::new(Method::PUT, path.into()).body(json.to_string())
}

/// Returns the JSON text of a request's body.
pub fn body(request: &impl Serialize) -> String {
    serde_json::to_string(request).expect("a body has only string keys")
}

/// A path with query parameters.
pub(crate) struct Query(pub(crate) String);

impl Query {
    pub(crate) fn with(self, name: &str, value: Option<impl ToString>) -> Query {
        match value {
            Some(value) => self.flag(&format!("{name}={}", encoded(&value.to_string())), true),
            None => self,
        }
    }

    pub(crate) fn flag(mut self, name: &str, on: bool) -> Query {
        if on {
            self.0.push(if self.0.contains('?') { '&' } else { '?' });
            self.0.push_str(name);
        }
        self
    }
}
