//! The state and helpers that all workloads share.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use caucus_api::shard::{self, Put};
use caucus_api::txn::TxnBuilder;
use caucus_history::Recorder;
use caucus_history::history::{Position, Type};
use caucus_router::{Error, Outcome, Reason, Router, Transacted};
use tokio::time::Instant;

use crate::backups::Saved;
use crate::contention::ContentionBursts;
use crate::crowds::Crowds;
use crate::plan::SimPlan;
use crate::wire::SimNetwork;

/// The timeout of a client request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Scene {
    pub(crate) plan: SimPlan,
    pub(crate) recorder: Recorder,
    /// The final revision that watchers must reach, or 0 until it is known.
    pub(crate) until: AtomicU64,
    /// The number of watchers that have reached the final revision.
    pub(crate) arrived: AtomicU64,
    /// The highest revision that a client of the plain workload has received.
    pub(crate) highest_received: AtomicU64,
    /// The backup so far. It is `None` while a client is extending it.
    pub(crate) saved: Mutex<Option<Saved>>,
    /// The writes that a run with a group recovery checks.
    pub(crate) ledger: crate::ledger::Ledger,
    /// Each writer that a split has started holds a clone.
    pub(crate) split_writers: Arc<()>,
    pub(crate) contention: ContentionBursts,
    pub(crate) crowds: Crowds,
    /// The highest floor that a client has requested.
    pub(crate) requested_floor: AtomicU64,
    /// The highest floor that a compaction has acknowledged.
    pub(crate) floor: AtomicU64,
    /// The highest revision of any physical compaction that has started.
    pub(crate) discarded: AtomicU64,
    /// Whether `requested_floor` and `discarded` cover all compactions of the run.
    pub(crate) records_compactions: AtomicBool,
    /// The start of the current calm period in ms, or 0 outside one. See [`crate::calm`].
    pub(crate) calm_since: AtomicU64,
}

impl Scene {
    pub(crate) fn new(plan: SimPlan, wire: SimNetwork) -> Arc<Scene> {
        let clock = move || wire.now() * 1_000_000;
        Arc::new(Scene {
            plan,
            recorder: Recorder::with_clock(Box::new(clock)),
            until: AtomicU64::new(0),
            arrived: AtomicU64::new(0),
            highest_received: AtomicU64::new(0),
            saved: Mutex::default(),
            ledger: crate::ledger::Ledger::default(),
            split_writers: Arc::default(),
            contention: ContentionBursts::default(),
            crowds: Crowds::default(),
            requested_floor: AtomicU64::new(0),
            floor: AtomicU64::new(0),
            discarded: AtomicU64::new(0),
            records_compactions: AtomicBool::new(false),
            calm_since: AtomicU64::new(0),
        })
    }

    /// Returns an upper bound of all floors and compacted revisions.
    pub(crate) fn highest_compaction(&self) -> u64 {
        let requested = self.requested_floor.load(Relaxed);
        match self.records_compactions.load(Relaxed) {
            true => requested.max(self.discarded.load(Relaxed)),
            false => u64::MAX - 1,
        }
    }

    /// Requires a compaction above the revision that a read has named, if the read has failed as compacted.
    pub(crate) fn check_failed_read(&self, revision: u64, error: &Error) {
        let requested = self.highest_compaction();
        assert!(
            !matches!(error.reason, Reason::Compacted { .. }) || revision < requested,
            "a read at revision {revision} failed: {error}; the highest compaction is {requested}"
        );
    }

    /// Requires a compaction that justifies the end of a watch, which has all events up to `through`.
    pub(crate) fn check_compacted_watch(&self, name: &str, through: u64, revision: u64) {
        let requested = self.highest_compaction();
        // A replica without a compaction marker also refuses the compacted revision itself.
        assert!(
            (through + 2..=requested + 1).contains(&revision),
            "{name} at revision {through} ended as compacted below {revision}; the highest compaction is {requested}"
        );
    }
}

/// Returns the message of a failed read that names no revision. No compaction may be its cause.
pub(crate) fn latest_read_failure(error: &Error) -> String {
    assert!(
        !matches!(error.reason, Reason::Compacted { .. }),
        "a read without a revision failed: {error}"
    );
    error.to_string()
}

pub(crate) fn deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT
}

pub(crate) fn put(value: impl ToString) -> Put {
    Put {
        value: value.to_string().into(),
        ..Put::default()
    }
}

/// Converts a response's log position to the history format.
pub(crate) fn place(position: Option<shard::Position>) -> Option<Position> {
    position.map(|at| Position {
        group: at.group,
        epoch: at.epoch,
        term: at.term,
        index: at.index,
    })
}

/// Executes a conditional transaction, and returns its outcome and revision.
pub(crate) async fn apply(router: &Router, txn: TxnBuilder) -> (Type, u64) {
    let sent = router.txn(txn.build(), None, deadline()).await;
    match sent.or_else(Transacted::branches_only) {
        Ok(response) if response.done.path.first() == Some(&true) => {
            (Type::Ok, response.done.revision)
        }
        Ok(_) => (Type::Fail, 0),
        Err(error) if error.outcome == Outcome::NotApplied => (Type::Fail, 0),
        Err(_) => (Type::Info, 0),
    }
}
