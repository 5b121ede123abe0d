//! The replicas of a node: their shared resources and their lifecycle.

mod corrupt;
mod recovery;
mod set_aside;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_engine::keys::StorageId;
use caucus_engine::{Engine, Error};
use caucus_metrics::BackgroundTask;
use caucus_peer::Peers;
use caucus_planted as planted;
use caucus_sync::Mutex;
use caucus_sync::atomic::AtomicBool;
use futures::future::BoxFuture;
use openraft::{Config, SnapshotPolicy};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::corrupt::CorruptReplica;
use self::recovery::Recovery;
use crate::campaign::SLOW_DISK_TIMEOUT;
use crate::log::{
    DIVERGED, Log, LogHandle, LogPlace, LogWriterHandle, MILESTONE_BYTES_MAX, Mark, Marks,
    OpenError, synced,
};
use crate::net::{
    Acked, CopyRate, DialerFactory, Directory, Inbox, LeaderChecks, RateLimit, ReplicaReceiver,
    nothing_committed,
};
use crate::quarantine::Quarantine;
use crate::space::SpaceReports;
use crate::stall::NodeWaits;
use crate::state::{
    Adapter, Places, Raft, ReadErrors, StateMachine, StateView, applied, shut_down,
};
use crate::{Contact, Group, HostError, Options, metrics, pulse};

/// The interval at which logs are purged, marks are written and gauges are updated.
const HOUSEKEEPING_EVERY: Duration = Duration::from_secs(1);

/// The dependencies of a [`Host`].
pub struct HostParts {
    /// The node's engine.
    pub engine: Arc<dyn Engine>,
    /// Links to other nodes.
    pub peers: Arc<Peers>,
    /// The addresses of nodes.
    pub directory: Arc<dyn Directory>,
    /// The Raft options.
    pub options: Options,
    /// The path of the synced mark file, or `None` for a non-persistent engine.
    pub marks: Option<PathBuf>,
}

/// The replicas of a node.
pub struct Host {
    engine: Arc<dyn Engine>,
    peers: Arc<Peers>,
    directory: Arc<dyn Directory>,
    options: Options,
    config: Arc<Config>,
    places: Arc<Places>,
    marks: Arc<Marks>,
    quarantined: Arc<Quarantine>,
    kept_sizes: set_aside::KeptSizes,
    writer: LogWriterHandle,
    waits: Arc<NodeWaits>,
    leader_checks: Arc<LeaderChecks>,
    snapshot_rate: Arc<RateLimit>,
    inbox: Arc<Inbox>,
    groups: Mutex<BTreeMap<(u32, u64), Group>>,
    recovery: Recovery,
    /// The replicas whose last start failed because of their data, with the cause.
    failed_starts: Mutex<BTreeMap<(u32, u64), String>>,
    /// Whether any start of a replica has failed, for whatever cause.
    has_failed_start: AtomicBool,
    /// The read errors of each replica that was started, until its removal.
    read_errors: Mutex<BTreeMap<(u32, u64), ReadErrors>>,
    shutdown: CancellationToken,
}

impl Host {
    /// Loads the node's replica metadata without starting any replica.
    pub fn open(parts: HostParts) -> Result<Arc<Host>, HostError> {
        let places = Arc::new(Places::open(parts.engine.clone())?);
        let marks = Marks::open(parts.marks).map_err(|error| HostError::Quarantined {
            group: 0,
            replica: 0,
            reason: error.to_string(),
        })?;
        let (writer, _task) = LogWriterHandle::start(parts.engine.clone());
        let host = Arc::new(Host {
            inbox: Arc::new(Inbox::new(parts.engine.clone(), places.clone())),
            leader_checks: LeaderChecks::new(
                parts.peers.clone(),
                parts.directory.clone(),
                parts.options.lease(),
            ),
            waits: Arc::new(NodeWaits {
                disk: writer.wait.clone(),
                disk_probe: Default::default(),
                oracle: Default::default(),
                peers: parts.peers.clone(),
            }),
            config: Arc::new(config(&parts.options)?),
            engine: parts.engine,
            peers: parts.peers,
            directory: parts.directory,
            snapshot_rate: Arc::new(RateLimit::new(parts.options.snapshot_bytes_per_second)),
            options: parts.options,
            places,
            quarantined: Arc::new(Quarantine::open(&marks)),
            kept_sizes: set_aside::KeptSizes::default(),
            marks: Arc::new(marks),
            writer,
            groups: Mutex::new(BTreeMap::new()),
            recovery: Recovery::default(),
            failed_starts: Mutex::default(),
            has_failed_start: AtomicBool::new(false),
            read_errors: Mutex::default(),
            shutdown: CancellationToken::new(),
        });
        tokio::spawn(host.clone().run_maintenance());
        tokio::spawn(host.clone().trim_logs());
        let beating = host.clone();
        let groups = move |look: &mut dyn FnMut(&Group)| beating.lock().values().for_each(look);
        let (options, waits) = (host.options.clone(), host.waits.clone());
        tokio::spawn(pulse::beat(options, waits, groups, host.shutdown.clone()));
        Ok(host)
    }

