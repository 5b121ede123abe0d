//! The progress of a copy, which the destination stores with each part so that any source replica can resume it.

use std::ops::Range;

use bytes::Bytes;
use caucus_engine::keys::{self, StorageId, state_kind};
use caucus_engine::{Error, Reader};
use prost::Message;

use crate::changes;

/// The kinds of records that only the first pass reads, in its order.
const BULK_KINDS: [u8; 3] = [
    state_kind::CURRENT,
    state_kind::CHANGES,
    state_kind::HISTORY,
];

/// What the destination has received.
#[derive(Clone, PartialEq, Message)]
pub struct CopyCheckpoint {
    /// The copied records reflect all changes up to this revision.
    #[prost(uint64, tag = "1")]
    pub(super) revision: u64,
    /// The engine key at which the first pass continues, without the storage ID. Empty after that pass.
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) key: Bytes,
    /// The idempotency records before this time have been copied.
    #[prost(uint64, tag = "3")]
    pub(super) time: u64,
    /// The voters of the source group. A recovery, which may discard copied writes, changes them.
    #[prost(uint64, repeated, tag = "4")]
    pub voters: Vec<u64>,
    /// The copied change index may lack the changes below this revision.
    #[prost(uint64, tag = "5")]
    pub(super) compacted: u64,
}

/// Returns the place of a key's kind in the first pass. The key has no storage ID.
fn stage(key: &[u8]) -> usize {
    let place = BULK_KINDS.iter().position(|it| Some(it) == key.first());
    place.unwrap_or(BULK_KINDS.len())
}

impl CopyCheckpoint {
    /// Returns the part of a range of the first pass that remains to be copied, which may be empty.
    pub(super) fn remainder(
        &self,
        reader: &dyn Reader,
        storage: StorageId,
        range: Range<Bytes>,
    ) -> Result<Range<Bytes>, Error> {
        let kind = range.start[size_of::<StorageId>()];
        let key = Bytes::from([&storage.to_be_bytes()[..], &self.key].concat());
        let start = match kind {
            state_kind::IDEMPOTENT => keys::idempotent(storage, self.time, 0, 0),
            // The number of request IDs has a bound, so they are all copied again.
            state_kind::DEDUP => return Ok(range),
            _ if stage(&[kind]) > stage(&self.key) => return Ok(range),
            _ if stage(&[kind]) < stage(&self.key) => range.end.clone(),
            // Replicas compact independently, so their records may start at different revisions.
            state_kind::CHANGES => {
                let revision = changes::first_revision(storage, &key)?;
                keys::changes(storage, changes::record_start(reader, storage, revision)?)
            }
            _ => key,
        };
        Ok(start.max(range.start)..range.end)
    }
}
