//! Writes of a single key.

use std::collections::BTreeSet;

use bytes::Bytes;
use caucus_api::shard::{self, NoOpMode, Reply, Write};
use caucus_api::{ProblemKind, ReplyBody, RequestBody, WriteAction};
use caucus_ring::Revision;
use prost::Message;
use tokio::time::Instant;

use crate::lease_attach::{Reopenings, is_not_open};
use crate::retry::Retry;
use crate::router::{IDS_MAX, unexpected_reply};
use crate::{Error, IdempotencyKey, Outcome, Router};

/// The result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Written {
    /// The result for the key.
    pub outcome: shard::Outcome,
    /// The store's revision, at or above the outcome's.
    pub revision: Revision,
    /// The write's position in its group's log, or `None` if an earlier attempt executed it.
    pub position: Option<shard::Position>,
}

impl Router {
    /// Writes a key. Writes with the same idempotency key are executed once. This method assigns the request id, which
    /// is the same for every attempt.
    pub async fn write(
        &self,
        mut write: Write,
        mut name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Written, Error> {
        let mut reopenings = Reopenings::default();
        loop {
            let mut leases = BTreeSet::new();
            if let Some(WriteAction::Put(put)) = &mut write.action
                && put.lease != 0
            {
                // This rare path is boxed to keep the common future small.
                self.open_for_put(&write.key, put, deadline).await?;
                leases.insert(put.lease);
            }
            let reply = self.write_once(&mut write, name, NoOpMode::Execute, deadline);
            let reply = match reply.await {
                Ok(reply) => reply,
                Err(error) => {
                    name = Some(IdempotencyKey::after(name, error)?);
                    continue;
                }
            };
            match &reply.body {
                Some(ReplyBody::Txn(done)) if is_not_open(done) => {
                    self.prepare_reopening(&leases, &mut reopenings, deadline)
                        .await?;
                }
                _ => return written(reply),
            }
        }
    }

    async fn write_once(
        &self,
        write: &mut Write,
        name: Option<IdempotencyKey>,
        no_op_mode: NoOpMode,
        deadline: Instant,
    ) -> Result<Reply, Error> {
        write.rules_version = self.rules_version();
        if let Some(name) = name {
            let id = name.id(self.highest());
            write.id = Some(id);
            write.fingerprint = name.fingerprint();
            let body = RequestBody::Write(write.encode_to_vec().into());
            let retry = Retry::new(true, id.sequence).with_optional_key(name.is_optional);
            return self.run(&write.key, &body, 0, retry, deadline).await;
        }
        let mut ids = 1;
        loop {
            let ticket = self.begin(1);
            write.id = Some(ticket.id(0));
            let body = RequestBody::Write(write.encode_to_vec().into());
            let retry = Retry::new(true, ticket.first).with_no_op_mode(no_op_mode);
            match self.run(&write.key, &body, 0, retry, deadline).await {
                // A long-idle router has a stale stamp. The rejection carried a newer revision, and the write can no
                // longer be applied under its old id.
                Err(error) if error.is_stale_id() && ids < IDS_MAX && self.newer(&ticket) => {
                    ids += 1
                }
                result => return result,
            }
        }
    }

    /// Deletes a key. Returns `None` if the delete was skipped because the key appears not to exist.
    pub async fn delete_if_there(
        &self,
        key: Bytes,
        deadline: Instant,
    ) -> Result<Option<Written>, Error> {
        let mut write = Write {
            key,
            action: Some(WriteAction::Delete(shard::Delete {})),
            ..Write::default()
        };
        let reply = self.write_once(&mut write, None, NoOpMode::Skip, deadline);
        let reply = reply.await?;
        match &reply.body {
            Some(ReplyBody::Skipped(_)) => Ok(None),
            Some(_) | None => written(reply).map(Some),
        }
    }
}

/// Converts the reply to a write.
pub(crate) fn written(reply: Reply) -> Result<Written, Error> {
    let revision = Revision(reply.revision);
    match reply.body {
        Some(ReplyBody::Outcome(outcome)) => Ok(Written {
            outcome,
            revision,
            position: reply.position,
        }),
        Some(ReplyBody::Txn(done)) => Err(match done.problem.map(|problem| problem.kind()) {
            Some(ProblemKind::Znode) => Error::node_of_tree(),
            Some(_) => Error::lease_not_found(),
            None => unexpected_reply(Outcome::Unknown),
        }),
        Some(_) | None => Err(unexpected_reply(Outcome::Unknown)),
    }
}
