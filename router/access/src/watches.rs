//! A principal's watches, which end when their read permission is revoked.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_accounts::Access;
use caucus_api::scan_cost;
use caucus_metrics::GaugeGuard;
use caucus_ring::Revision;
use caucus_router::watch::{End, Event, WatchMessage, WatchSpec, WatchUpdate};
use caucus_router::{Error, Reason};
use metrics::{Gauge, gauge};
use tokio::time::{Instant, sleep_until};

use super::AuthAction;
use super::limits::WatchPermit;
use crate::event_gaps::{GapTracker, WatchedHistory};
use crate::metrics::WATCHES;
use crate::znode_acls::EventFilter;
use crate::{Accessor, StepCharge, StepDemand, Upkeep};

/// The interval at which paused watches look for a raised limit.
const PAUSE_STEP: Duration = Duration::from_secs(1);

/// The router's watches, with permission checks.
pub struct Watches {
    router: Accessor,
    watches: caucus_router::watch::Watches,
    /// The key range of each watch, and the accounts version that authorized it.
    seen: HashMap<u64, AuthorizedRange>,
    gauge: Gauge,
    delays_at_rate_limit: bool,
    ends_at_gaps: bool,
    gaps: GapTracker,
    acls: EventFilter,
    /// The message that waits until the node has the accounts that it has heard of.
    held: Option<WatchMessage>,
    /// The time at which the cost limits have paid for the delivered events.
    paused_until: Option<Instant>,
}

struct AuthorizedRange {
    start: Bytes,
    end: Option<Bytes>,
    version: u64,
    /// The events up to this revision are history that the client has requested.
    opened_at: Revision,
    _ticket: Option<WatchPermit>,
    _counted: GaugeGuard,
}

impl AuthorizedRange {
    fn auth_action(&self) -> AuthAction<'_> {
        read_of(&self.start, self.end.as_ref())
    }
}

fn read_of<'a>(start: &'a Bytes, end: Option<&'a Bytes>) -> AuthAction<'a> {
    match end {
        Some(end) => AuthAction::Range(Access::Read, start, end),
        None => AuthAction::Key(Access::Read, start),
    }
}

/// Makes a refusal by the rate limit transient, which distinguishes it from the limit of watches.
fn as_busy(Error { reason, outcome }: Error) -> Error {
    let reason = match reason {
        Reason::Limited(why) => Reason::Busy(why),
        reason => reason,
    };
    Error { reason, outcome }
}

impl Accessor {
    /// Returns an empty set of watches.
    pub fn watches(&self) -> Watches {
        Watches {
            router: self.clone(),
            watches: self.shared.router.watches(),
            seen: HashMap::new(),
            gauge: gauge!(WATCHES),
            delays_at_rate_limit: false,
            ends_at_gaps: false,
            gaps: GapTracker::default(),
            acls: EventFilter::default(),
            held: None,
            paused_until: None,
        }
    }

    /// Fails if the principal lacks the permission for a watch, or has reached its limit of watches.
    pub async fn check_watch(&self, spec: &WatchSpec, deadline: Instant) -> Result<(), Error> {
        drop(self.acquire_watch_permit(false)?);
        self.allow(read_of(&spec.start, spec.end.as_ref()), deadline)
            .await
    }

    /// Like [`admit_shared_scan`](Self::admit_shared_scan), for the first state of a watched range.
    pub async fn admit_snapshot(
        &self,
        start: &Bytes,
        end: &Bytes,
        deadline: Instant,
    ) -> Result<Option<StepCharge>, Error> {
        let charge = self
            .admit_shared_scan(read_of(start, Some(end)), deadline)
            .await?;
        self.check_readable()?;
        Ok(charge)
    }

    /// Fails if the principal has lost access to a range since [`admit_snapshot`](Self::admit_snapshot).
    pub async fn check_snapshot(
        &self,
        start: &Bytes,
        end: &Bytes,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.allow_step(read_of(start, Some(end)), deadline).await
    }

