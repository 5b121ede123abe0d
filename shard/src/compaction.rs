//! History compaction.
//!
//! The group's log records only the compacted revision (`ReplicaView::compacted`), and reads below it are rejected
//! immediately. Each replica removes the older records independently, in small background steps; the removal is not
//! part of the replicated state. The changes of the compacted revision itself are kept, with the records they replaced,
//! because a watch may start there.
//!
//! The log also records the *history floor*, which is never lower. Only backups and undo read between the two
//! (protocols.md §20).

use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::Compact;
use caucus_api::{CommandBody, Failure, ReplyBody};
use caucus_engine::{Error, keys};
use caucus_metrics::BackgroundTask;
use caucus_state::COPY_LOCK;
use caucus_state::compaction::{note_removed, remove};
use tokio::time::{Instant, timeout_at};

use crate::replica::LocalReplica;
use crate::watch;

/// The pause between steps, which lets other writes through.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// The interval between checks for work.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Compacts the group's history up to a revision or only raises its floor, and returns once the entry is in the log. Fails
/// with `Compacted` if the group is already that far.
///
/// Watches are advanced past the revision first. Otherwise an idle watch that has missed nothing would appear to be
/// behind the compacted revision.
pub(crate) async fn compact(
    replica: Arc<LocalReplica>,
    term: u64,
    compact: Compact,
    deadline: Instant,
) -> Result<ReplyBody, Failure> {
    let revision = compact.revision;
    let compacted = replica
        .published
        .view()
        .oldest_readable(!compact.keeps_history);
    if revision <= compacted {
        return Err(Failure::Compacted {
            revision: compacted,
        });
    }
    let compacting = async {
        watch::resolve_up_to(&replica, revision).await?;
        let command = CommandBody::Compact(compact);
        replica.propose(term, command).await.map(drop)
    };
    // The entry may still be committed.
    let late = Failure::Deadline { unknown: true };
    timeout_at(deadline, compacting).await.or(Err(late))??;
    Ok(ReplyBody::Outcome(Default::default()))
}

/// Removes the compacted records of one replica. Runs for the lifetime of the replica.
pub(crate) async fn run(replica: Arc<LocalReplica>) {
    let group = replica.group.id();
    let (mut noted, mut done, mut before) = (None, (0, 0), (0, 0));
    loop {
        let storage = replica.group.view().storage();
        if noted != Some(storage) {
            // Record how much history a newly installed state already lacks, before any further compaction.
            let published = replica.published.clone();
            let note = replica.blocking(move |engine| note_removed(engine, &published, storage));
            // The work is lost only if the runtime is shutting down.
            match note.await.unwrap_or(Ok(())) {
                Ok(()) => noted = Some(storage),
                Err(error) => {
                    BackgroundTask::Compaction.failed(format_args!("group {group}: {error}"))
                }
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        let view = replica.published.view();
        let (now, resolved) = ((view.storage, view.compacted), view.resolved);
        drop(view);
        // Remove records one interval late, so that reads in progress can finish.
        let (storage, upto) = std::mem::replace(&mut before, now);
        if noted != Some(now.0) || storage != now.0 || upto == 0 || done == (storage, upto) {
            continue;
        }
        // Granted or prepared writes may still be applied below this revision. A later pass removes the records
        // they replace.
        let has_all = resolved >= upto;
        match pass(&replica, storage, upto).await {
            Ok(()) if has_all => done = (storage, upto),
            Ok(()) => {}
            // A full disk is temporary, and an engine failure is reported elsewhere.
            Err(error) => BackgroundTask::Compaction.failed(format_args!("group {group}: {error}")),
        }
    }
}

/// Makes one pass over the changes below `upto`.
async fn pass(replica: &LocalReplica, storage: keys::StorageId, upto: u64) -> Result<(), Error> {
    let mut from = 1;
    // If the state is replaced during the pass, the remaining records are deleted with it.
    while replica.group.view().storage() == storage {
        // A step that overlaps a copy removes nothing.
        replica.published.unlocked(COPY_LOCK).await;
        let published = replica.published.clone();
        let step = replica.blocking(move |engine| remove(engine, &published, storage, from..upto));
        let Ok(stepped) = step.await else {
            return Ok(());
        };
        let (removed, next) = stepped?;
        replica.meters.compacted.increment(removed);
        let Some(next) = next else { return Ok(()) };
        from = next;
        tokio::time::sleep(STEP_PAUSE).await;
    }
    Ok(())
}
