//! The oracle: a single task on the leader that serves revision requests.
//!
//! ```text
//!   request ─▶ queue ─▶ batch ─▶ Group::confirm() ─▶ served in order from `Grants`
//!                         ▲                                 │ too few left below the limit
//!                         └── retry once the raise applies ◀┘
//! ```
//!
//! A round confirms leadership for the requests that arrived before it began. Later requests wait for the next round.
//! The ceiling is raised in the background long before it is reached, so a grant waits for the log only under a new
//! leader whose first raise is not yet applied. A new leader also logs the revisions that it skips before it answers.
//!
//! A request that carries its own leadership confirmation bypasses the queue, unless the ceiling needs raising.

use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_api::holds::{HoldCommand, SkippedRevisions};
use caucus_metrics::BackgroundTask;
use caucus_metrics::GaugeGuard;
use caucus_peer::Batching;
use caucus_planted as planted;
use caucus_raft::{ConfirmError, Confirmed, Group};
use caucus_ring::Revision;
use caucus_sync::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::catalog::Command;
use crate::grants::{Block, EMPTY, Grants, Raise};
use crate::parts::{PlacementClock, PlacementParts};
use crate::propose::{ProposalError, propose};
use crate::time_recorder::PendingMarks;
use crate::view::CatalogView;
use crate::{floor, metrics};

/// The maximum number of revisions in one grant.
pub const BLOCK_REVISIONS_MAX: u32 = 1 << 20;
/// The maximum number of queued requests. Further requests are rejected.
const QUEUE_MAX: usize = 8192;

/// A request to the oracle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OracleRequest {
    /// A block of this many revisions.
    Block(u32),
    /// The last revision granted.
    Last,
    /// The last revision granted, after discarding all revisions up to this one.
    SkipTo(u64),
}

/// A response from the oracle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Granted {
    Block(Block),
    Last { revision: u64, term: u64 },
}

/// The reason why a request failed. Nothing was granted, so a retry is safe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OracleError {
    NotLeader { leader: Option<u32> },
    Unavailable(String),
}

/// A callback that receives one response. It must not block.
pub(crate) type OracleCallback = Box<dyn FnOnce(Result<Granted, OracleError>) + Send>;

struct QueuedOracleRequest {
    wanted: OracleRequest,
    arrived: Duration,
    response: OracleCallback,
    _counted: GaugeGuard,
}

/// The state shared by the quorum rounds and the fast path.
struct OracleShared {
    grants: Mutex<Grants>,
    /// Updated under the lock of `grants`, so that the marks are in revision order.
    marks: Arc<PendingMarks>,
    view: Arc<CatalogView>,
    meters: metrics::Oracle,
}

impl OracleShared {
    /// Locks the grants, and updates them with the frontier of a followed store.
    fn grants(&self) -> MutexGuard<'_, Grants> {
        let mut grants = self.grants.lock().expect("the mutex is not poisoned");
        if let Some(frontier) = grants.follow(self.view.frontier()) {
            self.marks.granted(frontier);
        }
        grants
    }

    /// Returns the revisions that `term` skips by starting at the ceiling, unless the term has started. The last time mark
    /// stands for the last grant of the previous leader, so the range can include grants, which only keeps more history.
    fn skipped_by(&self, term: u64) -> Option<SkippedRevisions> {
        if self.grants().term() == Some(term) || self.view.frontier().is_active {
            return None;
        }
        let after = self.view.times().last().map_or(EMPTY, |mark| mark.revision);
        let through = self.view.applied().ceiling.0;
        (after < through).then_some(SkippedRevisions { after, through })
    }

    /// Logs the skip of a new term, so that retention by count never sees the ceiling without it (placement/protocols/history-holds.md).
    async fn announce_skip(&self, group: &Group, term: u64) -> Result<(), OracleError> {
        let Some(skipped) = self.skipped_by(term) else {
            return Ok(());
        };
        match propose(group, term, &Command::Holds(HoldCommand::Skip(skipped))).await {
            Ok(_) => Ok(()),
            Err(ProposalError::NotLeader { leader }) => Err(OracleError::NotLeader { leader }),
            Err(error @ (ProposalError::Unknown(_) | ProposalError::Refused(_))) => {
                BackgroundTask::Oracle.retries(format_args!("cannot record a skip: {error:?}"));
                Err(OracleError::Unavailable(
                    "failed to record the skipped revisions".to_owned(),
                ))
            }
        }
    }

    /// Calls [`Grants::confirmed`]. A new term marks its starting revision, which bounds the time of the grants that
    /// the previous leader did not log.
    fn confirmed(&self, term: u64) -> bool {
        let mut grants = self.grants();
        let is_new = grants.term() != Some(term);
        let may_grant = grants.confirmed(term, || self.view.applied());
        if let Some(start) = grants.last_granted().filter(|_| is_new) {
            self.marks.granted(start);
        }
        may_grant
    }

    /// Serves a request that has been queued for `waited`. Returns `None` if the limit is too low.
    fn grant(
        &self,
        grants: &mut Grants,
        wanted: OracleRequest,
        waited: Duration,
    ) -> Option<Granted> {
        let granted = match wanted {
            OracleRequest::Block(count) => {
                let block = grants.grant(count)?;
                self.marks.granted(block.first - 1 + u64::from(count));
                self.meters.granted.increment(count.into());
                self.meters.grants.increment(1);
                Granted::Block(block)
            }
            OracleRequest::SkipTo(revision) => {
                let before = grants.last_granted()?;
                let (revision, term) = (grants.skip_to(revision)?, grants.term()?);
                if revision > before {
                    self.marks.granted(revision);
                }
                Granted::Last { revision, term }
            }
            OracleRequest::Last => Granted::Last {
                revision: grants.last_granted()?,
                term: grants.term()?,
            },
        };
        self.meters.grant_seconds.record(waited.as_secs_f64());
        Some(granted)
    }
}