    /// Returns the handler for incoming Raft frames.
    pub fn inbox(&self) -> Arc<Inbox> {
        self.inbox.clone()
    }

    /// Returns the node's rate limit for copies other than snapshots. All returned values share one budget.
    pub fn copy_rate(&self, bytes_per_second: u64) -> CopyRate {
        CopyRate::new(self.snapshot_rate.clone(), bytes_per_second)
    }

    /// Returns the replicas that have data on this node, running or not.
    pub fn stored(&self) -> Vec<(u32, u64)> {
        self.places.replicas()
    }

    /// Returns the total size of the incoming snapshots that this node has refused, and that each exceed `room_bytes`.
    pub fn refused_snapshot_bytes(&self, room_bytes: u64) -> u64 {
        self.places.refusals.bytes(room_bytes)
    }

    /// Returns whether a replica was removed from this node.
    pub fn has_removed(&self, group: u32, replica: u64) -> Result<bool, HostError> {
        Ok(self.places.was_wiped(group, replica)?)
    }

    /// Returns a running replica.
    pub fn group(&self, group: u32, replica: u64) -> Option<Group> {
        self.lock().get(&(group, replica)).cloned()
    }

    /// Returns all running replicas.
    pub fn groups(&self) -> Vec<Group> {
        self.lock().values().cloned().collect()
    }

    /// A replica's contact with the rest of its group.
    pub fn contact(&self, group: &Group) -> Contact {
        group.contact(self.options.contact_timeout())
    }

    /// Records whether the placement leader has responded to the node's last request. The leaders of data groups stall
    /// without it.
    pub fn note_oracle(&self, has_responded: bool) {
        self.waits.oracle.set(!has_responded);
    }

    /// Returns a function that records whether a probe of the disk is in progress. A probe that hangs stalls all replicas.
    pub fn disk_probe_hook(&self) -> impl Fn(bool) + Send + use<> {
        let clock = self.waits.disk_probe.clone();
        move |is_waiting| clock.set(is_waiting)
    }

    /// Returns the duration of the current probe of the disk, if it has reached the limit of a stall.
    pub fn disk_probe_stall(&self) -> Option<Duration> {
        let lasted = self.waits.disk_probe.since()?.elapsed();
        (lasted >= self.options.contact_timeout()).then_some(lasted)
    }

    /// Returns whether an initial member of a group may start with an empty log, because the other members report that
    /// nothing has been committed. `others` lists their replica ids and peer addresses. Also returns false if too few
    /// respond within `limit`, in which case the caller should retry.
    pub async fn is_first_start(
        &self,
        group: u32,
        others: &[(u64, String)],
        limit: Duration,
    ) -> bool {
        nothing_committed(&self.peers, group, others, limit).await
    }

