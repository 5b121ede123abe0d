//! A simulated host: one product process on a machine with its own disk and clocks.
//!
//! Each process has a single-threaded runtime whose clock advances only when the world runs it for a step. A host can
//! therefore be paused, with a clock jump on resume as after SIGSTOP, and its clock can run fast or slow. A crash drops
//! the runtime in the middle of its work. Simulators that step all hosts together, such as turmoil, cannot model pauses
//! or clock drift.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use caucus_access::AuthCache;
use caucus_engine::keys::{self, log_kind};
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Direction, Engine, Reader as _, Space, WriteBatch};
use caucus_node::{Error, NodeHooks, NodeParts, NodeSettings, RunningNode};
use caucus_ring::NodeId;
use caucus_router::Router;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;

use crate::entropy;
use crate::scan_time::TimedStore;
use crate::wire::{HostId, SimNetwork};

/// The start time of every simulation, in ms of Unix time.
const EPOCH_MS: u64 = 1_790_000_000_000;

/// The flush thresholds for unlogged state changes, in bytes. Each host uses one of them.
const FLUSH_BYTES: [usize; 3] = [8 << 10, 128 << 10, 8 << 20];

/// The maximum distance of a corrupted record from the end of its log, in entries.
const CORRUPT_TAIL_ENTRIES_MAX: usize = 30;

/// The wall clock of the currently running host.
static WALL_MS: AtomicU64 = AtomicU64::new(EPOCH_MS);

/// Returns the wall clock time of the currently running host, in ms of Unix time.
pub(crate) fn unix_ms() -> u64 {
    WALL_MS.load(Ordering::Relaxed)
}

/// The handles that a process exposes while it is serving.
#[derive(Clone)]
pub(crate) struct ProcessHandles {
    pub(crate) node: NodeId,
    pub(crate) router: Router,
    pub(crate) auth_cache: AuthCache,
    pub(crate) replicas: Arc<caucus_raft::Host>,
    pub(crate) observer: Arc<caucus_node::NodeObserver>,
    lost_nodes: caucus_sync::watch::Receiver<std::collections::BTreeSet<u32>>,
}

impl ProcessHandles {
    /// Whether the process has fenced any node.
    pub(crate) fn has_fenced(&self) -> bool {
        !self.lost_nodes.borrow().is_empty()
    }
}

/// The node identity that a machine persists outside the engine.
#[derive(Default)]
struct PersistedNodeIdentity {
    node: Option<NonZeroU32>,
    cluster_id: Option<Bytes>,
}

/// Permanent disk damage, after which the node may exit or stop some of its replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SimDiskDamage {
    /// The disk is empty, and the node claims its old ID.
    Wiped,
    /// The disk is empty, and the node requests a new ID.
    Replaced,
    /// Some data on the disk is corrupt.
    Corrupt,
    /// A group recovery has continued without the disk.
    Lost,
}

/// A workload that starts as soon as the process is serving.
pub(crate) type Program = Arc<dyn Fn(&ProcessHandles) + Send + Sync>;

pub(crate) struct Host {
    id: HostId,
    wire: SimNetwork,
    settings: NodeSettings,
    pub(crate) program: Program,
    runtime: Option<Runtime>,
    /// Whether the host has ever run a process. A spare host has not.
    pub(crate) has_booted: bool,
    /// Whether a known node serves from its stored map if it cannot register, as the server does.
    pub(crate) starts_without_quorum: bool,
    pub(crate) engine: MemoryEngine,
    identity: Arc<Mutex<PersistedNodeIdentity>>,
    storage_id: Bytes,
    /// The damage to the host's disk, if any.
    damage: Option<SimDiskDamage>,
    alive: Arc<Mutex<Option<ProcessHandles>>>,
    /// The error with which the process exited, if any.
    ended: Arc<Mutex<Option<Error>>>,
    /// The minimum and the maximum sync latency, in ms.
    pub(crate) sync_min: u64,
    pub(crate) sync_max: u64,
    /// Whether no sync completes.
    pub(crate) is_disk_hung: bool,
    /// Whether no replica applies its log.
    pub(crate) is_apply_stuck: bool,
    sync_due: Option<u64>,
    random: fastrand::Rng,
    pub(crate) is_paused: bool,
    /// The time spent paused, by which the clock jumps on resume, in ms.
    paused_ms: u64,
    /// The clock rate, in thousandths of the world's rate.
    rate: u64,
    rest: u64,
    /// The offset of the wall clock, in ms.
    pub(crate) wall_ahead: i64,
}

