//! The workloads of a census.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::WriteAction;
use caucus_api::shard::{Put, Write};
use caucus_api::txn::below;
use caucus_ring::{ClusterMap, GroupId};
use caucus_router::Router;
use caucus_router::watch::{WatchSpec, WatchUpdate};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::host::Host;
use crate::scene::deadline;

/// The number of closed-loop clients on each node's router.
pub(super) const CLIENTS_PER_NODE: usize = 2;
/// The same number in [`CensusPhase::ConcurrentGets`].
const CONCURRENT_CLIENTS_PER_NODE: usize = 32;
const PREFIX: &str = "/census/";
/// The number of directories in each group. A directory has one key.
const DIRECTORIES_PER_GROUP: usize = 8;
/// The number of directory names that are tried for each group, which is far more than a group needs.
const CANDIDATES_PER_GROUP: usize = 128;
const VALUE: &[u8] = &[b'v'; 100];
/// The pause after an error. Without it, an immediate error would keep simulated time from advancing.
const ERROR_PAUSE: Duration = Duration::from_millis(10);
/// The pause after each request of [`CensusPhase::SinglePuts`]. Three nodes then serve about 200 puts per second.
const SINGLE_PUT_PAUSE: Duration = Duration::from_millis(20);

/// A workload whose traffic is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum CensusPhase {
    /// No clients
    Idle,
    /// Puts through every node, spread evenly over the groups
    Puts,
    /// Puts at such a low rate that each has a log entry of its own
    SinglePuts,
    /// Strictly serializable gets, as in etcd's API
    Gets,
    /// The same gets from 32 clients per node
    ConcurrentGets,
    /// Puts, and one watch over all groups on every node
    Watch,
}

/// The results of the clients of all nodes.
#[derive(Default)]
pub(super) struct PhaseResults {
    pub(super) operations: u64,
    pub(super) watch_events: u64,
    /// The number of failed requests and ended watches.
    pub(super) errors: u64,
}

/// The state that the clients of one phase share.
pub(super) struct PhaseLoad {
    phase: CensusPhase,
    keys: Vec<Bytes>,
    results: Mutex<PhaseResults>,
    stopped: CancellationToken,
}

impl PhaseLoad {
    pub(super) fn new(phase: CensusPhase, map: &ClusterMap) -> PhaseLoad {
        PhaseLoad {
            phase,
            keys: even_keys(map),
            results: Mutex::default(),
            stopped: CancellationToken::new(),
        }
    }

    /// Starts the clients of one host.
    pub(super) fn start(self: &Arc<Self>, host: &Host, random: &mut fastrand::Rng) {
        if self.phase == CensusPhase::Idle {
            return;
        }
        let router = host.alive().expect("every node is serving").router;
        let clients = match self.phase == CensusPhase::ConcurrentGets {
            true => CONCURRENT_CLIENTS_PER_NODE,
            false => CLIENTS_PER_NODE,
        };
        for _ in 0..clients {
            let client = self.clone().run_client(router.clone(), random.u64(..));
            self.spawn(host, client);
        }
        if self.phase == CensusPhase::Watch {
            self.spawn(host, self.clone().run_watcher(router));
        }
    }

    /// Stops the clients of all hosts.
    pub(super) fn stop(&self) {
        self.stopped.cancel();
    }

    /// Returns the results since the previous call.
    pub(super) fn take_results(&self) -> PhaseResults {
        std::mem::take(&mut *self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, PhaseResults> {
        self.results.lock().expect("the mutex is not poisoned")
    }

    fn spawn(&self, host: &Host, task: impl Future<Output = ()> + Send + 'static) {
        let stopped = self.stopped.clone();
        host.spawn(async move {
            stopped.run_until_cancelled(task).await;
        });
    }

    async fn run_client(self: Arc<Self>, router: Router, seed: u64) {
        let mut random = fastrand::Rng::with_seed(seed);
        loop {
            let key = self.keys[random.usize(..self.keys.len())].clone();
            let is_ok = match matches!(self.phase, CensusPhase::Gets | CensusPhase::ConcurrentGets)
            {
                true => get(&router, key).await,
                false => put(&router, key).await,
            };
            if is_ok {
                self.lock().operations += 1;
                if self.phase == CensusPhase::SinglePuts {
                    sleep(SINGLE_PUT_PAUSE).await;
                }
            } else {
                self.lock().errors += 1;
                sleep(ERROR_PAUSE).await;
            }
        }
    }

    async fn run_watcher(self: Arc<Self>, router: Router) {
        let span = below(&Bytes::from_static(PREFIX.as_bytes()));
        let spec = WatchSpec {
            start: span.start,
            end: Some(span.end),
            ..WatchSpec::default()
        };
        let mut watches = router.watches();
        loop {
            if watches.open(1, &spec, deadline()).await.is_ok() {
                while let WatchUpdate::Events { events, .. } = watches.next().await.update {
                    self.lock().watch_events += events.len() as u64;
                }
            }
            self.lock().errors += 1;
            sleep(ERROR_PAUSE).await;
        }
    }
}

/// Returns the same number of keys in each group, so that the variance of the hash does not skew the counts.
pub(super) fn even_keys(map: &ClusterMap) -> Vec<Bytes> {
    let mut by_group: BTreeMap<GroupId, Vec<Bytes>> = BTreeMap::new();
    for directory in 0..CANDIDATES_PER_GROUP * map.groups().len() {
        let key = format!("{PREFIX}{directory}/key");
        let (_, group) = map.locate(key.as_bytes());
        let keys = by_group.entry(group).or_default();
        if keys.len() < DIRECTORIES_PER_GROUP {
            keys.push(Bytes::from(key));
        }
    }
    by_group.into_values().flatten().collect()
}

/// Writes a key, and returns whether the request succeeded.
pub(super) async fn put(router: &Router, key: Bytes) -> bool {
    let write = Write {
        key,
        action: Some(WriteAction::Put(Put {
            value: Bytes::from_static(VALUE),
            ..Put::default()
        })),
        ..Write::default()
    };
    router.write(write, None, deadline()).await.is_ok()
}

/// Reads a key as the etcd server does, and returns whether the request succeeded.
pub(super) async fn get(router: &Router, key: Bytes) -> bool {
    router.get_global(key, false, deadline()).await.is_ok()
}
