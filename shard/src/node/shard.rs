//! The data groups of a node: starts replicas according to the cluster map and dispatches requests to them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use caucus_api::latches::LatchTable;
use caucus_api::shard::{ReadMode, Request, SessionProgress};
use caucus_api::{Failure, Groups, ReplyBody, ReplyTo, RequestBody, ScanGuard};
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_raft::{Group, Host};
use caucus_ring::{ClusterMap, GroupId, NodeId};
use caucus_state::paging::Pages;
use caucus_state::{GroupState, NodeReadCache, PublishedState};
use caucus_sync::atomic::AtomicU64;
use caucus_sync::{ArcSwap, Mutex, watch};
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{latches, relations, requests};
use crate::caller::Caller;
use crate::failure::queue_is_full;
use crate::lease::Lessor;
use crate::live_attempts::LiveAttempts;
use crate::metrics::Meters;
use crate::moves::{ConfirmedCompactions, MoveReceiver, Mover};
use crate::node::begin::{RETRY_AFTER, begin, bootstrap, members};
use crate::node::handle::ReplicaHandle;
use crate::node::lead;
use crate::node::replicas::{departed_replicas, find_member, follow_changes};
use crate::node::samples::SizeSamples;
use crate::other_groups::OtherGroups;
use crate::pins::HistoryPins;
use crate::read::{self, LocalReads, Reads};
use crate::replica::LocalReplica;
use crate::replica::idempotency_clock::{IdempotencyClock, MonotonicClock};
use crate::reporter::PlacementReporter;
use crate::scans::Scans;
use crate::sequencer::adaptive_timeout::{AdaptiveTimeout, BATCH_WAIT_MAX};
use crate::sequencer::contention::ContentionTable;
use crate::sequencer::{LockQueue, Sequencer, Sessions};
use crate::throttle::Throttle;
use crate::txn::TxnCoordinator;
use crate::watch::{FollowJob, WatchServer};
use crate::write::queue::WriteQueue;
use crate::write::revisions::Revisions;
use crate::{Options, RevisionSource, compaction, conversion, ingest};

/// The dependencies of a [`Shard`].
pub struct ShardParts {
    /// This node.
    pub node: NodeId,
    /// The node's replicas.
    pub host: Arc<Host>,
    /// The source of revisions.
    pub revisions: Arc<dyn RevisionSource>,
    /// The client for other groups, used by cross-group transactions.
    pub others: Arc<dyn OtherGroups>,
    /// The client for reports to the placement group.
    pub activations: Arc<dyn PlacementReporter>,
    /// The clock by which idempotency keys expire.
    pub clock: MonotonicClock,
    /// The stream of cluster maps.
    pub maps: watch::Receiver<Option<Arc<ClusterMap>>>,
    /// The highest accounts version that the node has heard of.
    pub accounts_floor: caucus_peer::AccountsFloor,
    /// The options of all groups.
    pub options: Options,
    /// Stops all tasks.
    pub shutdown: CancellationToken,
}

/// The data groups of a node. Cheap to clone.
#[derive(Clone)]
pub struct Shard {
    inner: Arc<Inner>,
}

struct Inner {
    parts: ShardParts,
    revisions: Revisions,
    sessions: Arc<Sessions>,
    latches: Arc<LatchTable>,
    compactions: Arc<ConfirmedCompactions>,
    pins: Arc<HistoryPins>,
    meters: Arc<Meters>,
    throttle: Arc<Throttle>,
    scans: Arc<Scans>,
    read_cache: Arc<NodeReadCache>,
    /// Only the task that follows the map changes this table.
    replicas: ArcSwap<HashMap<u32, Arc<ReplicaHandle>>>,
    tasks: TaskTracker,
}

impl Shard {
    /// Starts following the cluster map and running the replicas that it assigns to this node.
    pub fn start(parts: ShardParts) -> Shard {
        let meters = Arc::new(Meters::new());
        let throttle = Throttle::new(meters.clone());
        let inner = Arc::new(Inner {
            revisions: Revisions::start(
                parts.revisions.clone(),
                parts.options.slow_grant,
                parts.shutdown.clone(),
            ),
            sessions: Arc::new(Sessions::default()),
            latches: Arc::default(),
            compactions: Arc::default(),
            pins: Arc::default(),
            scans: Arc::new(Scans::new(&parts.options, &throttle, &meters)),
            throttle,
            read_cache: NodeReadCache::new(parts.options.read_cache_bytes),
            meters,
            replicas: ArcSwap::default(),
            tasks: TaskTracker::new(),
            parts,
        });
        let shard = Shard { inner };
        shard.spawn(shard.clone().follow());
        shard
    }

