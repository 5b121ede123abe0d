//! The driver: the task on the placement leader that does the work of the current phase.
//!
//! The work of each phase is idempotent, and ends with the change to the next phase. A new driver first takes a higher
//! fencing number in the catalog and in all groups, and then repeats the work of the phase that it finds.

mod contact;
mod copy;
mod lag;
mod monitor;
mod promotion;
mod recopy;
mod replication;
mod requests;
mod skips;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use caucus_metrics::BackgroundTask;
use caucus_ring::NodeId;
use caucus_sync::atomic::AtomicU64;
use caucus_sync::watch;
use metrics::{counter, gauge};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::error::FollowResult;
use crate::ingester::Ingester;
use crate::leases::LeaseCopy;
use crate::metrics::{COPIED_REQUESTS, LAG, show};
use crate::source::UNRESPONSIVE;
use crate::{
    FollowError, FollowState, Follower, Phase, PrimaryLayout, Source, SourceError, SourceKind,
};

/// The interval between checks of this node's leadership.
const LEADER_CHECK_EVERY: Duration = Duration::from_millis(100);
/// The pause after a failure.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// The maximum number of failures after which the stored cause of an outage is replaced.
const REFRESH_EVERY: u64 = 512;
/// The reason why neither replication nor a planned promotion continues after a recovery.
pub(crate) const RECOVERED: &str = "a group recovery may have lost changes: wait for the new copy";

impl Follower {
    /// Exports the state as metrics, and runs the driver whenever it has work and `node` leads the placement group.
    pub async fn drive(self, node: NodeId) -> Infallible {
        gauge!(LAG).set(0);
        counter!(COPIED_REQUESTS).increment(0);
        let leads = || self.router.placement_facts().leader == u64::from(node.0);
        let until_leading_is = |wanted: bool| async move {
            while leads() != wanted {
                sleep(LEADER_CHECK_EVERY).await;
            }
        };
        let driving = async {
            loop {
                self.wait_for(FollowState::needs_driver).await;
                tokio::select! {
                    biased;
                    _ = self.wait_for(|state| !state.needs_driver()) => {}
                    () = async {
                        until_leading_is(true).await;
                        tokio::select! {
                            biased;
                            () = until_leading_is(false) => {}
                            never = self.lead(node) => match never {},
                        }
                    } => {}
                }
                gauge!(LAG).set(0);
            }
        };
        tokio::select! {
            biased;
            never = self.export_state() => never,
            never = driving => never,
        }
    }

    async fn export_state(&self) -> Infallible {
        let mut shown = self.state();
        loop {
            show(&shown);
            let is_active = !shown.phase().accepts_writes();
            self.router
                .set_following(is_active.then(|| shown.refusal()));
            self.router.set_deposed(shown.phase() == Phase::Deposed);
            // The client caches etcd's accounts by their revision, which a restored etcd assigns again.
            if shown.source.is_none() || shown.phase() == Phase::Stopped {
                self.disconnect();
            }
            shown = self.wait_for(|state| *state != *shown).await;
        }
    }

    /// Works on the current phase, retries after failures, and records their causes.
    async fn lead(&self, node: NodeId) -> Infallible {
        let (started, mut failures) = (Instant::now(), 0_u64);
        let (mut driver, current_at) = (None, watch::Sender::new(started));
        let working = async {
            loop {
                let task = self.state();
                let next_task = || self.wait_for(|state| !state.has_task_of(&task));
                let worked = tokio::select! {
                    biased;
                    _ = next_task() => continue,
                    worked = self.work(node, &mut driver, &task, &current_at) => worked,
                };
                if let Err(error) = worked {
                    failures = if self.state().problem.is_empty() {
                        1
                    } else {
                        failures + 1
                    };
                    let refreshes =
                        failures.is_power_of_two() || failures.is_multiple_of(REFRESH_EVERY);
                    self.report(&task, error, refreshes).await;
                    // Readers wait for the last batch, so its commit cannot wait for the retry.
                    if let Some(driver) = &driver {
                        let committed = driver.groups.lock().await.ingester.commit().await;
                        if let Err(error) = committed {
                            BackgroundTask::Follower.retries(error);
                        }
                    }
                }
                _ = timeout(RETRY_AFTER, next_task()).await;
            }
        };
        tokio::select! {
            biased;
            never = working => never,
            never = self.publish_lag(&current_at, started) => never,
        }
    }

