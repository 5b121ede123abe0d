//! Errors of communication between nodes.

/// The link is closed and can neither send nor receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the connection to the peer is closed")]
pub struct Gone;

/// The reason a call got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The connection attempt failed, so the request was not received.
    #[error("cannot connect to {addr}: {reason}")]
    Unreachable {
        /// The peer's address.
        addr: String,
        /// The operating system's error message.
        reason: String,
    },
    /// The connection was lost after the request was queued. The request may have been received.
    #[error("the connection to {addr} was lost")]
    Broken {
        /// The peer's address.
        addr: String,
    },
    /// The call timed out. The request may have been received.
    #[error("{addr} did not respond in time")]
    Timeout {
        /// The peer's address.
        addr: String,
    },
    /// The response is not valid for this service.
    #[error("{addr} sent a malformed response: {reason}")]
    Malformed {
        /// The peer's address.
        addr: String,
        /// The decoding error.
        reason: String,
    },
}

impl CallError {
    /// Whether the request is known not to have reached the peer.
    pub fn is_unsent(&self) -> bool {
        matches!(self, CallError::Unreachable { .. })
    }
}
