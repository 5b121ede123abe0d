//! Renews the leases of the sessions that are connected to this node.
//!
//! A session must outlive its client's last message by the session timeout, even if this node fails right after responding.
//! A renewal therefore covers only the messages that arrive within [`MARGIN`]; a later message renews the lease before it is
//! processed. Busy sessions never wait for that, because a background task renews them in batches.
//!
//! A client trusts its session as long as it gets responses. If renewals fail, the connection is closed a third of the
//! timeout before the lease can expire. If they hang, the connection closes itself at [`SessionRegistration::safe_until`].

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_metrics::BackgroundTask;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, Ordering};
use tokio::time::{Instant, interval, timeout_at};

use super::disconnect::Disconnector;
use super::failure::ZkFailure;
use super::session::{MARGIN, ZkSession};
use super::tree::ZnodeTree;
use super::unauthenticated::EarlyRenewals;

/// The interval between background renewal rounds.
const ROUND: Duration = Duration::from_secs(1);
/// The timeout of a message's own renewal. After a failure, the session joins the next round.
const SINGLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a round. A slow group must be able to confirm it, or all clients would reconnect and add to its load.
const ROUND_TIMEOUT: Duration = Duration::from_secs(8);
/// A connection closes at least this long before its lease can expire.
const CLOSE_AHEAD: Duration = Duration::from_millis(500);
/// The maximum number of sessions renewed per request.
const TOGETHER_MAX: usize = 5000;
/// The reason for closing a connection whose lease may expire soon.
const NOT_RENEWED: &str =
    "the node cannot renew the session in time; check `caucus cluster status`";

/// The sessions that are attached to this node's connections.
#[derive(Default)]
pub(super) struct Sessions {
    open: Mutex<HashMap<u64, TrackedSession>>,
    pub(super) early_renewals: EarlyRenewals,
}

struct TrackedSession {
    connection: u64,
    /// The time without a confirmed renewal after which an active connection is closed.
    unconfirmed_max: Duration,
    /// Whether a message has arrived since the last renewal.
    has_activity: Arc<AtomicBool>,
    /// Whether the latest round includes the session.
    is_in_round: bool,
    /// The start time of the last successful renewal.
    confirmed: Instant,
    cut: Disconnector,
}

/// A connection's registration of its session. Dropping it unregisters the session.
pub(super) struct SessionRegistration {
    tree: Arc<ZnodeTree>,
    session: u64,
    connection: u64,
    has_activity: Arc<AtomicBool>,
    /// A message that arrives before this time needs no renewal of its own.
    covered_until: Instant,
    /// The longest time that a message waits for a renewal; well below the time that a client waits for a ping response.
    delay_max: Duration,
    ttl: Duration,
}

/// The times that determine when a connection closes.
pub(super) struct ZkTimeouts {
    pub(super) session_timeout: Duration,
    pub(super) last_activity: Instant,
    pub(super) blocked_since: Option<Instant>,
    pub(super) safe_until: Option<Instant>,
}

impl ZkTimeouts {
    /// Fails if a timeout has passed, and otherwise returns the earliest time at which one can.
    pub(super) fn check(&self, now: Instant) -> Result<Instant, ZkFailure> {
        let limit = self.session_timeout;
        let silent = "no message from the client within the session timeout";
        let blocked = self.blocked_since.unwrap_or(now) + limit;
        let (deadline, why) = (self.last_activity + limit, silent)
            .min((blocked, "the client is not reading responses"))
            .min((self.safe_until.unwrap_or(now + limit), NOT_RENEWED));
        match now < deadline {
            true => Ok(deadline),
            false => Err(ZkFailure::Disconnect(why.to_owned())),
        }
    }
}

fn before_expiry(confirmed: Instant, ttl: Duration) -> Instant {
    confirmed + ttl.saturating_sub(CLOSE_AHEAD)
}

impl SessionRegistration {
    /// Returns the time at which the connection must close unless the lease is renewed, or `None` after the release.
    pub(super) fn safe_until(&self) -> Option<Instant> {
        let confirmed = self.tree.sessions.confirmed(self.session)?;
        Some(before_expiry(confirmed, self.ttl))
    }

    /// Records a message from the client. Returns when the lease covers the message, or after a bounded delay.
    pub(super) async fn record_message(&mut self, now: Instant) {
        if now >= self.covered_until
            && let Some(confirmed) = self.tree.sessions.confirmed(self.session)
        {
            self.covered_until = confirmed + MARGIN;
        }
        if now < self.covered_until {
            // Reading first avoids a write to shared memory for each message.
            if !self.has_activity.load(Ordering::Relaxed) {
                self.has_activity.store(true, Ordering::Relaxed);
            }
            return;
        }
        // Advance this even if the renewal fails: the background task retries, and further messages do not wait.
        self.covered_until = now + MARGIN;
        let (tree, session) = (self.tree.clone(), self.session);
        // A separate task completes the renewal even if the connection ends.
        let renewal =
            tokio::spawn(async move { tree.renew(&[session], now, SINGLE_TIMEOUT).await });
        let until = self.safe_until().unwrap_or(now).min(now + self.delay_max);
        _ = timeout_at(until, renewal).await;
    }

