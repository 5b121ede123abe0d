//! The receiving side of the Raft services, for all replicas of this node.
//!
//! Appends are handled in order by their [`AppendStream`], and other requests in their own tasks.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_engine::{Engine, SpaceState};
use caucus_peer::{Frame, Handler, Link, Service};
use caucus_sync::{Mutex, RwLock};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest};
use prost::Message;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::append_in::AppendStream;
use super::append_pace::AppendPace;
use super::send::APPENDS_IN_FLIGHT_MAX;
use super::snapshot_in::Staging;
use crate::campaign::LeaderContact;
use crate::log::Log;
use crate::quarantine::Quarantine;
use crate::state::{Places, Raft, shut_down};
use crate::types::TypeConfig;
use crate::wire;

/// The maximum number of heartbeats and vote requests that wait for one replica, whose disk may hang.
pub(crate) const CALLS_PENDING_MAX: usize = 256;

/// The inbox's handle to a replica.
pub(crate) struct ReplicaReceiver {
    pub(super) raft: Raft,
    pub(super) log: Arc<Log>,
    pub(super) last_contact: Arc<LeaderContact>,
    pub(super) quarantined: Arc<Quarantine>,
    /// The leader lease, described in [`crate::campaign`].
    pub(super) lease: Duration,
    /// The permits for [`CALLS_PENDING_MAX`].
    calls: Arc<Semaphore>,
    /// The latest stream of each link. A failed stream stays, so that its remaining frames do not start a new one.
    appends: Mutex<BTreeMap<u64, AppendStream>>,
    snapshots: Mutex<BTreeMap<u64, ChunkStream>>,
}

/// The snapshot transfer of one link. Dropping it ends the transfer.
struct ChunkStream {
    chunks: mpsc::Sender<(Frame, wire::SnapshotChunk)>,
    cancel: DropGuard,
}

impl ReplicaReceiver {
    pub(crate) fn new(
        raft: Raft,
        log: Arc<Log>,
        last_contact: Arc<LeaderContact>,
        quarantined: Arc<Quarantine>,
        lease: Duration,
    ) -> ReplicaReceiver {
        ReplicaReceiver {
            raft,
            log,
            last_contact,
            quarantined,
            lease,
            calls: Arc::new(Semaphore::new(CALLS_PENDING_MAX)),
            appends: Mutex::new(BTreeMap::new()),
            snapshots: Mutex::new(BTreeMap::new()),
        }
    }

    /// Records contact with the leader if an append or heartbeat comes from the leader that this replica supports.
    fn record_leader_contact(&self, vote: &wire::Vote) {
        if vote.committed && self.log.supports_leader(vote.term, vote.replica) {
            self.last_contact.now();
            // A core that waits for the disk does not notice that it was deposed.
            self.log.stalls.abandon(vote.term.saturating_sub(1));
        }
    }

    /// Quarantines and stops the replica, which lacks an entry that it acknowledged to the leader. See
    /// [`crate::quarantine`].
    async fn has_lost(&self, missing: wire::LogId) {
        let (group, replica) = (self.log.place.group, self.log.place.replica);
        if !self.quarantined.note(group, replica, Some(missing)) {
            return;
        }
        let index = missing.index;
        self.log.stop.note(format!(
            "the replica is quarantined: its log has lost entry {index}, which it had acknowledged"
        ));
        tracing::error!(
            group,
            replica,
            index,
            "a replica is quarantined and stops: its log has lost an entry that it acknowledged to the leader"
        );
        self.stop_and_mark(missing).await;
    }

    /// Stops a quarantined replica, and then persists its mark, which a running replica could lower again.
    pub(super) async fn stop_and_mark(&self, missing: wire::LogId) {
        let (group, replica) = (self.log.place.group, self.log.place.replica);
        shut_down(&self.raft, group, replica).await;
        if let Err(error) = self.log.mark_lost(missing).await {
            tracing::warn!(group, replica, %error, "failed to persist the quarantine; retrying every second");
        }
    }
}

