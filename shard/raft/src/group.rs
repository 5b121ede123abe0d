//! A running replica, as its node uses it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use caucus_engine::SpaceState;
use futures::future::BoxFuture;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, ForwardReason, InitializeError, RaftError};
use openraft::impls::ProgressResponder;
use tokio::sync::watch;

use crate::confirm::Confirmer;
use crate::log::Log;
use crate::metrics;
use crate::net::{Acked, LeaderChecks};
use crate::pulse::Heard;
use crate::space::SpaceReports;
use crate::state::{Damage, StateView, applied, write_in_time};
use crate::transfer::Door;
use crate::types::{Member, Payload, Raft, Reply, committed};
use crate::{Backing, ConfirmError, Confirmed, ProposeError};

/// A log may become so many times as long as else for the sake of replicas that get the state.
const NEEDED_FACTOR: u64 = 16;

/// The leader of a group, as far as one replica knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    /// The latest term seen.
    pub term: u64,
    /// Whether this replica leads in that term.
    pub here: bool,
    /// The node of the leader, if known.
    pub leader: Option<u32>,
}

/// The position of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// The last index in the log.
    pub last: u64,
    /// The last index known to be committed.
    pub committed: u64,
    /// The last index whose changes readers see.
    pub applied: u64,
    /// The cause, in words for an operator, if the replica has stopped.
    pub stopped: Option<String>,
}

/// A running replica of a group. Cheap to clone.
#[derive(Clone)]
pub struct Group {
    id: u32,
    replica: u64,
    raft: Raft,
    view: StateView,
    pub(crate) log: Arc<Log>,
    pub(crate) heard: Arc<Heard>,
    pub(crate) acked: Arc<Acked>,
    pub(crate) door: Arc<Door>,
    pub(crate) space_reports: Arc<SpaceReports>,
    confirmer: Arc<Confirmer>,
    leadership: watch::Receiver<Leadership>,
    meters: Arc<metrics::Group>,
    leaders: Arc<AtomicU64>,
}

impl Group {
    pub(crate) fn new(
        id: u32,
        replica: u64,
        raft: Raft,
        (view, damage): (StateView, Damage),
        log: Arc<Log>,
        leader_checks: Arc<LeaderChecks>,
        (acked, space_reports): (Arc<Acked>, Arc<SpaceReports>),
    ) -> Group {
        let meters = Arc::new(metrics::Group::new());
        let leaders = Arc::default();
        let changes = (meters.clone(), Arc::clone(&leaders));
        let leadership = follow_leadership(log.clone(), raft.clone(), damage, changes);
        tokio::spawn(write_in_time(raft.clone(), view.clone()));
        Group {
            id,
            replica,
            confirmer: Arc::new(Confirmer {
                group: id,
                replica,
                raft: raft.clone(),
                log: log.clone(),
                view: view.clone(),
                leader_checks,
                leadership: leadership.clone(),
                meters: meters.clone(),
                applied_term: AtomicU64::new(0),
                state: Mutex::default(),
            }),
            raft,
            view,
            log,
            heard: Arc::new(Heard::never()),
            acked,
            door: Arc::new(Door::open()),
            space_reports,
            leadership,
            meters,
            leaders,
        }
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    pub(crate) fn stopped(&self, fatal: &Fatal<crate::types::TypeConfig>) -> ProposeError {
        ProposeError::Stopped(self.log.stop.reason(fatal))
    }

    /// The group's id.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// This replica's id.
    pub fn replica(&self) -> u64 {
        self.replica
    }

    /// The state as applied so far.
    pub fn view(&self) -> &StateView {
        &self.view
    }

    /// A reader of this replica's state waits for what the entry at `index` changes. Followers write their states in large
    /// batches, a little later than they could, unless they are told so.
    pub fn hurry(&self, index: u64) {
        self.view.hurry(index);
    }

    /// Gives a new group its first members. To be called on one replica; on others, or again, it does
    /// nothing.
    pub fn initialize(
        &self,
        members: BTreeMap<u64, u32>,
    ) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(self.name_members(members))
    }

