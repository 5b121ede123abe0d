//! A burst of transactions on a few keys, which overloads their lock queues until the placement leader colocates them.
//!
//! The linearizability check is too expensive for so many concurrent writes, so the burst has its own invariant. Each
//! transaction increments one counter on each of two sides, and the two totals must equal the number of commits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use caucus_access::ExecutedTxn;
use caucus_api::txn::TxnBuilder;
use caucus_history::history::Type;
use caucus_router::Router;
use futures::future::join_all;
use tokio::sync::Mutex;
use tokio::time::{Duration, Instant, sleep};

use crate::scene::{Scene, apply, deadline};
use crate::wire::HostId;
use crate::world::SimWorld;

const CLIENTS: usize = 32;
const KEYS_PER_SIDE: usize = 4;
const DURATION: Duration = Duration::from_secs(8);
/// The minimum interval between a client's requests, which limits the cost of a run.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const AUDIT_INTERVAL: Duration = Duration::from_millis(500);

/// The state that the bursts of a run share.
#[derive(Default)]
pub(crate) struct ContentionBursts {
    running: Mutex<()>,
    /// The number of bursts whose keys began in several groups and ended in one.
    pub(crate) colocated: AtomicU64,
}

struct ContentionBurst {
    router: Router,
    /// The counters of the first side, followed by those of the second.
    keys: Vec<Bytes>,
    end: Instant,
    acknowledged: AtomicU64,
    /// The number of transactions that have started and have not definitely failed.
    possible: AtomicU64,
}

/// Starts a burst on new keys, unless another one is running.
pub(crate) fn contend(world: &SimWorld, host: HostId, random: fastrand::Rng) {
    if let Some(alive) = world.hosts[host].alive() {
        world.hosts[host].spawn(run(world.scene.clone(), alive.router, world.now, random));
    }
}

async fn run(scene: Arc<Scene>, router: Router, id: u64, mut random: fastrand::Rng) {
    let Ok(_running) = scene.contention.running.try_lock() else {
        return;
    };
    let key = |number| Bytes::from(format!("/contended/{id}-{number}/count"));
    let burst = ContentionBurst {
        router,
        keys: (0..2 * KEYS_PER_SIDE).map(key).collect(),
        end: Instant::now() + DURATION,
        acknowledged: AtomicU64::new(0),
        possible: AtomicU64::new(0),
    };
    let groups_before = burst.group_count();
    let clients = join_all((0..CLIENTS).map(|_| burst.increment(random.fork())));
    let audits = async {
        while Instant::now() < burst.end {
            sleep(AUDIT_INTERVAL).await;
            burst.audit().await;
        }
    };
    tokio::join!(clients, audits);
    burst.audit().await;
    if groups_before > 1 && burst.group_count() == 1 {
        scene.contention.colocated.fetch_add(1, Relaxed);
    }
}

impl ContentionBurst {
    async fn increment(&self, mut random: fastrand::Rng) {
        while Instant::now() < self.end {
            let sides = self.keys.chunks(KEYS_PER_SIDE);
            let txn = sides.fold(TxnBuilder::new(), |txn, side| {
                txn.add(&side[random.usize(..side.len())], 1)
            });
            self.possible.fetch_add(1, Relaxed);
            let ((outcome, _), ()) =
                tokio::join!(apply(&self.router, txn), sleep(REQUEST_INTERVAL));
            self.acknowledged
                .fetch_add(u64::from(outcome == Type::Ok), Relaxed);
            self.possible
                .fetch_sub(u64::from(outcome == Type::Fail), Relaxed);
        }
    }

    /// Checks a snapshot of the counters, if the current faults allow the read.
    async fn audit(&self) {
        let least = self.acknowledged.load(Relaxed);
        let txn = self.keys.iter().fold(TxnBuilder::new(), TxnBuilder::read);
        let response = self.router.txn(txn.build(), None, deadline()).await;
        let response = response.and_then(|response| ExecutedTxn::new(response, false));
        let Some(mut snapshot) = response.ok().filter(|it| it.problem.is_none()) else {
            return;
        };
        let [first, second] = [0, KEYS_PER_SIDE].map(|start| {
            let records = (start..start + KEYS_PER_SIDE).filter_map(|at| snapshot.record(at));
            let counts = records.map(|it| String::from_utf8_lossy(&it.value).parse::<u64>());
            counts
                .sum::<Result<u64, _>>()
                .expect("a counter is a number")
        });
        let commits = least..=self.possible.load(Relaxed);
        assert!(
            first == second && commits.contains(&first),
            "the contended counters total {first} and {second} after {commits:?} commits"
        );
    }

    fn group_count(&self) -> usize {
        self.router.map().map_or(0, |map| {
            BTreeSet::from_iter(self.keys.iter().map(|key| map.locate(key).1)).len()
        })
    }
}
