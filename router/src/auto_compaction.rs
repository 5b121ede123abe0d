//! Automatic compaction, and the samples of revisions that compaction by age needs.
//!
//! The *collector* runs on the node that leads the placement group. It removes history up to the retention limit or, without
//! one, up to the floor, as far as the holds allow (placement/protocols/history-holds.md). Every node samples revisions in memory, and
//! the leader also advances the catalog's retention clock, so that their age survives restarts.
//!
//! A recovery needs the history of all groups since the loss of a quorum. Compaction therefore pauses while a group is
//! unavailable, and for some hours after a group recovery. If history below the floor waits for removal, a nearly full
//! disk overrides the pause after a recovery too.

mod hold_tracker;
mod interrupted;
mod retention_clock;

use std::collections::BTreeSet;
use std::sync::MutexGuard;
use std::time::Duration;

use caucus_api::health::View;
use caucus_api::holds::{HistoryHolds, HoldCommand, HoldReport, RECOVERY_PAUSE_S};
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_ring::Revision;
use caucus_sync::watch;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use self::hold_tracker::HoldTracker;
use crate::retention::{AutoCompaction, Retention};
use crate::timeline::AgeLookup;
use crate::{Error, Reason, Router};

/// The timeout of one compaction.
const LIMIT: Duration = Duration::from_secs(30);
/// The time within which every group must respond before a compaction.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// A node's own pause covers the time before the catalog records the recovery.
const PAUSE_AFTER_RECOVERY: Duration = Duration::from_secs(RECOVERY_PAUSE_S as u64);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of reports that wait for their reader.
const REPORTS_MAX: usize = 64;

/// The state of the collector during one leadership.
#[derive(Default)]
struct CollectorTerm {
    tracker: HoldTracker,
    /// The revision up to which all groups have removed their history.
    done: u64,
    disks_checked: Option<Instant>,
}

impl Router {
    /// Compacts according to `keeps` and the holds. `as_leader` returns the holds while this node leads the placement group.
    /// A change of `lost_nodes` signals a group recovery. Runs until the future is dropped.
    pub fn compact_by(
        self,
        keeps: Retention,
        as_leader: impl Fn() -> Option<HistoryHolds> + Send + Sync + 'static,
        mut lost_nodes: watch::Receiver<BTreeSet<u32>>,
    ) -> impl Future<Output = ()> + Send {
        self.auto_compaction().keeps = keeps;
        async move {
            let pause_after_recoveries = async {
                while lost_nodes.changed().await.is_ok() {
                    self.auto_compaction().paused_until =
                        Some(Instant::now() + PAUSE_AFTER_RECOVERY);
                }
            };
            tokio::join!(
                pause_after_recoveries,
                self.follow_retention(keeps),
                self.advance_retention_clock(keeps, &as_leader),
                self.collect(&as_leader),
                self.complete_compactions(&as_leader),
                self.complete_recoveries(&as_leader)
            );
        }
    }

    /// Returns the number of revisions that automatic compaction keeps, if new writes alone can make it discard history.
    pub fn revisions_kept(&self) -> Option<u64> {
        self.auto_compaction().revisions_kept(Instant::now())
    }

