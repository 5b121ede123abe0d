//! The replicas of a node: what they share, and their life.

mod recovery;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use caucus_engine::Engine;
use caucus_engine::keys::StorageId;
use caucus_peer::Peers;
use caucus_planted as planted;
use futures::future::BoxFuture;
use openraft::{Config, SnapshotPolicy};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::recovery::Recovery;
use crate::campaign::PATIENCE;
use crate::doubt::Doubts;
use crate::log::{Log, LogHandle, LogPlace, MILESTONE_BYTES_MAX, Mark, Marks, OpenError, Writer};
use crate::net::{
    Acked, DialerFactory, Directory, Inbox, LeaderChecks, RateLimit, ReplicaReceiver,
    nothing_committed,
};
use crate::space::SpaceReports;
use crate::state::{Adapter, Damage, Places, StateMachine, StateView, applied, write_now};
use crate::types::Raft;
use crate::{Contact, Group, HostError, Options, metrics, pulse};

/// Logs are trimmed, marks written and gauges set this often.
const HOUSEKEEPING_EVERY: Duration = Duration::from_secs(1);

/// The parts of a [`Host`].
pub struct HostParts {
    /// The node's engine.
    pub engine: Arc<dyn Engine>,
    /// Links to other nodes.
    pub peers: Arc<Peers>,
    /// The addresses of nodes.
    pub directory: Arc<dyn Directory>,
    /// Settings.
    pub options: Options,
    /// The file of the synced marks; `None` if the engine keeps nothing.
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
    doubts: Arc<Doubts>,
    writer: Writer,
    leader_checks: Arc<LeaderChecks>,
    snapshot_rate: Arc<RateLimit>,
    inbox: Arc<Inbox>,
    groups: Mutex<BTreeMap<(u32, u64), Group>>,
    recovery: Recovery,
    shutdown: CancellationToken,
}

impl Host {
    /// Reads what the node has; starts no replica yet.
    pub fn open(parts: HostParts) -> Result<Arc<Host>, HostError> {
        let places = Arc::new(Places::open(parts.engine.clone())?);
        let marks = Marks::open(parts.marks).map_err(|error| HostError::InDoubt {
            group: 0,
            replica: 0,
            reason: error.to_string(),
        })?;
        let (writer, _task) = Writer::start(parts.engine.clone());
        let host = Arc::new(Host {
            inbox: Arc::new(Inbox::new(parts.engine.clone(), places.clone())),
            leader_checks: LeaderChecks::new(
                parts.peers.clone(),
                parts.directory.clone(),
                parts.options.lease(),
            ),
            config: Arc::new(config(&parts.options)?),
            engine: parts.engine,
            peers: parts.peers,
            directory: parts.directory,
            snapshot_rate: Arc::new(RateLimit::new(parts.options.snapshot_bytes_per_second)),
            options: parts.options,
            places,
            marks: Arc::new(marks),
            doubts: Arc::default(),
            writer,
            groups: Mutex::new(BTreeMap::new()),
            recovery: Recovery::default(),
            shutdown: CancellationToken::new(),
        });
        tokio::spawn(host.clone().run_maintenance());
        tokio::spawn(host.clone().trim_logs());
        let beating = host.clone();
        let groups = move |look: &mut dyn FnMut(&Group)| beating.lock().values().for_each(look);
        let options = host.options.clone();
        tokio::spawn(pulse::beat(options, groups, host.shutdown.clone()));
        Ok(host)
    }

    /// Takes the frames of the Raft services.
    pub fn inbox(&self) -> Arc<Inbox> {
        self.inbox.clone()
    }

    /// The replicas that have data here, running or not.
    pub fn stored(&self) -> Vec<(u32, u64)> {
        self.places.replicas()
    }

    /// Whether a replica was here and was removed.
    pub fn has_removed(&self, group: u32, replica: u64) -> Result<bool, HostError> {
        Ok(self.places.was_wiped(group, replica)?)
    }

    /// A running replica.
    pub fn group(&self, group: u32, replica: u64) -> Option<Group> {
        self.lock().get(&(group, replica)).cloned()
    }

