//! The state that all tasks of a replica share. Each task keeps all other state itself.

pub(crate) mod idempotency_clock;
pub(crate) mod inflight;
mod recent_reads;

use std::sync::{Arc, Mutex};

use caucus_api::shard::Command;
use caucus_api::{CommandBody, Failure};
use caucus_raft::{Group, Reply};
use caucus_state::ReplicaView;
use prost::Message;

use self::idempotency_clock::IdempotencyClock;
use self::inflight::InFlight;
use crate::failure::propose_failure;
use crate::metrics::Meters;

/// The replica of one group on this node.
pub(crate) struct LocalReplica {
    pub(crate) group: Group,
    /// The state that is visible to readers.
    pub(crate) published: Arc<ReplicaView>,
    /// The writes for which the leader has requested revisions.
    pub(crate) inflight: Arc<InFlight>,
    pub(crate) idempotency_clock: Mutex<IdempotencyClock>,
    /// Shared by all groups of the node.
    pub(crate) meters: Arc<Meters>,
}

impl LocalReplica {
    /// Proposes an idempotent command and waits for its result.
    pub(crate) async fn propose(&self, term: u64, command: CommandBody) -> Result<Reply, Failure> {
        self.begin(term, command).await?.await
    }

    /// Like `propose`, but returns once the command has its position in the log. The future resolves to its reply.
    pub(crate) async fn begin(
        &self,
        term: u64,
        command: CommandBody,
    ) -> Result<impl Future<Output = Result<Reply, Failure>> + Send + use<>, Failure> {
        let command = Command {
            command: Some(command),
        };
        let proposed = self.group.propose(term, command.encode_to_vec().into());
        let answer = proposed.await.map_err(propose_failure)?;
        Ok(async move { answer.await.map_err(propose_failure) })
    }

    /// Returns, for an entry of this term, the timestamp of its idempotency keys and the time before which keys expire.
    pub(crate) fn idempotency_time(&self, term: u64) -> (u64, u64) {
        let mut time = self
            .idempotency_clock
            .lock()
            .expect("the mutex is not poisoned");
        time.now(term, self.published.names())
    }

    /// Whether another idempotency key fits. Expired keys do not count, because an entry evicts them before it
    /// executes. Returns `true` on a follower, where the request is rejected later.
    pub(crate) fn has_room_for_idempotency_key(&self, names_max: usize) -> bool {
        let (names, leadership) = (self.published.names(), self.group.leadership());
        if names.count - names.copies < names_max || !leadership.here {
            return true;
        }
        let (_, forget_before) = self.idempotency_time(leadership.term);
        names_max > 0 && names.oldest < forget_before
    }
}