    /// Waits until all tasks have ended, after the shutdown token was cancelled.
    pub async fn ended(&self) {
        self.inner.tasks.close();
        self.inner.tasks.wait().await;
    }

    /// The replicas of this node, by group.
    pub(super) fn replicas(&self) -> Arc<HashMap<u32, Arc<ReplicaHandle>>> {
        self.inner.replicas.load_full()
    }

    pub(super) fn throttle(&self) -> &Throttle {
        &self.inner.throttle
    }

    #[cfg(test)]
    pub(crate) fn published(&self, group: u32) -> Arc<caucus_state::PublishedState> {
        self.replicas()[&group].replica.published.clone()
    }

    #[cfg(test)]
    pub(crate) fn lessor(&self, group: u32) -> Arc<Lessor> {
        self.replicas()[&group].lessor.clone()
    }

    #[cfg(test)]
    pub(crate) fn reading(&self, group: u32) -> Arc<Reads> {
        self.replicas()[&group].reading.clone()
    }

    #[cfg(test)]
    pub(crate) fn prepared(&self, group: u32) -> Vec<Arc<caucus_api::shard::PreparedTxn>> {
        let replicas = self.inner.replicas.load();
        replicas
            .get(&group)
            .map_or_else(Vec::new, |handle| handle.replica.published.prepared().all())
    }

    async fn follow(self) {
        let mut maps = self.inner.parts.maps.clone();
        let mut errors = HashMap::new();
        loop {
            let map = maps.borrow_and_update().clone();
            self.release_restartable().await;
            let complete = match map {
                Some(map) => {
                    self.remove_departed_replicas(&map).await
                        & self.start_assigned_replicas(&map, &mut errors).await
                }
                None => true,
            };
            let changed = async {
                tokio::select! {
                    biased;
                    changed = maps.changed() => changed,
                    () = self.inner.parts.host.restart_due() => Ok(()),
                }
            };
            let seen = match complete {
                true => changed.await,
                false => tokio::time::timeout(RETRY_AFTER, changed)
                    .await
                    .unwrap_or(Ok(())),
            };
            if seen.is_err() {
                return;
            }
        }
    }

    /// Releases the replicas that a transient fault has stopped, so that `start_assigned_replicas` starts them again.
    async fn release_restartable(&self) {
        let host = &self.inner.parts.host;
        for (group, replica) in host.restartable() {
            if group != GroupId::PLACEMENT.0 && host.release(group, replica).await {
                self.remove(group, replica);
            }
        }
    }

    /// Deletes the replicas that the map no longer assigns to this node, once their groups confirm the removal: the map
    /// alone may be stale. Returns `false` if a retry is needed.
    async fn remove_departed_replicas(&self, map: &ClusterMap) -> bool {
        let mut complete = true;
        for ((group, replica), has_left) in departed_replicas(&self.inner.parts, map).await {
            if !has_left {
                complete = false;
                continue;
            }
            self.remove(group, replica);
            match self.inner.parts.host.wipe(group, replica).await {
                Ok(false) => {}
                Ok(true) => {
                    tracing::info!(group, replica, "deleted a replica that left its group");
                    self.restart_removed_replica(map, group, replica).await;
                }
                Err(error) => {
                    BackgroundTask::Membership.failed(format_args!(
                        "cannot delete replica {replica} of group {group}: {error}"
                    ));
                    complete = false;
                }
            }
        }
        complete
    }

    /// Planted bug: restarts a removed replica with empty state, as if a stale map still listed it.
    async fn restart_removed_replica(&self, map: &ClusterMap, group: u32, replica: u64) {
        if planted::is(planted::REPLICA_BORN_TWICE)
            && let Some(record) = map.group(GroupId(group))
        {
            drop(self.start_replica(map, record, replica).await);
        }
    }