    /// All running replicas.
    pub fn groups(&self) -> Vec<Group> {
        self.lock().values().cloned().collect()
    }

    /// A replica's contact with the rest of its group.
    pub fn contact(&self, group: &Group) -> Contact {
        group.contact(self.options.contact_timeout())
    }

    /// Whether one of a group's first members may begin with an empty log: the others say that nothing was committed
    /// yet, so it can't have lost anything. `others`: their replicas and peer addresses. False also if too many of them
    /// don't answer within `limit`; then it is to be asked again.
    pub async fn is_first_start(
        &self,
        group: u32,
        others: &[(u64, String)],
        limit: Duration,
    ) -> bool {
        nothing_committed(&self.peers, group, others, limit).await
    }

    /// Starts a replica, with the data it has or with none.
    ///
    /// Boxed, as are others of this crate that are called now and then: a caller that polls such a future itself would
    /// have all of openraft compiled once more.
    pub fn start(
        &self,
        group: u32,
        replica: u64,
        machine: Box<dyn StateMachine>,
    ) -> BoxFuture<'_, Result<Group, HostError>> {
        Box::pin(self.start_replica(group, replica, machine))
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
        let damage = Damage::default();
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
            snapshot_chunk_bytes: self.options.snapshot_chunk_bytes,
            snapshot_rate: self.snapshot_rate.clone(),
            appended: log.appended.clone(),
            needed: log.needed.clone(),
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
        .map_err(|error| HostError::Fatal {
            group,
            replica,
            reason: log.stop.reason(&error),
        })?;
        let running = Group::new(
            group,
            replica,
            raft.clone(),
            (view, damage),
            log.clone(),
            self.leader_checks.clone(),
            (acked, space),
        );
        let receiver = ReplicaReceiver::new(
            raft,
            log,
            running.heard.clone(),
            self.doubts.clone(),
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
        let (engine, writer) = (self.engine.clone(), self.writer.clone());
        Log::open(place, engine, writer, self.marks.clone())
    }

    fn refusal(&self, group: u32, replica: u64, error: OpenError) -> HostError {
        match error {
            OpenError::Engine(error) => HostError::Engine(error),
            OpenError::InDoubt(reason) => {
                self.doubts.note(group, replica, None);
                HostError::InDoubt {
                    group,
                    replica,
                    reason,
                }
            }
        }
    }

