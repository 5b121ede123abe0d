//! Reads changes that are no longer in memory from the change index.

use caucus_api::Failure;
use caucus_api::shard::Event;
use caucus_planted as planted;
use caucus_ring::Vnode;
use caucus_state::ReplicaView;
use caucus_state::changes::{HistoryQuery, removed_through};

use super::session::ANSWER_BYTES_MAX;
use crate::failure::engine_failure;

/// The maximum number of index changes examined per read.
const SCANNED_MAX: usize = 20_000;

/// Returns the changes after one revision and up to another, which must be fully applied. Fails only if changes may
/// actually be missing. Starting below the compacted revision is not an error here; that check applies to clients that
/// name a revision.
pub(crate) fn past(
    view: &ReplicaView,
    wants: &(dyn Fn(&[u8], Vnode) -> Option<bool> + Sync),
    (after, through): (u64, u64),
) -> Result<(Vec<Event>, u64), Failure> {
    let scope = &view.scope;
    let routing = scope.routing.as_ref().ok_or(Failure::Moved { epoch: 0 })?;
    let (storage, snapshot) = (view.storage, view.engine.snapshot());
    let past = HistoryQuery {
        reader: snapshot.as_ref(),
        storage,
        routing,
        wants,
        between: after..through,
        bytes_max: ANSWER_BYTES_MAX,
        looked_max: SCANNED_MAX,
    };
    let read = past.read();
    let removed = removed_through(snapshot.as_ref(), storage).map_err(engine_failure)?;
    if after < removed && !planted::is(planted::COMPACTION_NOT_TOLD) {
        planted::at(planted::WATCH_COMPACTED);
        return Err(Failure::Compacted {
            // The earliest revision at which a watch may start.
            revision: view.history_floor.max(removed + 1),
        });
    }
    read.map_err(engine_failure)
}
