//! The parts of a group's replica that all of its tasks work with.

use std::sync::{Arc, Mutex};

use caucus_api::shard::Command;
use caucus_api::{CommandBody, Failure};
use caucus_raft::{Group, ProposeError, Reply};
use prost::Message;

use crate::metrics::Meters;
use crate::moves::PartOrder;
use crate::read::Scans;
use crate::state::ReplicaView;
use crate::txn::LiveAttempts;
use crate::write::idempotency_clock::IdempotencyClock;
use crate::write::inflight::InFlight;

/// The replica of one group on this node.
pub(crate) struct Replica {
    pub(crate) group: Group,
    /// Its state, as readers may see it.
    pub(crate) published: Arc<ReplicaView>,
    /// The writes that its leader has asked revisions for.
    pub(crate) inflight: Arc<InFlight>,
    /// The attempts of transactions over groups that its leader works on.
    pub(crate) driven: Arc<LiveAttempts>,
    pub(crate) idempotency_clock: Mutex<IdempotencyClock>,
    /// Of what another group sends with its vnodes.
    pub(crate) parts: PartOrder,
    /// Of all groups of the node.
    pub(crate) scans: Arc<Scans>,
    /// Of all groups of the node.
    pub(crate) meters: Arc<Meters>,
}

impl Replica {
    /// Has the group execute a command that does no harm if it is executed twice.
    pub(crate) async fn propose(&self, term: u64, command: CommandBody) -> Result<Reply, Failure> {
        self.begin(term, command).await?.await
    }

    /// The same: on return the command has its place in the log, and the future is its reply.
    pub(crate) async fn begin(
        &self,
        term: u64,
        command: CommandBody,
    ) -> Result<impl Future<Output = Result<Reply, Failure>> + Send + use<>, Failure> {
        let command = Command {
            command: Some(command),
        };
        let proposed = self.group.propose(term, command.encode_to_vec().into());
        let answer = proposed.await.map_err(unproposed)?;
        Ok(async move { answer.await.map_err(unproposed) })
    }

    /// For an entry of a term: the time of its names, and the one before which names are forgotten.
    pub(crate) fn idempotency_time(&self, term: u64) -> (u64, u64) {
        let mut time = self
            .idempotency_clock
            .lock()
            .expect("no panic under this lock");
        time.now(term, self.published.names())
    }

    /// Whether one more request may be named: also if there will be room, as an entry forgets what is too old before it
    /// is executed. What isn't led here is refused elsewhere.
    pub(crate) fn has_room_for_idempotency_key(&self, names_max: usize) -> bool {
        let (names, leadership) = (self.published.names(), self.group.leadership());
        if names.count < names_max || !leadership.here {
            return true;
        }
        let (_, forget_before) = self.idempotency_time(leadership.term);
        names_max > 0 && names.oldest < forget_before
    }
}

fn unproposed(error: ProposeError) -> Failure {
    match error {
        ProposeError::NotLeader { leader } => Failure::NotLeader { leader },
        ProposeError::Unknown => Failure::NotLeader { leader: None },
        ProposeError::Stopped(reason) => Failure::Unavailable {
            reason,
            unknown: true,
        },
    }
}
