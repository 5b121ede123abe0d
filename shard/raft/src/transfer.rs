//! Graceful leadership transfer, which pauses the group for one round of votes instead of an election timeout.
//!
//! Once an openraft leader starts a transfer, it accepts no commands and sends no heartbeats for the rest of its term.
//! A transfer to a lagging voter therefore leaves the group leaderless until the next election. This module starts the
//! transfer only after the target has caught up:
//!
//! ```text
//!   gate closed ─▶ earlier proposals appended ─▶ target has them ─▶ transfer ─▶ new leader ─▶ gate open
//!                  └── within the limit, or the gate reopens ───┘
//! ```
//!
//! Commands that arrive in the meantime wait at the gate, and are then redirected to the new leader. The target must
//! first pass the same check with the gate open, so that a lagging voter does not pause the group.

use std::time::Duration;

use caucus_engine::SpaceState;
use caucus_planted as planted;
use caucus_sync::atomic::Ordering;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, timeout, timeout_at};

use crate::members::CAUGHT_UP_LAG_ENTRIES_MAX;
use crate::{Group, Leadership, TransferError, metrics};

/// The usual time limit for the election that completes a transfer.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// The time in which the target must catch up, unless the heartbeat interval is longer. A busy group always has entries in
/// flight, so the limit must cover two rounds of replication.
const CATCH_UP: Duration = Duration::from_millis(250);
/// The pause after every voter has failed to take over.
const RESIGN_PAUSE: Duration = Duration::from_millis(50);

/// A candidate target of a leadership transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransferTarget {
    /// The replica id.
    pub replica: u64,
    /// The replica's node.
    pub node: u32,
    /// The number of the leader's entries that the replica has not acknowledged.
    pub behind: u64,
    /// Whether the replica has responded recently. In an idle group, even a dead replica lags by few entries.
    pub is_responsive: bool,
    /// The disk space of its node, as last reported.
    pub space: SpaceState,
}

