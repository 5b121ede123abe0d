//! Determines whether a lease still has keys in a group, which then rejects DROP and END.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::shard::Record;
use caucus_engine::Error;

use super::view::LocalStore;
use crate::leases;
use crate::versions::ReadAt;

/// Whether any local key is attached to a lease after the buffered writes. `attached` is the count before them.
pub(super) fn has_keys(
    store: &LocalStore<'_>,
    written: &BTreeMap<Bytes, Option<Record>>,
    lease: u64,
    attached: u64,
) -> Result<bool, Error> {
    let names = |record: &Option<Record>| record.as_ref().is_some_and(|r| r.lease == lease);
    if written.values().any(names) {
        return Ok(true);
    }
    let was_attached = |key: &[u8]| -> Result<bool, Error> {
        let before = store.find(store.routing.vnode(key), key, ReadAt::Now)?;
        Ok(before.is_some_and(|before| before.record.lease == lease))
    };
    let mut detached = 0;
    for key in written.keys() {
        if detached == attached {
            break;
        }
        detached += u64::from(was_attached(key)?);
    }
    let Some(ownership) = store.ownership.filter(|_| detached < attached) else {
        return Ok(detached < attached);
    };
    // The count includes the copies of a move, so only the index shows whether a key of this group remains.
    let remains = |key: &[u8]| {
        let is_here = ownership.is_here(store.routing.vnode(key), key);
        Ok((is_here && !written.contains_key(key) && was_attached(key)?).then_some(()))
    };
    let (_, has_more) =
        leases::select_attached(store.reader, store.storage, (lease, b""), 0, remains)?;
    Ok(has_more)
}
