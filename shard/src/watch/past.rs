//! Reads changes that are no longer in memory from the change index.

use caucus_api::Failure;
use caucus_api::interests::Interests;
use caucus_planted as planted;
use caucus_state::ReplicaView;
use caucus_state::changes::{HistoryPage, HistoryQuery, removed_through};

use super::session::{ANSWER_BYTES_MAX, WatchInterest, wants};
use crate::failure::engine_failure;

/// The maximum number of changes that one scan skips. It also limits the search of the watched keys, and suffices for
/// the 10,000 keys of a shared replay.
const SCANNED_MAX: usize = 200_000;

/// Returns the changes after one revision and up to another, which must be fully applied. Fails only if changes may
/// actually be missing. Starting below the compacted revision is not an error here; that check applies to clients that
/// name a revision.
pub(crate) fn past(
    view: &ReplicaView,
    interests: &Interests<WatchInterest>,
    (after, through): (u64, u64),
) -> Result<HistoryPage, Failure> {
    let scope = &view.scope;
    let routing = scope.routing.as_ref().ok_or(Failure::Moved { epoch: 0 })?;
    let (storage, snapshot) = (view.storage, view.engine.snapshot());
    let removed = removed_through(snapshot.as_ref(), storage).map_err(engine_failure)?;
    if after < removed && !planted::is(planted::COMPACTION_NOT_TOLD) {
        planted::at(planted::WATCH_COMPACTED);
        return Err(Failure::Compacted {
            // The earliest revision at which a watch may start.
            revision: view.history_floor.max(removed + 1),
        });
    }
    let is_wanted = |key: &[u8]| {
        // Most changes match no span, and need no vnode.
        let mut matches = false;
        interests.each(key, |_| matches = true);
        match matches {
            true => wants(interests, key, routing.vnode(key)),
            false => None,
        }
    };
    let query = HistoryQuery {
        reader: snapshot.as_ref(),
        storage,
        routing,
        wants: &is_wanted,
        between: after..through,
        bytes_max: ANSWER_BYTES_MAX,
        looked_max: SCANNED_MAX,
    };
    let local = view.scope.owned.within(&view.occupied);
    query
        .read_watched(interests, &local)
        .map_err(engine_failure)
}
