//! Requests whose result serves all callers that wait for one mutex.
//!
//! The mutex passes to the oldest caller, which is the closest to its deadline. If that deadline cancelled the request, no
//! request would finish while callers arrive faster than etcd responds.

use std::time::Duration;

use futures::future::join;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tonic::Status;

/// The time for which a request runs even without its caller. A frozen endpoint must not block the mutex for longer.
const RUN_MIN: Duration = Duration::from_secs(3);

/// Runs a request that owns the mutex's guard, and stores its result there.
pub(super) async fn run_shared<T: Send + 'static>(
    request: impl Future<Output = T> + Send + 'static,
) -> Result<T, Status> {
    let (mut sender, receiver) = oneshot::channel();
    tokio::spawn(async move {
        let result = tokio::select! {
            biased;
            result = request => result,
            _ = join(sender.closed(), sleep(RUN_MIN)) => return,
        };
        // The caller may have left.
        _ = sender.send(result);
    });
    let result = receiver.await;
    result.map_err(|_| Status::unavailable("a shared request to etcd was interrupted"))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_outlives_its_caller_for_a_limited_time() {
        for (duration, finishes) in [(RUN_MIN / 2, true), (RUN_MIN * 2, false)] {
            let (sender, receiver) = oneshot::channel();
            let request = sleep(duration).map(move |()| sender.send(()));
            assert!(run_shared(request).now_or_never().is_none());
            assert_eq!(receiver.await.is_ok(), finishes);
        }
        assert!(run_shared(sleep(RUN_MIN * 2)).await.is_ok());
    }
}
