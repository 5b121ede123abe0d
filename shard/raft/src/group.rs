//! The handle of a running replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_engine::{Space, SpaceState, keys};
use caucus_metrics::BackgroundTask;
use caucus_sync::atomic::{AtomicU64, Ordering};
use caucus_sync::{Mutex, watch};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, ForwardReason, InitializeError, RaftError};
use openraft::impls::ProgressResponder;

use crate::campaign::LeaderContact;
use crate::confirm::Confirmer;
use crate::leadership::follow_leadership;
use crate::log::Log;
use crate::net::{Acked, LeaderChecks};
use crate::space::SpaceReports;
use crate::state::{CorruptionMonitor, Places, Raft, StateView, applied, membership};
use crate::transfer_gate::TransferGate;
use crate::types::{Member, Payload, Reply, TypeConfig, committed};
use crate::{Backing, ConfirmError, Confirmed, GroupSpace, Leadership, ProposeError, metrics};

/// The factor by which a log may exceed its limit to retain entries for replicas that are receiving a snapshot.
const NEEDED_FACTOR: u64 = 16;
/// On a disk that is low on space, the limits of a log are divided by this number.
const LOW_SPACE_DIVISOR: u64 = 16;
/// A low disk keeps no entries for a voter that has not responded for this time, which allows for a restart.
const VOTER_SILENCE_MAX: Duration = Duration::from_secs(60);

/// The log and apply progress of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// The last index in the log.
    pub last: u64,
    /// The last index known to be committed.
    pub committed: u64,
    /// The last index whose changes are visible to readers.
    pub applied: u64,
    /// The cause, as a message for operators, if the replica has stopped.
    pub stopped: Option<String>,
}

/// A running replica of a group. Cheap to clone.
#[derive(Clone)]
pub struct Group {
    id: u32,
    replica: u64,
    raft: Raft,
    view: StateView,
    places: Arc<Places>,
    pub(crate) log: Arc<Log>,
    pub(crate) last_contact: Arc<LeaderContact>,
    pub(crate) acked: Arc<Acked>,
    pub(crate) transfer_gate: Arc<TransferGate>,
    pub(crate) space_reports: Arc<SpaceReports>,
    pub(crate) confirmer: Arc<Confirmer>,
    leadership: watch::Receiver<Leadership>,
    meters: Arc<metrics::GroupMeters>,
    leaders: Arc<AtomicU64>,
}

impl Group {
    pub(crate) fn new(
        id: u32,
        replica: u64,
        raft: Raft,
        (view, damage, places): (StateView, CorruptionMonitor, Arc<Places>),
        log: Arc<Log>,
        leader_checks: Arc<LeaderChecks>,
        (acked, space_reports): (Arc<Acked>, Arc<SpaceReports>),
    ) -> Group {
        let meters = Arc::new(metrics::GroupMeters::new());
        let leaders = Arc::default();
        let changes = (meters.clone(), Arc::clone(&leaders));
        let leadership = follow_leadership(log.clone(), raft.clone(), damage, changes);
        Group {
            id,
            replica,
            confirmer: Arc::new(Confirmer {
                rounds: Default::default(),
                group: id,
                replica,
                raft: raft.clone(),
                log: log.clone(),
                view: view.clone(),
                leader_checks,
                leadership: leadership.clone(),
                meters: meters.clone(),
                applied_term: Default::default(),
                state: Mutex::default(),
            }),
            raft,
            view,
            places,
            log,
            last_contact: Arc::new(LeaderContact::never()),
            acked,
            transfer_gate: Arc::default(),
            space_reports,
            leadership,
            meters,
            leaders,
        }
    }