impl Host {
    pub(crate) fn new(
        id: HostId,
        wire: SimNetwork,
        settings: NodeSettings,
        program: Program,
        (sync_max, rate, seed): (u64, u64, u64),
    ) -> Host {
        let engine = MemoryEngine::new();
        engine.hold_syncs();
        engine.flush_at(FLUSH_BYTES[(seed % FLUSH_BYTES.len() as u64) as usize]);
        Host {
            id,
            wire,
            program,
            runtime: None,
            has_booted: false,
            starts_without_quorum: false,
            engine,
            identity: Arc::new(Mutex::new(PersistedNodeIdentity {
                node: settings.node,
                cluster_id: None,
            })),
            settings,
            storage_id: Bytes::from(format!("storage of {id:>5}")),
            damage: None,
            alive: Arc::default(),
            ended: Arc::default(),
            sync_min: 0,
            sync_max,
            is_disk_hung: false,
            is_apply_stuck: false,
            sync_due: None,
            random: fastrand::Rng::with_seed(seed),
            is_paused: false,
            paused_ms: 0,
            rate,
            rest: 0,
            wall_ahead: 0,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.runtime.is_some()
    }

    /// Returns the ID that the node has stored.
    pub(crate) fn node(&self) -> Option<NodeId> {
        let identity = self.identity.lock().expect("the mutex is not poisoned");
        identity.node.map(|it| NodeId(it.get()))
    }

    pub(crate) fn address(&self) -> String {
        self.settings.peer_addr.clone()
    }

    /// Gives a stopped node another peer address. The settings of other nodes keep the old one.
    pub(crate) fn relocate(&mut self) {
        let new = self.wire.relocate(self.id);
        let old = std::mem::replace(&mut self.settings.peer_addr, new.clone());
        let voters = self.settings.voters.iter_mut().map(|it| &mut it.peer_addr);
        for address in voters.chain(&mut self.settings.seeds) {
            if *address == old {
                address.clone_from(&new);
            }
        }
    }

    /// Returns the handles of the process while it is serving.
    pub(crate) fn alive(&self) -> Option<ProcessHandles> {
        self.alive
            .lock()
            .expect("the mutex is not poisoned")
            .clone()
    }

    /// Returns the error with which the process exited, unless disk damage explains it.
    pub(crate) fn ended(&self) -> Option<String> {
        let ended = self.ended.lock().expect("the mutex is not poisoned");
        let had_to = |error: &&Error| match self.damage {
            Some(SimDiskDamage::Wiped | SimDiskDamage::Lost) => matches!(error, Error::Refused(_)),
            Some(SimDiskDamage::Corrupt) => matches!(error, Error::Host(_)),
            Some(SimDiskDamage::Replaced) | None => false,
        };
        let ended = ended.as_ref().filter(|error| !had_to(error));
        ended.map(ToString::to_string)
    }

    pub(crate) fn damage(&self) -> Option<SimDiskDamage> {
        self.damage
    }

    /// Sets whether a group recovery treats the node as lost.
    pub(crate) fn declare_lost(&mut self, is_lost: bool) {
        self.damage = is_lost.then_some(SimDiskDamage::Lost);
    }

    /// Whether the process has exited because the cluster refuses it.
    pub(crate) fn is_refused(&self) -> bool {
        let ended = self.ended.lock().expect("the mutex is not poisoned");
        matches!(*ended, Some(Error::Refused(_)))
    }

    /// Replaces the disk with an empty one, which also erases the node's identity. The node then claims its configured
    /// ID, or rejoins as after `caucus rejoin`.
    pub(crate) fn wipe(&mut self) {
        self.crash(true, 0);
        let node = self.settings.node.filter(|_| self.random.bool());
        self.engine = self.engine.wipe();
        self.engine.hold_syncs();
        *self.identity.lock().expect("the mutex is not poisoned") = PersistedNodeIdentity {
            node,
            cluster_id: None,
        };
        self.storage_id = Bytes::from(format!("another of {:>5}", self.id));
        self.damage = Some(match node {
            Some(_) => SimDiskDamage::Wiped,
            None => SimDiskDamage::Replaced,
        });
    }

    /// Corrupts one of the last records in a random subset of the logs.
    pub(crate) fn rot_ends(&mut self, random: &mut fastrand::Rng) {
        let mut logs: BTreeMap<Bytes, Vec<Bytes>> = BTreeMap::new();
        let engine = self.engine.clone();
        let scanned = engine.scan(Space::Log, b"", b"", Direction::Forward);
        let mut scan = scanned.expect("the in-memory engine can be scanned");
        while let Ok(Some((key, _))) = scan.next() {
            if is_entry(&key) {
                let storage = key.slice(..size_of::<keys::StorageId>());
                logs.entry(storage).or_default().push(key);
            }
        }
        drop(scan);
        for entries in logs.values() {
            if random.bool() {
                continue;
            }
            let back = random
                .usize(0..CORRUPT_TAIL_ENTRIES_MAX)
                .min(entries.len() - 1);
            let key = &entries[entries.len() - 1 - back];
            assert!(self.engine.rot(Space::Log, key, random.u64(..)));
            self.damage = Some(SimDiskDamage::Corrupt);
        }
    }

    /// Corrupts one value. A log record has its own checksum, which must detect the corruption. Other values rely on
    /// the engine's checksums.
    pub(crate) fn rot(&mut self, space: Space, number: u64) {
        let Some(key) = self.engine.pick(space, number) else {
            return;
        };
        let has_rotted = match space == Space::Log && is_entry(&key) {
            true => self.engine.rot(space, &key, number),
            false => self.engine.corrupt_detectably(space, &key),
        };
        assert!(has_rotted, "the key that was just picked must exist");
        self.damage = Some(SimDiskDamage::Corrupt);
    }

    /// Makes one write fail with a transient I/O error. Returns `false` if the process is still starting, and would exit.
    pub(crate) fn fail_next_write(&self) -> bool {
        let is_serving = self.alive().is_some();
        if is_serving {
            let context = "simulated".to_owned();
            self.engine
                .fail_next_write(caucus_engine::Error::Io { context });
        }
        is_serving
    }

    /// Consumes the error of [`Host::fail_next_write`], if no write has met it.
    pub(crate) fn heal_writes(&self) {
        drop(self.engine.write(WriteBatch::new()));
    }

    /// Starts the process.
    pub(crate) fn boot(&mut self) {
        assert!(self.runtime.is_none(), "the host already runs a process");
        self.has_booted = true;
        self.wire.boot(self.id);
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        let runtime = runtime.expect("failed to build the runtime");
        *self.ended.lock().expect("the mutex is not poisoned") = None;
        (self.paused_ms, self.rest, self.is_paused) = (0, 0, false);
        let net = self.wire.net(self.id);
        let identity = self.identity.lock().expect("the mutex is not poisoned");
        let engine = Arc::new(self.engine.clone());
        let engine: Arc<dyn Engine> = match self.settings.shard.simulated_scan_time {
            Some(_) => Arc::new(TimedStore(engine)),
            None => engine,
        };
        let parts = NodeParts {
            settings: NodeSettings {
                node: identity.node,
                ..self.settings.clone()
            },
            engine,
            marks: None,
            cluster_id: identity.cluster_id.clone(),
            format_level: caucus_ring::FormatLevel::LATEST.number(),
            storage_id: self.storage_id.clone(),
            listener: net.listen(),
            net: Arc::new(net),
            hooks: hooks(),
            shutdown: CancellationToken::new(),
        };
        drop(identity);
        let (alive, ended) = (self.alive.clone(), self.ended.clone());
        let (identity, program) = (self.identity.clone(), self.program.clone());
        let starts_without_quorum = self.starts_without_quorum;
        runtime.spawn(async move {
            let process = live(parts, starts_without_quorum, &identity, &alive, &program);
            if let Err(error) = process.await {
                *ended.lock().expect("the mutex is not poisoned") = Some(error);
            }
        });
        self.runtime = Some(runtime);
    }

    /// Kills the process. `keep` is the number of unsynced batches that survive on disk.
    pub(crate) fn crash(&mut self, with_machine: bool, keep: u64) {
        self.wire.crash(self.id, with_machine);
        *self.alive.lock().expect("the mutex is not poisoned") = None;
        self.engine = self.engine.crash_with(keep);
        self.engine.hold_syncs();
        self.sync_due = None;
        self.runtime = None;
    }

    /// Kills the process and restarts it immediately.
    pub(crate) fn restart(&mut self, with_machine: bool, keep: u64) {
        self.crash(with_machine, keep);
        self.boot();
    }

    /// Returns the runtime of the process, if one is running.
    pub(crate) fn runtime(&self) -> Option<Handle> {
        Some(self.runtime.as_ref()?.handle().clone())
    }

    /// Spawns a task in the host's process.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = &self.runtime {
            runtime.spawn(task);
        }
    }

    /// Runs the host for one step of the world.
    pub(crate) fn step(&mut self, now: u64, ms: u64) {
        if self.is_paused {
            self.paused_ms += ms;
            return;
        }
        let Some(runtime) = &self.runtime else { return };
        let local = self.rest + ms * self.rate;
        self.rest = local % 1000;
        let local = Duration::from_millis(local / 1000);
        WALL_MS.store(
            (EPOCH_MS + now).saturating_add_signed(self.wall_ahead),
            Ordering::Relaxed,
        );
        caucus_planted::hold_applies(self.is_apply_stuck);
        let is_synced = !self.is_disk_hung && self.sync_due.is_some_and(|due| due <= now);
        let paused_ms = Duration::from_millis(std::mem::take(&mut self.paused_ms));
        let span = tracing::info_span!("host", id = self.id, now);
        let _entered = span.enter();
        runtime.block_on(async {
            if !paused_ms.is_zero() {
                tokio::time::advance(paused_ms).await;
            }
            self.wire.enter();
            if is_synced {
                self.engine.complete_syncs();
            }
            tokio::time::sleep(local).await;
            self.wire.leave();
        });
        caucus_planted::hold_applies(false);
        if is_synced {
            self.sync_due = None;
        }
        if self.sync_due.is_none() && self.engine.held_syncs() > 0 {
            self.sync_due = Some(now + self.random.u64(self.sync_min..=self.sync_max));
        }
    }
}

