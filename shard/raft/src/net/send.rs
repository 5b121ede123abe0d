//! The sending side of the Raft transport, from one replica to another.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_peer::{CallError, Lane, Peer, Peers, Service};
use caucus_planted as planted;
use caucus_sync::atomic::{AtomicU64, Ordering};
use futures::future::{BoxFuture, ready};
use futures::stream::{BoxStream, FuturesUnordered, Stream};
use futures::{FutureExt, StreamExt};
use openraft::RaftNetworkFactory;
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use prost::Message;
use tokio::time::Instant;

use super::commit_pace::paced;
use super::{Acked, Directory};
use crate::log::{Log, Needed};
use crate::space::SpaceReports;
use crate::types::{Member, TypeConfig, Vote};
use crate::wire;

/// The maximum number of in-flight appends per stream.
pub(super) const APPENDS_IN_FLIGHT_MAX: usize = 64;
/// The timeout of an append, which also ends its stream. It is longer than openraft's own limit of one heartbeat
/// interval, because a follower may be busy with its disk and may first have to persist a new leader's vote. A broken
/// link is detected separately.
const APPEND_TIMEOUT: Duration = Duration::from_secs(6);

/// Creates the [`Dialer`]s of one group.
#[derive(Clone)]
pub(crate) struct DialerFactory {
    pub(crate) group: u32,
    pub(crate) peers: Arc<Peers>,
    pub(crate) directory: Arc<dyn Directory>,
    /// The time for which a late response to a heartbeat still counts.
    pub(crate) heartbeat_timeout: Duration,
    pub(crate) snapshot_chunk_bytes: usize,
    pub(crate) snapshot_rate: Arc<super::RateLimit>,
    pub(crate) state_size: Arc<super::snapshot_size::StateSize>,
    pub(crate) log: Arc<Log>,
    pub(crate) acked: Arc<Acked>,
    pub(crate) space: Arc<SpaceReports>,
}

/// The Raft network client for one target replica.
pub(crate) struct Dialer {
    pub(super) to: wire::To,
    node: u32,
    pub(super) factory: DialerFactory,
    service: Service,
}

impl RaftNetworkFactory<TypeConfig> for DialerFactory {
    type Network = Dialer;

    async fn new_client(&mut self, target: u64, node: &Member) -> Dialer {
        self.dialer(target, node, Service::RaftAppend)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Dialer {
        self.dialer(target, node, Service::RaftHeartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Member) -> Dialer {
        self.dialer(target, node, Service::RaftSnapshot)
    }
}

impl DialerFactory {
    fn dialer(&self, replica: u64, node: &Member, service: Service) -> Dialer {
        Dialer {
            to: wire::To {
                group: self.group,
                replica,
            },
            node: node.node,
            factory: self.clone(),
            service,
        }
    }
}

impl Dialer {
    pub(super) fn peer(&self) -> Result<Arc<Peer>, Unreachable<TypeConfig>> {
        match self.factory.directory.peer_addr(self.node) {
            Some(addr) => Ok(self.factory.peers.peer(&addr)),
            None => Err(Unreachable::from_string(format!(
                "the address of node {} is unknown",
                self.node
            ))),
        }
    }

    /// Fails while replication to this replica is paused: see [`crate::space`].
    pub(super) fn check_space(&self) -> Result<(), Unreachable<TypeConfig>> {
        check_space(&self.factory.space, self.to, self.service)
    }

    async fn lane(&self) -> Result<(Arc<Peer>, Lane), RPCError<TypeConfig>> {
        self.check_space()?;
        let peer = self.peer()?;
        let lane = peer.lane().await.map_err(rpc_error)?;
        Ok((peer, lane))
    }

    async fn call(
        &self,
        service: Service,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Bytes, RPCError<TypeConfig>> {
        let peer = self.peer()?;
        let response = peer.call(service, Bytes::from(body), limit).await;
        response.map_err(rpc_error)
    }

    async fn request_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
        pre_vote: bool,
        limit: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = wire::VoteRequest {
            to: self.to,
            vote: rpc.vote.into(),
            last: rpc.last_log_id.map(Into::into),
            transfer: rpc.leadership_transfer_from.is_some(),
            pre_vote,
        };
        let body = self
            .call(Service::RaftVote, request.encode_to_vec(), limit)
            .await?;
        let response = wire::VoteResponse::decode(body).map_err(unreadable)?;
        let vote = response.vote.ok_or_else(unavailable)?;
        Ok(VoteResponse::new(
            Vote::from(vote),
            response.last.map(Into::into),
            response.granted,
        ))
    }
}

pub(super) fn rpc_error(error: CallError) -> RPCError<TypeConfig> {
    match error {
        CallError::Unreachable { .. } => RPCError::Unreachable(Unreachable::new(&error)),
        CallError::Broken { .. } | CallError::Timeout { .. } | CallError::Malformed { .. } => {
            RPCError::Network(NetworkError::new(&error))
        }
    }
}

/// Heartbeats are always allowed: they need no space, and their responses end the pause.
fn check_space(
    reports: &SpaceReports,
    to: wire::To,
    service: Service,
) -> Result<(), Unreachable<TypeConfig>> {
    match !matches!(service, Service::RaftHeartbeat) && reports.is_paused(to.replica) {
        true => Err(Unreachable::from_string("the replica's disk is full")),
        false => Ok(()),
    }
}

/// Ends a stream whose entries an urgent purge is waiting for.
fn check_retained(
    needed: &Needed,
    rpc: &AppendEntriesRequest<TypeConfig>,
) -> Result<(), Unreachable<TypeConfig>> {
    let previous = rpc.prev_log_id.map_or(0, |id| id.index);
    match rpc.entries.is_empty() || needed.may_send_after(previous) {
        true => Ok(()),
        false => Err(Unreachable::from_string("the replica needs a snapshot")),
    }
}

fn unreadable(error: prost::DecodeError) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&error))
}