    /// Whether the replica is protected because of a mismatch.
    pub fn is_disputed(&self) -> bool {
        self.places.is_disputed((self.id, self.replica))
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    pub(crate) fn stopped(&self, fatal: &Fatal<TypeConfig>) -> ProposeError {
        ProposeError::Stopped(self.log.stop.reason(fatal))
    }

    /// Returns the group id.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// Returns the replica id.
    pub fn replica(&self) -> u64 {
        self.replica
    }

    /// Returns a view of the applied state.
    pub fn view(&self) -> &StateView {
        &self.view
    }

    /// Makes the leader send its commit index now, because a follower is waiting for the applied entry at `index`.
    pub fn announce_commit(&self, index: u64) {
        self.log.announce_commit(index);
    }

    /// Sets the initial members of a new group. Call this on one replica; on other replicas, or a second time, it does
    /// nothing.
    pub async fn initialize(&self, members: BTreeMap<u64, u32>) -> Result<(), ProposeError> {
        let members: BTreeMap<u64, Member> = members
            .into_iter()
            .map(|(replica, node)| (replica, Member { node }))
            .collect();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => Err(
                ProposeError::Stopped("it is not one of the group's initial members".to_owned()),
            ),
            Err(RaftError::APIError(InitializeError::InvalidMembership(error))) => {
                Err(ProposeError::Stopped(error.to_string()))
            }
            Err(RaftError::Fatal(fatal)) => Err(self.stopped(&fatal)),
        }
    }

    /// Queues a command if this replica is the leader in `term`, and returns a future of the state machine's reply. The
    /// commands of one caller enter the log in call order.
    pub async fn propose(
        &self,
        term: u64,
        command: Bytes,
    ) -> Result<impl Future<Output = Result<Reply, ProposeError>> + Send + use<>, ProposeError>
    {
        self.transfer_gate.pass().await;
        let (responder, answer) = ProgressResponder::complete_only();
        self.raft
            .write(Payload(command))
            .with_leader(committed(term))
            .responder(responder)
            .await
            .map_err(|fatal| self.stopped(&fatal))?;
        let meters = self.meters.clone();
        Ok(async move {
            // A dropped responder means that the Raft core stopped with the proposal in flight.
            let result = match answer.await {
                Ok(Ok(response)) => Ok(response.data),
                Ok(Err(error)) => Err(failure(error, &meters)),
                Err(_) => Err(ProposeError::Unknown),
            };
            match &result {
                Ok(_) => meters.proposed.increment(1),
                Err(ProposeError::NotLeader { .. }) => meters.refused.increment(1),
                Err(ProposeError::Unknown | ProposeError::Stopped(_)) => {
                    meters.unknown.increment(1)
                }
            }
            result
        })
    }

    /// Confirms, with a quorum round that starts after this call, that this replica is the leader and that its state
    /// includes all previously acknowledged writes. Concurrent callers share a round.
    pub async fn confirm(&self) -> Result<Confirmed, ConfirmError> {
        self.confirmer.confirm().await
    }

    /// Returns this follower's current support for its leader, to piggyback on a request that arose earlier. Returns
    /// `None` if the replica has no leader or has stopped.
    pub fn backing(&self) -> Option<Backing> {
        let led = self.leadership();
        led.leader.filter(|_| !led.here)?;
        Some(Backing {
            term: self.log.promised_term()?,
            replica: self.replica,
        })
    }

    /// Like [`Group::confirm`], but completes immediately using a follower's piggybacked support, as of the time its
    /// request arose. Returns `None` if a full round is needed.
    pub fn confirm_by(&self, backing: Backing) -> Option<Confirmed> {
        self.confirmer.confirm_by(backing)
    }

    /// Returns the voters whose backing alone would confirm this replica as the leader of `term` now.
    pub fn partners(&self, term: u64) -> Vec<u64> {
        self.confirmer.partners(term)
    }

