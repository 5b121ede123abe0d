//! Stops a replica whose committed log a leader contradicts. See [`crate::quarantine`].

use std::sync::Arc;

use caucus_planted as planted;
use openraft::raft::AppendEntriesRequest;

use super::receive::ReplicaReceiver;
use crate::log::{CONTRADICTED, Contradiction, DIVERGED, LeaderLog};
use crate::types::{RECOVERY_TERM_GAP_MIN, TypeConfig};
use crate::wire;

impl ReplicaReceiver {
    /// Returns whether openraft may receive an append or a heartbeat.
    pub(super) fn admits_append(self: &Arc<Self>, rpc: &AppendEntriesRequest<TypeConfig>) -> bool {
        self.admits(&LeaderLog {
            leader: rpc.vote.into(),
            named: [rpc.prev_log_id, rpc.leader_commit].map(|id| id.map(Into::into)),
            entries: &rpc.entries,
        })
    }

    /// Returns whether a chunk may be staged. Only the last chunk names the end of the snapshot.
    pub(super) fn admits_chunk(self: &Arc<Self>, chunk: &wire::SnapshotChunk) -> bool {
        self.admits(&LeaderLog {
            leader: chunk.vote,
            named: [chunk.end.as_ref().and_then(|end| end.applied.last), None],
            entries: &[],
        })
    }

    fn admits(self: &Arc<Self>, message: &LeaderLog<'_>) -> bool {
        // Several planted bugs lose committed entries, which the checkers must detect by themselves.
        if !planted::any()
            && let Some(found) = self.log.contradiction(message)
        {
            self.stop_contradicted(message.leader, &found);
        }
        !self.log.stop.has_stopped()
    }

    fn stop_contradicted(self: &Arc<Self>, leader: wire::Vote, found: &Contradiction) {
        // The operator of a group recovery has accepted the loss of the entries that the survivor lacks.
        let (mark, cause) = match leader.term.saturating_sub(found.committed.term) {
            RECOVERY_TERM_GAP_MIN.. => (DIVERGED, "a group recovery has discarded its entries"),
            _ => (CONTRADICTED, "the other replicas have lost writes"),
        };
        let (group, replica) = (self.log.place.group, self.log.place.replica);
        if self.quarantined.note(group, replica, Some(mark)) {
            let (evidence, leader) = (&found.evidence, leader.replica);
            tracing::error!(
                group,
                replica,
                leader,
                evidence,
                cause,
                "a leader contradicts committed entries; the replica stops and keeps its data"
            );
            let this = self.clone();
            tokio::spawn(async move { this.stop_and_mark(mark).await });
        }
        let evidence = &found.evidence;
        let reason = format!("the replica is quarantined, because {cause}: {evidence}");
        self.log.stop.halt_contradicted(reason);
    }
}