/// The handle to this replica's oracle. On a follower, requests fail with `NotLeader`.
pub(crate) struct Oracle {
    queue: mpsc::Sender<QueuedOracleRequest>,
    stock: Arc<OracleShared>,
    clock: PlacementClock,
}

impl Oracle {
    pub(crate) fn start(
        parts: &PlacementParts,
        marks: Arc<PendingMarks>,
        tasks: &TaskTracker,
    ) -> Oracle {
        let (queue, waiting) = mpsc::channel(QUEUE_MAX);
        let stock = Arc::new(OracleShared {
            grants: Mutex::default(),
            marks,
            view: parts.view.clone(),
            meters: metrics::Oracle::new(),
        });
        let rounds = Rounds {
            group: parts.group.clone(),
            clock: parts.clock.clone(),
            queue: waiting,
            arrived: Vec::new(),
            waiting: VecDeque::new(),
            stock: stock.clone(),
            raising: None,
            tasks: tasks.clone(),
        };
        tasks.spawn(rounds.run(parts.shutdown.clone()));
        Oracle {
            queue,
            stock,
            clock: parts.clock.clone(),
        }
    }

    /// Serves a request whose leadership confirmation is already done. Returns `None` if the request needs a round.
    pub(crate) fn grant_at_once(
        &self,
        wanted: OracleRequest,
        confirmed: Confirmed,
    ) -> Option<Granted> {
        let mut grants = self.stock.grants();
        if !grants.has_headroom(confirmed.term) {
            return None;
        }
        self.stock.grant(&mut grants, wanted, Duration::ZERO)
    }

    /// Returns the term and the last revision of this replica's grants, without a leadership confirmation.
    pub(crate) fn unconfirmed_last(&self) -> Option<(u64, u64)> {
        let grants = self.stock.grants();
        grants.term().zip(grants.last_granted())
    }

    /// Queues a request without blocking.
    pub(crate) fn request_revisions(&self, wanted: OracleRequest, response: OracleCallback) {
        let question = QueuedOracleRequest {
            wanted,
            arrived: (self.clock)(),
            response,
            _counted: GaugeGuard::new(&self.stock.meters.queued),
        };
        if let Err(refused) = self.queue.try_send(question) {
            let (reason, question) = match refused {
                mpsc::error::TrySendError::Full(question) => ("its queue is full", question),
                mpsc::error::TrySendError::Closed(question) => ("it has shut down", question),
            };
            (question.response)(Err(OracleError::Unavailable(format!(
                "the oracle is unavailable: {reason}"
            ))));
        }
    }
}

struct Rounds {
    group: Group,
    clock: PlacementClock,
    queue: mpsc::Receiver<QueuedOracleRequest>,
    arrived: Vec<QueuedOracleRequest>,
    /// The requests of the current round. Between rounds, the requests that wait for a raise.
    waiting: VecDeque<QueuedOracleRequest>,
    stock: Arc<OracleShared>,
    /// The raise in flight. The task returns whether the raise was applied.
    raising: Option<(Raise, JoinHandle<bool>)>,
    tasks: TaskTracker,
}

