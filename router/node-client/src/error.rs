//! Errors of requests to a node or to the placement group.

use std::sync::Arc;

/// The reason a request got no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The connection attempt failed, so the request was not received.
    #[error("cannot connect to {addr}: {reason}")]
    Unreachable {
        /// The node's address.
        addr: Arc<str>,
        /// The operating system's error message.
        reason: Arc<str>,
    },
    /// The connection closed during or after sending. The request may have been received.
    #[error("the connection to {addr} was lost")]
    Broken {
        /// The node's address.
        addr: Arc<str>,
    },
    /// The limit on in-flight requests to the node was reached, so the request was not sent.
    #[error("too many requests to {addr} are in flight")]
    Busy {
        /// The node's address.
        addr: Arc<str>,
    },
}

impl CallError {
    /// Whether the request is known not to have reached the node.
    pub fn is_unsent(&self) -> bool {
        match self {
            CallError::Unreachable { .. } | CallError::Busy { .. } => true,
            CallError::Broken { .. } => false,
        }
    }
}

/// The reason a request to the placement group failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// No replica responded as leader before the deadline.
    #[error("the placement group did not respond in time: {last}")]
    Unavailable {
        /// The error of the last attempt.
        last: String,
    },
    /// The request was rejected and must not be retried.
    #[error("refused by the placement group: {0}")]
    Refused(String),
    /// This node did not send the request, which another node may serve.
    #[error("{0}")]
    NotSent(String),
    /// The request is malformed or unknown to the placement group.
    #[error("invalid request to the placement group: {0}")]
    Invalid(String),
}