    /// Starts a replica with its stored data, if any.
    ///
    /// The future contains openraft's core. Its type is erased so that the production binary has one copy of that code,
    /// which the data groups and the placement group share.
    pub fn start(
        &self,
        group: u32,
        replica: u64,
        machine: Box<dyn StateMachine>,
    ) -> BoxFuture<'_, Result<Group, HostError>> {
        Box::pin(async move {
            let started = self.start_replica(group, replica, machine).await;
            self.observe_start((group, replica), &started);
            started
        })
    }

    async fn start_replica(
        &self,
        group: u32,
        replica: u64,
        machine: Box<dyn StateMachine>,
    ) -> Result<Group, HostError> {
        let was_wiped = self.places.was_wiped(group, replica)?;
        if was_wiped && !planted::is(planted::REPLICA_BORN_TWICE) {
            return Err(HostError::Removed { group, replica });
        }
        let place = self.places.of(group, replica)?;
        let log = self
            .open_log(group, replica, place.log)
            .map_err(|error| self.refusal(group, replica, error))?;
        let damage = self.monitor(group, replica);
        let view = StateView::new(damage.watch(self.engine.clone()), place.state);
        let adapter = Adapter::open(machine, view.clone(), log.clone(), self.places.clone())?;
        log.check_reaches(adapter.applied())
            .map_err(|error| self.refusal(group, replica, error))?;
        let acked = Arc::new(Acked::default());
        let space = Arc::<SpaceReports>::default();
        let dialers = DialerFactory {
            group,
            peers: self.peers.clone(),
            directory: self.directory.clone(),
            heartbeat_timeout: self.options.contact_timeout(),
            snapshot_chunk_bytes: self.options.snapshot_chunk_bytes,
            snapshot_rate: self.snapshot_rate.clone(),
            state_size: Arc::default(),
            log: log.clone(),
            acked: acked.clone(),
            space: space.clone(),
        };
        let raft = Raft::new(
            replica,
            self.config.clone(),
            dialers,
            LogHandle(log.clone()),
            adapter,
        )
        .await
        .map_err(|error| log.stop.start_error(group, replica, &error))?;
        let running = Group::new(
            group,
            replica,
            raft.clone(),
            (view, damage, self.places.clone()),
            log.clone(),
            self.leader_checks.clone(),
            (acked, space),
        );
        let receiver = ReplicaReceiver::new(
            raft,
            log,
            running.last_contact.clone(),
            self.quarantined.clone(),
            self.options.lease(),
        );
        self.inbox.add(group, replica, receiver);
        self.lock().insert((group, replica), running.clone());
        Ok(running)
    }

    fn open_log(
        &self,
        group: u32,
        replica: u64,
        storage: StorageId,
    ) -> Result<Arc<Log>, OpenError> {
        let place = LogPlace {
            group,
            replica,
            storage,
            tail_bytes_max: self.options.tail_bytes_max,
            read_bytes_max: self.options.append_bytes_max,
            milestone_bytes: (self.options.log_bytes_kept / 16).clamp(1, MILESTONE_BYTES_MAX),
        };
        // The log stops its replica by itself, so this monitor only records read errors.
        let engine = self.monitor(group, replica).watch(self.engine.clone());
        Log::open(place, engine, self.writer.clone(), self.marks.clone())
    }

    fn refusal(&self, group: u32, replica: u64, error: OpenError) -> HostError {
        match error {
            OpenError::Engine(error) => HostError::Engine(error),
            OpenError::Quarantined(reason) => {
                self.quarantined.note(group, replica, None);
                HostError::Quarantined {
                    group,
                    replica,
                    reason,
                }
            }
        }
    }

    /// Durably quarantines a replica whose state at `index` differs from that of a quorum.
    pub async fn quarantine_diverged(&self, group: &Group, index: u64) {
        // Stop first, because a running replica may lower its mark.
        group.stop_diverged(index).await;
        let missing = Some(DIVERGED);
        self.quarantined.note(group.id(), group.replica(), missing);
        self.write_marks(vec![group.clone()]).await;
    }

    /// Stops a replica and keeps its data.
    pub async fn stop(&self, group: u32, replica: u64) {
        self.end(group, replica).await;
    }

    /// Stops a replica and returns it, if it was running.
    async fn end(&self, group: u32, replica: u64) -> Option<Group> {
        let ended = self.lock().remove(&(group, replica));
        self.inbox.remove(group, replica);
        if let Some(ended) = &ended {
            shut_down(ended.raft(), group, replica).await;
        }
        ended
    }

    /// Stops a replica and permanently removes its data. The replica can never start on this node again.
    ///
    /// Returns `false` if the data remains: one of [`Host::contradicted_replicas`] keeps it, and that of a protected replica
    /// is set aside ([`Host::protect`]).
    pub async fn wipe(&self, group: u32, replica: u64) -> Result<bool, HostError> {
        if let Some(ended) = self.end(group, replica).await {
            ended.log.give_up().await;
        }
        if self.contradicted_replicas().contains(&(group, replica)) {
            return Ok(false);
        }
        let is_kept = self.set_aside(group, replica).await?;
        self.places.wipe(group, replica)?;
        // The mark keeps a quarantined replica stopped until the tombstone is durable.
        synced(self.engine.as_ref()).await?;
        self.marks.forget(group, replica);
        self.quarantined.forget(group, replica);
        self.failed_starts().remove(&(group, replica));
        self.read_errors().remove(&(group, replica));
        self.places.refusals.forget(group);
        self.write_marks(Vec::new()).await;
        Ok(!is_kept)
    }

    /// Transfers all leaderships to other nodes, the lowest group id last, and stops campaigning. Returns the number of
    /// groups that this node still leads at the deadline.
    pub async fn transfer_all_leaderships(&self, deadline: Instant) -> usize {
        let groups = self.groups();
        groups.iter().for_each(Group::stop_campaigning);
        let mut kept = 0;
        for group in groups.iter().rev().filter(|group| group.leadership().here) {
            kept += usize::from(!group.resign_leadership(deadline).await);
        }
        kept
    }

    /// Stops all replicas and makes their writes durable.
    pub async fn shutdown(&self) {
        self.shutdown.cancel();
        let running: Vec<_> = self.lock().keys().copied().collect();
        for (group, replica) in running {
            self.stop(group, replica).await;
        }
        // Otherwise the next start would have to reapply the unflushed entries.
        if let Err(error) = applied::flush(&self.engine).await {
            tracing::warn!(%error, "failed to flush the state");
        }
        match synced(self.engine.as_ref()).await {
            Ok(()) => self.write_marks(Vec::new()).await,
            Err(Error::Closed) => tracing::warn!("the engine closed before the final sync"),
            Err(error) => tracing::warn!(%error, "the final sync failed"),
        }
    }

    /// Returns the groups that this node leads. As in the health model, a leader without a quorum does not count.
    pub fn led_groups(&self) -> Vec<u32> {
        let leads = |group: &&Group| {
            let contact = self.contact(group);
            contact.leads && contact.has_leader
        };
        self.groups().iter().filter(leads).map(Group::id).collect()
    }

    /// Sets the gauges of the replicas from their current state.
    pub fn record_gauges(&self) {
        let led = self.led_groups().len();
        gauge(&self.groups(), led, self.quarantined.count());
        ::metrics::gauge!(metrics::SET_ASIDE).set(self.set_aside_bytes() as f64);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u32, u64), Group>> {
        self.groups.lock().expect("the mutex is not poisoned")
    }

    async fn run_maintenance(self: Arc<Self>) {
        let mut measuring: Option<JoinHandle<()>> = None;
        let mut tick = tokio::time::interval(HOUSEKEEPING_EVERY);
        while let Some(_tick) = self.shutdown.run_until_cancelled(tick.tick()).await {
            let groups = self.groups();
            self.announce_restarts();
            if measuring.as_ref().is_none_or(JoinHandle::is_finished) {
                let next = self.next_unmeasured();
                measuring =
                    next.map(|(storage, id)| tokio::spawn(self.clone().measure(storage, id)));
            }
            self.write_marks(groups).await;
        }
    }

    /// Purges logs and unused states in a separate task, because a flush can take long on a slow disk.
    async fn trim_logs(self: Arc<Self>) {
        let (max, kept) = (self.options.log_bytes_max, self.options.log_bytes_kept);
        let mut tick = tokio::time::interval(HOUSEKEEPING_EVERY);
        while let Some(_tick) = self.shutdown.run_until_cancelled(tick.tick()).await {
            self.places.unused.retry();
            for group in self.groups() {
                group.trim_log(max, kept).await;
            }
        }
    }

    async fn write_marks(&self, groups: Vec<Group>) {
        groups.iter().for_each(|group| self.mark(group));
        if let Err(error) = self.marks.clone().flush().await {
            BackgroundTask::NodeState.failed(format_args!("synced mark: {error}"));
        }
    }

    /// Updates a replica's synced mark. The mark of a replica that has lost entries includes them, so that it cannot
    /// start again.
    fn mark(&self, group: &Group) {
        let (id, replica) = (group.id(), group.replica());
        let missing = self.quarantined.missing(id, replica);
        if missing.is_none() || self.marks.get(id, replica).is_none() {
            group.log.mark();
        }
        if let (Some(_), Some(mark)) = (missing, self.marks.get(id, replica)) {
            self.marks.note(Mark {
                last: missing,
                ..mark
            });
        }
    }
}

