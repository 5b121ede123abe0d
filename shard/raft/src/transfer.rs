//! Handing a lead over on purpose, so that its group waits for one round of votes and not for an election.
//!
//! openraft's leader that has begun a transfer takes no more commands, sends no more entries, and never takes the transfer
//! back: one to a voter that lacks an entry leaves the group without a leader for a whole election. So nothing is begun
//! before the voter has all:
//!
//! ```text
//!   door closed ─▶ what was asked before is in the log ─▶ the voter has it ─▶ transfer ─▶ another one leads ─▶ door open
//!                  └──────────── at most CATCH_UP, else it is opened again ───────────┘
//! ```
//!
//! Commands that come meanwhile wait at the door, and are told then who leads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caucus_engine::SpaceState;
use caucus_planted as planted;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::{Group, Leadership, TransferError, metrics};

/// Commands wait at most so long for a voter that doesn't catch up.
const CATCH_UP: Duration = Duration::from_millis(50);
/// Voters that lack no more than this are as good as others: what is under way has that size.
pub(crate) const NEARLY_ENTRIES: u64 = 1000;

/// The way to hand over a replica's leads.
#[derive(Debug)]
pub(crate) struct Door {
    is_closed: watch::Sender<bool>,
    stands_aside: AtomicBool,
}

impl Door {
    pub(crate) fn open() -> Door {
        Door {
            is_closed: watch::Sender::new(false),
            stands_aside: AtomicBool::new(false),
        }
    }

    /// Waits while a lead is being handed over.
    pub(crate) async fn pass(&self) {
        if *self.is_closed.borrow() {
            // The sender is borrowed, so it is there.
            let _ = self.is_closed.subscribe().wait_for(|closed| !closed).await;
        }
    }

    /// Closes it until the guard is dropped; `None`: another one has closed it.
    fn close(&self) -> Option<Closed<'_>> {
        let closes = |closed: &mut bool| !std::mem::replace(closed, true);
        self.is_closed
            .send_if_modified(closes)
            .then_some(Closed(self))
    }
}

struct Closed<'a>(&'a Door);

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        self.0.is_closed.send_replace(false);
    }
}

/// A voter that a lead can be handed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heir {
    /// Its id.
    pub replica: u64,
    /// Its node.
    pub node: u32,
    /// Entries of the leader's log that it is not known to have.
    pub behind: u64,
    /// The disk space of its node, as last reported.
    pub space: SpaceState,
}

impl Group {
    /// The other voters, those first that a lead is best handed to; none if this replica doesn't lead. Groups begin with
    /// different ones, so that one node doesn't get all that another one led.
    pub fn heirs(&self) -> Vec<Heir> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = &metrics.replication else {
            return Vec::new();
        };
        let last = metrics.last_log_index.unwrap_or(0);
        let membership = &metrics.membership_config;
        let voters = membership.voter_ids().filter(|id| *id != self.replica());
        let mut heirs: Vec<Heir> = voters
            .filter_map(|id| {
                let matched = replication.get(&id).copied().flatten();
                Some(Heir {
                    replica: id,
                    node: membership.get_node(&id)?.node,
                    behind: last.saturating_sub(matched.map_or(0, |matched| matched.index)),
                    space: self.space_reports.last(id),
                })
            })
            .collect();
        heirs.sort_unstable_by_key(|heir| heir.replica);
        let first = self.id() as usize % heirs.len().max(1);
        heirs.rotate_left(first);
        heirs.sort_by_key(|heir| (heir.behind.saturating_sub(NEARLY_ENTRIES), heir.space));
        heirs
    }

    /// Hands the lead to another voter, and waits until somebody else leads: that one as a rule.
    ///
    /// # Errors
    ///
    /// Unless it is [`TransferError::Untaken`], this replica leads on as if nothing had been asked. `limit` is for the
    /// votes alone; before them the group waits for 50 ms at most.
    pub fn transfer_lead(
        &self,
        to: u64,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Leadership, TransferError>> {
        Box::pin(async move {
            let begun = Instant::now();
            let handed = self.hand_to(to, limit).await;
            metrics::transfer(begun.elapsed(), handed.is_ok());
            handed
        })
    }

    async fn hand_to(&self, to: u64, limit: Duration) -> Result<Leadership, TransferError> {
        let mut leadership = self.watch_leadership();
        if !leadership.borrow().here {
            return Err(TransferError::NotLeader);
        }
        if !self.heirs().iter().any(|heir| heir.replica == to) {
            return Err(TransferError::NoVoter);
        }
        let _closed = self.door.close().ok_or(TransferError::UnderWay)?;
        let caught_up = timeout_at(Instant::now() + CATCH_UP, self.caught_up(to));
        if !planted::is(planted::TRANSFER_TO_ONE_BEHIND) && caught_up.await.is_err() {
            return Err(TransferError::Behind);
        }
        let begun = self.raft().trigger().transfer_leader(to).await;
        begun.map_err(|fatal| TransferError::Stopped(self.log.stop.reason(&fatal)))?;
        let another = leadership.wait_for(|now| !now.here && now.leader.is_some());
        match timeout(limit, another).await {
            Ok(Ok(now)) => Ok(*now),
            Ok(Err(_)) => Err(TransferError::Stopped("it has ended".to_owned())),
            Err(_) => Err(TransferError::Untaken),
        }
    }

    /// Completes when a voter has all that was proposed here before the call. Never, if more is proposed all the time, or
    /// the replica has stopped.
    async fn caught_up(&self, voter: u64) {
        // openraft answers in the order of asking: the log has all commands that came before this question.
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

    /// From now on this replica stands for no election: its node is about to stop.
    pub(crate) fn stand_aside(&self) {
        self.door.stands_aside.store(true, Ordering::Relaxed);
    }

    pub(crate) fn stands_aside(&self) -> bool {
        self.door.stands_aside.load(Ordering::Relaxed)
    }

    /// Hands the lead to whoever takes it; `false`: to nobody by the deadline.
    pub(crate) async fn give_up_lead(&self, deadline: Instant) -> bool {
        while self.leadership().here && Instant::now() < deadline {
            for heir in self.heirs() {
                let left = deadline.saturating_duration_since(Instant::now());
                match self.transfer_lead(heir.replica, left).await {
                    Ok(_) => return true,
                    Err(error) => {
                        let (group, to) = (self.id(), heir.node);
                        tracing::debug!(group, to, %error, "a lead is not handed over");
                    }
                }
            }
            // All voters were behind: they may have caught up by then.
            tokio::time::sleep(CATCH_UP.min(deadline.saturating_duration_since(Instant::now())))
                .await;
        }
        !self.leadership().here
    }
}
