//! Runs computations on blocking threads, so that they delay neither the oracle nor Raft. With an engine that never blocks, as
//! in a simulation, they run in the caller's task.

use std::sync::Arc;

use caucus_engine::Engine;
use caucus_raft::run_blocking;
use caucus_sync::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

/// A FIFO queue of computations.
pub(crate) struct ComputeQueue {
    engine: Arc<dyn Engine>,
    threads: Arc<Semaphore>,
}

impl ComputeQueue {
    /// Creates a queue that runs up to `threads` computations at a time.
    pub(crate) fn new(engine: &Arc<dyn Engine>, threads: usize) -> ComputeQueue {
        ComputeQueue {
            engine: engine.clone(),
            threads: Arc::new(Semaphore::new(threads)),
        }
    }

    /// Returns the result of `work`. Dropping the future removes the work from the queue, or cancels its token.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&CancellationToken) -> T + Send + 'static,
    ) -> T {
        let permit = self.threads.clone().acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        let token = CancellationToken::new();
        let _cancel_on_drop = token.clone().drop_guard();
        let running = run_blocking(self.engine.as_ref(), move || {
            // Cancelled work keeps its thread until it returns.
            let _permit = permit;
            work(&token)
        });
        match running.await.map_err(JoinError::try_into_panic) {
            Ok(result) => return result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_)) => {}
        }
        // The runtime is shutting down, and drops this task.
        std::future::pending().await
    }
}

/// The number of completed computations, and the result of the last one.
type LastResult<T> = (u64, Option<Arc<T>>);

/// A computation whose concurrent callers share one result.
pub(crate) struct SharedComputation<T> {
    queue: ComputeQueue,
    last: Arc<Mutex<LastResult<T>>>,
}

impl<T: Send + Sync + 'static> SharedComputation<T> {
    pub(crate) fn new(engine: &Arc<dyn Engine>) -> SharedComputation<T> {
        SharedComputation {
            queue: ComputeQueue::new(engine, 1),
            last: Arc::new(Mutex::new((0, None))),
        }
    }

    /// Returns a result that was completed during this call and `is_current`, or else that of `work`. The result of cancelled
    /// work is discarded, so it may be incomplete.
    pub(crate) async fn run(
        &self,
        is_current: impl FnOnce(&T) -> bool + Send + 'static,
        work: impl FnOnce(&CancellationToken) -> T + Send + 'static,
    ) -> Arc<T> {
        let last = self.last.clone();
        let before = last.lock().expect("the mutex is not poisoned").0;
        let running = self.queue.run(move |token| {
            let (count, known) = last.lock().expect("the mutex is not poisoned").clone();
            if let Some(known) = known
                && count > before
                && is_current(known.as_ref())
            {
                return known;
            }
            let result = Arc::new(work(token));
            if !token.is_cancelled() {
                let completed = (count + 1, Some(result.clone()));
                *last.lock().expect("the mutex is not poisoned") = completed;
            }
            result
        });
        running.await
    }
}