    async fn work(
        &self,
        node: NodeId,
        driver: &mut Option<Driver>,
        task: &FollowState,
        current_at: &watch::Sender<Instant>,
    ) -> FollowResult {
        let known = self.current_accounts().await?.accounts().following().driver;
        // A copy starts with a driver of its own, whose number fences the pages of earlier copies.
        let is_usable = |driver: &mut Driver| {
            let is_intact = !driver.groups.get_mut().ingester.is_broken();
            driver.number == known && is_intact && !driver.needs_begin_for(task)
        };
        driver.take_if(|driver| !is_usable(driver));
        let driver = match driver {
            Some(driver) => driver,
            None => driver.insert(Driver::claim(self, node, task).await?),
        };
        driver.groups.get_mut().ingester.commit().await?;
        let is_compared = watch::Sender::new(false);
        let work = Work {
            follower: self,
            driver,
            task,
            current_at,
            is_compared: &is_compared,
        };
        match task.phase() {
            Phase::Copying => work.copy_with_current_accounts().await,
            Phase::Following => work.follow().await,
            Phase::Promoting => work.promote().await,
            Phase::Aborting => work.abort().await,
            Phase::Forcing => work.force().await,
            Phase::Opening => work.open().await,
            Phase::Primary => work.finish_promotion().await,
            Phase::Demoting => work.update(|state| state.enter(Phase::Demoted)).await,
            Phase::Stopped => work.lift_late_fences().await,
            Phase::Demoted | Phase::Deposed => {
                // The groups have responded, which ends the problem of an earlier attempt.
                work.update(|state| state.set_problem(String::new(), 0))
                    .await?;
                pending().await
            }
        }
    }

    /// Records the failure of a phase's work, and changes the phase if a retry cannot succeed.
    async fn report(&self, task: &FollowState, error: FollowError, refreshes: bool) {
        let now_ms = self.now_ms();
        let is_silent = error.to_string().starts_with(UNRESPONSIVE);
        let change = |state: &mut FollowState| {
            match (&error, state.phase()) {
                _ if !state.has_task_of(task) => {}
                (FollowError::Superseded, _) | (_, Phase::Stopped) => {}
                (FollowError::Refused(why) | FollowError::Diverged(why), _)
                    if state.may_have_keys =>
                {
                    state.cancel_start(why);
                }
                (FollowError::Diverged(why), _) => state.diverge(why, now_ms),
                (_, Phase::Promoting) => {
                    state.enter(Phase::Aborting);
                    state.abort_reason = error.to_string();
                }
                // A new copy would first delete the only one outside the primary.
                (FollowError::Source(SourceError::Compacted), Phase::Following)
                    if state.source_kind() == Some(SourceKind::Caucus) =>
                {
                    state.enter(Phase::Stopped);
                    state.set_problem(error.to_string(), now_ms);
                }
                // An unreachable source fails in varying words, and each change of the state goes to all nodes.
                _ if is_silent && !refreshes && state.problem.starts_with(UNRESPONSIVE) => {}
                _ => state.set_problem(error.to_string(), now_ms),
            }
            Ok(())
        };
        BackgroundTask::Follower.retries(&error);
        let before = self.state();
        match self.update(change).await {
            Ok(state) if state == *before => {}
            Ok(_) | Err(_) => {
                tracing::warn!(%error, phase = task.phase().name(), "the follower has a problem")
            }
        }
    }
}

/// The holder of a fencing number.
struct Driver {
    number: u64,
    groups: Mutex<GroupSession>,
    /// The number of streams that have stalled since the copy was last current.
    stalls: AtomicU64,
}