    async fn name_members(&self, members: BTreeMap<u64, u32>) -> Result<(), ProposeError> {
        let members: BTreeMap<u64, Member> = members
            .into_iter()
            .map(|(replica, node)| (replica, Member { node }))
            .collect();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => Err(
                ProposeError::Stopped("it is not among the group's first members".to_owned()),
            ),
            Err(RaftError::Fatal(fatal)) => Err(self.stopped(&fatal)),
        }
    }

    /// Queues a command, if this replica leads in `term`; the future is the state machine's reply.
    /// Commands of one caller enter the log in the order of these calls.
    pub async fn propose(
        &self,
        term: u64,
        command: Bytes,
    ) -> Result<impl Future<Output = Result<Reply, ProposeError>> + Send + use<>, ProposeError>
    {
        self.door.pass().await;
        let (responder, answer) = ProgressResponder::complete_only();
        self.raft
            .write(Payload(command))
            .with_leader(committed(term))
            .responder(responder)
            .await
            .map_err(|fatal| self.stopped(&fatal))?;
        let meters = self.meters.clone();
        Ok(async move {
            // Dropped unanswered: the core ended with the proposal under way.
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

    /// Confirms that this replica leads, by a quorum round that begins after this call, and that its
    /// state has all that was acknowledged before. Shared by all who wait.
    pub async fn confirm(&self) -> Result<Confirmed, ConfirmError> {
        self.confirmer.confirm().await
    }

    /// What this replica can say for its leader now, to be sent along with a question that has come up before; `None`: it
    /// follows nobody, or has stopped.
    pub fn backing(&self) -> Option<Backing> {
        let led = self.leadership();
        led.leader.filter(|_| !led.here)?;
        Some(Backing {
            term: self.log.promised_term()?,
            replica: self.replica,
        })
    }

    /// As [`Group::confirm`], at once, as of when the question came up that brings a follower's word. `None`: that isn't
    /// enough, and it takes a round.
    pub fn confirm_by(&self, backing: Backing) -> Option<Confirmed> {
        self.confirmer.confirm_by(backing)
    }

    /// The leader, as far as this replica knows now. A hint: only [`Group::confirm`] is proof.
    pub fn leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }

    /// Follows who leads.
    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// The number of leaders that this replica has seen come since it was started.
    pub fn leader_changes(&self) -> u64 {
        self.leaders.load(Ordering::Relaxed)
    }

    /// The position of this replica.
    pub fn progress(&self) -> Progress {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let fatal = metrics.running_state.as_ref().err();
        Progress {
            last: metrics.last_log_index.unwrap_or(0),
            committed: metrics.local_committed.map_or(0, |id| id.index),
            // Not openraft's word: what it takes for applied may not be in the engine yet.
            applied: self.log.applied(),
            stopped: fatal.map(|fatal| self.log.stop.reason(fatal)),
        }
    }

    /// Begins to hand the lead to another replica, whatever that costs: the group waits for an election if that one lags.
    /// [`Group::transfer_lead`] takes care.
    pub async fn hand_over(&self, to: u64) -> Result<(), ProposeError> {
        let begun = self.raft.trigger().transfer_leader(to).await;
        begun.map_err(|fatal| self.stopped(&fatal))
    }

    /// Cuts the log if it is longer than `log_bytes_max`, leaving about `log_bytes_kept`; more while another replica
    /// gets the state and will need what follows, up to [`NEEDED_FACTOR`] times the limit or the size of that
    /// state, and while there is space.
    pub(crate) async fn trim_log(&self, log_bytes_max: u64, log_bytes_kept: u64) {
        let (bytes, cut) = self.log.purgeable(log_bytes_kept);
        let Some(cut) = cut.filter(|_| bytes > log_bytes_max && !self.log.stop.has_stopped())
        else {
            return;
        };
        let is_low = self.view.engine().space() != SpaceState::Ok;
        let needed_bytes_max = (NEEDED_FACTOR * log_bytes_max).max(self.log.needed.sent_bytes());
        let cut = match is_low || bytes > needed_bytes_max {
            true => cut,
            false => cut.min(self.log.needed.before()),
        };
        let flushed = match self.flushed(cut).await {
            Ok(flushed) => flushed,
            Err(error) => {
                tracing::debug!(group = self.id, %error, "the log cannot be trimmed");
                return;
            }
        };
        // openraft purges what a snapshot covers. The snapshot names the state as it is flushed, so it costs
        // nothing; the purge of what is new in it follows in a later round, when it is noted. A group that
        // writes more between two rounds than it may keep is never covered up to its cut.
        let trigger = self.raft.trigger();
        let covered = self.raft.metrics().borrow_watched().snapshot;
        let covered = covered.map_or(0, |covered| covered.index);
        let mut done = Ok(());
        if covered > 0 {
            // After a start openraft takes all that was applied for covered.
            done = trigger.purge_log(cut.min(covered).min(flushed)).await;
        }
        if covered < cut {
            done = done.and(trigger.snapshot().await);
        }
        if let Err(error) = done {
            tracing::debug!(group = self.id, %error, "the log cannot be trimmed");
        }
    }

    /// The last index that the state needs no more from the log. If that isn't `wanted` yet, the state is flushed.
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
            // On a full disk the log is the more in the way.
            tracing::debug!(group = self.id, %error, "the state cannot be flushed");
            return Ok(flushed);
        }
        index()
    }
}

fn failure(
    error: ClientWriteError<crate::types::TypeConfig>,
    meters: &metrics::Group,
) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => {
            tracing::debug!(reason = ?forward.reason, "a command is refused");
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

/// Translates openraft's metrics into a [`Leadership`]; ends with the replica, and ends it when its state is found
/// damaged.
fn follow_leadership(
    log: Arc<Log>,
    raft: Raft,
    damage: Damage,
    (meters, leaders): (Arc<metrics::Group>, Arc<AtomicU64>),
) -> watch::Receiver<Leadership> {
    let (group, replica) = (log.place.group, log.place.replica);
    let mut server = raft.server_metrics();
    let (sender, receiver) = watch::channel(Leadership::default());
    tokio::spawn(async move {
        loop {
            let now = {
                let server = server.borrow_watched();
                let leader = server.current_leader;
                let node = leader.and_then(|id| server.membership_config.get_node(&id).copied());
                Leadership {
                    term: server.vote.leader_id.term,
                    here: server.state == ServerState::Leader,
                    leader: node.map(|member| member.node),
                }
            };
            sender.send_if_modified(|old| {
                if now.leader.is_some() && (now.leader, now.term) != (old.leader, old.term) {
                    meters.leader_changes.increment(1);
                    leaders.fetch_add(1, Ordering::Relaxed);
                }
                std::mem::replace(old, now) != now
            });
            tokio::select! {
                changed = server.changed() => if changed.is_err() {
                    break;
                },
                error = damage.found() => {
                    log.stop.note_storage(&error);
                    if let Err(error) = raft.shutdown().await {
                        tracing::warn!(group, replica, %error, "a replica did not stop cleanly");
                    }
                    break;
                }
            }
        }
        if let Some(reason) = log.stop.finish() {
            tracing::error!(group, replica, reason, "a replica has stopped");
        }
        // A replica that has stopped leads no more, whatever it said last.
        sender.send_modify(|last| {
            last.here = false;
            last.leader = None;
        });
    });
    receiver
}
