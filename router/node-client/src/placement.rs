//! The placement group client, which discovers and caches the leader.

use std::collections::BTreeSet;
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::limits::ACCOUNTS_ACK_TIMEOUT;
use caucus_api::placement::error::Code;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{Backing, GrantRequest, LastGranted, Leading, Request, Response};
use caucus_api::recovery::{RecoveryRequest, RecoveryResponse};
use caucus_api::shard::EarlyGrant;
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_peer::{CallError, Peer, Peers, Service};
use caucus_sync::{Backoff, Mutex};
use futures::future::BoxFuture;
use prost::Message;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use crate::PlacementError;
use crate::leading::Latest;

/// How long to wait for one replica before trying the next.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The backoff after all replicas have failed.
const PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of concurrent requests for plans. Each takes one of the leader's inbound links.
const PLANNING_LINKS_MAX: usize = 16;

/// A client of the placement group. Cheap to clone; all clones share the cached leader.
#[derive(Clone)]
pub struct PlacementClient {
    shared: Arc<Inner>,
}

struct Inner {
    peers: Arc<Peers>,
    /// The configured addresses. They are tried even when the map lists other replicas, which may all be gone.
    seeds: Vec<String>,
    known: Mutex<KnownReplicas>,
    leading: Latest,
    local: OnceLock<Box<dyn LocalPlacement>>,
    own_addr: OnceLock<String>,
    planning_links: Semaphore,
}

/// The placement replica on the client's node. All methods return `None` while the node has no replica.
pub trait LocalPlacement: Send + Sync + 'static {
    /// Returns the replica's current vote, which saves the oracle a quorum round.
    fn backing(&self) -> Option<Backing>;

    /// Returns the term and the last granted revision of the replica's oracle, if the replica believes that it leads.
    fn unconfirmed_last_granted(&self) -> Option<(u64, u64)>;

    /// Returns the replica's half of an oracle round. The oracle's half consumes a revision, and requires `may_grant`.
    fn offer_early_grant(&self, may_grant: bool) -> Option<EarlyGrant>;

    /// Sends a request to the replica within the process, if the replica believes that it leads.
    fn call_if_leader(&self, request: &Request) -> Option<BoxFuture<'static, Response>>;
}

#[derive(Default)]
struct KnownReplicas {
    /// The placement replicas in the cluster map followed by the seeds, without duplicates.
    addrs: Arc<Vec<String>>,
    /// The number of `addrs` that come from the cluster map.
    mapped: usize,
    leader: Option<String>,
    /// The index, modulo the length of `addrs`, of the replica to try first when no leader is known.
    first: usize,
}

/// The state of one request across its attempts.
struct LeaderSearch {
    /// The replica whose response is pending.
    pending_addr: Option<String>,
    /// The error of the last attempt.
    last: String,
}

/// The time for which an attempt waits for its response.
#[derive(Clone, Copy)]
enum AttemptLimit {
    Timeout(Duration),
    /// Until the caller leaves. The attempt has its own link, whose end cancels the replica's work.
    Caller,
    /// Like `Caller`, but only while the replica responds to heartbeats.
    Silence,
}

/// The result of one attempt on one replica.
enum PlacementAttempt {
    Response(Box<PlacementResponseBody>),
    Final(PlacementError),
    NotLeader {
        leader: Option<String>,
    },
    Retry(String),
    /// The node belongs to another cluster.
    ForeignCluster(String),
}

/// The minimum number of redirects to follow: a node without a replica redirects to a replica, which redirects to the
/// leader.
const DETOURS_MIN: usize = 2;

impl PlacementClient {
    /// Creates a client. `seeds` are the peer addresses of nodes with the placement role; one valid seed is enough.
    pub fn new(peers: Arc<Peers>, seeds: Vec<String>) -> PlacementClient {
        let client = PlacementClient {
            shared: Arc::new(Inner {
                peers,
                seeds,
                known: Mutex::default(),
                leading: Latest::default(),
                local: OnceLock::new(),
                own_addr: OnceLock::new(),
                planning_links: Semaphore::new(PLANNING_LINKS_MAX),
            }),
        };
        client.learn(std::iter::empty());
        client
    }