/// The handler for incoming Raft frames.
pub struct Inbox {
    engine: Arc<dyn Engine>,
    places: Arc<Places>,
    append_pace: Arc<AppendPace>,
    replicas: RwLock<HashMap<(u32, u64), Arc<ReplicaReceiver>>>,
}

impl Inbox {
    pub(crate) fn new(engine: Arc<dyn Engine>, places: Arc<Places>) -> Inbox {
        Inbox {
            engine,
            places,
            append_pace: Arc::default(),
            replicas: RwLock::new(HashMap::new()),
        }
    }

    pub(crate) fn add(&self, group: u32, replica: u64, receiver: ReplicaReceiver) {
        let mut replicas = self.replicas.write().expect("the lock is not poisoned");
        replicas.insert((group, replica), Arc::new(receiver));
    }

    pub(crate) fn remove(&self, group: u32, replica: u64) {
        let mut replicas = self.replicas.write().expect("the lock is not poisoned");
        if let Some(removed) = replicas.remove(&(group, replica)) {
            // An idle stream would retain the replica and its tail cache for as long as the link.
            let mut appends = removed.appends.lock().expect("the mutex is not poisoned");
            appends.clear();
            let mut snapshots = removed.snapshots.lock().expect("the mutex is not poisoned");
            for open in std::mem::take(&mut *snapshots).into_values() {
                // The transfer ends after its queued chunks, because the leader waits for their responses.
                open.cancel.disarm();
            }
        }
    }

    /// Looks up a running replica. A stopped one counts as absent, because openraft would log an error for each
    /// message.
    pub(crate) fn find(&self, to: wire::To) -> Option<Arc<ReplicaReceiver>> {
        let replicas = self.replicas.read().expect("the lock is not poisoned");
        let found = replicas.get(&(to.group, to.replica));
        found.filter(|found| !found.log.stop.has_stopped()).cloned()
    }

    fn append(&self, link: &Arc<Link>, frame: Frame) -> Result<(), prost::DecodeError> {
        let request = wire::AppendRequest::decode(frame.body.clone())?;
        let Some(replica) = self.find(request.to) else {
            reply(link, &frame, &wire::AppendResponse::default());
            return Ok(());
        };
        replica.record_leader_contact(&request.vote);
        let stream = request.stream;
        let mut appends = replica.appends.lock().expect("the mutex is not poisoned");
        if appends.get(&link.id()).is_none_or(|open| open.id != stream) {
            appends.retain(|_, open| !open.link.is_gone());
            let pace = self.append_pace.clone();
            let successor = AppendStream::start(replica.clone(), link.clone(), stream, pace);
            appends.insert(link.id(), successor);
        }
        appends[&link.id()].push(frame.id, append_request(request));
        Ok(())
    }

    fn heartbeat(&self, link: &Arc<Link>, frame: Frame) -> Result<(), prost::DecodeError> {
        let request = wire::AppendRequest::decode(frame.body.clone())?;
        let Some(replica) = self.find(request.to) else {
            reply(link, &frame, &wire::AppendResponse::default());
            return Ok(());
        };
        replica.record_leader_contact(&request.vote);
        let Ok(permit) = replica.calls.clone().try_acquire_owned() else {
            reply(link, &frame, &wire::AppendResponse::default());
            return Ok(());
        };
        let link = link.clone();
        tokio::spawn(async move {
            let _permit = permit;
            let rpc = append_request(request);
            if !replica.admits_append(&rpc) {
                return reply(&link, &frame, &wire::AppendResponse::default());
            }
            let response = match replica.raft.append_entries(rpc).await {
                // A heartbeat refers to an acknowledged entry, so a conflict means data loss. An append, in contrast,
                // may be a probe.
                Ok(Err(AppendError::Conflict { log_id, .. })) => {
                    replica.has_lost(log_id.into()).await;
                    wire::AppendResponse::default()
                }
                Ok(result) => wire::AppendResponse {
                    stall_ms: u32::try_from(replica.log.stalls.recent().as_millis())
                        .unwrap_or(u32::MAX),
                    ..append_response(result, replica.log.space())
                },
                Err(_) => wire::AppendResponse::default(),
            };
            reply(&link, &frame, &response);
        });
        Ok(())
    }

