//! The history hold of scheduled backups, and the metrics and events of all holds.
//!
//! The hold is in the catalog, so it outlives a change of leader. Only a successful backup renews it.

use std::time::Duration;

use caucus_activity::Activity;
use caucus_activity::events::{ClusterEvent, ClusterEventKind};
use caucus_api::holds::{BACKUP_HOLD, HOLD_TTL_S_MAX, HistoryHolds, HoldCommand, NewHold};
use caucus_metrics::BackgroundTask;
use caucus_ring::NodeId;
use caucus_router::{Error, Reason, Router};
use metrics::{counter, gauge};
use tokio::time::{Instant, sleep};

/// The hold survives failing backups for this many intervals, and at least for `TTL_MIN`.
const TTL_INTERVALS: u32 = 3;
const TTL_MIN: Duration = Duration::from_secs(6 * 3600);
const TIMEOUT: Duration = Duration::from_secs(10);
const LEADER_CHECK_EVERY: Duration = Duration::from_secs(5);

caucus_metrics::table! {
    /// History holds; reported by the placement leader
    HOLDS = describe_gauge "caucus_history_holds" in Count;
    /// Revisions below the floor that holds or the retention period keep; reported by the placement leader
    HELD = describe_gauge "caucus_history_held_revisions" in Count;
    /// History holds that have expired or were broken
    LOST = describe_counter "caucus_history_holds_lost_total" in Count;
}

/// The hold of a schedule. Its errors are only logged, because a backup is useful without it.
pub(super) struct BackupHold<'a> {
    pub(super) router: &'a Router,
    pub(super) interval: Duration,
}

impl BackupHold<'_> {
    /// Takes the hold unless it is intact: at the last backup if possible, and otherwise for the full backup that follows.
    pub(super) async fn ensure(&self, last: Option<u64>) {
        warn(self.take(last.as_slice(), false).await);
    }

    /// Renews the hold after a backup. It stays one backup behind, so that an undo always reaches back a whole interval.
    pub(super) async fn advance(&self, previous: Option<u64>, newest: Option<u64>) {
        let revisions = Vec::from_iter(previous.into_iter().chain(newest));
        warn(self.take(&revisions, true).await);
    }

    /// Takes the hold at the first of the revisions whose history exists, or else at the current one.
    async fn take(&self, revisions: &[u64], renews: bool) -> Result<(), Error> {
        let (router, deadline) = (self.router, Instant::now() + TIMEOUT);
        let state = router.holds(deadline).await?;
        let is_intact = state.get(BACKUP_HOLD).is_some_and(|hold| !hold.is_broken);
        if !state.is_enabled || is_intact && !renews {
            return Ok(());
        }
        let ttl = (self.interval * TTL_INTERVALS).max(TTL_MIN);
        let current = router.granted(deadline).await?.0;
        let mut taken = Ok(());
        for &revision in revisions
            .iter()
            .filter(|it| **it < current)
            .chain([&current])
        {
            let hold = NewHold {
                name: BACKUP_HOLD.to_owned(),
                revision,
                ttl_s: ttl.as_secs().min(HOLD_TTL_S_MAX.into()) as u32,
            };
            taken = router
                .change_holds(HoldCommand::Take(hold), deadline)
                .await
                .map(drop);
            if !matches!(&taken, Err(error) if matches!(error.reason, Reason::Compacted { .. })) {
                break;
            }
        }
        taken
    }
}

fn warn(result: Result<(), Error>) {
    if let Err(error) = result {
        BackgroundTask::Backup.failed(format_args!("cannot hold the history: {error}"));
    }
}

/// Releases the hold of a removed schedule whenever this node, which has none, becomes the placement leader.
pub(super) async fn release_backup_hold(router: &Router, node: NodeId) {
    let mut released_in = None;
    loop {
        sleep(LEADER_CHECK_EVERY).await;
        let facts = router.placement_facts();
        if facts.leader == u64::from(node.0) && released_in != Some(facts.term) {
            let release = HoldCommand::Release(BACKUP_HOLD.to_owned());
            let released = router.change_holds(release, Instant::now() + TIMEOUT).await;
            let released = released.inspect_err(|error| BackgroundTask::Backup.retries(error));
            released_in = released.ok().map(|_| facts.term);
        }
    }
}

/// Sets the gauges. Only the placement leader has a `state`.
pub(super) fn record_gauges(state: Option<HistoryHolds>) {
    let state = state.unwrap_or_default();
    gauge!(HOLDS).set(state.holds.len() as f64);
    gauge!(HELD).set(state.floor.saturating_sub(state.removable) as f64);
}

/// Publishes the collector's reports as metrics and events.
pub(super) async fn publish_reports(router: &Router, activity: &Activity) {
    let (mut reports, lost) = (router.hold_reports(), counter!(LOST));
    while let Some(report) = reports.recv().await {
        for event in report.events {
            let mut kind = ClusterEventKind::HoldChanged;
            if event.is_loss {
                kind = ClusterEventKind::HoldLost;
                lost.increment(1);
                tracing::warn!(event = event.message, "a history hold was lost");
            }
            activity.record(ClusterEvent::new(kind, event.message));
        }
    }
}