fn gauge(groups: &[Group], led: usize, quarantined_count: usize) {
    let progress: Vec<_> = groups.iter().map(Group::progress).collect();
    let largest =
        |lag: fn(&crate::Progress) -> u64| progress.iter().map(lag).max().unwrap_or(0) as f64;
    let apply = largest(|p| p.committed.saturating_sub(p.applied));
    let commit = largest(|p| p.last.saturating_sub(p.committed));
    let stopped = progress.iter().filter(|p| p.stopped.is_some()).count();
    ::metrics::gauge!(metrics::GROUP_LAG).set(apply);
    ::metrics::gauge!(metrics::COMMIT_LAG).set(commit);
    ::metrics::gauge!(metrics::LED).set(led as f64);
    ::metrics::gauge!(metrics::REPLICAS).set(groups.len() as f64);
    ::metrics::gauge!(metrics::STOPPED).set(stopped as f64);
    ::metrics::gauge!(metrics::QUARANTINED).set(quarantined_count as f64);
}

/// Builds openraft's configuration. This crate triggers snapshots and purges (`Group::trim_log`), heartbeats
/// (`pulse`) and elections (`campaign`) itself.
fn config(options: &Options) -> Result<Config, HostError> {
    let slow_disk_ms = SLOW_DISK_TIMEOUT.as_millis() as u64;
    let lease = options.election_timeout_ms_max.max(slow_disk_ms + 1);
    Config {
        cluster_name: "caucus".to_owned(),
        heartbeat_interval: options.heartbeat_interval_ms,
        election_timeout_min: options.election_timeout_ms_min.max(slow_disk_ms),
        election_timeout_max: lease,
        enable_tick: false,
        enable_pre_vote: Some(true),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 1,
        max_payload_entries: 512,
        install_snapshot_timeout: 60_000,
        api_channel_size: Some(4096),
        notification_channel_size: Some(4096),
        state_machine_channel_size: Some(512),
        allow_log_reversion: Some(false),
        enable_leader_restore: Some(false),
        quorum_loss_probe_interval: Some(2 * lease),
        ..Config::default()
    }
    .validate()
    .map_err(|error| HostError::Fatal {
        group: 0,
        replica: 0,
        reason: error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use caucus_engine::memory::MemoryEngine;
    use caucus_engine::{Reader, Space, WriteBatch, keys};
    use caucus_peer::{Hello, PeersOptions, TcpNet};

    use super::*;
    use crate::state::Staged;

    struct NoAddresses;

    impl Directory for NoAddresses {
        fn peer_addr(&self, _: u32) -> Option<String> {
            None
        }
    }

    #[tokio::test(start_paused = true)]
    async fn housekeeping_removes_a_snapshot_that_filled_the_disk() {
        let (engine, net) = (MemoryEngine::new(), Arc::new(TcpNet::default()));
        let parts = HostParts {
            engine: Arc::new(engine.clone()),
            peers: Peers::new(net, Hello::new("test", 1), PeersOptions::default()),
            directory: Arc::new(NoAddresses),
            options: Options::default(),
            marks: None,
        };
        let host = Host::open(parts).unwrap();
        let staged = Staged::new(&host.places).unwrap();
        let (storage, mut batch) = (staged.storage(), WriteBatch::new());
        batch.put(Space::State, keys::meta(storage, 1), vec![1]);
        engine.write(batch).unwrap();
        let stored = || Reader::get(&engine, Space::State, &keys::meta(storage, 1)).unwrap();
        let context = "simulated".to_owned();
        engine.fail_next_write(Error::NoSpace { context });
        drop(staged);
        assert!(stored().is_some());
        tokio::time::sleep(2 * HOUSEKEEPING_EVERY).await;
        assert!(stored().is_none());
    }
}