    /// Responds inline, because it only reads each log's vote.
    fn read_index(&self, link: &Arc<Link>, frame: Frame) -> Result<(), prost::DecodeError> {
        let question = wire::ReadIndexRequest::decode(frame.body.clone())?;
        let supports = |check: &wire::LeaderCheck| {
            let replica = self.find(check.to);
            replica.is_some_and(|replica| replica.log.supports_leader(check.term, check.leader))
        };
        let supported = question.leaders.iter().map(supports).collect();
        reply(link, &frame, &wire::ReadIndexResponse { supported });
        Ok(())
    }

    /// Handles a bootstrap check. A stored replica that is not running yet is reported as not blank, so the caller
    /// retries.
    fn blank(&self, link: &Arc<Link>, frame: Frame) -> Result<(), prost::DecodeError> {
        let to = wire::To::decode(frame.body.clone())?;
        let is_blank = match self.find(to) {
            Some(replica) => replica.log.is_blank(),
            None => !self.places.replicas().contains(&(to.group, to.replica)),
        };
        reply(link, &frame, &wire::BlankResponse { is_blank });
        Ok(())
    }

    fn vote(&self, link: &Arc<Link>, frame: Frame) -> Result<(), prost::DecodeError> {
        let request = wire::VoteRequest::decode(frame.body.clone())?;
        let Some(replica) = self.find(request.to) else {
            reply(link, &frame, &wire::VoteResponse::default());
            return Ok(());
        };
        let Ok(permit) = replica.calls.clone().try_acquire_owned() else {
            reply(link, &frame, &wire::VoteResponse::default());
            return Ok(());
        };
        let link = link.clone();
        tokio::spawn(async move {
            let _permit = permit;
            let response = replica.vote(request).await;
            reply(&link, &frame, &response);
        });
        Ok(())
    }

    fn transfer(&self, link: &Arc<Link>, frame: Frame) -> Result<(), prost::DecodeError> {
        let request = wire::TransferRequest::decode(frame.body.clone())?;
        let link = link.clone();
        let replica = self.find(request.to);
        tokio::spawn(async move {
            if let Some(replica) = replica {
                let request = TransferLeaderRequest::new(
                    request.from.into(),
                    request.target,
                    request.last.map(Into::into),
                );
                if let Err(error) = replica.raft.handle_transfer_leader(request).await {
                    tracing::warn!(%error, "failed to accept a leadership transfer");
                }
            }
            // Transfers are fire-and-forget in openraft; a lost one ends in an election.
            let _ = link.send(frame.reply(Bytes::new())).await;
        });
        Ok(())
    }

    fn snapshot(&self, link: &Arc<Link>, frame: Frame) -> Result<(), prost::DecodeError> {
        let chunk = wire::SnapshotChunk::decode(frame.body.clone())?;
        let refuse = |reason: &str| wire::SnapshotResponse {
            reason: reason.to_owned(),
            ..wire::SnapshotResponse::default()
        };
        let Some(replica) = self.find(chunk.to) else {
            reply(
                link,
                &frame,
                &refuse("the replica is not running on this node"),
            );
            return Ok(());
        };
        let mut snapshots = replica.snapshots.lock().expect("the mutex is not poisoned");
        if chunk.sequence == 0 {
            let (chunks, queue) = mpsc::channel(APPENDS_IN_FLIGHT_MAX);
            let cancel = CancellationToken::new();
            let successor = ChunkStream {
                chunks,
                cancel: cancel.clone().drop_guard(),
            };
            snapshots.retain(|_, open| !open.chunks.is_closed());
            snapshots.insert(link.id(), successor);
            match Staging::new(self.engine.clone(), &self.places) {
                Ok(staging) => {
                    tokio::spawn(serve_snapshot(
                        replica.clone(),
                        link.clone(),
                        staging,
                        queue,
                        cancel,
                    ));
                }
                Err(error) => {
                    reply(link, &frame, &refuse(&error.to_string()));
                    return Ok(());
                }
            }
        }
        let sent = match snapshots.get(&link.id()) {
            Some(open) => open
                .chunks
                .try_send((frame, chunk))
                .map_err(|e| e.into_inner()),
            None => Err((frame, chunk)),
        };
        if let Err((frame, _)) = sent {
            reply(link, &frame, &refuse("this transfer has ended"));
        }
        Ok(())
    }
}