fn unavailable() -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(
        "the replica is not running on the target node",
    ))
}

fn encode_append(
    to: wire::To,
    stream: u64,
    rpc: AppendEntriesRequest<TypeConfig>,
) -> wire::AppendRequest {
    wire::AppendRequest {
        to,
        stream,
        vote: rpc.vote.into(),
        prev: rpc.prev_log_id.map(Into::into),
        entries: rpc.entries.iter().map(wire::WireEntry::from).collect(),
        commit: rpc.leader_commit.map(Into::into),
    }
}

fn append_result(
    response: &wire::AppendResponse,
) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
    match (response.result(), response.log_id, response.higher) {
        (wire::AppendResult::Matched, log_id, _) => Ok(Ok(log_id.map(Into::into))),
        (wire::AppendResult::Conflict, Some(log_id), _) => Ok(Err(AppendError::Conflict {
            log_id: log_id.into(),
            hint: None,
        })),
        (wire::AppendResult::HigherVote, _, Some(vote)) => {
            Ok(Err(AppendError::HigherVote(vote.into())))
        }
        (wire::AppendResult::Conflict, None, _)
        | (wire::AppendResult::HigherVote, _, None)
        | (wire::AppendResult::Unavailable, _, _) => Err(unavailable()),
    }
}

type Appended<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Queues a request now, and again after each `interval` without a response. Returns the first response.
///
/// openraft sends no heartbeat while one is in flight, so a follower that responds late would start an election.
/// The repetitions pause while the peer is silent. On a link that works in one direction, they would prevent that election.
fn request_repeatedly(
    (peer, lane): (&Arc<Peer>, &Lane),
    service: Service,
    (body, tail): (Bytes, Vec<Bytes>),
    interval: Option<Duration>,
) -> Result<impl Future<Output = Result<Bytes, CallError>> + Send + use<>, CallError> {
    let first = lane.request_pieces(service, body.clone(), tail.clone())?;
    let repeated = interval.map(|interval| (interval, peer.clone(), lane.clone(), body, tail));
    Ok(async move {
        let Some((interval, peer, lane, body, tail)) = repeated else {
            return first.await;
        };
        let mut pending = FuturesUnordered::from_iter([first]);
        loop {
            match tokio::time::timeout(interval, pending.select_next_some()).await {
                Ok(response) => return response,
                Err(_) if peer.is_silent() => {}
                Err(_) => pending.push(lane.request_pieces(service, body.clone(), tail.clone())?),
            }
        }
    })
}

