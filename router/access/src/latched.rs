//! The attempts of a compare-and-swap, in arrival order across routers (router/protocols/latches.md).
//!
//! ```text
//!  let mut update = accessor.update_of(&key, deadline);
//!  while update.next_attempt().await {
//!      let state = read(update.reader()).await?;
//!      if update.may_write().await && write_if_unchanged(frontend, state).await? { return … }
//!  }
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use caucus_accounts::Access;
use caucus_router::{LatchMode, LatchProgress};
use caucus_sync::{Backoff, watch};
use tokio::time::{Instant, sleep, timeout_at};

use crate::limits::LatchShare;
use crate::{Accessor, AuthAction};

/// The intervals after which a waiter reads again, because it may no longer need to write. Jitter would only add reads.
const REREADS: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(3600));
/// A waiter gives up with this fraction of its time left. Otherwise an overloaded queue would grant every latch too late.
const RESERVE_DIVISOR: u32 = 8;
/// The number of attempts without a pause. Repeated conflicts come from writers that bypass the queue.
const IMMEDIATE_ATTEMPTS: u32 = 8;
const PAUSE: Duration = Duration::from_millis(32);

/// A compare-and-swap with its place in the queues of its latches. Dropping it releases the latches.
pub struct LatchedUpdate {
    caller: Accessor,
    /// Set while an attempt repeats a read only because the request had to wait.
    system: Option<Accessor>,
    /// The version of the accounts when the attempt began.
    accounts_version: u64,
    progress: watch::Receiver<LatchProgress>,
    _share: Option<LatchShare>,
    /// Whether the latches were held when the attempt began.
    was_held: bool,
    /// Whether the attempt was not allowed to write.
    is_deferred: bool,
    attempts: u32,
    waits: u32,
    wait_until: Instant,
    deadline: Instant,
}

impl Accessor {
    /// Whether the principal's updates of a key take its latch.
    pub fn may_latch(&self, key: &Bytes) -> bool {
        self.may(AuthAction::Key(Access::Write, key))
    }

    /// Starts an update of one key.
    pub fn update_of(&self, key: &Bytes, deadline: Instant) -> LatchedUpdate {
        self.update_of_all(vec![key.clone()], Vec::new(), deadline)
    }

    /// Starts an update that latches the `written` keys exclusively, and the `compared` keys as given. A principal that
    /// may not write the former gets no latch, so it cannot delay others. Neither does a user at a limit.
    pub fn update_of_all(
        &self,
        written: Vec<Bytes>,
        compared: Vec<(Bytes, LatchMode)>,
        deadline: Instant,
    ) -> LatchedUpdate {
        let mut keys = BTreeSet::new();
        if written.iter().all(|key| self.may_latch(key)) {
            keys.extend(written.into_iter().map(|key| (key, LatchMode::Exclusive)));
            keys.extend(compared);
        }
        let share = self.acquire_latch_share(keys.len());
        if share.is_none() {
            keys.clear();
        }
        let left = deadline.saturating_duration_since(Instant::now());
        LatchedUpdate {
            caller: self.clone(),
            system: None,
            accounts_version: 0,
            progress: self.shared.router.latch(&keys, latch_hash, deadline),
            _share: share,
            was_held: false,
            is_deferred: false,
            attempts: 0,
            waits: 0,
            wait_until: deadline - left / RESERVE_DIVISOR,
            deadline,
        }
    }
}

impl LatchedUpdate {
    /// Begins an attempt. Returns `false` if contention has used up the time.
    pub async fn next_attempt(&mut self) -> bool {
        let is_first = self.attempts == 0;
        let is_deferred = std::mem::take(&mut self.is_deferred);
        let version = self.caller.accounts_version();
        let is_authorized = std::mem::replace(&mut self.accounts_version, version) == version;
        self.system = (is_deferred && is_authorized).then(|| self.caller.as_system());
        self.attempts += u32::from(!is_deferred);
        if self.attempts > IMMEDIATE_ATTEMPTS {
            sleep(Backoff::jitter(PAUSE)).await;
        }
        self.was_held = is_held(&self.progress.borrow());
        let limit = match self.was_held {
            true => self.deadline,
            false => self.wait_until,
        };
        is_first || Instant::now() < limit
    }

    /// Returns the handle for the read that precedes [`may_write`](Self::may_write), which must cover the same keys in
    /// every attempt. After a wait, that read is authorized and charged again only if the accounts have changed.
    pub fn reader(&self) -> &Accessor {
        self.system.as_ref().unwrap_or(&self.caller)
    }

    /// Waits for the latches. Returns `false` if the attempt's read is probably outdated, so that the next attempt must
    /// begin. The request keeps its place.
    pub async fn may_write(&mut self) -> bool {
        if self.was_held {
            return true;
        }
        let interval = REREADS.ceiling(self.waits);
        let until = self.wait_until.min(Instant::now() + interval);
        self.waits += 1;
        // The progress below tells the outcome of the wait.
        drop(timeout_at(until, self.progress.wait_for(is_held)).await);
        self.is_deferred = match *self.progress.borrow() {
            LatchProgress::Held { has_waited } => has_waited,
            LatchProgress::Waiting => true,
            // A lost latch call must not fail an update whose read has succeeded.
            LatchProgress::Requested => false,
        };
        !self.is_deferred
    }
}

fn is_held(progress: &LatchProgress) -> bool {
    matches!(progress, LatchProgress::Held { .. })
}

/// The hash is cryptographic, so that a user cannot choose a key that shares the latch of another user's key.
fn latch_hash(key: &[u8]) -> u64 {
    let mut first = [0; 8];
    first.copy_from_slice(&digest(&SHA256, key).as_ref()[..8]);
    u64::from_be_bytes(first)
}

#[cfg(test)]
mod tests {
    /// The routers of all releases must agree on the hash.
    #[test]
    fn a_latch_is_named_by_sha_256() {
        assert_eq!(super::latch_hash(b"abc"), 0xba78_16bf_8f01_cfea);
    }
}