    /// Starts the replicas that the map assigns to this node and that are not running. Returns `false` if any failed to
    /// start. `errors` holds the last error of each group, so that retries do not log it again.
    async fn start_assigned_replicas(
        &self,
        map: &ClusterMap,
        errors: &mut HashMap<u32, String>,
    ) -> bool {
        let mut complete = true;
        for group in map.groups() {
            let Some(replica) = group.replica_on(self.inner.parts.node) else {
                continue;
            };
            if self.inner.replicas.load().contains_key(&group.id.0) {
                continue;
            }
            let Err(error) = self.start_replica(map, group, replica.id.0).await else {
                errors.remove(&group.id.0);
                continue;
            };
            BackgroundTask::Membership.retries(format_args!("group {}: {error}", group.id.0));
            if errors.insert(group.id.0, error.to_string()) != Some(error.to_string()) {
                tracing::error!(group = group.id.0, %error, "failed to start a replica");
            }
            complete = false;
        }
        complete
    }

    async fn start_replica(
        &self,
        map: &ClusterMap,
        record: &caucus_ring::Group,
        replica: u64,
    ) -> Result<(), caucus_raft::HostError> {
        let (state, published) = GroupState::with_cache(self.inner.read_cache.clone());
        let host = &self.inner.parts.host;
        let group = host.start(record.id.0, replica, Box::new(state)).await?;
        super::resolved::restore(&group, &published);
        let replica = self.new_replica(group, published);
        if !record.state.can_serve() {
            self.spawn(begin(
                self.inner.parts.activations.clone(),
                replica.clone(),
                bootstrap(map, record.id),
                members(record),
            ));
        }
        self.start_tasks(replica);
        Ok(())
    }

    pub(super) fn options(&self) -> &Options {
        &self.inner.parts.options
    }

    fn new_replica(&self, group: Group, published: Arc<PublishedState>) -> Arc<LocalReplica> {
        let (clock, options) = (&self.inner.parts.clock, &self.inner.parts.options);
        let time = IdempotencyClock::new(clock.clone(), options.idempotency_window);
        Arc::new(LocalReplica {
            group,
            published,
            inflight: Arc::default(),
            freeze_gate: Default::default(),
            idempotency_clock: Mutex::new(time),
            sent_move: Mutex::default(),
            maps: self.inner.parts.maps.clone(),
            accounts_floor: self.inner.parts.accounts_floor.clone(),
            meters: self.inner.meters.clone(),
            throttle: self.inner.throttle.clone(),
            simulated_scan_time: options.simulated_scan_time,
        })
    }

    fn new_sequencer(
        &self,
        replica: &Arc<LocalReplica>,
        txns: &TxnCoordinator,
        queue: WriteQueue,
        contention: &Arc<ContentionTable>,
    ) -> Sequencer {
        let options = &self.inner.parts.options;
        Sequencer {
            replica: replica.clone(),
            queue,
            locks: LockQueue::new(
                replica.clone(),
                contention.clone(),
                options.reservation_timeout,
            ),
            txns: txns.clone(),
            revisions: self.inner.revisions.clone(),
            sessions: self.inner.sessions.clone(),
            options: options.clone(),
            oracle_timeout: AdaptiveTimeout::new(options.oracle_timeout, BATCH_WAIT_MAX),
            batching: Default::default(),
            oracle_latency: Duration::ZERO,
            last_revision: 0,
        }
    }