impl Rounds {
    async fn run(mut self, shutdown: CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = self.serve() => {}
        }
        if let Some((_, raising)) = self.raising {
            raising.abort();
        }
    }

    async fn serve(&mut self) {
        let mut leadership = self.group.watch_leadership();
        let mut batching = Batching::default();
        let mut has_reached_floor = false;
        loop {
            // While requests wait for a raise, new ones stay in the bounded queue.
            let open = self.waiting.is_empty();
            tokio::select! {
                taken = self.queue.recv_many(&mut self.arrived, QUEUE_MAX), if open => {
                    if taken == 0 {
                        return;
                    }
                    // The first request wakes this task before the other links have been read.
                    batching.collect().await;
                    let queued = std::iter::from_fn(|| self.queue.try_recv().ok());
                    self.arrived.extend(queued.take(QUEUE_MAX - taken));
                    batching.record(self.arrived.len());
                }
                (raise, applied) = ended(&mut self.raising) => {
                    self.raise_ended(raise, applied);
                    if self.waiting.is_empty() {
                        continue;
                    }
                }
                changed = leadership.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    // A new leader raises the ceiling before the first request arrives, unless the store has had no write.
                    if !leadership.borrow_and_update().here {
                        continue;
                    }
                }
                // A leader that was elected below the floor starts its term now.
                () = floor::reached(&self.stock.view), if !has_reached_floor => {
                    has_reached_floor = true;
                    if !leadership.borrow().here {
                        continue;
                    }
                }
            }
            self.waiting.extend(self.arrived.drain(..));
            self.round().await;
        }
    }

    /// Runs one leadership confirmation for all waiting requests, started after they arrived.
    async fn round(&mut self) {
        if !self.waiting.is_empty() {
            self.stock
                .meters
                .round_requests
                .record(self.waiting.len() as f64);
        }
        let confirmed = match self.group.confirm().await {
            Ok(confirmed) => confirmed,
            Err(error) => {
                let term = self.stock.grants().term();
                match term {
                    Some(term) if planted::is(planted::GRANTED_WITHOUT_QUORUM) => {
                        Confirmed { term }
                    }
                    Some(_) | None => return self.deny(&denied(error)),
                }
            }
        };
        if planted::is(planted::CONFIRMED_BY_EARLIER_ROUND) {
            let late = std::iter::from_fn(|| self.queue.try_recv().ok());
            self.waiting.extend(late);
        }
        // Only a round starts a term, so this also holds back the fast path and the time marks.
        if let Err(error) = floor::check(&self.stock.view.catalog()) {
            return self.deny(&OracleError::Unavailable(error.to_string()));
        }
        let announced = self.stock.announce_skip(&self.group, confirmed.term).await;
        if let Err(error) = announced {
            return self.deny(&error);
        }
        if !self.stock.confirmed(confirmed.term) {
            return self.deny(&OracleError::NotLeader { leader: None });
        }
        self.respond();
        self.raise();
    }

    /// Serves requests in arrival order, up to the first whose block exceeds the limit.
    fn respond(&mut self) {
        let now = (self.clock)();
        while let Some(question) = self.waiting.pop_front() {
            let waited = now.saturating_sub(question.arrived);
            let mut grants = self.stock.grants();
            let granted = self.stock.grant(&mut grants, question.wanted, waited);
            let is_following = grants.is_following();
            drop(grants);
            match granted {
                Some(granted) => (question.response)(Ok(granted)),
                None if is_following => {
                    let reason = caucus_api::standby::FOLLOWS_ANOTHER_STORE.to_owned();
                    (question.response)(Err(OracleError::Unavailable(reason)));
                }
                None => return self.waiting.push_front(question),
            }
        }
    }

    fn raise(&mut self) {
        let last = self.stock.grants().last_granted().unwrap_or(0);
        let wanted = self.waiting.iter().map(|question| match question.wanted {
            OracleRequest::Block(count) => u64::from(count),
            OracleRequest::SkipTo(revision) => revision.saturating_sub(last),
            OracleRequest::Last => 0,
        });
        let wanted = wanted.fold(0, u64::saturating_add);
        // A store without writes keeps its first revision through elections, so that it can follow any other store.
        if wanted == 0 && (last <= EMPTY || self.stock.grants().is_following()) {
            return;
        }
        let Some(raise) = self.stock.grants().raise(wanted) else {
            if self.raising.is_none() {
                // The revision space above the limit is exhausted.
                self.deny(&OracleError::Unavailable(
                    "the revision space is exhausted".to_owned(),
                ));
            }
            return;
        };
        let group = self.group.clone();
        let proposing = self.tasks.spawn(async move {
            let command = Command::RaiseCeiling(Revision(raise.to));
            let proposed = propose(&group, raise.term, &command).await;
            if let Err(error) = &proposed {
                BackgroundTask::Oracle.retries(format_args!("cannot raise the ceiling: {error:?}"));
            }
            proposed.is_ok()
        });
        // Any raise replaced here belongs to an older term, so its result is irrelevant.
        self.raising = Some((raise, proposing));
    }

    fn raise_ended(&mut self, raise: Raise, applied: bool) {
        if applied {
            self.stock.meters.raised.increment(1);
            self.stock.grants().raised(raise);
        } else {
            self.stock.meters.raise_failed.increment(1);
            self.stock.grants().raise_failed(raise);
            self.deny(&OracleError::Unavailable(
                "failed to raise the revision ceiling".to_owned(),
            ));
        }
    }

    fn deny(&mut self, denied: &OracleError) {
        for question in self.waiting.drain(..) {
            (question.response)(Err(denied.clone()));
        }
    }
}

/// Waits for the raise in flight and returns whether it was applied. Never completes if there is none.
async fn ended(raising: &mut Option<(Raise, JoinHandle<bool>)>) -> (Raise, bool) {
    let Some((raise, proposing)) = raising else {
        return std::future::pending().await;
    };
    let ended = (*raise, proposing.await.unwrap_or(false));
    *raising = None;
    ended
}

fn denied(error: ConfirmError) -> OracleError {
    match error {
        ConfirmError::NotLeader { leader } => OracleError::NotLeader { leader },
        ConfirmError::NoQuorum | ConfirmError::Stopped(_) => {
            OracleError::Unavailable(error.to_string())
        }
    }
}
