//! Vnode moves between groups, driven by the group leaders. The cluster map lists the moves, and the catalog decides
//! when each one commits, so a new leader can resume a move after a failure.
//!
//! ```text
//!  source leader                                         destination leader
//!    Adopt ──────────────────────────────────────────▶     clears the vnodes, or returns a checkpoint
//!    Content, Content, … (vnodes still served) ──────▶     imports the data
//!    Freeze: the source stops serving the vnodes
//!    Content, complete ──────────────────────────────▶
//!    Flip ──▶ catalog: the commit point
//!    Take ───────────────────────────────────────────▶     serves the vnodes from a new revision
//!    Purge, End ──▶ catalog
//! ```
//!
//! If Flip gets no response, the source requests a restart of the move under a new number. Exactly one of the flip and
//! the restart takes effect.

mod compacted;
mod leases;
mod pace;
mod receive;
mod rules;
mod send;

use std::sync::Arc;
use std::time::Duration;

use caucus_api::placement::move_report::Step;
use caucus_api::placement::move_status::State;
use caucus_api::{CommandBody, Failure};
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use caucus_raft::CopyRate;
use caucus_ring::{ClusterMap, GroupId, VnodeMove, VnodeSet};
use caucus_state::MoveStep;
use caucus_sync::atomic::{AtomicU64, Ordering};
use caucus_sync::{Mutex, watch};
use tokio::time::{Instant, sleep};

pub(crate) use self::compacted::ConfirmedCompactions;
use self::pace::{PAUSE_MAX, purge_command};
pub(crate) use self::receive::{MoveReceiver, stepped};
use self::send::Sender;
use crate::PlacementReporter;
use crate::replica::{LocalReplica, await_change};
use crate::throttle::Urgency;
use crate::txn::TxnCoordinator;

/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The interval at which a leader checks for a copy that its map does not list.
const STRAY_COPY_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 100 } else { 5000 });
/// The pause between the entries of a multi-entry step, which lets other writes through.
const STEP_PAUSE: Duration = Duration::from_millis(2);
/// The timeout of a request to another group.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The task that drives moves on one replica.
pub(crate) struct Mover {
    pub(crate) replica: Arc<LocalReplica>,
    pub(crate) txns: TxnCoordinator,
    pub(crate) placement: Arc<dyn PlacementReporter>,
    pub(crate) compactions: Arc<ConfirmedCompactions>,
    pub(crate) maps: watch::Receiver<Option<Arc<ClusterMap>>>,
    /// See [`Options::move_bytes_per_second`](crate::Options::move_bytes_per_second).
    pub(crate) rate: CopyRate,
    /// The number of times this replica has started to send.
    pub(crate) begun: AtomicU64,
    /// The last term in which this replica, as leader, had applied all entries of earlier leaders and completed their
    /// deletions. A failed cleanup resets it.
    pub(crate) caught_up: AtomicU64,
    /// The last move whose copy this replica has started.
    pub(crate) last_copied: AtomicU64,
    /// The vnodes of the last copy that fell behind the writes, and the end of its last pass.
    pub(crate) behind: Mutex<Option<(VnodeSet, Instant)>>,
    /// The time from which a move closes the freeze gate, if the last freeze has failed.
    pub(crate) gates_from: Mutex<Option<Instant>>,
    /// The number of consecutive freezes that have timed out although nothing blocked them.
    pub(crate) slow_freezes: AtomicU64,
}

impl Mover {
    /// Runs for the lifetime of the replica, and is active while the replica leads.
    pub(crate) async fn run(mut self) {
        let mut leadership = self.replica.group.watch_leadership();
        loop {
            let leads = leadership.borrow_and_update().here;
            let map = self.maps.borrow_and_update().clone().filter(|_| leads);
            let done = match &map {
                Some(map) => {
                    let followed = self.follow_rules(map).await;
                    self.look(map).await.and(followed)
                }
                None => Ok(()),
            };
            let pause = match done {
                Ok(()) => Duration::MAX,
                Err(failure) => {
                    let group = self.replica.group.id();
                    BackgroundTask::VnodeMove.retries(format_args!("group {group}: {failure}"));
                    RETRY_DELAY
                }
            };
            tokio::select! {
                biased;
                is_open = await_change(&mut self.maps, &mut leadership, pause) => if !is_open {
                    return;
                },
                () = await_stray_copy(&self.replica, map.as_deref()) => {}
            }
        }
    }