    fn start_tasks(&self, replica: Arc<LocalReplica>) {
        let options = &self.inner.parts.options;
        let (writes, write_queue) = WriteQueue::new(options.queue_writes_max);
        let (reads, read_queue) = mpsc::channel(options.queue_reads_max);
        let (liveness_reads, liveness_queue) = mpsc::channel(options.queue_reads_max);
        let (follows, follow_queue) = mpsc::channel(options.queue_reads_max);
        let (scans, others) = (&self.inner.scans, &self.inner.parts.others);
        let driven = Arc::new(LiveAttempts::default());
        let contention = Arc::new(ContentionTable::default());
        let txns = TxnCoordinator::new(
            replica.clone(),
            others.clone(),
            driven.clone(),
            writes.clone(),
            [reads.clone(), liveness_reads.clone()],
            self.inner.revisions.clone(),
            self.inner.parts.maps.clone(),
        );
        let lessor = Lessor::new(replica.clone(), txns.clone());
        let sequencer = self.new_sequencer(&replica, &txns, write_queue, &contention);
        let reading = Arc::new(Reads {
            pages: Pages::default(),
            round_bytes: AtomicU64::new(0),
            replica: replica.clone(),
            waiting: Arc::new(Semaphore::new(read::WAITING_MAX)),
            scans: scans.clone(),
            others: others.clone(),
            driven,
        });
        let watches = WatchServer::new(replica.clone(), scans.clone());
        let removed = self.inner.parts.shutdown.child_token();
        self.spawn_until(&removed, sequencer.run());
        self.spawn_until(&removed, txns.clone().recover());
        let ticks =
            crate::idempotency::tick_while_idle(replica.clone(), options.idempotency_window);
        self.spawn_until(&removed, ticks);
        self.spawn_until(&removed, watches.run(follow_queue));
        self.spawn_until(&removed, lessor.clone().run());
        self.spawn_until(&removed, lessor.clone().sweep_open_records());
        self.spawn_until(&removed, reading.clone().run(read_queue));
        self.spawn_until(&removed, reading.clone().run(liveness_queue));
        let (local_reads, rounds) = LocalReads::new(&reading, options.queue_reads_max);
        self.spawn_until(&removed, rounds);
        self.follow_changes(&replica, &txns, &removed);
        self.add(ReplicaHandle {
            moves: Arc::new(MoveReceiver::new(replica.clone(), txns.clone())),
            size_samples: Arc::new(SizeSamples::new(replica.clone(), scans.clone())),
            contention,
            replica,
            txns,
            writes,
            reads,
            liveness_reads,
            reading,
            local_reads,
            follows,
            lessor,
            removed,
        });
    }

    /// Spawns the replica's tasks for membership changes, vnode moves, compaction and format conversion.
    fn follow_changes(
        &self,
        replica: &Arc<LocalReplica>,
        txns: &TxnCoordinator,
        removed: &CancellationToken,
    ) {
        let parts = &self.inner.parts;
        let (maps, placement) = (&parts.maps, &parts.activations);
        let group = replica.group.clone();
        let changes = follow_changes(group, maps.clone(), placement.clone());
        self.spawn_until(removed, changes);
        let mover = Mover {
            replica: replica.clone(),
            txns: txns.clone(),
            placement: placement.clone(),
            compactions: self.inner.compactions.clone(),
            maps: maps.clone(),
            rate: parts.host.copy_rate(parts.options.move_bytes_per_second),
            begun: AtomicU64::new(0),
            caught_up: AtomicU64::new(0),
            last_copied: AtomicU64::new(0),
            behind: Mutex::default(),
            gates_from: Mutex::default(),
            slow_freezes: AtomicU64::new(0),
        };
        self.spawn_until(removed, mover.run());
        let pins = self.inner.pins.clone();
        self.spawn_until(removed, compaction::run(replica.clone(), pins));
        self.spawn_until(removed, conversion::run(replica.clone(), maps.clone()));
    }

    /// Makes a replica reachable by requests.
    fn add(&self, handle: ReplicaHandle) {
        let mut replicas = HashMap::clone(&self.replicas());
        replicas.insert(handle.replica.group.id(), Arc::new(handle));
        self.inner.replicas.store(Arc::new(replicas));
    }