    /// Sets this node's advertised peer address. Only the first call has an effect.
    pub fn set_own_addr(&self, addr: &str) {
        self.shared.own_addr.get_or_init(|| addr.to_owned());
    }

    /// Returns this node's ID and advertised peer address, which the map may lack.
    pub fn own_addr(&self) -> Option<(u32, String)> {
        let addr = self.shared.own_addr.get()?;
        Some((self.shared.peers.fence().member(), addr.clone()))
    }

    /// Returns the number of nodes that this node has fenced because a group recovery declared them lost.
    pub fn lost_node_count(&self) -> usize {
        self.shared.peers.fence().subscribe().borrow().len()
    }

    /// Calls [`AccountsFloor::rejects`](caucus_peer::AccountsFloor::rejects) on this node's floor.
    pub fn is_outdated(&self, auth_version: u64) -> bool {
        self.shared.peers.accounts_floor().rejects(auth_version)
    }

    /// Registers the node's own replica, whose vote is attached to every later oracle request. Only the first call has an
    /// effect.
    pub fn set_local(&self, local: impl LocalPlacement) {
        self.shared.local.get_or_init(|| Box::new(local));
    }

    /// Calls [`LocalPlacement::unconfirmed_last_granted`].
    pub fn unconfirmed_last_granted(&self) -> Option<(u64, u64)> {
        self.shared.local.get()?.unconfirmed_last_granted()
    }

    /// Calls [`LocalPlacement::offer_early_grant`].
    pub fn offer_early_grant(&self, may_grant: bool) -> Option<EarlyGrant> {
        self.shared.local.get()?.offer_early_grant(may_grant)
    }

    /// Sends a request to the leader, following redirects and retrying until `deadline`.
    pub async fn call(
        &self,
        mut body: PlacementRequestBody,
        deadline: Instant,
    ) -> Result<PlacementResponseBody, PlacementError> {
        if let PlacementRequestBody::GrantRequest(GrantRequest { backing, .. })
        | PlacementRequestBody::LastGranted(LastGranted { backing, .. }) = &mut body
        {
            *backing = self.shared.local.get().and_then(|local| local.backing());
        }
        let request = Request { body: Some(body) };
        if let Some(last) = self.read_local_oracle(&request, deadline).await {
            return Ok(last);
        }
        let mut search = LeaderSearch {
            pending_addr: None,
            last: "no address is known".to_owned(),
        };
        let searching = self.send_to_leader(&request, &mut search);
        let searched = timeout_at(deadline, searching).await;
        searched.unwrap_or_else(|_| {
            // The replica did not respond. If it stayed the cached leader, every later request with an equally short
            // deadline would also time out on it.
            let mut known = self.known();
            let stalled = search.pending_addr.as_ref();
            known.leader.take_if(|it| Some(&*it) == stalled);
            known.first = known.first.wrapping_add(1);
            let pending_addr = search
                .pending_addr
                .map(|addr| format!("{addr} did not respond"));
            let last = pending_addr.unwrap_or(search.last);
            Err(PlacementError::Unavailable { last })
        })
    }

    /// Serves a request for the last granted revision without a link, if this node leads.
    async fn read_local_oracle(
        &self,
        request: &Request,
        deadline: Instant,
    ) -> Option<PlacementResponseBody> {
        let is_read = matches!(request.body, Some(PlacementRequestBody::LastGranted(_)));
        let local = self.shared.local.get().filter(|_| is_read)?;
        let response = local.call_if_leader(request)?;
        let deadline = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
        let body = timeout_at(deadline, response).await.ok()?.body;
        body.filter(|body| matches!(body, PlacementResponseBody::LastGranted(_)))
    }