impl Group {
    /// Returns the other voters, best transfer target first, or none if this replica is not the leader. Each group
    /// breaks ties differently, so that one node does not inherit all leaderships of another.
    pub fn transfer_targets(&self) -> Vec<TransferTarget> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = &metrics.replication else {
            return Vec::new();
        };
        let last = metrics.last_log_index.unwrap_or(0);
        let membership = &metrics.membership_config;
        let voters = membership.voter_ids().filter(|id| *id != self.replica());
        let mut transfer_targets: Vec<TransferTarget> = voters
            .filter_map(|id| {
                let matched = replication.get(&id).copied().flatten();
                Some(TransferTarget {
                    replica: id,
                    node: membership.get_node(&id)?.node,
                    behind: last.saturating_sub(matched.map_or(0, |matched| matched.index)),
                    is_responsive: self.is_responsive(&metrics, id),
                    space: self.space_reports.last(id),
                })
            })
            .collect();
        transfer_targets.sort_unstable_by_key(|transfer_target| transfer_target.replica);
        let first = self.id() as usize % transfer_targets.len().max(1);
        transfer_targets.rotate_left(first);
        transfer_targets.sort_by_key(|transfer_target| {
            (
                !transfer_target.is_responsive,
                transfer_target
                    .behind
                    .saturating_sub(CAUGHT_UP_LAG_ENTRIES_MAX),
                transfer_target.space,
            )
        });
        transfer_targets
    }

    /// Transfers leadership to another voter, and waits for a new leader, which is normally that voter.
    ///
    /// # Errors
    ///
    /// After [`TransferError::Behind`] or [`TransferError::NoVoter`], this replica remains the leader. `limit` covers only the
    /// vote; before it, the group pauses for at most 250 ms or one heartbeat interval, whichever is longer.
    pub async fn transfer_lead(
        &self,
        to: u64,
        limit: Duration,
    ) -> Result<Leadership, TransferError> {
        let begun = Instant::now();
        let handed = self.transfer_to(to, limit).await;
        metrics::transfer(begun.elapsed(), handed.is_ok());
        handed
    }

    async fn transfer_to(&self, to: u64, limit: Duration) -> Result<Leadership, TransferError> {
        let mut leadership = self.watch_leadership();
        if !leadership.borrow().here {
            return Err(TransferError::NotLeader);
        }
        if !self
            .transfer_targets()
            .iter()
            .any(|transfer_target| transfer_target.replica == to)
        {
            return Err(TransferError::NoVoter);
        }
        self.require_caught_up(to).await?;
        let _closed = self
            .transfer_gate
            .close()
            .ok_or(TransferError::InProgress)?;
        self.require_caught_up(to).await?;
        let begun = self.raft().trigger().transfer_leader(to).await;
        begun.map_err(|fatal| TransferError::Stopped(self.log.stop.reason(&fatal)))?;
        let another = leadership.wait_for(|now| !now.here && now.leader.is_some());
        match timeout(limit, another).await {
            Ok(Ok(now)) => Ok(*now),
            Ok(Err(_)) => Err(TransferError::Stopped("shut down".to_owned())),
            Err(_) => Err(TransferError::TargetNotElected),
        }
    }

    async fn require_caught_up(&self, voter: u64) -> Result<(), TransferError> {
        if planted::is(planted::TRANSFER_TO_ONE_BEHIND) {
            return Ok(());
        }
        let heartbeat = Duration::from_millis(self.raft().config().heartbeat_interval);
        let caught_up = timeout(CATCH_UP.max(heartbeat), self.caught_up(voter)).await;
        if !self.leadership().here {
            return Err(TransferError::NotLeader);
        }
        caught_up.map_err(|_| TransferError::Behind)
    }

    /// Waits until a voter has all entries proposed before this call. Never completes if the replica has stopped.
    async fn caught_up(&self, voter: u64) {
        // openraft processes requests in order, so this is a barrier for all earlier proposals.
        if self.raft().with_raft_state(|_| ()).await.is_err() {
            return std::future::pending().await;
        }
        let last = self.log.last().map(|last| last.index);
        let mut metrics = self.raft().metrics();
        loop {
            let has_all = {
                let now = metrics.borrow_watched();
                let matched = now
                    .replication
                    .as_ref()
                    .and_then(|all| all.get(&voter).copied());
                matched.flatten().map(|matched| matched.index) >= last
            };
            if has_all {
                return;
            }
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Stops this replica from campaigning and from expiring leases, because its node is shutting down.
    pub(crate) fn stop_campaigning(&self) {
        self.log.stalls.set_stopping();
        self.transfer_gate
            .is_campaigning_disabled
            .store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_campaigning_disabled(&self) -> bool {
        self.transfer_gate
            .is_campaigning_disabled
            .load(Ordering::Relaxed)
    }

    /// Transfers leadership to any voter that accepts it. Returns `false` if none does before the deadline.
    pub(crate) async fn resign_leadership(&self, deadline: Instant) -> bool {
        while self.leadership().here && Instant::now() < deadline {
            for transfer_target in self.transfer_targets() {
                let left = deadline.saturating_duration_since(Instant::now());
                let transfer = self.transfer_lead(transfer_target.replica, left);
                // The transfer's own limit does not cover the wait for a lagging voter.
                let Ok(transferred) = timeout_at(deadline, transfer).await else {
                    return !self.leadership().here;
                };
                match transferred {
                    Ok(_) => return true,
                    Err(error) => {
                        let (group, to) = (self.id(), transfer_target.node);
                        // The loop tries the next voter, and a metric counts the failed transfers.
                        tracing::debug!(group, to, %error, "leadership transfer failed");
                    }
                }
            }
            // All voters were lagging, so wait for them to catch up.
            tokio::time::sleep_until(deadline.min(Instant::now() + RESIGN_PAUSE)).await;
        }
        !self.leadership().here
    }
}
