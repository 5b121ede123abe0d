//! Repeats a wait for a lock or a leadership at intervals, because a dead connection is as silent as a wait.
//!
//! A request with the same idempotency key takes over the queue entry, so a renewal keeps the position. Only the request
//! that wrote the entry last removes it on a disconnect, so the previous request stays open while the renewal arrives.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Ask, EndpointFailure, Endpoints, Error};

/// The longest interval between renewals, unless the timeout is longer.
const INTERVAL_MAX: Duration = Duration::from_secs(30);

impl Endpoints {
    /// Sends a request to one endpoint, and renews the request if it waits in a queue.
    pub(super) async fn renewed_exchange(
        &self,
        index: usize,
        request: &Ask,
        limit: Duration,
    ) -> Result<Bytes, EndpointFailure> {
        let Some(ttl) = request.queue_ttl else {
            return self.exchange(index, request, limit).await;
        };
        // The entry of a dead node has at least two thirds of its TTL left.
        let interval = (ttl / 2).min(INTERVAL_MAX).max(self.timeout);
        let send = || Box::pin(self.exchange(index, request, limit));
        let (mut current, mut pause, mut is_renewed) = (send(), interval, false);
        let end = Instant::now() + request.wait;
        loop {
            tokio::select! {
                biased;
                outcome = &mut current => return outcome,
                // A renewal must repeat the original wait, so the node would end it too late.
                () = sleep_until(end), if is_renewed => return Err(Error::wait_ended(request.wait).into()),
                () = Box::pin(self.renewal_due(index, pause, interval, end)) => {}
            }
            let (mut next, overlap) = (send(), self.timeout / 2);
            pause = interval - overlap;
            tokio::select! {
                biased;
                outcome = &mut current => match outcome {
                    Err(failure) if failure.is_transient() => {}
                    outcome => return outcome,
                },
                outcome = &mut next => match outcome {
                    Err(failure) if failure.is_transient() && !failure.is_disconnect() => continue,
                    outcome => return outcome,
                },
                () = sleep(overlap) => {}
            }
            (current, is_renewed) = (next, true);
        }
    }

    /// Completes after `pause`, once a connection works and its node supports renewals. Releases up to 0.4.0 remove the
    /// entry when any of its requests disconnects. The last interval before `end` has no renewal.
    async fn renewal_due(&self, index: usize, pause: Duration, interval: Duration, end: Instant) {
        let request = Ask::new(Method::GET, "/healthz".to_owned());
        let probe = || async {
            let (head, body) = self.begin(index, &request, None).await.ok()?.into_parts();
            // Reading the body returns the connection to the pool, where the renewal finds it.
            self.whole(index, body).await.ok()?;
            head.headers.get("caucus-idempotency").cloned()
        };
        sleep(pause).await;
        loop {
            let support = timeout(self.timeout / 4, probe()).await;
            if end.saturating_duration_since(Instant::now()) <= interval {
                return pending().await;
            }
            match support {
                Ok(Some(support)) if support == "full" => return,
                Ok(_) => sleep(interval).await,
                // Other connections of the pool may be silent too, and each probe discards one.
                Err(_) => {}
            }
        }
    }
}
