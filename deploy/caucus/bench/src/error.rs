//! Errors of a whole benchmark and of a single request.

use caucus_cli::fatal::Fatal;

/// An error that fails the benchmark.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The options contradict each other.
    #[error("{0}")]
    Options(String),
    /// A client could not reach its server before the load began.
    #[error("cannot prepare the load on {endpoint}: {cause}")]
    Prepare {
        /// The server's address.
        endpoint: String,
        /// The error response or the connection error.
        cause: String,
    },
    /// No request succeeded in the measured window.
    #[error("no request succeeded; first error: {0}")]
    NoSuccess(String),
    /// Requests of the pods workload failed.
    #[error("{count} failures; the first: {first}")]
    Failures {
        /// The number of failures.
        count: u64,
        /// The message of the first failure.
        first: String,
    },
    /// The Kubernetes workload would destroy existing data.
    #[error("the store holds keys {0}; use an empty store, or --force")]
    NotEmpty(String),
    /// The Kubernetes workload missed these objectives, or has no samples for them.
    #[error("objectives not met: {}", .0.join(", "))]
    Unmet(Vec<&'static str>),
    /// The usage of a process in `--pids` cannot be read.
    #[error("cannot read the usage of process {pid}: {cause}")]
    Process {
        /// The process ID.
        pid: u32,
        /// The underlying I/O error.
        cause: std::io::Error,
    },
    /// The report cannot be written.
    #[error("{0}")]
    Output(String),
    /// The load generator itself failed.
    #[error("load thread failed: {0}")]
    Thread(String),
}

impl From<Error> for Fatal {
    fn from(error: Error) -> Self {
        Fatal::failed(error)
    }
}

/// A status that fails the benchmark is that of a preparation request.
impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        RequestFailure::Refused(status.to_string()).unprepared("a server")
    }
}

/// The failure of one request.
#[derive(Debug)]
pub(super) enum RequestFailure {
    /// The server returned an error. The connection is still usable.
    Refused(String),
    /// The connection is closed or violated the protocol. The next request reconnects.
    Broken(String),
}

impl RequestFailure {
    /// Returns the error message.
    pub(super) fn message(&self) -> &str {
        match self {
            RequestFailure::Refused(message) | RequestFailure::Broken(message) => message,
        }
    }

    /// Converts the failure of a request before the load into an error of the benchmark.
    pub(super) fn unprepared(&self, endpoint: &str) -> Error {
        Error::Prepare {
            endpoint: endpoint.to_owned(),
            cause: self.message().to_owned(),
        }
    }
}

impl From<std::io::Error> for RequestFailure {
    fn from(error: std::io::Error) -> Self {
        RequestFailure::Broken(error.to_string())
    }
}

impl From<h2::Error> for RequestFailure {
    fn from(error: h2::Error) -> Self {
        RequestFailure::Broken(error.to_string())
    }
}

impl From<caucus_sdk::Error> for RequestFailure {
    fn from(error: caucus_sdk::Error) -> Self {
        match error.code() {
            Some(_) => RequestFailure::Refused(error.to_string()),
            None => RequestFailure::Broken(error.to_string()),
        }
    }
}
