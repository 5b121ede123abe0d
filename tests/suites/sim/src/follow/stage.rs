//! The state that the tasks of a follower's run share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use caucus_api::shard::{Record, SourceChange};
use caucus_follow::{FollowState, Follower};
use caucus_history::history::Type;

use super::bank::BankTransfer;
use super::link::SimSource;
use super::store::ModelKeys;
use crate::host::ProcessHandles;
use crate::trace::Trace;
use crate::wire::{HostId, SimNetwork};
use crate::world::SimWorld;

/// A response of the cluster to a reader.
#[derive(Debug)]
pub(super) enum Sighting {
    /// All keys at a revision, with the time of the response.
    Snapshot {
        revision: u64,
        keys: ModelKeys,
        at: u64,
    },
    /// The current record of a key, with the frontiers before and after the read.
    Key {
        key: Bytes,
        record: Option<Box<Record>>,
        before: u64,
        after: u64,
    },
    /// The events of a watch of all keys, above one revision and up to another.
    Events {
        after: u64,
        through: u64,
        events: Vec<SourceChange>,
    },
    /// The highest revision that a client had seen when it asked for the frontier, and the response.
    Frontier { seen: u64, frontier: u64 },
}

/// A write to the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct OwnWrite {
    /// `None` if the write only stores its receipt.
    pub(super) transfer: Option<BankTransfer>,
    pub(super) outcome: Type,
    /// The revision of an acknowledged write.
    pub(super) revision: u64,
}

/// The progress of a run, and everything that its clients have seen. Times are in ms.
#[derive(Default)]
pub(super) struct FollowLog {
    pub(super) sightings: Vec<Sighting>,
    /// The writes to the cluster, by the keys of their receipts.
    pub(super) writes: BTreeMap<Bytes, OwnWrite>,
    /// The revision that the watch of each front has reached.
    pub(super) watched: BTreeMap<HostId, u64>,
    /// The attempts and phases that any host has seen.
    pub(super) phases: BTreeSet<(u64, &'static str)>,
    /// The number of times that the operator has stopped following.
    pub(super) stops: u64,
    /// Whether the first copy has completed.
    pub(super) has_copy: bool,
    /// The time at which the first host learned of the promotion. No group restarts its TTLs earlier.
    pub(super) promoted_at: Option<u64>,
    pub(super) healed_at: Option<u64>,
    /// The state in which the operator leaves the cluster.
    pub(super) settled: Option<Arc<FollowState>>,
    /// Whether the writers and readers must stop.
    pub(super) is_over: bool,
    /// The revision of the last snapshot.
    pub(super) closed: Option<u64>,
    /// The last event of the operator or of the final read, which explains a run that does not end.
    pub(super) last_event: String,
}

impl FollowLog {
    /// Returns the revisions of the acknowledged writes.
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = u64> {
        let writes = self.writes.values();
        writes.filter_map(|it| (it.outcome == Type::Ok).then_some(it.revision))
    }
}

pub(super) struct FollowStage {
    pub(super) source: SimSource,
    log: Mutex<FollowLog>,
    random: Mutex<fastrand::Rng>,
    wire: SimNetwork,
    trace: Trace,
}

impl FollowStage {
    pub(super) fn new(world: &SimWorld, source: SimSource, random: fastrand::Rng) -> FollowStage {
        FollowStage {
            source,
            log: Mutex::default(),
            random: Mutex::new(random),
            wire: world.wire.clone(),
            trace: world.trace.clone(),
        }
    }

    pub(super) fn log(&self) -> MutexGuard<'_, FollowLog> {
        self.log.lock().expect("the mutex is not poisoned")
    }

    /// Returns a random stream for a new task.
    pub(super) fn fork(&self) -> fastrand::Rng {
        let mut random = self.random.lock().expect("the mutex is not poisoned");
        random.fork()
    }

    pub(super) fn now(&self) -> u64 {
        self.wire.now()
    }

    /// Returns a handle to follower mode in a process.
    pub(super) fn follower(&self, process: &ProcessHandles) -> Follower {
        let (router, accounts) = (process.router.clone(), process.auth_cache.clone());
        Follower::new(router, accounts, Arc::new(self.source.clone()))
    }

    pub(super) fn trace(&self, what: impl Display) {
        self.trace.record_event(self.now(), what);
    }

    /// Traces an event, and keeps it as [`FollowLog::last_event`].
    pub(super) fn report(&self, what: String) {
        self.trace(&what);
        self.log().last_event = what;
    }

    pub(super) fn see(&self, sighting: Sighting) {
        self.log().sightings.push(sighting);
    }

    /// Records each state that a host learns of.
    pub(super) async fn observe(self: Arc<Self>, follower: Follower) {
        let mut known = Arc::<FollowState>::default();
        loop {
            let state = follower.wait_for(|state| *state != *known).await;
            self.note(&state);
            known = state;
        }
    }

    fn note(&self, state: &FollowState) {
        let (now, phase) = (self.now(), state.phase().name());
        let mut log = self.log();
        log.has_copy |= state.is_complete;
        if state.promotions > 0 {
            log.promoted_at.get_or_insert(now);
        }
        if log.phases.insert((state.attempt, phase)) {
            self.trace(format!("phase {phase} of attempt {}", state.attempt));
        }
    }
}
