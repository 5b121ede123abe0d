//! Distributed locks, with a guard for the held lock.

use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::endpoints::{Ask, Error};
use crate::{Client, Lease, encoded};

/// The default TTL of a lock.
const TTL_DEFAULT: Duration = Duration::from_secs(30);

/// A builder for a lock request.
#[derive(Debug, Clone)]
#[must_use = "no request is sent until `acquire` is called"]
pub struct LockRequest {
    client: Client,
    name: String,
    ttl: Duration,
    body: Value,
    wait: Duration,
}

impl LockRequest {
    pub(crate) fn new(client: Client, name: &str) -> LockRequest {
        LockRequest {
            client,
            name: name.to_owned(),
            ttl: TTL_DEFAULT,
            body: json!({}),
            wait: Duration::ZERO,
        }
    }

    /// Sets the TTL of the lock without keepalives, in whole seconds with a minimum of one.
    pub fn ttl(mut self, ttl: Duration) -> LockRequest {
        self.ttl = ttl;
        self
    }

    /// Sets the maximum time to wait for the lock. By default, `acquire` does not wait.
    pub fn wait(mut self, wait: Duration) -> LockRequest {
        self.wait = wait;
        self
    }

    /// Sets a description of the holder.
    pub fn owner(mut self, owner: &str) -> LockRequest {
        self.body["owner"] = owner.into();
        self
    }

    /// Requests a read lock, which is shared with other readers.
    pub fn read(mut self) -> LockRequest {
        self.body["kind"] = "read".into();
        self
    }

    /// Requests a write lock, which excludes readers and other writers.
    pub fn write(mut self) -> LockRequest {
        self.body["kind"] = "write".into();
        self
    }

    /// Requests one permit of a semaphore with `permits` permits.
    pub fn semaphore(mut self, permits: u32) -> LockRequest {
        self.body["kind"] = "semaphore".into();
        self.body["permits"] = permits.into();
        self
    }

    /// Acquires the lock. Fails with `not_acquired` if other clients hold it for the whole wait.
    pub async fn acquire(self) -> Result<Lock, Error> {
        let mut body = self.body;
        body["ttl"] = self.ttl.as_secs().max(1).into();
        let path = format!("/v1/locks/{}", encoded(&self.name));
        let sent = Instant::now();
        let make_request = |left: Duration| {
            let mut body = body.clone();
            body["wait"] = left.as_secs_f64().into();
            Ask::new(Method::POST, format!("{path}/acquire")).body(body.to_string())
        };
        let held = self.client.turn(self.wait, make_request).await?;
        let token = self.client.endpoints().field(&held, "token")?;
        let key = self.client.endpoints().field(&held, "key")?;
        match Lease::begin(self.client.clone(), &held, sent).await {
            Ok(lease) => Ok(Lock {
                lease,
                client: self.client,
                path,
                held,
                token,
                key,
            }),
            // Release the lock, or it would stay blocked until the lease expires.
            Err(error) => {
                _ = release(&self.client, &path, &held).await;
                Err(error)
            }
        }
    }
}

/// A guard for a lock, which is held until the guard is dropped or the lock is [lost](Self::lost). After a drop, the
/// lock is released when its lease expires.
#[derive(Debug)]
pub struct Lock {
    client: Client,
    path: String,
    held: Value,
    token: u64,
    key: String,
    lease: Lease,
}

impl Lock {
    /// Returns the fencing token, which increases with each holder of the lock. The protected resource should reject a
    /// token lower than one that it has already seen.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the holder's key. The lock is held while this key exists with the token as its creation revision.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the lease that backs the lock.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Completes when the lock may have been lost.
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Releases the lock. Fails with `not_held` if the lock was lost.
    pub async fn release(self) -> Result<(), Error> {
        release(&self.client, &self.path, &self.held).await
    }
}

async fn release(client: &Client, path: &str, held: &Value) -> Result<(), Error> {
    let request = Ask::new(Method::POST, format!("{path}/release"));
    client.once(request.body(held.to_string())).await?;
    Ok(())
}
