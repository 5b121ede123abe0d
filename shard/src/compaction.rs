//! History compaction.
//!
//! The group's log records only the compacted revision (`ReplicaView::compacted`), and reads below it are rejected
//! immediately. Each replica removes the older records independently, in small background steps; the removal is not
//! part of the replicated state. The changes of the compacted revision itself are kept, with the records they replaced,
//! because a watch may start there. [Pins](crate::pins) delay the removal.
//!
//! The log also records the *history floor*, which is never lower. Only backups and undo read between the two
//! (placement/protocols/history-holds.md).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::health::is_nearly_full;
use caucus_api::shard::Compact;
use caucus_api::{CommandBody, Failure, ReplyBody};
use caucus_engine::{Engine, Error, SpaceState, keys};
use caucus_metrics::BackgroundTask;
use caucus_state::COPY_LOCK;
use caucus_state::compaction::{note_removed, remove, remove_relocated};
use tokio::time::{Instant, timeout_at};

use crate::pins::{HistoryPins, PinHolder};
use crate::replica::LocalReplica;
use crate::watch;

/// The pause between steps, which lets other writes through.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// The pause before the repetition of a step that the engine has deferred for lack of space.
const NO_SPACE_PAUSE: Duration = Duration::from_millis(200);
/// The interval between checks for work.
const CHECK_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 100 } else { 5000 });

/// Compacts the group's history up to a revision or only raises its floor, and returns once the entry is in the log. Fails
/// with `Compacted` if the group is already that far, but still breaks its pins if the request asks for that.
///
/// Watches are advanced past the revision first. Otherwise an idle watch that has missed nothing would appear to be
/// behind the compacted revision.
pub(crate) async fn compact(
    replica: Arc<LocalReplica>,
    term: u64,
    mut compact: Compact,
    deadline: Instant,
) -> Result<ReplyBody, Failure> {
    let revision = compact.revision;
    compact.breaks_pins &= !compact.keeps_history;
    let (compacted, broken_below) = {
        let view = replica.published.view();
        let compacted = view.oldest_readable(!compact.keeps_history);
        (compacted, view.pins_broken_below)
    };
    let result = match revision > compacted {
        true => Ok(ReplyBody::Outcome(Default::default())),
        false => Err(Failure::Compacted {
            revision: compacted,
        }),
    };
    let breaks_more = compact.breaks_pins && revision > broken_below;
    if revision <= compacted && !breaks_more {
        return result;
    }
    let compacting = async {
        if revision > compacted {
            watch::resolve_up_to(&replica, revision).await?;
        }
        let command = CommandBody::Compact(compact);
        replica.propose(term, command).await.map(drop)
    };
    // The entry may still be committed.
    let late = Failure::Deadline { unknown: true };
    timeout_at(deadline, compacting).await.or(Err(late))??;
    result
}

/// Removes the compacted records of one replica. Runs for the lifetime of the replica.
pub(crate) async fn run(replica: Arc<LocalReplica>, pins: Arc<HistoryPins>) {
    let group = replica.group.id();
    let mut removal = HistoryRemoval {
        replica,
        pins,
        noted: None,
        before: (0, 0),
        done: (0, 0),
        swept: None,
        move_pin: None,
    };
    loop {
        // A full disk is temporary, and an engine failure is reported elsewhere.
        let report =
            |error| BackgroundTask::Compaction.failed(format_args!("group {group}: {error}"));
        removal.note_storage().await.unwrap_or_else(report);
        tokio::time::sleep(CHECK_INTERVAL).await;
        removal.check().await.unwrap_or_else(report);
    }
}

/// The task that removes the compacted records of one replica.
struct HistoryRemoval {
    replica: Arc<LocalReplica>,
    pins: Arc<HistoryPins>,
    /// The state that is known to have a compaction marker.
    noted: Option<keys::StorageId>,
    /// The state and its compacted revision at the previous check.
    before: (keys::StorageId, u64),
    /// The state and the revision below which nothing remains to be removed.
    done: (keys::StorageId, u64),
    /// The state and the version of the routing rules under which it has no relocated history.
    swept: Option<(keys::StorageId, u64)>,
    /// The first move out of the group, and the revision that it pins.
    move_pin: Option<(u64, u64)>,
}

impl HistoryRemoval {
    /// Records how much history a newly installed state already lacks, before any further compaction.
    async fn note_storage(&mut self) -> Result<(), Error> {
        let storage = self.replica.group.view().storage();
        if self.noted != Some(storage) {
            let published = self.replica.published.clone();
            let note = move |engine: &dyn Engine| note_removed(engine, &published, storage);
            // The work is lost only if the runtime is shutting down.
            self.replica.blocking(note).await.unwrap_or(Ok(()))?;
            self.noted = Some(storage);
        }
        Ok(())
    }