    /// Sends a request that any replica can serve to one replica, without retries. A node without a replica may
    /// redirect it.
    pub async fn call_replica(
        &self,
        addr: &str,
        body: PlacementRequestBody,
        limit: Duration,
    ) -> Result<PlacementResponseBody, PlacementError> {
        let request_body = Bytes::from(Request { body: Some(body) }.encode_to_vec());
        let limit = AttemptLimit::Timeout(limit);
        let mut result = self.send_once(addr, request_body.clone(), limit).await;
        // A seed without a replica redirects to a node that has one.
        if let PlacementAttempt::NotLeader {
            leader: Some(named),
        } = &result
        {
            result = self.send_once(named, request_body, limit).await;
        }
        match result {
            PlacementAttempt::Response(response) => Ok(*response),
            PlacementAttempt::Final(error) => Err(error),
            PlacementAttempt::NotLeader { .. } => Err(PlacementError::Unavailable {
                last: format!("{addr} has no replica of the group"),
            }),
            PlacementAttempt::Retry(last) | PlacementAttempt::ForeignCluster(last) => {
                Err(PlacementError::Unavailable { last })
            }
        }
    }

    /// Sends one step of a group recovery to whichever node is at `addr`, without retries.
    pub async fn call_recovery(
        &self,
        addr: &str,
        request: &RecoveryRequest,
        limit: Duration,
    ) -> Result<RecoveryResponse, String> {
        let peer = self.shared.peers.peer(addr);
        let called = peer.call_any_node(Service::Recovery, request.encode_to_vec().into(), limit);
        let response = called.await.map_err(|error| error.to_string())?;
        RecoveryResponse::decode(response).map_err(|error| error.to_string())
    }

    /// Returns the latest leader that a replica has reported or that was passed to [`observe`](Self::observe).
    pub fn leading(&self) -> Leading {
        self.shared.leading.get()
    }

    /// Records a leader that was discovered elsewhere.
    pub fn observe(&self, leading: Leading) {
        self.shared.leading.observe(leading);
    }

    /// Returns the known replica addresses.
    pub fn addrs(&self) -> Arc<Vec<String>> {
        self.known().addrs.clone()
    }

    /// Returns the address to which the node at `own` redirects a request while it has no replica. The choice rotates with
    /// `turn`, because a replica may be down. Seeds are the last resort, because they may only redirect the request again.
    pub fn redirect_target(&self, own: &str, turn: u64) -> Option<String> {
        let known = self.known();
        let choose = |addrs: &[String]| {
            let others = Vec::from_iter(addrs.iter().filter(|addr| addr.as_str() != own));
            let index = turn.checked_rem(others.len() as u64)?;
            Some(others[index as usize].clone())
        };
        let (replicas, seeds) = known.addrs.split_at(known.mapped);
        choose(replicas).or_else(|| choose(seeds))
    }

