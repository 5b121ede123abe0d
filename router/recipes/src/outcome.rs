//! The outcome of a request that fails between its steps.

use caucus_router::{Error, Outcome};

/// Marks an error's outcome as unknown, because an earlier step of the request was applied and is not undone.
pub(crate) fn after_write(error: Error) -> Error {
    Error {
        outcome: Outcome::Unknown,
        ..error
    }
}