/// Whether a key in the log space belongs to a log entry.
fn is_entry(key: &[u8]) -> bool {
    key[size_of::<keys::StorageId>()] == log_kind::ENTRY
}

/// The main function of a simulated process.
async fn live(
    parts: NodeParts,
    starts_without_quorum: bool,
    identity: &Mutex<PersistedNodeIdentity>,
    alive: &Mutex<Option<ProcessHandles>>,
    program: &Program,
) -> Result<(), Error> {
    let shutdown = parts.shutdown.clone();
    let node = RunningNode::start(parts).await?;
    let (number, cluster_id) = match starts_without_quorum {
        true => node.join().await?,
        false => node.register().await?,
    };
    *identity.lock().expect("the mutex is not poisoned") = PersistedNodeIdentity {
        node: NonZeroU32::new(number.0),
        cluster_id: Some(cluster_id),
    };
    let serving = node.start_serving(number).await?;
    let handles = ProcessHandles {
        node: number,
        router: serving.router.clone(),
        auth_cache: serving.auth_cache.clone(),
        replicas: node.host().clone(),
        observer: Arc::new(node.observer()),
        lost_nodes: node.lost_nodes(),
    };
    program(&handles);
    *alive.lock().expect("the mutex is not poisoned") = Some(handles);
    // The process runs until it crashes, is fenced, or has its late registration refused.
    let refusal = match shutdown.run_until_cancelled(node.fenced()).await {
        Some(refusal) => refusal,
        None => match node.take_refusal() {
            Err(refusal) => refusal,
            Ok(()) => node.fenced().await,
        },
    };
    *alive.lock().expect("the mutex is not poisoned") = None;
    shutdown.cancel();
    node.stop(Some(serving)).await;
    Err(refusal)
}

fn hooks() -> NodeHooks {
    NodeHooks {
        commit: "",
        random: Arc::new(|bytes| {
            entropy::fill(bytes);
            Ok(())
        }),
        rejoin: None,
        backup_failure: Arc::new(|| None),
        is_certificate_expired: Arc::new(|| false),
        reached_connection_limits: Arc::new(Vec::new),
        take_overload_sample: Default::default,
    }
}