    pub(super) fn accounts_version(&self) -> u64 {
        let known = self.shared.auth_cache.now();
        known.as_ref().map_or(0, |known| known.accounts().version())
    }
}

impl Watches {
    /// Opens a watch under an id. The watch requires read permission on its range.
    pub async fn open(
        &mut self,
        watch: u64,
        spec: &WatchSpec,
        deadline: Instant,
    ) -> Result<Revision, Error> {
        self.close(watch);
        let mut authorized = None;
        if self.router.is_system() {
            self.router.check_readable()?;
        } else {
            let seen = AuthorizedRange {
                start: spec.start.clone(),
                end: spec.end.clone(),
                version: self.router.lasting_version(),
                opened_at: self.router.highest(),
                _ticket: self.router.acquire_watch_permit(false)?,
                _counted: GaugeGuard::new(&self.gauge),
            };
            let upkeep = spec.from.map(|_| Upkeep::WatchRestoration);
            if self.delays_at_rate_limit {
                // Each denied watch of a stream counts as a request.
                let each = self.router.for_caller(self.router.caller.clone());
                let allowed = each.allow(seen.auth_action(), deadline).await;
                allowed.map_err(as_busy)?;
                self.router.check_readable()?;
                self.router
                    .wait_for_rate_limit(upkeep.map(|it| (it, 0)))
                    .await
                    .map_err(as_busy)?;
            } else {
                self.router
                    .enter_step(seen.auth_action(), StepDemand::Control(upkeep), deadline)
                    .await?;
            }
            authorized = Some((watch, seen));
        }
        let from = self.watches.open(watch, spec, deadline).await?;
        self.seen.extend(authorized);
        self.acls.open(spec);
        if self.ends_at_gaps
            && let Some(known) = self.router.shared.auth_cache.now().as_ref()
        {
            let history = WatchedHistory {
                start: spec.start.clone(),
                end: spec.end.clone(),
                from: from.0,
            };
            self.gaps.add(watch, history, known.accounts().following());
        }
        Ok(from)
    }

    /// Makes the rate limit delay a new watch instead of refusing it, for clients that reopen all watches at once.
    /// If the delay would be too long, the watch fails with a transient error.
    pub fn delay_at_rate_limit(&mut self) {
        self.delays_at_rate_limit = true;
    }

    /// Makes a watch end as compacted if it covers a change that a follower could not copy. Otherwise the watch reports the
    /// copy's own changes, in which an oversized key is deleted.
    pub fn end_at_gaps(&mut self) {
        self.ends_at_gaps = true;
    }

    /// Makes a watch end if one of its groups makes no progress.
    pub fn require_progress(&mut self) {
        self.watches.require_progress();
    }

    /// Closes a watch, and returns whether it was open.
    pub fn close(&mut self, watch: u64) -> bool {
        self.seen.remove(&watch);
        self.gaps.remove(watch);
        self.acls.close(watch);
        self.held.take_if(|held| held.watch == watch);
        self.watches.close(watch)
    }

    /// Limits how often the later watches across groups poll them.
    pub(crate) fn pace(&mut self, interval_min: Duration) {
        self.watches.pace(interval_min);
    }

    /// Requests a progress update once a watch has reached a revision.
    pub fn reach(&mut self, watch: u64, revision: Revision) {
        self.watches.reach(watch, revision);
    }