impl Handler for Inbox {
    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        let taken = match Service::from_number(frame.service) {
            Some(Service::RaftAppend) => self.append(link, frame),
            Some(Service::RaftHeartbeat) => self.heartbeat(link, frame),
            Some(Service::RaftReadIndex) => self.read_index(link, frame),
            Some(Service::RaftBlank) => self.blank(link, frame),
            Some(Service::RaftVote) => self.vote(link, frame),
            Some(Service::RaftTransfer) => self.transfer(link, frame),
            Some(Service::RaftSnapshot) => self.snapshot(link, frame),
            Some(
                Service::Hello
                | Service::Relay
                | Service::Shard
                | Service::Placement
                | Service::Recovery,
            )
            | None => Ok(()),
        };
        if let Err(error) = taken {
            tracing::warn!(%error, "a peer sent a malformed Raft message");
            link.close();
        }
    }
}

async fn serve_snapshot(
    replica: Arc<ReplicaReceiver>,
    link: Arc<Link>,
    mut staging: Staging,
    mut queue: mpsc::Receiver<(Frame, wire::SnapshotChunk)>,
    cancel: CancellationToken,
) {
    let take = async {
        while let Some((frame, chunk)) = queue.recv().await {
            let mut response = wire::SnapshotResponse::default();
            if !replica.admits_chunk(&chunk) {
                response.reason = "the replica has stopped".to_owned();
                return reply(&link, &frame, &response);
            }
            match staging.take(&replica.raft, chunk).await {
                Ok(taken) => (staging, response.vote) = taken,
                Err(reason) => {
                    response.reason = reason;
                    return reply(&link, &frame, &response);
                }
            }
            response.accepted = true;
            reply(&link, &frame, &response);
        }
    };
    tokio::select! {
        biased;
        () = cancel.cancelled() => {}
        () = link.gone() => {}
        () = take => {}
    }
}

pub(super) fn reply(link: &Link, frame: &Frame, message: &impl Message) {
    // `send_now` closes a link that cannot keep up, and the sender retries on a new one.
    let _ = link.send_now(frame.reply(Bytes::from(message.encode_to_vec())));
}

fn append_request(request: wire::AppendRequest) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: request.vote.into(),
        prev_log_id: request.prev.map(Into::into),
        entries: request.entries.into_iter().map(Into::into).collect(),
        leader_commit: request.commit.map(Into::into),
    }
}

pub(super) fn append_response(
    result: AppendResult<TypeConfig>,
    space: SpaceState,
) -> wire::AppendResponse {
    let mut response = wire::AppendResponse::default();
    response.set_space(space.into());
    match result {
        Ok(matched) => {
            response.set_result(wire::AppendResult::Matched);
            response.log_id = matched.map(Into::into);
        }
        Err(AppendError::Conflict { log_id, .. }) => {
            response.set_result(wire::AppendResult::Conflict);
            response.log_id = Some(log_id.into());
        }
        Err(AppendError::HigherVote(vote)) => {
            response.set_result(wire::AppendResult::HigherVote);
            response.higher = Some(vote.into());
        }
    }
    response
}
