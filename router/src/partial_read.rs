//! Reads whose large values are fetched later, so that a batch need not hold all of its values at once.

use bytes::Bytes;
use caucus_api::shard::Record;
use caucus_ring::Revision;
use tokio::time::Instant;

use crate::{Error, Read, Router};

/// A completed read that lacks only its value.
#[derive(Debug, Clone, PartialEq)]
pub struct PartialRead {
    pub(crate) key: Bytes,
    pub(crate) read: Read,
    pub(crate) value_bytes: usize,
}

impl PartialRead {
    /// Returns the result of the read, whose record has an empty value.
    pub fn head(&self) -> &Read {
        &self.read
    }

    /// Returns the size of the missing value.
    pub fn value_bytes(&self) -> usize {
        self.value_bytes
    }
}

impl Router {
    /// Returns a partial read with its value. The value of a key that has changed since comes from the history, so the
    /// caller should [pin](Self::pin) the read's revision.
    pub async fn complete_read(
        &self,
        partial: &PartialRead,
        deadline: Instant,
    ) -> Result<Read, Error> {
        let (key, head) = (&partial.key, &partial.read);
        let version = |record: &Option<Record>| record.as_ref().map(|it| it.mod_revision);
        // The latest version is readable even after a compaction has broken the pin.
        let latest = self.get(key.clone(), false, Revision(0), deadline).await?;
        let record = if version(&latest.record) == version(&head.record) {
            latest.record
        } else {
            drop(latest);
            let earlier = self.get_local(key.clone(), false, (head.revision, true), deadline);
            earlier.await?.record
        };
        Ok(Read {
            record,
            ..head.clone()
        })
    }
}
