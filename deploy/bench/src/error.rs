//! Failures of a benchmark as a whole, and of one request of it.

use caucus_cli::fatal::Fatal;

/// A reason for a benchmark to have no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The options contradict each other.
    #[error("{0}")]
    Options(String),
    /// A client could not reach its server before the load began.
    #[error("cannot prepare the load on {endpoint}: {cause}")]
    Prepare {
        /// The server that was asked.
        endpoint: String,
        /// Its answer, or the reason for having none.
        cause: String,
    },
    /// Not one request of the measured window was answered well.
    #[error("no request succeeded; first error: {0}")]
    NoAnswer(String),
    /// Requests of the pods workload failed.
    #[error("{count} failures; the first: {first}")]
    Failures {
        /// Their number.
        count: u64,
        /// The message of the first one.
        first: String,
    },
    /// The Kubernetes workload would damage existing data.
    #[error("the store holds keys {0}; use an empty store, or --force")]
    NotEmpty(String),
    /// The Kubernetes workload missed these objectives, or has no samples for them.
    #[error("objectives not met: {}", .0.join(", "))]
    Unmet(Vec<&'static str>),
    /// A process of `--pids` can't be read.
    #[error("cannot read the usage of process {pid}: {cause}")]
    Process {
        /// The process that was named.
        pid: u32,
        /// The error of the system.
        cause: std::io::Error,
    },
    /// The load generator itself failed.
    #[error("load thread failed: {0}")]
    Thread(String),
}

impl From<Error> for Fatal {
    fn from(error: Error) -> Self {
        Fatal::failed(error)
    }
}

/// The failure of one request.
#[derive(Debug)]
pub(super) enum Failure {
    /// The server answered, but not with success; the connection is still good.
    Refused(String),
    /// The connection is gone or talks nonsense; the next request opens a new one.
    Broken(String),
}

impl Failure {
    /// Its text.
    pub(super) fn message(&self) -> &str {
        match self {
            Failure::Refused(message) | Failure::Broken(message) => message,
        }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Failure::Broken(error.to_string())
    }
}