/// Ends a stream after its first failure. openraft reads a stream to its end, and a follower may ignore the later requests.
fn until_failure(responses: Appended<'_>) -> Appended<'_> {
    let next = |responses: Option<_>| async move {
        let mut responses: Appended<'_> = responses?;
        let response = responses.next().await?;
        let rest = matches!(response, Ok(Ok(_))).then_some(responses);
        Some((response, rest))
    };
    futures::stream::unfold(Some(responses), next).boxed()
}

impl NetStreamAppend<TypeConfig> for Dialer {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Appended<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        static STREAMS: AtomicU64 = AtomicU64::new(1);
        Box::pin(async move {
            let (peer, lane) = match self.lane().await {
                Ok(found) => found,
                Err(error) => {
                    // openraft applies its backoff when a request is taken from the stream. Without taking one, it
                    // would retry in a tight loop while the peer is down.
                    input.next().await;
                    return Err(error);
                }
            };
            let stream = STREAMS.fetch_add(1, Ordering::Relaxed);
            let (to, service) = (self.to, self.service);
            let (limit, interval) = match service {
                Service::RaftHeartbeat => (self.factory.heartbeat_timeout, Some(option.hard_ttl())),
                _ => (APPEND_TIMEOUT, None),
            };
            // Each request is queued when it is taken from `input`, so requests arrive in order. Only the responses are
            // awaited concurrently.
            let requests = paced(input, self.factory.log.outgoing.subscribe());
            let (acked, space) = (self.factory.acked.clone(), self.factory.space.clone());
            let needed = self.factory.log.needed.clone();
            let responses = requests.map(move |(rpc, origin)| {
                let last = rpc.entries.last().map(|entry| entry.log_id);
                let (term, heartbeat_sent) =
                    (rpc.vote.leader_id.term, interval.map(|_| Instant::now()));
                let allowed = check_space(&space, to, service).and(check_retained(&needed, &rpc));
                let allowed = allowed.map_err(RPCError::Unreachable);
                let pending = allowed.and_then(|()| {
                    let body = encode_append(to, stream, rpc).into_pieces();
                    request_repeatedly((&peer, &lane), service, body, interval).map_err(rpc_error)
                });
                let (peer, acked, space) = (peer.clone(), acked.clone(), space.clone());
                let answer = async move {
                    if planted::is(planted::ACKED_BEFORE_QUORUM) && last.is_some() {
                        return Ok(Ok(last));
                    }
                    let answer = tokio::time::timeout(limit, pending?).await;
                    let body = answer
                        .unwrap_or_else(|_| Err(peer.timed_out()))
                        .map_err(rpc_error)?;
                    let response = wire::AppendResponse::decode(body).map_err(unreadable)?;
                    let answer = append_result(&response)?;
                    space.note(to.replica, term, response.space().into());
                    if let Some(sent) = heartbeat_sent.filter(|_| answer.is_ok()) {
                        let stall = Duration::from_millis(response.stall_ms.into());
                        acked.note_heartbeat(to.replica, sent, stall);
                    }
                    match acked.contradicts(to.replica, term, &answer) {
                        true => Err(unavailable()),
                        false => Ok(answer),
                    }
                };
                answer.map(move |answer| origin.for_openraft(answer))
            });
            let responses = responses.buffered(APPENDS_IN_FLIGHT_MAX);
            Ok(until_failure(responses.filter_map(ready).boxed()))
        })
    }
}

impl NetVote<TypeConfig> for Dialer {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(rpc, false, option.hard_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(rpc, true, option.hard_ttl()).await
    }
}

impl NetTransferLeader<TypeConfig> for Dialer {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = wire::TransferRequest {
            to: self.to,
            from: (*req.from_leader()).into(),
            target: *req.to_node_id(),
            last: req.last_log_id().copied().map(Into::into),
        };
        let limit = option.hard_ttl().max(Duration::from_millis(500));
        self.call(Service::RaftTransfer, request.encode_to_vec(), limit)
            .await?;
        Ok(Ok(()))
    }
}

impl NetBackoff<TypeConfig> for Dialer {
    fn backoff(&self) -> Option<Backoff> {
        // An unreachable peer is retried soon, because it is usually restarting and an attempt is cheap.
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(100))))
    }
}