    /// Updates the replica addresses from a cluster map.
    pub fn learn<'a>(&self, replicas: impl Iterator<Item = &'a str>) {
        let mut addrs: Vec<String> = replicas.map(str::to_owned).collect();
        let mapped = addrs.len();
        for seed in &self.shared.seeds {
            if !addrs.contains(seed) {
                addrs.push(seed.clone());
            }
        }
        let mut known = self.known();
        known.addrs = Arc::new(addrs);
        known.mapped = mapped;
    }

    async fn send_to_leader(
        &self,
        request: &Request,
        search: &mut LeaderSearch,
    ) -> Result<PlacementResponseBody, PlacementError> {
        let short = AttemptLimit::Timeout(ATTEMPT_TIMEOUT);
        let limit = match (is_planning(request), is_repeatable(request)) {
            (true, true) => AttemptLimit::Silence,
            // Only this attempt can return the outcome of the plan.
            (true, false) => AttemptLimit::Caller,
            // A change of accounts may wait for a dead node.
            (false, false) => AttemptLimit::Timeout(ATTEMPT_TIMEOUT + ACCOUNTS_ACK_TIMEOUT),
            (false, true) => return self.search(request, short, search).await,
        };
        // A probe finds the leader first, so that the long attempt is not spent on a stalled replica.
        self.search(&probe(), short, search).await?;
        self.search(request, limit, search).await
    }

    /// Tries the known leader and then each replica in turn, following redirects.
    fn search<'a>(
        &'a self,
        request: &'a Request,
        limit: AttemptLimit,
        search: &'a mut LeaderSearch,
    ) -> BoxFuture<'a, Result<PlacementResponseBody, PlacementError>> {
        Box::pin(async move {
            let request_body = Bytes::from(request.encode_to_vec());
            loop {
                let (addrs, mut named, first) = {
                    let known = self.known();
                    (known.addrs.clone(), known.leader.clone(), known.first)
                };
                // Limit redirects, so that two replicas that redirect to each other cannot hide the third.
                let mut detours = addrs.len().max(DETOURS_MIN);
                let (mut foreign, mut refusal) = (BTreeSet::new(), String::new());
                let first = first % addrs.len().max(1);
                let mut round = addrs.iter().cycle().skip(first).take(addrs.len());
                while let Some(addr) = named.take().or_else(|| round.next().cloned()) {
                    let addr = &*search.pending_addr.insert(addr);
                    match self.send_once(addr, request_body.clone(), limit).await {
                        PlacementAttempt::Response(response) => {
                            self.known().leader = search.pending_addr.take();
                            return Ok(*response);
                        }
                        PlacementAttempt::Final(error) => return Err(error),
                        PlacementAttempt::NotLeader { leader } => {
                            search.last = format!("{addr} is not the leader");
                            if leader.as_ref() == Some(addr) {
                                self.reconnect_without_map(addr);
                            }
                            if detours > 0 {
                                named = leader.filter(|leader| leader != addr);
                                detours -= 1;
                            }
                        }
                        PlacementAttempt::Retry(reason) if is_repeatable(request) => {
                            search.last = reason
                        }
                        // The attempt may have taken effect.
                        PlacementAttempt::Retry(last) => {
                            return Err(PlacementError::Unavailable { last });
                        }
                        PlacementAttempt::ForeignCluster(reason) => {
                            foreign.insert(addr.clone());
                            refusal.clone_from(&reason);
                            search.last = reason;
                        }
                    }
                    // Another request may have found the new leader in the meantime.
                    let failed = search.pending_addr.take();
                    self.known()
                        .leader
                        .take_if(|it| Some(&*it) == failed.as_ref());
                }
                // A single address may point into another cluster. If most addresses or all seeds do, this node is the one
                // in the wrong cluster. Addresses from an old map alone prove nothing: another cluster may have taken them.
                let seeds = &self.shared.seeds;
                let foreign_seeds = seeds.iter().filter(|seed| foreign.contains(*seed)).count();
                let all_seeds = !seeds.is_empty() && foreign_seeds == seeds.len();
                if all_seeds
                    || (2 * foreign.len() > addrs.len() && 2 * foreign_seeds >= seeds.len())
                {
                    return Err(PlacementError::Refused(refusal));
                }
                sleep(Backoff::jitter(PAUSE)).await;
            }
        })
    }

    /// Closes the link to an address that redirects to itself, because it may lead to the wrong node. A node with a map
    /// checks the recipients of its links instead.
    fn reconnect_without_map(&self, addr: &str) {
        if self.known().mapped == 0 {
            self.shared.peers.peer(addr).close_lane();
        }
    }

    fn send_once<'a>(
        &'a self,
        addr: &'a str,
        request_body: Bytes,
        limit: AttemptLimit,
    ) -> BoxFuture<'a, PlacementAttempt> {
        Box::pin(async move {
            let peer = self.shared.peers.peer(addr);
            if peer.is_silent() {
                return PlacementAttempt::Retry(peer.timed_out().to_string());
            }
            let called = match limit {
                AttemptLimit::Timeout(limit)
                    if self.shared.seeds.iter().any(|seed| seed == addr) =>
                {
                    peer.call_any_node(Service::Placement, request_body, limit)
                        .await
                }
                AttemptLimit::Timeout(limit) => {
                    peer.call(Service::Placement, request_body, limit).await
                }
                // The box keeps the state of a connection attempt out of the future of every call.
                AttemptLimit::Caller => Box::pin(self.call_on_own_link(&peer, request_body)).await,
                AttemptLimit::Silence => {
                    Box::pin(self.call_until_silent(&peer, request_body)).await
                }
            };
            let response = match called {
                Ok(response) => response,
                Err(error) => {
                    return match peer.refusal().await {
                        Some(reason) => {
                            PlacementAttempt::ForeignCluster(format!("{addr}: {reason}"))
                        }
                        None => PlacementAttempt::Retry(error.to_string()),
                    };
                }
            };
            let response = match Response::decode(response) {
                Ok(response) => response,
                Err(error) => {
                    return PlacementAttempt::Retry(format!(
                        "failed to decode the response from {addr}: {error}"
                    ));
                }
            };
            if let Some(reported) = response.leading {
                self.observe(reported);
            }
            let error = match response.body {
                Some(PlacementResponseBody::Error(error)) => error,
                Some(response) => return PlacementAttempt::Response(Box::new(response)),
                None => return PlacementAttempt::Retry(format!("{addr} sent an empty response")),
            };
            match error.code() {
                Code::NotLeader => PlacementAttempt::NotLeader {
                    leader: Some(error.leader_addr).filter(|leader| !leader.is_empty()),
                },
                Code::Refused => PlacementAttempt::Final(PlacementError::Refused(error.message)),
                Code::Invalid => PlacementAttempt::Final(PlacementError::Invalid(error.message)),
                Code::Unavailable | Code::Unspecified => {
                    PlacementAttempt::Retry(format!("{addr}: {}", error.message))
                }
            }
        })
    }

    async fn call_on_own_link(&self, peer: &Peer, request_body: Bytes) -> Result<Bytes, CallError> {
        let permit = self.shared.planning_links.acquire().await;
        let _permit = permit.expect("the semaphore is never closed");
        let lane = peer.own_lane().await?;
        let _closing = lane.link().close_on_drop();
        let response = lane.request(Service::Placement, request_body)?;
        response.await
    }

    async fn call_until_silent(&self, peer: &Peer, body: Bytes) -> Result<Bytes, CallError> {
        tokio::select! {
            biased;
            response = self.call_on_own_link(peer, body) => response,
            error = failed_heartbeat(peer) => Err(error),
        }
    }

    fn known(&self) -> MutexGuard<'_, KnownReplicas> {
        self.shared.known.lock().expect("the mutex is not poisoned")
    }
}

