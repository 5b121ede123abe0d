//! Tracks whether a request with several steps has changed something, so that the error of a later step cannot deny it.
//!
//! The administrative methods of [`crate::Accessor`] record their own changes. A write of keys is recorded by its caller,
//! because only the caller knows whether it is the requested change or a step that is undone on failure.

use std::cell::Cell;

tokio::task_local! {
    static HAS_CHANGED: Cell<bool>;
}

/// Runs the steps of a request, and also returns whether one has recorded a change. Spawned tasks are not tracked.
pub async fn track<F: Future + Unpin>(steps: F) -> (F::Output, bool) {
    let tracked = async move {
        let output = steps.await;
        (output, HAS_CHANGED.with(Cell::get))
    };
    HAS_CHANGED.scope(Cell::new(false), tracked).await
}

/// Records that the current request has changed something. The call has no effect outside [`track`].
pub fn record() {
    _ = HAS_CHANGED.try_with(|changed| changed.set(true));
}

/// Records that the cluster has rolled back all changes of the current request.
pub fn record_rollback() {
    _ = HAS_CHANGED.try_with(|changed| changed.set(false));
}

/// Records a change if the step has succeeded.
pub(crate) fn recorded<T, E>(step: Result<T, E>) -> Result<T, E> {
    step.inspect(|_| record())
}