    /// Returns the next message of any watch. A watch delivers no event that follows the revocation of its
    /// permission. Cancel safe.
    pub async fn next(&mut self) -> WatchMessage {
        while let Some(until) = self.paused_until {
            let now = Instant::now();
            let debt = self
                .router
                .charge_bytes(|| 0)
                .max(self.router.charge_replay(0));
            match now < until && !debt.is_zero() {
                true => sleep_until(until.min(now + PAUSE_STEP)).await,
                false => self.paused_until = None,
            }
        }
        let mut message = loop {
            if self.held.is_some() {
                Box::pin(self.router.shared.auth_cache.caught_up()).await;
            }
            if let Some(message) = self.held.take() {
                break message;
            }
            let message = self.next_readable().await;
            // The node's own watches wait too, because they serve clients.
            if !self.router.shared.auth_cache.is_behind() {
                break message;
            }
            self.held = Some(message);
        };
        if let WatchUpdate::Events { events, .. } = &message.update
            && !events.is_empty()
        {
            self.charge(message.watch, events);
        }
        if let WatchUpdate::Ended(_) = &message.update {
            self.close(message.watch);
        }
        if let WatchUpdate::Events { .. } = &message.update
            && let Some(seen) = self.seen.get_mut(&message.watch)
            && seen.version != self.router.accounts_version()
        {
            seen.version = self.router.lasting_version();
            if let Some(Err(denial)) = self.router.judge(&seen.auth_action()) {
                message.update = WatchUpdate::Ended(End::Denied(denial));
                self.close(message.watch);
            }
        }
        message
    }

    /// Returns the next message without the znodes that their ACLs hide. Cancel safe.
    async fn next_readable(&mut self) -> WatchMessage {
        loop {
            if let Some(message) = self.acls.resume(&self.router).await {
                return message;
            }
            let message = match self.gaps.is_empty() {
                true => self.watches.next().await,
                false => Box::pin(self.next_or_gap()).await,
            };
            if let Some(message) = self.acls.filter(&self.router, message) {
                return message;
            }
        }
    }

    /// Returns the next message, or the end of a watch that has a gap. Nodes learn of a gap before its revision commits.
    async fn next_or_gap(&mut self) -> WatchMessage {
        let mut changes = self.router.shared.auth_cache.subscribe();
        let (watch, revision) = loop {
            self.find_gaps();
            if let Some(broken) = self.gaps.broken.pop_first() {
                break broken;
            }
            let message = tokio::select! {
                biased;
                message = self.watches.next() => message,
                Ok(()) = changes.changed() => continue,
            };
            self.find_gaps();
            if !self.gaps.broken.contains_key(&message.watch) {
                return message;
            }
        };
        self.close(watch);
        WatchMessage::ended(watch, End::Compacted { revision })
    }

    fn find_gaps(&mut self) {
        if let Some(known) = self.router.shared.auth_cache.now().as_ref() {
            self.gaps.update(known.accounts().following());
        }
    }

    /// Charges events to the user, and pauses the stream at a cost limit.
    fn charge(&mut self, watch: u64, events: &[Arc<Event>]) {
        if self.router.caller.usage.is_none() {
            return;
        }
        let opened_at = self.seen.get(&watch).map_or(0, |it| it.opened_at.0);
        let (mut bytes, mut replayed) = (0, 0);
        for event in events {
            let records = event.record.iter().chain(&event.previous);
            let size = event.key.len() + records.map(|it| it.value.len()).sum::<usize>();
            bytes += size;
            replayed += u64::from(event.revision <= opened_at) * scan_cost::of_record(size);
        }
        let mut delay = self.router.charge_bytes(|| bytes);
        if replayed > 0 {
            delay = delay.max(self.router.charge_replay(replayed));
        }
        if !delay.is_zero() {
            self.paused_until = Some(Instant::now() + delay);
            self.watches.note_pause();
        }
    }

    /// Like [`next`](Self::next), but returns `None` instead of waiting.
    pub fn try_next(&mut self) -> Option<WatchMessage> {
        futures::FutureExt::now_or_never(self.next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::limited;

    #[test]
    fn a_rate_limited_watch_is_retryable_and_keeps_its_cause() {
        let error = as_busy(limited("requests", false, "2 requests".to_owned()));
        assert!(error.is_transient());
        assert!(error.to_string().contains("2 requests"));
    }
}
