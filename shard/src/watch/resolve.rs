//! Resolves a revision: proves that no change at or below it follows.
//!
//! Three conditions must hold: all writes whose revisions were requested, granted or proposed before the call are
//! settled; a quorum has confirmed the leadership since the call; and no transaction that was prepared by then can still
//! commit at or below the revision. Any later write or Prepare leads to a higher revision (shard/protocols/watches.md). A snapshot
//! read of all keys at that revision waits for the same conditions.

use caucus_api::Failure;
use caucus_planted as planted;
use caucus_state::txn::ReadWriteSet;

use crate::replica::LocalReplica;
use crate::replica::inflight::Settled;

/// Establishes the first two conditions for a granted revision. In any later view, only the prepared transactions of
/// that view can still cause a change at or below it.
pub(super) async fn confirm_up_to(replica: &LocalReplica, revision: u64) -> Result<(), Failure> {
    let wait = replica.inflight.up_to(revision);
    if !planted::is(planted::MARK_NOT_CONFIRMED) {
        replica.confirm().await?;
    }
    if !planted::is(planted::MARK_PASSES_GRANTS) && wait.over().await == Settled::Lost {
        return Err(Failure::NotLeader { leader: None });
    }
    Ok(())
}

/// Returns once the feed has reached `revision`, which must have been granted before this call.
pub(crate) async fn resolve_up_to(replica: &LocalReplica, revision: u64) -> Result<(), Failure> {
    confirm_up_to(replica, revision).await?;
    let published = &replica.published;
    let writes = |set: &ReadWriteSet| set.writes_in(b"", b"");
    published.await_current_locks(Some(revision), writes).await;
    if planted::fails(planted::WATCH_MARKING) {
        return Err(Failure::NotLeader { leader: None });
    }
    published.resolve_up_to(revision);
    Ok(())
}