    /// Performs this group's part of the moves in a map.
    async fn look(&self, map: &ClusterMap) -> Result<(), Failure> {
        let group = GroupId(self.replica.group.id());
        let moves = &map.pending().moves;
        let is_ours =
            |known: &VnodeMove| known.from == group || known.is_flipped && known.to == group;
        let ours = moves.iter().filter(|(_, known)| is_ours(known));
        let is_unknown = |number: &u64| !moves.contains_key(number);
        let here = self.replica.published.view().moves.clone();
        let mut left = here.arriving.iter().chain(here.frozen.keys());
        // A new leader may not know yet which vnodes are frozen here, and no later map would trigger another check.
        let is_caught_up =
            self.caught_up.load(Ordering::Relaxed) == self.replica.group.leadership().term;
        let is_emptied = map.pending().is_emptied(group, map.owners(), map.splits());
        if is_caught_up && ours.clone().next().is_none() && !left.any(is_unknown) && !is_emptied {
            return Ok(());
        }
        let term = self.replica.confirm().await?;
        let resumes = self.caught_up.load(Ordering::Relaxed) != term
            && !planted::is(planted::PURGE_NOT_RESUMED);
        self.caught_up.store(0, Ordering::Relaxed);
        let here = self.replica.published.view().moves.clone();
        for number in here.frozen.keys().copied().filter(is_unknown) {
            if self.has_ended(number).await? {
                self.settle(term, CommandBody::Thaw(number)).await?;
            }
        }
        let mut copies = Vec::from_iter(here.arriving.iter().copied().filter(is_unknown));
        if resumes {
            // The first entry of a deletion removes the arrival, and no map lists an aborted move.
            copies.extend_from_slice(&here.dropped);
        }
        for number in copies {
            if self.has_ended(number).await? {
                self.purge(term, number, false).await?;
            }
        }
        self.caught_up.store(term, Ordering::Relaxed);
        for (number, known) in ours {
            if known.from == group {
                Sender::new(self, map, term, *number, known).run().await?;
            } else if *number > self.replica.published.view().taken {
                // The source group also requests this step, if it is available.
                self.txns
                    .take_vnodes(*number, Instant::now() + REQUEST_TIMEOUT)
                    .await?;
            }
        }
        match is_emptied {
            true => self.retire(map).await,
            false => Ok(()),
        }
    }

    /// Retires this emptied group once it has no prepared or decided transactions, whose status other groups may still
    /// need.
    async fn retire(&self, map: &ClusterMap) -> Result<(), Failure> {
        let published = &self.replica.published;
        let view = published.view();
        let is_idle = view.scope.owned.is_empty()
            && view.moves.arriving.is_empty()
            && view.moves.frozen.is_empty()
            && published.prepared().is_empty();
        drop(view);
        let group = self.replica.group.id();
        match is_idle && self.placement.retire(group, map.epoch().0).await {
            true => Ok(()),
            false => Err(Failure::Conflict),
        }
    }

    /// Whether the placement group confirms the end of a move.
    async fn has_ended(&self, number: u64) -> Result<bool, Failure> {
        let state = self.placement.step_move(number, Step::None).await;
        Ok(state.ok_or_else(no_placement)? == State::Over)
    }

    /// Proposes a step repeatedly until it is complete.
    async fn settle(&self, term: u64, step: CommandBody) -> Result<(), Failure> {
        while !self.advance(term, step.clone()).await? {
            sleep(STEP_PAUSE).await;
        }
        Ok(())
    }

    /// Deletes this group's copy of the keys of a move, as background work. `was_busy` reports writes during the move,
    /// which the throttle no longer sees if another node now leads them.
    async fn purge(&self, term: u64, number: u64, was_busy: bool) -> Result<(), Failure> {
        let throttle = &self.replica.throttle;
        loop {
            let is_busy = was_busy || throttle.share(Urgency::Low).is_some();
            let begun = Instant::now();
            if self.advance(term, purge_command(number, is_busy)).await? {
                return Ok(());
            }
            let pause = throttle.pause_after(begun.elapsed(), Urgency::Low);
            sleep(pause.clamp(STEP_PAUSE, PAUSE_MAX)).await;
        }
    }

    /// Proposes a step once, and returns whether it is complete.
    async fn advance(&self, term: u64, step: CommandBody) -> Result<bool, Failure> {
        match self.replica.propose(term, step).await?.take() {
            Some(MoveStep::Done) => Ok(true),
            Some(MoveStep::More) => Ok(false),
            Some(MoveStep::Refused) | None => Err(Failure::Conflict),
        }
    }

    /// Returns a new sender id that is higher than all earlier ones.
    fn next_sender(&self, term: u64) -> u64 {
        let begun = self.begun.fetch_add(1, Ordering::Relaxed);
        (term << 20) | (begun & 0xf_ffff)
    }
}

/// Completes when a leader has a copy that its map does not list. An Adopt can arrive after the map that aborts its move.
async fn await_stray_copy(replica: &LocalReplica, map: Option<&ClusterMap>) {
    let Some(map) = map else {
        return std::future::pending().await;
    };
    loop {
        sleep(STRAY_COPY_INTERVAL).await;
        let (here, known) = (replica.published.view().moves.clone(), &map.pending().moves);
        if here.arriving.iter().any(|it| !known.contains_key(it)) {
            return;
        }
    }
}

fn no_placement() -> Failure {
    Failure::Unavailable {
        reason: "the placement group is unavailable".to_owned(),
        unknown: false,
    }
}