    fn auto_compaction(&self) -> MutexGuard<'_, AutoCompaction> {
        let state = self.shared.auto_compaction.lock();
        state.expect("the mutex is not poisoned")
    }

    /// Returns the reports of this node's collector. A second call ends the first stream.
    pub fn hold_reports(&self) -> mpsc::Receiver<HoldReport> {
        let (sender, receiver) = mpsc::channel(REPORTS_MAX);
        self.auto_compaction().reports = Some(sender);
        receiver
    }

    async fn follow_retention(&self, keeps: Retention) {
        if !keeps.is_on() {
            return;
        }
        loop {
            sleep(keeps.turn()).await;
            if let Err(error) = self.update_due(keeps, Instant::now() + LIMIT).await {
                BackgroundTask::Compaction.retries(error);
            }
        }
    }

    async fn update_due(&self, mut keeps: Retention, deadline: Instant) -> Result<(), Error> {
        let newest = self.granted(deadline).await?;
        // The holds are read second, so they include every skip up to `newest`.
        let holds = self.holds(deadline).await?;
        if keeps.revisions > 0 {
            keeps.revisions = holds.distance_of(keeps.revisions, newest.0);
        }
        let aged = Revision(holds.revision_older_than(keeps.age));
        let due = keeps.due(&self.shared.granted.timeline, aged, Instant::now(), newest);
        self.auto_compaction().due = due.unwrap_or_default();
        Ok(())
    }

    async fn collect(&self, as_leader: impl Fn() -> Option<HistoryHolds>) {
        let mut term = CollectorTerm::default();
        loop {
            sleep(COLLECT_INTERVAL).await;
            let Some(state) = as_leader() else {
                term = CollectorTerm::default();
                continue;
            };
            let deadline = Instant::now() + LIMIT;
            let aged = self.age_holds(&state, &mut term.tracker, deadline).await;
            if let Err(error) = aged.and(self.remove_due(&state, &mut term, deadline).await) {
                BackgroundTask::Compaction.failed(error);
            }
        }
    }

    fn report_holds(&self, report: HoldReport) {
        if let Some(reports) = &self.auto_compaction().reports {
            // Metrics and events must not delay the collector.
            _ = reports.try_send(report);
        }
    }

    async fn age_holds(
        &self,
        state: &HistoryHolds,
        tracker: &mut HoldTracker,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.report_holds(HoldReport {
            events: tracker.observe(state, Instant::now()),
        });
        let mut aged = Ok(());
        for checkpoint in tracker.checkpoints(Instant::now()) {
            let command = HoldCommand::Checkpoint(checkpoint);
            // A refused checkpoint must not keep the other holds from expiring.
            let result = self.change_holds(command, deadline).await;
            aged = aged.and(result.map(drop));
        }
        aged
    }

    /// Removes the history that neither the retention policy nor a hold needs.
    async fn remove_due(
        &self,
        state: &HistoryHolds,
        term: &mut CollectorTerm,
        deadline: Instant,
    ) -> Result<(), Error> {
        let (keeps, due, is_paused) = {
            let auto = self.auto_compaction();
            (auto.keeps, auto.due.0, auto.is_paused(Instant::now()))
        };
        let hidden = state.floor.max(due);
        let wanted = if keeps.is_on() && state.is_enabled {
            due
        } else {
            hidden
        };
        let mut target = state.limit(wanted).max(state.removable);
        // The pause after a recovery keeps the history below the floor as a hold does.
        let is_postponed = (is_paused || state.pause.is_some()) && state.removable < state.floor;
        let is_kept = state.is_enabled && (target < hidden || is_postponed);
        let is_forced =
            (is_kept || state.is_overridden) && self.check_disks(term, deadline).await?;
        if is_forced || planted::is(planted::HOLD_IGNORED) {
            target = hidden;
        }
        if target <= term.done || !is_forced && !self.may_compact(state).await {
            return Ok(());
        }
        let command = if is_forced {
            HoldCommand::Force(target)
        } else {
            HoldCommand::Remove(target)
        };
        // A hold may have been taken since `state`, so only the catalog can decide.
        let removable = self.change_holds(command, deadline).await?.removable;
        if !planted::is(planted::HOLD_IGNORED) {
            target = removable;
        }
        match self.remove_history(Revision(target), deadline).await {
            Ok(()) => tracing::info!(revision = target, "compacted"),
            // Already compacted, manually or by the previous leader.
            Err(error) if matches!(error.reason, Reason::Compacted { .. }) => {}
            Err(error) => return Err(error),
        }
        term.done = target;
        Ok(())
    }

    /// Returns whether a disk is nearly full, and records that in the catalog. Returns `false` between two checks.
    async fn check_disks(
        &self,
        term: &mut CollectorTerm,
        deadline: Instant,
    ) -> Result<bool, Error> {
        if term
            .disks_checked
            .is_some_and(|at| at.elapsed() < DISK_CHECK_INTERVAL)
        {
            return Ok(false);
        }
        term.disks_checked = Some(Instant::now());
        let (Some(reported), Some(map)) = (self.placement_report(deadline).await, self.map())
        else {
            return Ok(false);
        };
        let is_full = !View::new(&map, Some(&reported.nodes))
            .nearly_full_nodes()
            .is_empty();
        if is_full != reported.are_holds_overridden {
            self.change_holds(HoldCommand::Override(is_full), deadline)
                .await?;
        }
        Ok(is_full)
    }

    pub(crate) async fn may_compact(&self, state: &HistoryHolds) -> bool {
        let is_paused = || self.auto_compaction().is_paused(Instant::now());
        if state.pause.is_some() || is_paused() {
            return false;
        }
        if let Err(group) = self
            .probe_active_groups(Instant::now() + PROBE_TIMEOUT)
            .await
        {
            tracing::warn!(%group, "compaction is paused while a group is unavailable");
            sleep(PROBE_TIMEOUT).await;
            return false;
        }
        // The probes can outlast the start of a recovery.
        !is_paused()
    }

    /// Takes the samples for [`Router::revision_at_age`]. Runs until the future is dropped.
    pub async fn sample_revisions(self) {
        loop {
            // `granted` would raise the lowest revision of this router's reads as a side effect.
            match self.last_granted(Instant::now() + SAMPLE_INTERVAL).await {
                Ok(last) => {
                    let revision = Revision(last.revision);
                    self.shared
                        .granted
                        .timeline
                        .record(Instant::now(), revision);
                    sleep(SAMPLE_INTERVAL).await;
                }
                Err(error) => {
                    BackgroundTask::RevisionTimes.retries(error);
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Returns the latest revision known to have been granted at least `age` ago, by this node's samples or by the retention
    /// clock. The call also takes a sample.
    pub async fn revision_at_age(
        &self,
        age: Duration,
        deadline: Instant,
    ) -> Result<AgeLookup, Error> {
        let revision = self.granted(deadline).await?;
        let holds = self.holds(deadline).await?;
        let (timeline, now) = (&self.shared.granted.timeline, Instant::now());
        timeline.record(now, revision);
        let mut lookup = timeline.lookup(now, age);
        for (revision, sample_age) in holds.revision_ages() {
            lookup = lookup.with_sample(Revision(revision), sample_age, age);
        }
        Ok(lookup)
    }
}
