//! Steps of a request that continue after its cancellation.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// The maximum number of completions that continue without a caller in one process.
const DETACHED_MAX: usize = 10_000;

static DETACHED: Semaphore = Semaphore::const_new(DETACHED_MAX);

tokio::task_local! {
    static COMPLETING: ();
}

/// Whether the caller is a step of a [`Completion`].
pub(crate) fn is_completing() -> bool {
    COMPLETING.try_with(|_| ()).is_ok()
}

/// A future that continues in a task if it is dropped, even before its first poll. Until then, its steps run in the
/// caller's task and belong to the caller's trace. A step that an overloaded group refuses is retried until its deadline.
///
/// The task drops the output, so steps that acquire something return a guard that releases it. Every step needs a
/// deadline. A crash still interrupts the steps, and so does a drop while too many other completions continue.
#[must_use = "a dropped completion runs in the background"]
pub struct Completion<T: Send + 'static>(Option<BoxFuture<'static, T>>);

impl<T: Send + 'static> Completion<T> {
    /// Wraps the steps without starting them.
    pub fn new(steps: impl Future<Output = T> + Send + 'static) -> Completion<T> {
        Completion(Some(Box::pin(steps)))
    }

    /// Drops the steps without running them.
    pub fn discard(mut self) {
        drop(self.0.take());
    }
}

impl<T: Send + 'static> Future for Completion<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let steps = self.0.as_mut().expect("the steps have not completed");
        let output = ready!(COMPLETING.sync_scope((), || steps.as_mut().poll(context)));
        self.0 = None;
        Poll::Ready(output)
    }
}

impl<T: Send + 'static> Drop for Completion<T> {
    fn drop(&mut self) {
        if let Some(steps) = self.0.take()
            && !std::thread::panicking()
            && !planted::is(planted::CANCELLED_STEPS_DROPPED)
            && let Ok(runtime) = Handle::try_current()
        {
            let Ok(permit) = DETACHED.try_acquire() else {
                return BackgroundTask::Cleanup.failed("too many cancelled requests to complete");
            };
            runtime.spawn(async move {
                // No client waits for the result.
                drop(COMPLETING.scope((), steps).await);
                drop(permit);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn dropped_steps_run_and_discarded_steps_do_not() {
        let (sender, dropped) = oneshot::channel();
        drop(Completion::new(async move { sender.send(()) }));
        let (sender, discarded) = oneshot::channel();
        Completion::new(async move { sender.send(()) }).discard();
        assert!(dropped.await.is_ok() && discarded.await.is_err());
    }
}
