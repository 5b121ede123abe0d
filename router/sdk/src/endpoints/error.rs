//! The errors of requests.

use std::time::Duration;

use caucus_http_types::problem as reported;
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderMap};
use serde::Deserialize;

use super::{ANSWER_BYTES_MAX, retry};

/// The maximum length of a plain-text error body that is included in an error.
const LINE_BYTES_MAX: usize = 200;

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No response was received.
    #[error("{endpoint}: {reason}")]
    NoAnswer {
        /// The endpoint that the request was sent to.
        endpoint: String,
        /// The cause.
        reason: String,
        /// Whether the request is known not to have been sent.
        unsent: bool,
    },
    /// The server returned an error.
    #[error("{0}")]
    Refused(Problem),
}

impl Error {
    /// The permanent error for a message that exceeds the limits of this client.
    pub(crate) fn unreadable(detail: String) -> Error {
        Error::Refused(Problem {
            code: "unreadable".to_owned(),
            detail,
            retryable: false,
        })
    }

    pub(super) fn response_too_large() -> Error {
        Error::unreadable(format!(
            "the request succeeded, but its response exceeds {ANSWER_BYTES_MAX} bytes"
        ))
    }

    /// The error for a wait in a queue that the client has ended itself.
    pub(crate) fn wait_ended(wait: Duration) -> Error {
        Error::Refused(Problem {
            code: "not_acquired".to_owned(),
            detail: format!("the wait of {wait:?} has ended"),
            retryable: true,
        })
    }

    /// Returns the error code, if the server returned an error.
    pub fn code(&self) -> Option<&str> {
        match self {
            Error::Refused(problem) => Some(&problem.code),
            Error::NoAnswer { .. } => None,
        }
    }

    /// Whether a retry failed with this code after an attempt that may have been applied, and so may have caused the error.
    pub fn may_be_own_effect(&self, code: &str) -> bool {
        matches!(self, Error::Refused(problem) if problem.code == code && problem.detail.ends_with(retry::UNKNOWN_SUFFIX))
    }

    /// Whether a retry may succeed, later or at another endpoint.
    pub fn is_retryable(&self) -> bool {
        match self {
            Error::Refused(problem) => problem.retryable,
            Error::NoAnswer { .. } => true,
        }
    }
}

/// Converts the error with this code to `None`.
pub(crate) fn none_if<T>(code: &str, result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.code() == Some(code) => Ok(None),
        result => result.map(Some),
    }
}

/// An error as the API reports it (RFC 9457).
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// The machine-readable error code.
    pub code: String,
    /// The human-readable description.
    pub detail: String,
    /// Whether the same request can succeed later.
    pub retryable: bool,
}

impl From<reported::ProblemDetails> for Problem {
    fn from(problem: reported::ProblemDetails) -> Problem {
        Problem {
            code: problem.code,
            detail: problem.detail,
            retryable: problem.retryable,
        }
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.detail.as_str() {
            "" => write!(f, "{}", self.code),
            detail => write!(f, "{}: {detail}", self.code),
        }
    }
}

pub(super) fn problem(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Problem {
    let is_problem = headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind == "application/problem+json");
    let parsed = is_problem
        .then(|| serde_json::from_slice::<reported::ProblemDetails>(body).ok())
        .flatten()
        .map(Problem::from);
    let is_text = headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    parsed.unwrap_or_else(|| Problem {
        code: status.to_string(),
        // A human-readable message from an intermediary.
        detail: match body.len() <= LINE_BYTES_MAX && is_text {
            true => String::from_utf8_lossy(body).trim().to_owned(),
            false => String::new(),
        },
        // The error is not from Caucus itself, but perhaps from a proxy that has lost its backend.
        retryable: status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS,
    })
}
