//! The rule by which a leader that cannot work steps aside (shard/protocols/partial-failures.md).
//!
//! The leader steps aside if its current [stall](crate::stall) has reached the limit, and a quorum of the other voters reports
//! much shorter ones. A cluster that is slow everywhere therefore keeps its leaders.
//!
//! The same comparison applies to disk space. A leader that is only short of space still works, so it transfers its leadership
//! without failing a request.
//!
//! Stepping aside needs neither the disk nor openraft's core, which may be waiting for the disk. The replica stops acting as
//! the leader and sends no more heartbeats, so the others elect a successor. A transfer only shortens that election. The
//! step is final for the term, because the layers above abandon their proposals when the leadership ends.

use std::collections::BTreeSet;
use std::time::Duration;

use caucus_engine::SpaceState;
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_sync::watch;

use crate::net::majorities;
use crate::stall::NodeWaits;
use crate::state::membership;
use crate::{Group, Options, Stall, TRANSFER_TIMEOUT, TransferTarget, metrics};

impl Group {
    /// Returns the replica's last stall that reached the limit, if that was at most `age_max` ago.
    pub fn stall_within(&self, age_max: Duration) -> Option<Stall> {
        self.log.stalls.within(age_max)
    }

    /// Subscribes to whether a stall keeps the replica from serving clients, even if it leads. A slow quorum that
    /// confirms the leadership does not.
    pub fn watch_unresponsive(&self) -> watch::Receiver<bool> {
        self.log.stalls.is_unresponsive.subscribe()
    }

    /// Whether the replica is stalled.
    pub fn is_stalled(&self) -> bool {
        *self.log.stalls.is_stalled.borrow()
    }

    /// Whether the replica leads, and no quorum responds to it.
    pub fn lacks_quorum(&self) -> bool {
        self.log.stalls.lacks_quorum()
    }

    /// Samples the replica's stalls, and makes a leader step aside if that is due. Runs with every heartbeat.
    pub(crate) fn review_stalls(&self, node: &NodeWaits, options: &Options) {
        let (stalls, leadership) = (&self.log.stalls, self.leadership());
        let stored = leadership.here.then(|| membership(self.raft()));
        let configs = stored.as_ref().map(|it| it.membership().get_joint_config());
        let voters = configs.map(|configs| (self.replica(), &configs[..]));
        let accepted = |follower| self.acked.heartbeat(follower);
        let quorum = stalls.of_quorum(voters, leadership.leader.is_some(), accepted, options);
        if stalls.needs_confirmation(quorum, options) {
            tokio::spawn(self.clone().probe_quorum());
        }
        let progress = self.progress();
        let is_behind = progress.applied < progress.committed && progress.stopped.is_none();
        let apply = stalls.of_apply(progress.applied, is_behind);
        let core = stalls.of_core(self.raft());
        let stall = stalls.sample([quorum, apply, core], (node, self.id()), options);
        if !leadership.here || planted::is(planted::STALLED_LEADER_STAYS) {
            return;
        }
        match (self.successor(stall, options.contact_timeout()), stall) {
            (None, _) => {}
            (Some(to), Some(stall)) => self.step_aside(leadership.term, to.replica, stall),
            (Some(to), None) => _ = tokio::spawn(self.clone().transfer_for_space(to)),
        }
    }

    /// Tests whether a slow quorum could confirm a keepalive. After a failure, the wait for a confirmation continues.
    async fn probe_quorum(self) {
        if self.confirm().await.is_ok() && !planted::is(planted::SLOW_QUORUM_SUSPENDS_EXPIRY) {
            self.log.stalls.confirmation.set(false);
        }
    }

    /// Returns the best transfer target, if the other voters that are fitter than this leader form a quorum. `own` is the
    /// leader's stall if it has reached the limit.
    fn successor(&self, own: Option<Stall>, limit: Duration) -> Option<TransferTarget> {
        let space = self.log.space();
        if own.is_none() && space == SpaceState::Ok {
            return None;
        }
        let mut fitter = self.transfer_targets();
        fitter.retain(|it| match (self.acked.stall(it.replica, limit), own) {
            (None, _) => false,
            (Some(reported), Some(own)) => reported * own.cause.margin() < own.lasted,
            (Some(reported), None) => reported < limit && it.space < space,
        });
        let stored = membership(self.raft());
        let voters = BTreeSet::from_iter(fitter.iter().map(|it| it.replica));
        let is_quorum = majorities(stored.membership().get_joint_config(), &voters);
        fitter.first().copied().filter(|_| is_quorum)
    }

    /// The next heartbeat repeats a failed attempt.
    async fn transfer_for_space(self, target: TransferTarget) {
        if !self.keeps_up(target.replica) {
            return;
        }
        let (group, to) = (self.id(), target.node);
        match self.transfer_lead(target.replica, TRANSFER_TIMEOUT).await {
            Ok(_) => tracing::warn!(
                group,
                to,
                "transferred leadership: this node is short of disk space"
            ),
            Err(error) => BackgroundTask::Membership.retries(format_args!(
                "cannot transfer group {group} to node {to}: {error}"
            )),
        }
    }

    fn step_aside(&self, term: u64, successor: u64, stall: Stall) {
        if !self.log.stalls.abandon(term) {
            return;
        }
        let (cause, lasted_ms) = (stall.cause.name(), stall.lasted.as_millis() as u64);
        tracing::warn!(
            group = self.id(),
            cause,
            lasted_ms,
            "a stalled leader steps aside"
        );
        metrics::stepped_aside(cause);
        let raft = self.raft().clone();
        // If no other replica takes over, the transfer expires, and openraft campaigns for a new term.
        tokio::spawn(async move { raft.trigger().transfer_leader(successor).await });
    }
}
