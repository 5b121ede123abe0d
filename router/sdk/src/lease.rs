//! Leases with automatic keepalives.

use std::sync::Arc;
use std::time::Duration;

use caucus_http_types::leases::LeaseGranted;
use hyper::Method;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::Client;
use crate::clock::{now, sleep_until};
use crate::endpoints::{ApiRequest, Error, none_if};

/// A lease that is kept alive until this value is dropped. After a drop, the lease expires at the end of its TTL;
/// [`revoke`](Self::revoke) ends it immediately.
#[derive(Debug)]
pub struct Lease {
    client: Client,
    id: Arc<str>,
    validity: watch::Receiver<LeaseValidity>,
    /// The time for which the server keeps the lease after this process has stopped relying on it.
    delay: Duration,
    keeper: AbortHandle,
}

#[derive(Debug, Clone, Copy)]
struct LeaseValidity {
    /// The time on the clock of TTLs until which the lease is known to be valid. Once it has passed, the lease is lost.
    until: Duration,
    is_lost: bool,
}

impl LeaseValidity {
    fn end(self) -> Duration {
        match self.is_lost {
            true => Duration::ZERO,
            false => self.until,
        }
    }
}

impl Lease {
    /// Starts keeping a granted lease alive. `sent` is the time at which the grant request was sent.
    pub(crate) async fn begin(
        client: Client,
        granted: &LeaseGranted,
        sent: Duration,
    ) -> Result<Lease, Error> {
        Lease::begin_until(
            client,
            &granted.lease,
            granted.ttl,
            sent,
            Duration::ZERO,
            std::future::pending(),
        )
        .await
    }

    /// Like `begin`. The lease counts as lost `delay` before it can expire, or when `lost` completes.
    pub(crate) async fn begin_until(
        client: Client,
        id: &str,
        ttl_s: u64,
        mut sent: Duration,
        delay: Duration,
        lost: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Lease, Error> {
        let id: Arc<str> = id.into();
        let ttl = Duration::from_secs(ttl_s).saturating_sub(delay);
        // After a wait or a failover little of the TTL is known to remain, so a keepalive comes first.
        if now() > sent + ttl / 3 {
            let endpoints = client.endpoints();
            sent = endpoints.renew(&id, ttl, endpoints.timeout()).await?.0;
        }
        let (sender, validity) = watch::channel(LeaseValidity {
            until: sent + ttl,
            is_lost: false,
        });
        let renewals = keep_alive(client.clone(), id.clone(), ttl, sender.clone());
        let keeper = tokio::spawn(async move {
            tokio::select! {
                () = renewals => {}
                () = lost => {}
            }
            sender.send_modify(|validity| validity.is_lost = true);
        });
        Ok(Lease {
            client,
            id,
            validity,
            delay,
            keeper: keeper.abort_handle(),
        })
    }

    /// Returns the lease id, in the API's format.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether the lease is still valid, as far as this process knows.
    pub fn is_alive(&self) -> bool {
        self.validity.borrow().end() > now()
    }

    /// Returns the time before the lease can expire, including a lock's delay. A revocation does not shorten it.
    pub fn remaining(&self) -> Duration {
        (self.validity.borrow().until + self.delay).saturating_sub(now())
    }

    /// Completes when the lease may have ended, because its TTL passed without a successful keepalive or because it was
    /// revoked.
    pub async fn lost(&self) {
        let mut validity = self.validity.clone();
        loop {
            let end = validity.borrow_and_update().end();
            tokio::select! {
                biased;
                // The lease was renewed or has ended. If the keepalive task has stopped, the lease ends at its
                // deadline.
                changed = validity.changed() => if changed.is_err() {
                    sleep_until(end).await;
                    return;
                },
                () = sleep_until(end) => return,
            }
        }
    }

    /// Revokes the lease and deletes all keys attached to it.
    pub async fn revoke(self) -> Result<(), Error> {
        let request =
            ApiRequest::new(Method::DELETE, format!("/v1/leases/{}", self.id)).repeatable();
        let revoked = self.client.endpoints().send(&request).await;
        none_if("lease_not_found", revoked).map(drop)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

/// Returns a TTL as a request carries it. The server rejects an excessive one, and names the limit.
pub(crate) fn requested_ttl(ttl_s: u64) -> i64 {
    i64::try_from(ttl_s).unwrap_or(i64::MAX)
}

/// Renews a lease, and returns when it is lost.
async fn keep_alive(
    client: Client,
    id: Arc<str>,
    ttl: Duration,
    validity: watch::Sender<LeaseValidity>,
) {
    loop {
        let until = validity.borrow().until;
        sleep_until(until - ttl * 2 / 3).await;
        let renewed = tokio::select! {
            biased;
            () = sleep_until(until) => return,
            renewed = client.endpoints().renew(&id, ttl, Duration::MAX) => renewed,
        };
        match renewed {
            // A caller may already have seen the deadline pass, and a loss is final.
            Ok((sent, _)) if now() < until => validity.send_modify(|it| it.until = sent + ttl),
            // The TTL has passed, or the server rejected the keepalive.
            Ok(_) | Err(_) => return,
        }
    }
}