    async fn check(&mut self) -> Result<(), Error> {
        let view = self.replica.published.view();
        let (now, resolved) = ((view.storage, view.compacted), view.resolved);
        drop(view);
        // Records are removed one interval late, so that a short read needs no pin, and a pin has time to arrive.
        let (storage, compacted) = std::mem::replace(&mut self.before, now);
        self.pin_for_move(compacted);
        let upto = self.removable(compacted).await;
        if self.noted != Some(now.0) || storage != now.0 || compacted == 0 {
            return Ok(());
        }
        self.sweep_relocated(storage).await?;
        if self.done.0 != storage || self.done.1 < upto {
            let reached = self.pass(storage, upto).await?;
            // Granted or prepared writes may still be applied below this revision. A later pass removes the records
            // they replace.
            if resolved >= reached {
                self.done = (storage, reached);
            }
        }
        Ok(())
    }

    /// Pins the history for the move that the group's leader performs next. Every replica does so, because any of them
    /// may have to resume the copy. The copy of a move that is new at this check began above `compacted`.
    fn pin_for_move(&mut self, compacted: u64) {
        let group = self.replica.group.id();
        let first = self.replica.maps.borrow().as_ref().and_then(|map| {
            let mut moves = map.pending().moves.iter();
            moves.find_map(|(number, it)| (it.from.0 == group).then_some(*number))
        });
        let kept = self.move_pin.filter(|(number, _)| Some(*number) == first);
        self.move_pin = kept.or(first.map(|number| (number, compacted)));
        match self.move_pin {
            Some((_, revision)) => self.pins.pin(PinHolder::Move(group), revision),
            None => self.pins.release(PinHolder::Move(group)),
        }
    }

    /// Returns the revision below which the pins allow the removal. A physical compaction and low disk space break them.
    async fn removable(&self, compacted: u64) -> u64 {
        let group = self.replica.group.id();
        let broken_below = self.replica.published.view().pins_broken_below;
        self.pins.break_below(broken_below);
        if self.pins.removable(group, compacted) < compacted
            && self.replica.blocking(is_short_of_space).await == Ok(true)
        {
            self.pins.break_below(compacted);
        }
        self.pins.removable(group, compacted)
    }

    /// Makes one pass over the changes below `upto`, and returns the revision to which new pins have lowered that limit.
    async fn pass(&self, storage: keys::StorageId, mut upto: u64) -> Result<u64, Error> {
        let (replica, mut from) = (&self.replica, 1);
        // If the state is replaced during the pass, the remaining records are deleted with it.
        while from < upto && replica.group.view().storage() == storage {
            // A step that overlaps a copy removes nothing.
            replica.published.unlocked(COPY_LOCK).await;
            let published = replica.published.clone();
            let step = replica.blocking(move |it| remove(it, &published, storage, from..upto));
            let Ok(stepped) = step.await else { break };
            let (removed, next) = unless_deferred(stepped).await?.unwrap_or((0, Some(from)));
            replica.meters.compacted.increment(removed);
            let Some(next) = next else { break };
            tokio::time::sleep(STEP_PAUSE).await;
            (from, upto) = (next, self.pins.removable(replica.group.id(), upto));
        }
        Ok(upto)
    }

    /// Removes the compacted history of the keys that a change of the routing rules has relocated.
    async fn sweep_relocated(&mut self, storage: keys::StorageId) -> Result<(), Error> {
        let replica = &self.replica;
        let rules = replica.rules_change(&replica.published.view());
        let Some((version, since)) = rules.filter(|it| self.swept != Some((storage, it.0))) else {
            return Ok(());
        };
        // The state does not record a finished sweep, so each process sweeps once if the rules have ever changed.
        let is_new = self.swept.is_some_and(|(swept, _)| swept == storage);
        let mut has_more = is_new || since > 0;
        let mut from: Option<Bytes> = None;
        while has_more && replica.group.view().storage() == storage {
            let (published, at) = (replica.published.clone(), from.clone());
            let step = replica.blocking(move |it| remove_relocated(it, &published, storage, at));
            let Ok(stepped) = step.await else { break };
            let Some((removed, next)) = unless_deferred(stepped).await? else {
                continue;
            };
            replica.meters.compacted.increment(removed);
            (has_more, from) = (next.is_some(), next);
            tokio::time::sleep(STEP_PAUSE).await;
        }
        self.swept = Some((storage, version));
        Ok(())
    }
}

/// Returns the result of a step, or `None` after a pause if the engine has deferred the step for lack of space.
async fn unless_deferred<T>(stepped: Result<T, Error>) -> Result<Option<T>, Error> {
    match stepped {
        Err(error) if error.is_no_space() => {
            tokio::time::sleep(NO_SPACE_PAUSE).await;
            Ok(None)
        }
        stepped => stepped.map(Some),
    }
}

fn is_short_of_space(engine: &dyn Engine) -> bool {
    let (is_low, stats) = (engine.space() != SpaceState::Ok, engine.recent_stats());
    is_nearly_full(is_low, stats.free_bytes, stats.disk_bytes + stats.wal_bytes)
}