/// Returns a request that changes nothing, and that only the leader can serve.
fn probe() -> Request {
    let body = Some(PlacementRequestBody::LastGranted(LastGranted::default()));
    Request { body }
}

/// Sends heartbeats to a replica, and returns the error of the first one that receives no response.
async fn failed_heartbeat(peer: &Peer) -> CallError {
    let body = Bytes::from(probe().encode_to_vec());
    loop {
        sleep(ATTEMPT_TIMEOUT).await;
        let heartbeat = peer.call(Service::Placement, body.clone(), ATTEMPT_TIMEOUT);
        if let Err(error) = heartbeat.await {
            return error;
        }
    }
}

/// Whether the leader may compute a forecast for a request, which can take longer than [`ATTEMPT_TIMEOUT`].
fn is_planning(request: &Request) -> bool {
    let Some(PlacementRequestBody::Operate(operate)) = &request.body else {
        return false;
    };
    matches!(
        operate.operation,
        Some(Operation::Forecast(_) | Operation::CheckPlan(_) | Operation::Plan(_))
    )
}

/// Whether a request can be sent again after a lost response. The others would take effect twice, or be refused because of
/// their own effect.
fn is_repeatable(request: &Request) -> bool {
    let Some(PlacementRequestBody::Operate(operate)) = &request.body else {
        return true;
    };
    !matches!(
        operate.operation,
        Some(Operation::AddGroups(_) | Operation::ChangeAccounts(_) | Operation::Plan(_))
    )
}