    /// Returns the last known leader. This is only a hint; [`Group::confirm`] gives proof.
    pub fn leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }

    /// Subscribes to leadership changes.
    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Returns the number of leader changes that this replica has seen since it started.
    pub fn leader_changes(&self) -> u64 {
        self.leaders.load(Ordering::Relaxed)
    }

    /// Returns the progress of this replica.
    pub fn progress(&self) -> Progress {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // A panic of openraft's core leaves its last metrics unchanged.
        let panicked = Fatal::Panicked;
        let unreported = self.log.stop.has_stopped().then_some(&panicked);
        let fatal = metrics.running_state.as_ref().err().or(unreported);
        Progress {
            last: metrics.last_log_index.unwrap_or(0),
            committed: metrics.local_committed.map_or(0, |id| id.index),
            applied: self.log.applied(),
            stopped: fatal.map(|fatal| self.log.stop.reason(fatal)),
        }
    }

    /// Returns the bytes sent so far, if this replica is sending a snapshot to `replica` or has just done so.
    pub fn sent_snapshot_bytes(&self, replica: u64) -> Option<u64> {
        self.log.needed.sent_to(replica)
    }

    /// The disk space of the group. Only the leader's view includes the other replicas.
    pub fn space(&self) -> GroupSpace {
        let (reports, leader) = (&self.space_reports, self.log.space());
        if leader == SpaceState::Ok && !reports.any_short() {
            return GroupSpace::default();
        }
        let stored = membership(&self.raft);
        reports.summary((self.replica, leader), self.leadership().term, &stored)
    }

    /// Counts a delete in a group whose quorum is low on space. Returns `false` if the delete must wait for a full follower.
    pub fn admit_delete(&self) -> bool {
        self.space_reports.admit_delete()
    }

    /// Pauses or resumes replication. A leader calls this with every heartbeat.
    pub(crate) fn review_space(&self) {
        if self.space_reports.any_short() {
            let leader = (self.id, self.replica, self.log.space());
            let (term, stored) = (self.leadership().term, membership(&self.raft));
            self.space_reports.review(leader, term, &stored);
        }
    }

    /// Starts a leadership transfer unconditionally. If the target is lagging, the group waits for an election.
    /// [`Group::transfer_lead`] avoids that.
    pub async fn start_transfer(&self, to: u64) -> Result<(), ProposeError> {
        let begun = self.raft.trigger().transfer_leader(to).await;
        begun.map_err(|fatal| self.stopped(&fatal))
    }

    /// Purges the log down to about `log_bytes_kept` if it exceeds `log_bytes_max`. While disk space allows, the
    /// entries after a snapshot in transfer are retained, up to [`NEEDED_FACTOR`] times the limit or the size of the
    /// snapshot. Low disk space shrinks both limits, because no compaction of history frees the logs. Within the normal
    /// limit, a disk that is not full keeps the entries that a responsive voter lacks, because that voter may have no room
    /// for a snapshot.
    pub(crate) async fn trim_log(&self, log_bytes_max: u64, log_bytes_kept: u64) {
        let space = self.view.engine().space();
        let is_low = space != SpaceState::Ok;
        let divisor = if is_low { LOW_SPACE_DIVISOR } else { 1 };
        let (bytes, cut) = self.log.purgeable(log_bytes_kept / divisor);
        let is_due = bytes > log_bytes_max / divisor && !self.log.stop.has_stopped();
        let Some(cut) = cut.filter(|_| is_due) else {
            return;
        };
        let cut = match space == SpaceState::Low && bytes <= log_bytes_max {
            true => self.cut_for_voters(cut),
            false => cut,
        };
        let needed_bytes_max = (NEEDED_FACTOR * log_bytes_max).max(self.log.needed.sent_bytes());
        let is_urgent = is_low || bytes > needed_bytes_max;
        self.purge_log(cut, is_urgent).await;
    }

    /// Lowers a purge point to the entries that the responsive voters have, if this replica is the leader.
    fn cut_for_voters(&self, cut: u64) -> u64 {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = &metrics.replication else {
            return cut;
        };
        let voters = metrics.membership_config.membership().voter_ids();
        let matched = voters.filter_map(|voter| {
            let index = replication.get(&voter)?.as_ref()?.index;
            // Only the leader itself has a match index without a response.
            Some((index, self.acked.silence(voter).unwrap_or_default()))
        });
        lowest_reachable(cut, metrics.purged.map_or(0, |id| id.index), matched)
    }

    /// Takes a step toward purging the entries before an applied one, whatever the size of the log. Returns whether the
    /// engine has deleted them.
    pub async fn purge_before(&self, applied: u64) -> Result<bool, caucus_engine::Error> {
        let Some(cut) = applied.checked_sub(1) else {
            return Ok(true);
        };
        let key = keys::entry(self.log.place.storage, cut);
        let is_stored = self.view.engine().get(Space::Log, &key)?.is_some();
        if is_stored && !self.log.stop.has_stopped() {
            self.purge_log(cut, false).await;
        }
        Ok(!is_stored)
    }

    /// Requests the next step of a purge up to `cut`.
    async fn purge_log(&self, cut: u64, is_urgent: bool) {
        let cut = match is_urgent {
            true => cut,
            false => cut.min(self.log.needed.before()),
        };
        let flushed = match self.flushed(cut).await {
            Ok(flushed) => flushed,
            Err(error) => {
                BackgroundTask::LogPurge.retries(format_args!("group {}: {error}", self.id));
                return;
            }
        };
        // openraft purges only entries that a snapshot covers. A snapshot just records the flushed position, so it
        // costs nothing, and the entries that it newly covers are purged in a later round. A group that writes more per
        // round than it may keep is never covered up to its purge point.
        let trigger = self.raft.trigger();
        let [covered, purged] = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            [metrics.snapshot, metrics.purged].map(|id| id.map_or(0, |id| id.index))
        };
        let mut done = Ok(());
        if covered > 0 {
            // After a restart, openraft treats all applied entries as covered.
            let wanted = cut.min(covered).min(flushed);
            let target = self.log.needed.purge_target(wanted, purged, is_urgent);
            done = trigger.purge_log(target).await;
        }
        if covered < cut {
            done = done.and(trigger.snapshot().await);
        }
        if let Err(error) = done {
            BackgroundTask::LogPurge.retries(format_args!("group {}: {error}", self.id));
        }
    }

    /// Returns the last index that is durable in the state. Flushes the state first if that index is below `wanted`.
    async fn flushed(&self, wanted: u64) -> Result<u64, caucus_engine::Error> {
        let index = || {
            Ok(applied::flushed(&self.view)?
                .last
                .map_or(0, |last| last.index))
        };
        let flushed = index()?;
        if flushed >= wanted.min(self.log.applied()) {
            return Ok(flushed);
        }
        if let Err(error) = applied::flush(self.view.engine()).await {
            // Purge what is possible anyway, which matters most on a full disk.
            BackgroundTask::LogPurge.retries(format_args!("group {}: {error}", self.id));
            return Ok(flushed);
        }
        index()
    }
}

