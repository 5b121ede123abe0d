//! The state that a held lock and a leadership have in common.

use std::time::Duration;

use caucus_http_types::accounts::Auth;
use caucus_http_types::kv::Record;
use caucus_http_types::locks::LockHolder;
use hyper::Method;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::endpoints::ROUND_BACKOFF;
use crate::{ApiRequest, Client, Error, Lease, ResumingStream, clock, encoded, key_path};

/// The longest TTL. The value repeats `caucus_api::limits::LEASE_TTL_S_MAX`.
const LEASE_TTL_S_MAX: u64 = 9_000_000_000;
/// The interval between the reads of a monitored key that has no watch.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The options that determine when a guard reports a loss.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GuardOptions {
    pub(crate) ttl: Duration,
    pub(crate) delay: Duration,
    pub(crate) is_monitored: bool,
}

impl GuardOptions {
    pub(crate) fn new(ttl: Duration) -> GuardOptions {
        GuardOptions {
            ttl,
            delay: Duration::ZERO,
            is_monitored: false,
        }
    }

    fn ttl_s(self) -> u64 {
        self.ttl.as_secs().max(1)
    }

    /// The delay never makes a valid TTL invalid.
    fn delay_s(self) -> u64 {
        let room = LEASE_TTL_S_MAX.saturating_sub(self.ttl_s());
        self.delay.as_secs().min(room)
    }

    /// Returns the TTL to request from the server.
    pub(crate) fn lease_ttl_s(self) -> u64 {
        self.ttl_s() + self.delay_s()
    }
}

/// The result of a successful acquire or campaign.
pub(crate) struct Acquisition {
    pub(crate) holder: LockHolder,
    /// The TTL of the lease, if the response names it.
    pub(crate) ttl_s: Option<u64>,
    /// The request that ends the hold.
    pub(crate) release: ApiRequest,
}

/// A lock or a leadership, with the lease that backs it.
#[derive(Debug)]
pub(crate) struct OwnershipGuard {
    pub(crate) client: Client,
    pub(crate) token: u64,
    pub(crate) key: String,
    pub(crate) lease: Lease,
    release: ApiRequest,
}

impl OwnershipGuard {
    /// Waits up to `wait` for the hold, and then keeps its lease alive. `request` receives the remaining wait, and
    /// `accept` receives the response.
    pub(crate) async fn take<T: DeserializeOwned>(
        client: Client,
        options: GuardOptions,
        wait: Duration,
        request: impl Fn(Duration) -> ApiRequest,
        accept: impl Fn(T) -> Acquisition,
    ) -> Result<OwnershipGuard, Error> {
        let (started, mut backoff) = (Instant::now(), ROUND_BACKOFF);
        loop {
            let (sent, left) = (clock::now(), wait.saturating_sub(started.elapsed()));
            let Acquisition {
                holder,
                ttl_s,
                release,
            } = accept(client.turn(left, &request).await?);
            let LockHolder { key, token, lease } = holder;
            let ttl_s = ttl_s.unwrap_or(options.lease_ttl_s());
            let deleted = key_deleted(client.clone(), key.clone(), token, options);
            let delay = Duration::from_secs(options.delay_s());
            match Lease::begin_until(client.clone(), &lease, ttl_s, sent, delay, deleted).await {
                Ok(lease) => {
                    return Ok(OwnershipGuard {
                        client,
                        token,
                        key,
                        lease,
                        release,
                    });
                }
                // The hold would otherwise block other clients until the lease expires.
                Err(error) => {
                    _ = client.once(release).await;
                    // An outage before the first keepalive does not end the wait.
                    let is_outage = error.is_retryable() || error.code() == Some("lease_not_found");
                    if !is_outage || started.elapsed() >= wait {
                        return Err(error);
                    }
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    pub(crate) async fn release(self) -> Result<(), Error> {
        self.client.once(self.release).await.map(drop)
    }
}

/// Completes when the holder's key is gone. A forced release can delete the key and leave the lease.
///
/// Only a read decides. The watch triggers an early read, so a refused or stalled watch only delays the detection.
async fn key_deleted(client: Client, key: String, token: u64, options: GuardOptions) {
    let (interval, changed) = (Duration::from_secs(options.ttl_s()) / 3, Notify::new());
    let read = ApiRequest::new(Method::GET, key_path(&key)).for_key(&key);
    let check = async {
        loop {
            _ = timeout(interval, changed.notified()).await;
            match client.endpoints().send_for::<Record>(&read).await {
                Ok(record) if record.create_revision == token => {}
                Ok(_) => return,
                Err(error) if error.code() == Some("key_not_found") => return,
                Err(error) if error.code() == Some("limit_reached") => sleep(interval).await,
                // The lease's deadline covers an unavailable cluster.
                Err(_) => {}
            }
        }
    };
    tokio::select! {
        () = check => {}
        () = monitor(&client, &key, &changed), if options.is_monitored => {}
    }
}

/// Notifies `changed` whenever the key may have changed.
async fn monitor(client: &Client, key: &str, changed: &Notify) {
    let endpoints = client.endpoints();
    // The program may need all the watches that a role allows.
    let auth = ApiRequest::new(Method::GET, "/v1/auth".to_owned());
    let auth = endpoints.send_for::<Auth>(&auth).await;
    if auth.is_ok_and(|auth| !auth.enabled || auth.unlimited_watches == Some(true)) {
        // Each connection starts with the current state, so it needs no history.
        let path = format!("/v1/watch?key={}&keys_only=true&initial=true", encoded(key));
        let mut stream = ResumingStream::new(endpoints.clone(), path, false);
        while stream.next_line().await.is_ok() {
            changed.notify_one();
        }
    }
    loop {
        sleep(POLL_INTERVAL).await;
        changed.notify_one();
    }
}
