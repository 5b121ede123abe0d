//! Errors of storage operations.

use std::path::Path;

/// The result type of this crate.
pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// An engine error. Callers use its methods and never parse its text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The file system is full. For a write, nothing was written.
    #[error("no space left for storage: {context}")]
    NoSpace {
        /// The operation that was refused or failed.
        context: String,
    },
    /// The data on disk is corrupt. The affected replica must stop.
    #[error("storage is corrupt: {context}")]
    Corruption {
        /// A description of the corruption.
        context: String,
    },
    /// The directory holds another program's files or an unsupported format version.
    #[error("unsupported storage format: {context}")]
    Format {
        /// A description of the mismatch.
        context: String,
    },
    /// An I/O operation failed.
    #[error("storage I/O failed: {context}")]
    Io {
        /// The operation that failed.
        context: String,
    },
    /// A sync failed earlier, so it is unknown which unsynced data reached the disk; or writes cannot resume after an
    /// I/O error or a full disk. Reads continue, but no write or sync succeeds until the engine is opened again.
    #[error("storage has failed and must be reopened: {0}")]
    Poisoned(Box<Error>),
    /// The engine is closed, or crashed in a simulation.
    #[error("storage is closed")]
    Closed,
}

impl Error {
    /// Returns whether the cause is a full file system, including for a failed sync.
    pub fn is_no_space(&self) -> bool {
        matches!(self.root_cause(), Error::NoSpace { .. })
    }

    /// Returns whether the stored data is corrupt.
    pub fn is_corruption(&self) -> bool {
        matches!(self.root_cause(), Error::Corruption { .. })
    }

    fn root_cause(&self) -> &Error {
        match self {
            Error::Poisoned(cause) => cause.root_cause(),
            error => error,
        }
    }

    /// Returns whether the engine must be reopened before it can accept another write.
    pub fn needs_reopen(&self) -> bool {
        match self {
            Error::Poisoned(_) | Error::Closed | Error::Corruption { .. } => true,
            Error::NoSpace { .. } | Error::Format { .. } | Error::Io { .. } => false,
        }
    }

    /// Returns the error that every operation gets after a sync failed with `cause`.
    pub(crate) fn poisoned(cause: Error) -> Error {
        match cause {
            Error::Poisoned(_) => cause,
            cause => Error::Poisoned(Box::new(cause)),
        }
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        let context = error.to_string();
        match error.kind() {
            std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
                Error::NoSpace { context }
            }
            _ => Error::Io { context },
        }
    }
}

/// Adds the path to the error of a file operation, because the operating system omits it.
pub trait AtPath {
    /// Prefixes the message of an error with `path`, and keeps its kind.
    fn at(self, path: &Path) -> Self;
}

impl<T> AtPath for std::io::Result<T> {
    fn at(self, path: &Path) -> Self {
        let path = path.display();
        self.map_err(|error| std::io::Error::new(error.kind(), format!("{path}: {error}")))
    }
}