fn failure(error: ClientWriteError<TypeConfig>, meters: &metrics::GroupMeters) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => {
            tracing::debug!(reason = ?forward.reason, "proposal rejected");
            if forward.reason == ForwardReason::LeaseExpired {
                meters.expired.increment(1);
            }
            ProposeError::NotLeader {
                leader: forward.leader_node.map(|member| member.node),
            }
        }
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::Unknown,
        // Only a membership change gets these.
        ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_) => {
            ProposeError::Stopped("it rejected a command as a membership change".to_owned())
        }
    }
}

/// Returns the lowest of `cut` and the match indexes, each of which comes with the time since its voter's last response.
/// A silent voter may never return, and a voter behind the purged entries needs a snapshot in any case.
fn lowest_reachable(cut: u64, purged: u64, matched: impl Iterator<Item = (u64, Duration)>) -> u64 {
    matched
        .filter(|(index, silence)| *index >= purged && *silence <= VOTER_SILENCE_MAX)
        .fold(cut, |cut, (index, _)| cut.min(index))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::lowest_reachable;

    #[test]
    fn a_low_disk_keeps_entries_only_for_voters_that_the_log_can_reach() {
        for (lagging, cut) in [(95, 90), (40, 40), (20, 20), (19, 90)] {
            let matched = [(100, Duration::ZERO), (lagging, Duration::ZERO)];
            assert_eq!(lowest_reachable(90, 20, matched.into_iter()), cut);
        }
    }

    #[test]
    fn a_low_disk_keeps_no_entries_for_a_silent_voter() {
        for (silence, cut) in [(60, 40), (61, 70)] {
            let matched = [(70, Duration::ZERO), (40, Duration::from_secs(silence))];
            assert_eq!(lowest_reachable(90, 20, matched.into_iter()), cut);
        }
    }
}
