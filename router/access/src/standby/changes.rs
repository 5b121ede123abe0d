//! The endless stream of changes for a standby: one watch on all keys, whose updates are combined into large frames.
//!
//! The stream is read only as fast as the connection accepts it. A watch that falls behind catches up from history, so the
//! memory stays bounded.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use caucus_accounts::ClusterPrivilege;
use caucus_api::shard::SourceChange;
use caucus_api::standby::{ChangeFailure, ChangeFrame};
use caucus_ring::Revision;
use caucus_router::Error;
use caucus_router::watch::{End, WatchSpec, WatchUpdate};
use caucus_sync::watch;
use futures::StreamExt as _;
use futures::stream::{BoxStream, unfold};
use prost::Message as _;
use tokio::time::{Instant, sleep_until};

use crate::{Accessor, AuthAction, PendingProgress, Watches};

/// The time for which changes are collected.
const COLLECT_FOR: Duration = Duration::from_millis(20);
/// The size at which the collected changes are sent earlier.
const COLLECTED_BYTES_MAX: usize = 1 << 20;
/// The interval between requests for the last granted revision.
const GRANTED_EVERY: Duration = Duration::from_millis(250);
/// The longest time without a frame.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(1);
/// The ID of the only watch.
const WATCH: u64 = 0;

impl Accessor {
    /// Returns the changes above a revision, which may be below the floor, as encoded [`ChangeFrame`]s. The stream fails once
    /// the cluster's history is no longer `history`.
    pub async fn standby_changes(
        &self,
        after: Revision,
        history: String,
        deadline: Instant,
    ) -> Result<BoxStream<'static, Bytes>, Error> {
        self.allow_standby(deadline).await?;
        self.check_granted(after, deadline).await?;
        let from = Revision(after.0 + 1);
        self.shared.router.check_retained(from, deadline).await?;
        let spec = WatchSpec {
            end: Some(Bytes::new()),
            from: Some(from),
            ..WatchSpec::default()
        };
        let mut watches = self.requiring_all_znodes().watches();
        watches.pace(COLLECT_FOR);
        watches.open(WATCH, &spec, deadline).await?;
        let feed = StandbyFeed {
            accessor: self.clone(),
            history,
            watches,
            accounts: self.shared.auth_cache.subscribe(),
            granted: PendingProgress::default(),
            granted_due: Instant::now(),
            requested: after,
            through: after.0,
        };
        let frames = unfold(Some(feed), |feed| async move {
            let (mut feed, mut out) = (feed?, BytesMut::new());
            let sent = feed.through;
            match feed.collect().await {
                Ok(changes) => {
                    feed.append_gaps(sent, &mut out);
                    ChangeFrame::append_changes(changes, feed.through, &mut out);
                    Some((out.freeze(), Some(feed)))
                }
                Err(failure) => {
                    let last = ChangeFrame {
                        failure: Some(failure),
                        ..ChangeFrame::default()
                    };
                    last.append(&mut out);
                    Some((out.freeze(), None))
                }
            }
        });
        Ok(frames.boxed())
    }
}

/// The state of one stream.
struct StandbyFeed {
    accessor: Accessor,
    history: String,
    watches: Watches,
    accounts: watch::Receiver<()>,
    granted: PendingProgress,
    granted_due: Instant,
    /// The highest revision of a progress request.
    requested: Revision,
    /// The revision up to which the watch has delivered its events.
    through: u64,
}

impl StandbyFeed {
    /// Returns the next changes. The list is empty for a progress notification or a heartbeat.
    async fn collect(&mut self) -> Result<Vec<SourceChange>, ChangeFailure> {
        let (started, before) = (Instant::now(), self.through);
        let (mut changes, mut bytes, mut due) = (Vec::new(), 0, started + COLLECT_FOR);
        while bytes < COLLECTED_BYTES_MAX {
            tokio::select! {
                biased;
                () = sleep_until(due) => {
                    // This includes every revision that this node has reported to the standby.
                    self.reach(self.accessor.highest());
                    if due >= self.granted_due && !self.granted.is_in_flight() {
                        self.request_granted();
                    }
                    if self.through > before || due >= started + HEARTBEAT_EVERY {
                        break;
                    }
                    due = Instant::now() + COLLECT_FOR;
                }
                // A demotion changes the accounts, and makes the oracle skip to its ceiling.
                Ok(()) = self.accounts.changed() => self.request_granted(),
                granted = self.granted.respond() => self.reach(granted.unwrap_or(Revision(0))),
                message = self.watches.next() => bytes += self.receive(message.update, &mut changes)?,
            }
        }
        self.check().map_err(failure)?;
        Ok(changes)
    }

    /// Appends a frame with the gaps above a revision, if there are any. Nodes learn of a gap before its revision commits.
    fn append_gaps(&self, after: u64, out: &mut BytesMut) {
        let Some(known) = self.accessor.shared.auth_cache.now().clone() else {
            return;
        };
        let mut gaps = known.accounts().following().facts().gaps;
        gaps.retain(|gap| gap.revision > after);
        if !gaps.is_empty() {
            let frame = ChangeFrame {
                gaps,
                ..ChangeFrame::default()
            };
            frame.append(out);
        }
    }

    /// Adds the events of an update to `changes`, and returns their size.
    fn receive(
        &mut self,
        update: WatchUpdate,
        changes: &mut Vec<SourceChange>,
    ) -> Result<usize, ChangeFailure> {
        let (events, through) = match update {
            WatchUpdate::Events { events, through } => (events, through),
            WatchUpdate::Ended(end) => return Err(failure_of(end)),
        };
        self.through = self.through.max(through);
        let known = changes.len();
        changes.extend(events.iter().map(|event| SourceChange {
            revision: event.revision,
            key: event.key.clone(),
            record: event.record.clone(),
            event_order: event.event_order,
        }));
        Ok(changes[known..].iter().map(|it| it.encoded_len()).sum())
    }

    /// Replaces a request in flight, whose response may be outdated.
    fn request_granted(&mut self) {
        self.granted = PendingProgress::default();
        self.granted
            .request_progress(&self.accessor, Duration::ZERO);
        self.granted_due = Instant::now() + GRANTED_EVERY;
    }

    fn reach(&mut self, granted: Revision) {
        if granted > self.requested && granted.0 > self.through {
            self.requested = granted;
            self.watches.reach(WATCH, granted);
        }
    }

    /// Fails unless the reader may still continue the same history, as far as this node knows.
    fn check(&self) -> Result<(), String> {
        let admin = AuthAction::ClusterPrivilege(ClusterPrivilege::Admin);
        let known = self.accessor.shared.auth_cache.now().clone();
        let Some(known) = known.filter(|_| self.accessor.may(admin)) else {
            return Err("the user has lost the `admin` privilege".to_owned());
        };
        match self.accessor.copyable_history(known.accounts()) {
            Ok(history) if history == self.history => Ok(()),
            Ok(_) => Err("a group recovery, restore or import has replaced the history".to_owned()),
            Err(error) => Err(error.reason.to_string()),
        }
    }
}

fn failure(reason: String) -> ChangeFailure {
    ChangeFailure {
        reason,
        is_compacted: false,
    }
}

fn failure_of(end: End) -> ChangeFailure {
    match end {
        End::Compacted { revision } => ChangeFailure {
            reason: format!("the history before revision {revision} is compacted"),
            is_compacted: true,
        },
        End::Lagging { .. } | End::Stalled => {
            failure("the reader has stalled, or a group does not respond".to_owned())
        }
        End::Denied(denial) => failure(denial.to_string()),
        End::Refused(reason) => failure(reason),
    }
}
