//! The reason why a replica has stopped.
//!
//! openraft's own error says only "raft stopped", or wraps the cause in a dump of its log ids. The storage adapters
//! therefore record the first error before openraft sees it, and operators are shown that error.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use caucus_engine::Error;
use caucus_planted as planted;
use openraft::ConfigError;
use openraft::errors::{Fatal, RaftError};
use tokio::time::Instant;

use crate::HostError;
use crate::types::TypeConfig;

/// The time for which a replica stays stopped after a panic or an I/O error, which limits the rate of restarts.
const RESTART_DELAY: Duration = Duration::from_secs(3);

/// Whether one replica has stopped, and why.
#[derive(Debug, Default)]
pub(crate) struct Stop {
    cause: OnceLock<Cause>,
    stopped_at: OnceLock<Instant>,
}

#[derive(Debug)]
enum Cause {
    Storage(Error),
    /// A leader contradicts the committed log.
    Contradicted(String),
    Other(String),
}

impl Stop {
    /// Records a cause. Only the first is kept, because later errors follow from it.
    pub(crate) fn note(&self, cause: String) {
        self.cause.get_or_init(|| Cause::Other(cause));
    }

    /// Like [`Stop::note`], for an engine error.
    pub(crate) fn note_storage(&self, error: &Error) {
        self.cause.get_or_init(|| Cause::Storage(error.clone()));
    }

    /// Marks a contradicted replica as stopped at once, so that it takes no message while openraft shuts down.
    pub(crate) fn halt_contradicted(&self, cause: String) {
        self.cause.get_or_init(|| Cause::Contradicted(cause));
        self.stopped_at.get_or_init(Instant::now);
    }

    pub(crate) fn is_contradicted(&self) -> bool {
        matches!(self.cause.get(), Some(Cause::Contradicted(_)))
    }

    /// Records the error of a result that goes to openraft, which stops at any such error.
    pub(crate) fn observe<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            let storage = error.get_ref().and_then(|inner| inner.downcast_ref());
            match (storage, error.raw_os_error()) {
                (Some(storage), _) => self.note_storage(storage),
                (None, Some(code)) => self.note_storage(&io::Error::from_raw_os_error(code).into()),
                (None, None) => self.note(error.to_string()),
            }
        })
    }

    /// Marks the replica as stopped. Returns the cause, unless the stop was requested.
    pub(crate) fn finish(&self) -> Option<String> {
        self.stopped_at.get_or_init(Instant::now);
        self.cause()
            .filter(|_| self.storage() != Some(&Error::Closed))
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.stopped_at.get().is_some()
    }

    /// Whether the cause may be transient: an I/O error, or a panic, which leaves no cause.
    pub(crate) fn may_restart(&self) -> bool {
        matches!(
            self.cause.get(),
            None | Some(Cause::Storage(Error::Io { .. }))
        )
    }

    /// Whether the replica may start again now.
    pub(crate) fn is_restart_due(&self) -> bool {
        let is_due = |at: &Instant| at.elapsed() >= RESTART_DELAY;
        self.may_restart()
            && self.stopped_at.get().is_some_and(is_due)
            && !planted::is(planted::REPLICA_NOT_RESTARTED)
    }

    /// Whether free disk space is all that the replica needs to run again.
    pub(crate) fn awaits_space(&self) -> bool {
        self.storage()
            .is_some_and(|error| error.is_no_space() && !error.needs_reopen())
    }

    pub(crate) fn is_corruption(&self) -> bool {
        self.storage().is_some_and(Error::is_corruption)
    }

    /// The error for a replica that stopped while it was starting.
    pub(crate) fn start_error(
        &self,
        group: u32,
        replica: u64,
        error: &RaftError<TypeConfig, ConfigError>,
    ) -> HostError {
        match self.storage().filter(|error| error.is_corruption()) {
            Some(error) => HostError::Engine(error.clone()),
            None => HostError::Fatal {
                group,
                replica,
                reason: error
                    .fatal()
                    .map_or_else(|| error.to_string(), |fatal| self.reason(fatal)),
            },
        }
    }

    /// The reason for operators, given openraft's error.
    pub(crate) fn reason(&self, fatal: &Fatal<TypeConfig>) -> String {
        self.cause().unwrap_or_else(|| {
            let reason = match fatal {
                Fatal::StorageError(_) => {
                    "a storage operation failed; the node's log has the details"
                }
                Fatal::Panicked => "an internal error occurred; the node's log has the details",
                Fatal::Stopped => "the replica was shut down",
            };
            reason.to_owned()
        })
    }

    fn cause(&self) -> Option<String> {
        Some(match self.cause.get()? {
            Cause::Storage(error) if self.awaits_space() => {
                format!("{error}; the replica restarts when disk space is freed")
            }
            Cause::Storage(error) => error.to_string(),
            Cause::Contradicted(cause) | Cause::Other(cause) => cause.clone(),
        })
    }

    fn storage(&self) -> Option<&Error> {
        match self.cause.get()? {
            Cause::Storage(error) => Some(error),
            Cause::Contradicted(_) | Cause::Other(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_io_error_allows_a_restart_unless_the_engine_is_poisoned() {
        let context = "too many open files".to_owned();
        let failed = Error::Io { context };
        let poisoned = Error::Poisoned(Box::new(failed.clone()));
        for (error, restarts) in [(failed, true), (poisoned, false)] {
            let stop = Stop::default();
            stop.note_storage(&error);
            assert!(stop.finish().is_some() && !stop.is_restart_due());
            tokio::time::sleep(RESTART_DELAY).await;
            assert_eq!(stop.is_restart_due(), restarts);
        }
    }
}