    /// Stops renewing the session. The end of its lease then no longer closes the connection.
    pub(super) fn release(&self) {
        let mut open = self.tree.sessions.lock();
        let tracked = open.get(&self.session);
        if tracked.is_some_and(|tracked| tracked.connection == self.connection) {
            open.remove(&self.session);
        }
    }
}

impl Drop for SessionRegistration {
    fn drop(&mut self) {
        self.release();
    }
}

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, TrackedSession>> {
        self.open.lock().expect("the mutex is not poisoned")
    }

    /// Returns the start time of a session's last successful renewal.
    fn confirmed(&self, session: u64) -> Option<Instant> {
        self.lock().get(&session).map(|tracked| tracked.confirmed)
    }
}

impl ZnodeTree {
    /// Registers a connection as the owner of a session, and closes the session's previous connection. `cut` closes the
    /// new connection.
    pub(super) fn keep(
        self: &Arc<ZnodeTree>,
        session: &ZkSession,
        connection: u64,
        cut: Disconnector,
    ) -> SessionRegistration {
        let has_activity = Arc::new(AtomicBool::new(false));
        let tracked = TrackedSession {
            connection,
            unconfirmed_max: session.ttl.saturating_sub(session.session_timeout / 3),
            has_activity: has_activity.clone(),
            is_in_round: false,
            confirmed: session.renewed,
            cut,
        };
        let before = self.sessions.lock().insert(session.id, tracked);
        if let Some(before) = before {
            before.cut.close("the session moved to another connection");
        }
        SessionRegistration {
            tree: self.clone(),
            session: session.id,
            connection,
            has_activity,
            covered_until: session.renewed + MARGIN,
            delay_max: ROUND.min(session.session_timeout / 6),
            ttl: session.ttl,
        }
    }

    /// Renews sessions periodically, until the future is dropped.
    pub(super) async fn keep_alive(&self) {
        let (mut rounds, mut checks) = (interval(ROUND), interval(ROUND));
        let renewing = async {
            loop {
                rounds.tick().await;
                let now = Instant::now();
                for some in self.due().chunks(TOGETHER_MAX) {
                    self.renew(some, now, ROUND_TIMEOUT).await;
                }
            }
        };
        let closing = async {
            loop {
                checks.tick().await;
                self.close_unconfirmed(Instant::now());
            }
        };
        tokio::join!(renewing, closing);
    }

    /// Returns the sessions with a message since their last renewal.
    fn due(&self) -> Vec<u64> {
        let mut open = self.sessions.lock();
        let due = open.iter_mut().filter_map(|(id, tracked)| {
            tracked.is_in_round = tracked.has_activity.swap(false, Ordering::Relaxed);
            tracked.is_in_round.then_some(*id)
        });
        due.collect()
    }

    /// Renews leases. After a failure, the next round retries.
    async fn renew(&self, sessions: &[u64], now: Instant, timeout: Duration) {
        let accessor = self.accessor.as_system();
        let deadline = now + timeout;
        match accessor.keep_all_alive(sessions.to_vec(), deadline).await {
            Ok(found) => self.confirm(&found, now),
            Err(error) => {
                BackgroundTask::ZookeeperSessions.retries(error);
                self.mark_for_renewal(sessions);
            }
        }
    }

    fn confirm(&self, found: &[(u64, Option<Duration>)], sent_at: Instant) {
        let mut open = self.sessions.lock();
        for (id, session_timeout) in found {
            match (open.get_mut(id), session_timeout) {
                (Some(tracked), Some(_)) => tracked.confirmed = tracked.confirmed.max(sent_at),
                // The session has expired. The client learns this when it reconnects.
                (Some(tracked), None) => tracked.cut.close("the session has expired"),
                (None, _) => {}
            }
        }
    }

    fn mark_for_renewal(&self, sessions: &[u64]) {
        let open = self.sessions.lock();
        let tracked = sessions.iter().filter_map(|id| open.get(id));
        tracked.for_each(|tracked| tracked.has_activity.store(true, Ordering::Relaxed));
    }

    fn close_unconfirmed(&self, now: Instant) {
        let open = self.sessions.lock();
        // A silent client keeps its connection for the whole timeout.
        let in_doubt = open.values().filter(|tracked| {
            (tracked.is_in_round || tracked.has_activity.load(Ordering::Relaxed))
                && now - tracked.confirmed > tracked.unconfirmed_max
        });
        in_doubt.for_each(|tracked| tracked.cut.close(NOT_RENEWED));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_active_connection_closes_before_its_unrenewed_lease_expires() {
        for session_timeout in [1, 4, 40].map(Duration::from_secs) {
            let (start, ttl) = (Instant::now(), session_timeout + MARGIN);
            let check = |confirmed: Option<Instant>, now: Instant| {
                let timeouts = ZkTimeouts {
                    session_timeout,
                    last_activity: now,
                    blocked_since: None,
                    safe_until: confirmed.map(|at| before_expiry(at, ttl)),
                };
                timeouts.check(now)
            };
            let end = check(Some(start), start + ttl - ROUND).unwrap();
            assert!(end < start + ttl);
            let closed = ZkFailure::Disconnect(NOT_RENEWED.to_owned());
            assert_eq!(check(Some(start), end), Err(closed));
            // A renewal moves the deadline, and a released session has none.
            assert_eq!(check(Some(start + ROUND), end), Ok(end + ROUND));
            assert_eq!(check(None, end), Ok(end + session_timeout));
        }
    }
}
