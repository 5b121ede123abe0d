//! Long synchronous work within an async task.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs blocking work while the runtime moves its other tasks to another worker. A current-thread runtime runs the work
/// inline.
pub fn run_in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        Ok(_) | Err(_) => work(),
    }
}
