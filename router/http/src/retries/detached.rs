//! Lets a recorded write outlive its connection, so that a disconnect cannot separate the write from its record.

use std::pin::pin;
use std::time::Duration;

use http::request::Parts;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The maximum number of writes that continue without a client on one node.
const ABANDONED_MAX: usize = 256;

/// A request extension that is cancelled when the client of a recorded write disconnects.
#[derive(Clone, Default)]
pub(crate) struct ClientDisconnect(pub(crate) CancellationToken);

impl ClientDisconnect {
    /// The token of any other request is never cancelled, because a disconnect drops its handler.
    pub(crate) fn of(parts: &Parts) -> ClientDisconnect {
        parts.extensions.get().cloned().unwrap_or_default()
    }
}

/// Bounds the number and the duration of the writes whose client has disconnected.
pub(crate) struct AbandonedWrites {
    permits: Semaphore,
    limit: Duration,
}

impl AbandonedWrites {
    pub(crate) fn new(limit: Duration) -> AbandonedWrites {
        let permits = Semaphore::new(ABANDONED_MAX);
        AbandonedWrites { permits, limit }
    }

    /// Runs a write. Returns `None` if a bound or the shutdown interrupts it after the disconnect.
    pub(crate) async fn run<W: Future>(
        &self,
        write: W,
        disconnect: &ClientDisconnect,
        shutdown: &CancellationToken,
    ) -> Option<W::Output> {
        let mut write = pin!(write);
        tokio::select! {
            biased;
            done = &mut write => return Some(done),
            () = disconnect.0.cancelled() => {}
        }
        let _permit = self.permits.try_acquire().ok()?;
        tokio::select! {
            biased;
            done = timeout(self.limit, write) => done.ok(),
            () = shutdown.cancelled() => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn abandoned_writes_continue_within_bounds() {
        let (disconnect, shutdown) = (ClientDisconnect::default(), CancellationToken::new());
        disconnect.0.cancel();
        let brief = AbandonedWrites::new(Duration::ZERO);
        assert_eq!(
            brief.run(pending::<()>(), &disconnect, &shutdown).await,
            None
        );
        let writes = AbandonedWrites::new(Duration::from_secs(3600));
        let start = || Box::pin(writes.run(pending::<()>(), &disconnect, &shutdown));
        let mut running = Vec::from_iter((0..ABANDONED_MAX).map(|_| start()));
        assert!(running.iter_mut().all(|it| it.now_or_never().is_none()));
        assert_eq!(start().now_or_never(), Some(None));
        shutdown.cancel();
        assert_eq!(running.remove(0).await, None);
    }
}
