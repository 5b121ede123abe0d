//! The request entry points of one replica.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{Hashed, Request};
use caucus_api::{Failure, ReplyBody, RequestBody};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::caller::{Caller, queue_is_full};
use crate::lease::Lessor;
use crate::node::requests::read_job;
use crate::read::{ReadJob, Reads};
use crate::replica::LocalReplica;
use crate::txn::TxnCoordinator;
use crate::watch::FollowJob;
use crate::write::job::WriteJob;

/// The queues and handlers through which requests reach one replica.
pub(crate) struct ReplicaHandle {
    pub(crate) replica: Arc<LocalReplica>,
    pub(crate) txns: TxnCoordinator,
    pub(crate) writes: mpsc::Sender<WriteJob>,
    pub(crate) reads: mpsc::Sender<ReadJob>,
    /// Serves unconfirmed reads, which bypass the read queue.
    pub(crate) reading: Reads,
    pub(crate) follows: mpsc::Sender<FollowJob>,
    pub(crate) lessor: Lessor,
    /// Stops the replica's tasks.
    pub(crate) removed: CancellationToken,
}

impl ReplicaHandle {
    /// Queues a read that requires leadership confirmation.
    pub(crate) fn read(&self, request: Request, deadline: Instant, caller: Caller) {
        if let Some(job) = read_job(request, deadline, caller)
            && let Err(full) = self.reads.try_send(job)
        {
            full.into_inner().caller.fail(queue_is_full("reads"));
        }
    }

    /// Serves a read that requires no quorum.
    pub(crate) fn unconfirmed(&self, request: Request, deadline: Instant, caller: Caller) {
        if self.replica.group.is_corrupt() {
            return caller.fail(Failure::NoReplica);
        }
        let txns = self.txns.clone();
        if let Some(RequestBody::Resolve(resolve)) = request.body {
            return self.reading.resolve(resolve, deadline, txns, caller);
        }
        if let Some(job) = read_job(request, deadline, caller) {
            self.reading.unconfirmed(job, txns);
        }
    }

    /// Replies with the hash of the state. Any replica can serve this request.
    pub(crate) fn hash(&self, caller: Caller) {
        let hashed = self.replica.published.hash();
        let body = ReplyBody::Hashed(Hashed {
            index: hashed.index,
            term: hashed.term,
            hash: Bytes::copy_from_slice(&hashed.hash.to_le_bytes()),
        });
        caller.answer_as_of(self.replica.published.highest(), None, body);
    }
}
