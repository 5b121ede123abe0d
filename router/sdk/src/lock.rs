//! Distributed locks, with a guard for the held lock.

use std::time::Duration;

use caucus_http_types::locks::{LockAcquire, LockAcquired, LockHeld, RequestedLockKind};

use crate::endpoints::{ApiRequest, Error};
use crate::lease::requested_ttl;
use crate::ownership::{Acquisition, GuardOptions, OwnershipGuard};
use crate::{Client, Lease, encoded};

/// The default TTL of a lock.
const TTL_DEFAULT: Duration = Duration::from_secs(30);

/// A builder for a lock request.
#[derive(Debug, Clone)]
#[must_use = "no request is sent until `acquire` is called"]
pub struct LockRequest {
    client: Client,
    name: String,
    guard: GuardOptions,
    body: LockAcquire,
    wait: Duration,
}

impl LockRequest {
    pub(crate) fn new(client: Client, name: &str) -> LockRequest {
        LockRequest {
            client,
            name: name.to_owned(),
            guard: GuardOptions::new(TTL_DEFAULT),
            body: LockAcquire::default(),
            wait: Duration::ZERO,
        }
    }

    /// Sets the TTL of the lock without keepalives, in whole seconds with a minimum of one.
    pub fn ttl(mut self, ttl: Duration) -> LockRequest {
        self.guard.ttl = ttl;
        self
    }

    /// Keeps the lock from other clients for `delay`, in whole seconds, after the TTL has passed and the guard has
    /// reported the loss. The holder can stop its work in that time.
    pub fn delay(mut self, delay: Duration) -> LockRequest {
        self.guard.delay = delay;
        self
    }

    /// Detects a revocation or a forced release at once, instead of within a third of the TTL. The guard then uses a
    /// watch. If a role limits the user's watches, the guard reads its key every second instead.
    pub fn monitored(mut self) -> LockRequest {
        self.guard.is_monitored = true;
        self
    }

    /// Sets the maximum time to wait for the lock. By default, `acquire` does not wait.
    pub fn wait(mut self, wait: Duration) -> LockRequest {
        self.wait = wait;
        self
    }

    /// Sets a description of the holder.
    pub fn owner(mut self, owner: &str) -> LockRequest {
        self.body.owner = owner.into();
        self
    }

    /// Requests a read lock, which is shared with other readers.
    pub fn read(mut self) -> LockRequest {
        self.body.kind = RequestedLockKind::Read;
        self
    }

    /// Requests a write lock, which excludes readers and other writers.
    pub fn write(mut self) -> LockRequest {
        self.body.kind = RequestedLockKind::Write;
        self
    }

    /// Requests one permit of a semaphore with `permits` permits.
    pub fn semaphore(mut self, permits: u32) -> LockRequest {
        self.body.kind = RequestedLockKind::Semaphore;
        self.body.permits = Some(permits);
        self
    }

    /// Acquires the lock. Fails with `not_acquired` if other clients hold it for the whole wait.
    pub async fn acquire(self) -> Result<Lock, Error> {
        let path = format!("/v1/locks/{}", encoded(&self.name));
        let make_request = |left: Duration| {
            let body = LockAcquire {
                ttl: Some(requested_ttl(self.guard.lease_ttl_s())),
                wait: left.as_secs_f64(),
                ..self.body.clone()
            };
            ApiRequest::post(format!("{path}/acquire"), &body)
        };
        let accept = |LockAcquired { holder, ttl, .. }| {
            let (key, token) = (holder.key.clone(), holder.token);
            let release = ApiRequest::post(format!("{path}/release"), &LockHeld { key, token });
            Acquisition {
                holder,
                ttl_s: ttl,
                release,
            }
        };
        let hold =
            OwnershipGuard::take(self.client, self.guard, self.wait, make_request, accept).await?;
        Ok(Lock { hold })
    }
}

/// A guard for a lock, which is held until the guard is dropped or the lock is [lost](Self::lost). After a drop, the
/// lock is released when its lease expires.
#[derive(Debug)]
pub struct Lock {
    hold: OwnershipGuard,
}

impl Lock {
    /// Returns the fencing token, which increases with each holder of the lock. The protected resource should reject a
    /// token lower than one that it has already seen.
    pub fn token(&self) -> u64 {
        self.hold.token
    }

    /// Returns the holder's key. The lock is held while this key exists with the token as its creation revision.
    pub fn key(&self) -> &str {
        &self.hold.key
    }

    /// Returns the lease that backs the lock. The lease counts as lost when the lock is lost.
    pub fn lease(&self) -> &Lease {
        &self.hold.lease
    }

    /// Completes when the lock may have been lost.
    pub async fn lost(&self) {
        self.hold.lease.lost().await;
    }

    /// Releases the lock. Fails with `not_held` if the lock was lost.
    pub async fn release(self) -> Result<(), Error> {
        self.hold.release().await
    }
}
