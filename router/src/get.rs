//! Single-key reads: the current value, a historical value and the change history.

use bytes::Bytes;
use caucus_api::shard::{self, ReadMode, Reply};
use caucus_api::{ReplyBody, RequestBody};
use caucus_ring::Revision;
use tokio::time::Instant;

use crate::retry::Retry;
use crate::router::unexpected_reply;
use crate::{Error, Outcome, Read, Router};

impl Router {
    /// Reads a key linearizably. With `head`, the record is returned without its value.
    pub async fn get(
        &self,
        key: Bytes,
        head: bool,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<Read, Error> {
        self.get_at(key, head, None, at_least, deadline).await
    }

    /// Reads a key at a revision, or its current value. Fails with
    /// [`Reason::FutureRevision`](crate::Reason::FutureRevision) if the revision was never granted, and with
    /// [`Reason::Compacted`](crate::Reason::Compacted) if it is compacted.
    pub async fn get_at(
        &self,
        key: Bytes,
        head: bool,
        at: Option<Revision>,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<Read, Error> {
        if let Some(at) = at {
            self.check_granted(at, deadline).await?;
        }
        let body = RequestBody::Get(shard::Get {
            key: key.clone(),
            head,
            revision: at.map_or(0, |at| at.0),
            ..shard::Get::default()
        });
        let retry = Retry::new(false, key.len() as u64);
        let reply = self.run(&key, &body, at_least.0, retry, deadline).await?;
        read(reply)
    }

    /// Reads a key atomically with a second key in the same vnode; an empty second key means none.
    pub async fn get_with_sibling(
        &self,
        (key, beside): (Bytes, Bytes),
        mode: ReadMode,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<(Read, Option<shard::Record>), Error> {
        let body = RequestBody::Get(shard::Get {
            key: key.clone(),
            beside,
            ..shard::Get::default()
        });
        let reply = self.send_get(&key, &body, mode, at_least, deadline);
        let mut reply = reply.await?;
        let beside = match &mut reply.body {
            Some(ReplyBody::Found(found)) => found.beside.take(),
            Some(_) | None => None,
        };
        Ok((read(reply)?, beside.map(|beside| *beside)))
    }

    /// Sends a get of the latest state to the replica that `mode` selects, and to the leader if that replica fails. A
    /// global get goes to this node's replica or else to the leader, because another follower would be no closer.
    pub(crate) async fn send_get(
        &self,
        key: &Bytes,
        body: &RequestBody,
        mode: ReadMode,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<Reply, Error> {
        if let Some(table) = self.table() {
            let group = table.map().locate(key).1;
            let mode = match mode == ReadMode::Global && !table.has_local_replica(group) {
                true => ReadMode::Leader,
                false => mode,
            };
            let read = self.read_locally((&table, group), body, mode, at_least, deadline);
            if let Some(reply) = read.await? {
                return Ok(reply);
            }
        }
        let retry = Retry::new(false, key.len() as u64);
        let call = self.run(key, body, at_least.0, retry, deadline);
        // This path is boxed to keep the common future small.
        Box::pin(call).await
    }

    /// Reads a key at a revision from any replica that has caught up to that revision. `is_pinned` allows the read
    /// below the floor until the history is removed, so it requires a revision that this node has chosen.
    pub async fn get_local(
        &self,
        key: Bytes,
        head: bool,
        (at, is_pinned): (Revision, bool),
        deadline: Instant,
    ) -> Result<Read, Error> {
        let body = RequestBody::Get(shard::Get {
            key: key.clone(),
            head,
            revision: at.0,
            is_pinned,
            ..shard::Get::default()
        });
        let mut retry = Retry::new(false, key.len() as u64);
        loop {
            let table = self.serving_table(deadline).await?;
            let (_, group) = table.map().locate(&key);
            match self
                .send_to_any_replica(&table, group, &body, deadline)
                .await
            {
                Ok(reply) => return read(reply),
                Err(failed) => self.pause_for_map(failed, &mut retry, deadline).await?,
            }
        }
    }

    /// Returns the retained changes of a key below a revision (0 for all), newest first, and the revision up to which
    /// the result is complete.
    pub async fn history(
        &self,
        key: Bytes,
        below: u64,
        limit: usize,
        deadline: Instant,
    ) -> Result<(shard::Changes, Revision), Error> {
        let body = RequestBody::History(shard::History {
            key: key.clone(),
            below,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        });
        let retry = Retry::new(false, key.len() as u64);
        let reply = self.run(&key, &body, 0, retry, deadline).await?;
        match reply.body {
            Some(ReplyBody::Changes(changes)) => Ok((changes, Revision(reply.revision))),
            Some(_) | None => Err(unexpected_reply(Outcome::Read)),
        }
    }
}

/// Converts the reply to a get.
pub(crate) fn read(reply: Reply) -> Result<Read, Error> {
    let revision = Revision(reply.revision);
    match reply.body {
        Some(ReplyBody::Found(found)) => Ok(Read {
            record: found.record,
            revision,
            position: reply.position,
        }),
        Some(_) | None => Err(unexpected_reply(Outcome::Read)),
    }
}
