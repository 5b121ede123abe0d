//! Runs work that may block on disk I/O.

use caucus_engine::Reader;
use tokio::task::{JoinError, spawn_blocking};

/// Runs long engine work, on a blocking thread if the engine's calls may block. The memory engine never blocks, and a
/// simulation has no threads.
///
/// # Errors
///
/// Fails if the work panicked or the runtime is shutting down.
pub async fn run_blocking<T: Send + 'static>(
    engine: &(impl Reader + Sync + ?Sized),
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    match engine.may_block() {
        true => spawn_blocking(work).await,
        false => Ok(work()),
    }
}
