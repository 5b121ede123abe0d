//! The result of a write, and the deletion that skips a missing key.

use bytes::Bytes;
use caucus_api::shard::{self, NoOpMode, Write};
use caucus_api::{ReplyBody, WriteAction};
use caucus_ring::Revision;
use tokio::time::Instant;

use crate::attempt::written;
use crate::{Error, Router};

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
