//! Leases with automatic keepalives.

use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::Client;
use crate::endpoints::{Ask, Error, none_if};

/// The delay between keepalive retries.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// A lease that is kept alive until this value is dropped. After a drop, the lease expires at the end of its TTL;
/// [`revoke`](Self::revoke) ends it immediately.
#[derive(Debug)]
pub struct Lease {
    client: Client,
    id: Arc<str>,
    /// The time until which the lease is known to be valid. Once that time has passed, the lease is lost.
    until: watch::Receiver<Instant>,
    keeper: AbortHandle,
}

impl Lease {
    /// Starts keeping a granted lease alive. `sent` is the time at which the grant request was sent.
    pub(crate) async fn begin(
        client: Client,
        granted: &Value,
        mut sent: Instant,
    ) -> Result<Lease, Error> {
        let id: Arc<str> = client.endpoints().field::<String>(granted, "lease")?.into();
        let ttl = Duration::from_secs(client.endpoints().field(granted, "ttl")?);
        // After a wait or a failover little of the TTL is known to remain, so a keepalive comes first.
        if sent.elapsed() > ttl / 3 {
            sent = Instant::now();
            client.endpoints().keep_alive(&id, ttl).await?;
        }
        let (expiry_sender, until) = watch::channel(sent + ttl);
        let keeper = tokio::spawn(keep_alive(client.clone(), id.clone(), ttl, expiry_sender));
        Ok(Lease {
            client,
            id,
            until,
            keeper: keeper.abort_handle(),
        })
    }

    /// Returns the lease id, in the API's format.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether the lease is still valid, as far as this process knows.
    pub fn is_alive(&self) -> bool {
        *self.until.borrow() > Instant::now()
    }

    /// Completes when the lease may have ended, because its TTL passed without a successful keepalive or because it was
    /// revoked.
    pub async fn lost(&self) {
        let mut until = self.until.clone();
        loop {
            let end = *until.borrow_and_update();
            tokio::select! {
                () = sleep_until(end) => return,
                // The lease was renewed or has ended. If the keepalive task has stopped, the lease ends at its
                // deadline.
                changed = until.changed() => if changed.is_err() {
                    sleep_until(end).await;
                    return;
                },
            }
        }
    }

    /// Revokes the lease and deletes all keys attached to it.
    pub async fn revoke(self) -> Result<(), Error> {
        let request = Ask::new(Method::DELETE, format!("/v1/leases/{}", self.id)).repeatable();
        let revoked = self.client.endpoints().send(&request).await;
        none_if("lease_not_found", revoked).map(drop)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

async fn keep_alive(
    client: Client,
    id: Arc<str>,
    ttl: Duration,
    expiry_sender: watch::Sender<Instant>,
) {
    loop {
        let until = *expiry_sender.borrow();
        sleep_until(until - ttl * 2 / 3).await;
        let next = loop {
            let sent = Instant::now();
            match timeout_at(until, client.endpoints().keep_alive(&id, ttl)).await {
                Ok(Ok(_)) => break sent + ttl,
                Ok(Err(error)) if error.is_retryable() => sleep(AGAIN_AFTER).await,
                // The server rejected the keepalive, so the lease has ended.
                Ok(Err(_)) => {
                    expiry_sender.send_replace(Instant::now());
                    return;
                }
                // The TTL has passed.
                Err(_) => return,
            }
            if Instant::now() >= until {
                return;
            }
        };
        expiry_sender.send_replace(next);
    }
}