/// The state of a driver's writes to the groups.
struct GroupSession {
    ingester: Ingester,
    leases: LeaseCopy,
    /// Whether the groups have suspended their leases for this driver.
    has_begun: bool,
    has_cleared: bool,
}

impl Driver {
    async fn claim(follower: &Follower, node: NodeId, task: &FollowState) -> FollowResult<Driver> {
        let claim = follower.update_with_driver(|state, driver| {
            (state.driver_node, *driver) = (node.0, *driver + 1);
            state
                .has_task_of(task)
                .then_some(())
                .ok_or(FollowError::Superseded)
        });
        let number = claim.await?.1;
        let mut ingester = Ingester::new(follower, number).await?;
        let has_begun = !task.phase().accepts_writes();
        if has_begun {
            ingester.begin().await?;
        }
        let session = GroupSession {
            ingester,
            leases: LeaseCopy::default(),
            has_begun,
            has_cleared: false,
        };
        Ok(Driver {
            number,
            groups: Mutex::new(session),
            stalls: AtomicU64::new(0),
        })
    }

    /// Whether the groups need the Begin of a new driver for a task.
    fn needs_begin_for(&mut self, task: &FollowState) -> bool {
        let groups = self.groups.get_mut();
        task.phase() == Phase::Copying && groups.has_cleared
            || !task.phase().accepts_writes() && !groups.has_begun
    }
}

/// One attempt at the work of a phase.
#[derive(Clone, Copy)]
struct Work<'a> {
    follower: &'a Follower,
    driver: &'a Driver,
    /// The state at the start of the attempt.
    task: &'a FollowState,
    /// The last time at which the source had no change that this cluster lacks now.
    current_at: &'a watch::Sender<Instant>,
    /// Whether the start of this attempt's stream has passed the comparison with the copy.
    is_compared: &'a watch::Sender<bool>,
}

impl Work<'_> {
    fn source(self) -> FollowResult<Arc<dyn Source>> {
        self.follower.source(self.task)
    }

    async fn frontier(self) -> u64 {
        self.driver.groups.lock().await.ingester.frontier()
    }

    fn has_recovered(self) -> bool {
        self.follower.has_recovered(self.task)
    }

    /// Changes the state, unless another driver or another task has taken over.
    async fn update(self, change: impl Fn(&mut FollowState)) -> FollowResult {
        let updated = self.follower.update_with_driver(|state, driver| {
            if *driver != self.driver.number || !state.has_task_of(self.task) {
                return Err(FollowError::Superseded);
            }
            change(state);
            Ok(())
        });
        updated.await.map(drop)
    }

    /// Copies the source's accounts and leases.
    async fn copy_metadata(self) -> FollowResult {
        let source = self.source()?;
        let leases = source.leases().await?;
        let mut groups = self.driver.groups.lock().await;
        let GroupSession {
            ingester,
            leases: copy,
            ..
        } = &mut *groups;
        copy.update(ingester, leases).await?;
        drop(groups);
        self.copy_accounts().await
    }

    /// Copies the source's accounts, and records their omissions and the layout of a primary.
    async fn copy_accounts(self) -> FollowResult {
        let source = self.source()?;
        let metadata = source.accounts().await?;
        let is_standby = self.task.source_kind() == Some(SourceKind::Caucus);
        crate::accounts::copy(self.follower, self.driver.number, &metadata, !is_standby).await?;
        let mut omissions = source.omissions().await;
        if self.follower.keeps_users(&metadata)
            && !(metadata.users.is_empty() && metadata.roles.is_empty())
        {
            omissions
                .push("the users and roles of the source, which has no authentication".to_owned());
        }
        if self.follower.state().omissions != omissions {
            self.update(|state| state.omissions.clone_from(&omissions))
                .await?;
        }
        let layout = is_standby.then(|| PrimaryLayout::of(&metadata));
        if self.follower.state().layout != layout {
            self.update(|state| state.layout = layout.clone()).await?;
        }
        Ok(())
    }
}