    /// Makes a replica unreachable and stops its tasks.
    fn remove(&self, group: u32, replica: u64) {
        let mut replicas = HashMap::clone(&self.replicas());
        let removed = replicas.remove(&group);
        if let Some(handle) = removed.filter(|it| it.replica.group.replica() == replica) {
            handle.removed.cancel();
            handle.replica.published.close();
            self.inner.replicas.store(Arc::new(replicas));
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_until(&self.inner.parts.shutdown, task);
    }

    fn spawn_until(
        &self,
        end: &CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        // With one type for all tasks, the runtime's code is instantiated once.
        let task: BoxFuture<'static, ()> = Box::pin(task);
        self.inner
            .tasks
            .spawn(end.clone().run_until_cancelled_owned(task));
    }

    fn dispatch(&self, request: Request, caller: Caller) {
        if let Some(RequestBody::PinHistory(pin)) = &request.body {
            return self.inner.pins.serve(pin, caller);
        }
        let replicas = self.inner.replicas.load();
        let Some(handle) = replicas.get(&request.group) else {
            return caller.fail(Failure::NoReplica);
        };
        if let Err(failure) = handle.replica.check_accounts(request.auth_version) {
            return caller.fail(failure);
        }
        let leadership = handle.replica.group.leadership();
        let deadline = caller.arrived + requests::timeout_of(&request);
        let no_op_mode = request.no_op_mode();
        match request.body {
            // Any replica can serve its hash.
            Some(RequestBody::Hash(_)) => handle.hash(caller),
            _ if request.any_replica => handle.unconfirmed(request, deadline, caller),
            _ if request.read_mode() != ReadMode::Leader => {
                handle.read_locally(request, leadership, deadline, caller);
            }
            _ if !leadership.here => {
                let this = self.inner.parts.node.0;
                let leader = leadership.leader.filter(|node| *node != this);
                caller.fail(Failure::NotLeader { leader });
            }
            Some(RequestBody::Write(encoded)) => {
                let options = &self.inner.parts.options;
                let early_grant = request.early_grant.zip(request.read_mark);
                handle.write(encoded, no_op_mode, early_grant, options, deadline, caller);
            }
            Some(RequestBody::Follow(follow)) => {
                let job = FollowJob {
                    caller,
                    rules_version: request.rules_version,
                    follow,
                };
                if let Err(full) = handle.follows.try_send(job) {
                    full.into_inner().caller.fail(queue_is_full("watches"));
                }
            }
            Some(RequestBody::Latch(call)) => latches::serve(&self.inner.latches, call, caller),
            Some(RequestBody::Lease(call)) => {
                let lessor = &handle.lessor;
                lessor.take(call, no_op_mode, request.rules_version, deadline, caller);
            }
            Some(ref body) if requests::needs_no_quorum(body) => {
                handle.unconfirmed(request, deadline, caller);
            }
            _ => self.dispatch_other(handle, request, leadership.term, deadline, caller),
        }
    }

    /// Serves the leader's requests that need a task of their own, and queues the remaining ones as reads.
    #[inline(always)]
    fn dispatch_other(
        &self,
        handle: &Arc<ReplicaHandle>,
        request: Request,
        term: u64,
        deadline: Instant,
        caller: Caller,
    ) {
        match request.body {
            Some(RequestBody::Compact(ref compact)) => {
                let replica = handle.replica.clone();
                let compacting = compaction::compact(replica, term, *compact, deadline);
                self.serve(caller, compacting);
            }
            Some(RequestBody::TransferLead(body)) => {
                let group = handle.replica.group.clone();
                self.serve(caller, lead::transfer(group, body.to, deadline));
            }
            Some(RequestBody::FindMember(body)) => {
                let group = handle.replica.group.clone();
                self.serve(caller, find_member(group, body.replica));
            }
            Some(RequestBody::ReadIndex(body)) => {
                let replica = handle.replica.clone();
                self.spawn(read::read_index(replica, body, deadline, caller));
            }
            Some(RequestBody::Move(body)) => {
                self.serve(caller, handle.moves.clone().receive(body, deadline));
            }
            Some(RequestBody::Ingest(step)) => {
                let replica = handle.replica.clone();
                self.serve(caller, ingest::propose(replica, term, step, deadline));
            }
            Some(RequestBody::ListRequests(cursor)) => {
                self.serve(caller, ingest::requests(handle.replica.clone(), cursor));
            }
            Some(RequestBody::Relations(query)) => {
                self.serve(caller, relations::read(handle.clone(), query, deadline));
            }
            _ => handle.read(request, deadline, caller),
        }
    }

    /// Serves a request in its own task, bypassing the group's queues.
    fn serve(
        &self,
        caller: Caller,
        response: impl Future<Output = Result<ReplyBody, Failure>> + Send + 'static,
    ) {
        self.spawn(async move {
            match response.await {
                Ok(body) => caller.respond(body, 0),
                Err(failure) => caller.fail(failure),
            }
        });
    }
}

impl Groups for Shard {
    fn submit(&self, request: Request, reply: ReplyTo) {
        let reply = self.inner.throttle.timed_if_foreground(&request, reply);
        let caller = Caller::new(&request, reply);
        self.dispatch(request, caller);
    }

    fn submit_scan(&self, request: Request, reply: ReplyTo) -> ScanGuard {
        let (caller, guard) = Caller::cancellable(&request, reply);
        self.dispatch(request, caller);
        guard
    }

    fn progress(&self, progress: SessionProgress) {
        self.inner.sessions.note(progress);
    }
}