    /// Stops a replica and keeps its data.
    pub fn stop(&self, group: u32, replica: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.end(group, replica).await;
        })
    }

    /// The same; gives back what was running.
    async fn end(&self, group: u32, replica: u64) -> Option<Group> {
        let ended = self.lock().remove(&(group, replica));
        self.inbox.remove(group, replica);
        if let Some(ended) = &ended {
            if !ended.log.stop.has_stopped() {
                write_now(ended.raft()).await;
            }
            if let Err(error) = ended.raft().shutdown().await {
                tracing::warn!(group, replica, %error, "a replica did not stop cleanly");
            }
        }
        ended
    }

    /// Stops a replica and removes its data, for good: it never starts here again.
    pub async fn wipe(&self, group: u32, replica: u64) -> Result<(), HostError> {
        if let Some(ended) = self.end(group, replica).await {
            ended.log.give_up().await;
        }
        // Before the log goes: a mark without its log would put the replica in doubt.
        self.marks.forget(group, replica);
        self.doubts.forget(group, replica);
        self.write_marks(Vec::new()).await;
        Ok(self.places.wipe(group, replica)?)
    }

    /// Hands all leads over to other nodes, that of the group with the lowest number last, and stands for none from now on;
    /// how many are still here at the deadline.
    pub fn give_up_leads(&self, deadline: Instant) -> BoxFuture<'_, usize> {
        Box::pin(async move {
            let groups = self.groups();
            groups.iter().for_each(Group::stand_aside);
            let mut kept = 0;
            for group in groups.iter().rev().filter(|group| group.leadership().here) {
                kept += usize::from(!group.give_up_lead(deadline).await);
            }
            kept
        })
    }

    /// Stops all replicas and makes what they wrote durable.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.stop_all())
    }

    async fn stop_all(&self) {
        self.shutdown.cancel();
        let running: Vec<_> = self.lock().keys().copied().collect();
        for (group, replica) in running {
            self.stop(group, replica).await;
        }
        // Else the next start would apply again what isn't flushed.
        if let Err(error) = applied::flush(&self.engine).await {
            tracing::warn!(%error, "the states cannot be flushed");
        }
        let (sender, synced) = tokio::sync::oneshot::channel();
        self.engine.sync(Box::new(move |result| {
            let _ = sender.send(result);
        }));
        match synced.await {
            Ok(Ok(())) => self.write_marks(Vec::new()).await,
            Ok(Err(error)) => tracing::warn!(%error, "the last sync failed"),
            Err(_) => tracing::warn!("the engine closed before the last sync"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u32, u64), Group>> {
        self.groups.lock().expect("no panic under this lock")
    }

    async fn run_maintenance(self: Arc<Self>) {
        let mut tick = tokio::time::interval(HOUSEKEEPING_EVERY);
        loop {
            tokio::select! {
                () = self.shutdown.cancelled() => return,
                _ = tick.tick() => {}
            }
            let groups = self.groups();
            gauge(&groups, self.doubts.count());
            self.announce_restarts();
            self.write_marks(groups).await;
        }
    }

    /// Beside the rest of the housekeeping: on a slow disk a flush may take long.
    async fn trim_logs(self: Arc<Self>) {
        let (max, kept) = (self.options.log_bytes_max, self.options.log_bytes_kept);
        let mut tick = tokio::time::interval(HOUSEKEEPING_EVERY);
        loop {
            tokio::select! {
                () = self.shutdown.cancelled() => return,
                _ = tick.tick() => {}
            }
            for group in self.groups() {
                group.trim_log(max, kept).await;
            }
        }
    }

    async fn write_marks(&self, groups: Vec<Group>) {
        groups.iter().for_each(|group| self.mark(group));
        if let Err(error) = self.marks.clone().flush().await {
            tracing::warn!(%error, "the synced mark cannot be written");
        }
    }

    /// The mark of a replica that has lost entries keeps them, so that it doesn't start again.
    fn mark(&self, group: &Group) {
        let (id, replica) = (group.id(), group.replica());
        let missing = self.doubts.missing(id, replica);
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

fn gauge(groups: &[Group], in_doubt: usize) {
    let progress: Vec<_> = groups.iter().map(Group::progress).collect();
    let largest =
        |lag: fn(&crate::Progress) -> u64| progress.iter().map(lag).max().unwrap_or(0) as f64;
    let apply = largest(|p| p.committed.saturating_sub(p.applied));
    let commit = largest(|p| p.last.saturating_sub(p.committed));
    let led = groups.iter().filter(|g| g.leadership().here).count();
    let stopped = progress.iter().filter(|p| p.stopped.is_some()).count();
    ::metrics::gauge!(metrics::GROUP_LAG).set(apply);
    ::metrics::gauge!(metrics::COMMIT_LAG).set(commit);
    ::metrics::gauge!(metrics::LED).set(led as f64);
    ::metrics::gauge!(metrics::REPLICAS).set(groups.len() as f64);
    ::metrics::gauge!(metrics::STOPPED).set(stopped as f64);
    ::metrics::gauge!(metrics::IN_DOUBT).set(in_doubt as f64);
}

/// openraft's settings. Snapshots and purges are ours to start: see `Group::trim_log`. So are elections, see `campaign`.
fn config(options: &Options) -> Result<Config, HostError> {
    let patience = PATIENCE.as_millis() as u64;
    let lease = options.election_timeout_ms_max.max(patience + 1);
    Config {
        cluster_name: "caucus".to_owned(),
        heartbeat_interval: options.heartbeat_interval_ms,
        election_timeout_min: options.election_timeout_ms_min.max(patience),
        election_timeout_max: lease,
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
