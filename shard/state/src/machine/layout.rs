//! Online format migration: the conversion of a group to separately stored values.
//!
//! The first `Convert` command switches all later writes to the new layout. Each command also converts the inline
//! records up to a key that the leader has chosen, first in CURRENT and then in HISTORY. The position is part of the
//! state and is written in the same batch, so the conversion resumes there after a crash, a snapshot or a leader
//! change. Readers understand both layouts at all times.

use std::ops::Range;

use bytes::Bytes;
use caucus_api::shard::Convert;
use caucus_engine::keys::{self, state_kind};
use caucus_engine::{Direction, Error, Reader, Space};
use caucus_raft::{StateView, Txn};
use caucus_ring::Vnode;
use prost::Message;

use super::GroupState;
use crate::packing::SEPARATE_BYTES_MIN;
use crate::record::{META_LAYOUT, corrupt};
use crate::values;

/// Added for each record, so that a step over many small records takes no longer than one over a few large ones.
const RECORD_OVERHEAD_BYTES: usize = 128;
/// The position after the last record.
const END: &[u8] = &[state_kind::HISTORY + 1];

/// The progress of the conversion. A group without this record stores all values inline.
#[derive(Clone, PartialEq, Message)]
struct LayoutRecord {
    /// The first engine key, without the storage id, that may hold a large inline value.
    #[prost(bytes = "bytes", tag = "1")]
    next: Bytes,
}

/// Returns the position of a group's conversion, or `None` before its start.
fn position(reader: &dyn Reader, storage: keys::StorageId) -> Result<Option<Bytes>, Error> {
    let stored = reader.get(Space::State, &keys::meta(storage, META_LAYOUT))?;
    let record = stored.map(LayoutRecord::decode).transpose();
    Ok(record
        .map_err(|_| corrupt("the layout record"))?
        .map(|r| r.next))
}

/// Returns the engine keys that remain to be converted. The range is empty when the conversion is complete.
pub fn unconverted(reader: &dyn Reader, storage: keys::StorageId) -> Result<Range<Bytes>, Error> {
    let next = position(reader, storage)?;
    let next = next.unwrap_or(Bytes::from_static(&[state_kind::CURRENT]));
    Ok(engine_key(storage, &next)..engine_key(storage, END))
}

fn engine_key(storage: keys::StorageId, position: &[u8]) -> Bytes {
    [&keys::prefix_range(storage).start, position]
        .concat()
        .into()
}

/// Returns the next step of the conversion, which covers about `bytes_max`, or `None` if the conversion is complete.
pub fn next_step(
    reader: &dyn Reader,
    storage: keys::StorageId,
    bytes_max: usize,
) -> Result<Option<Convert>, Error> {
    let rest = unconverted(reader, storage)?;
    if rest.is_empty() {
        return Ok(None);
    }
    let mut scan = reader.scan(Space::State, &rest.start, &rest.end, Direction::Forward)?;
    let mut bytes = 0;
    while let Some((key, stored)) = scan.next()? {
        if bytes >= bytes_max {
            let until = Bytes::copy_from_slice(&key[size_of_val(&storage)..]);
            return Ok(Some(Convert { until }));
        }
        bytes += key.len() + stored.len() + RECORD_OVERHEAD_BYTES;
    }
    let until = Bytes::from_static(END);
    Ok(Some(Convert { until }))
}

impl GroupState {
    pub(super) fn load_layout(&mut self, state: &StateView) -> Result<(), Error> {
        let separates = position(&**state.engine(), state.storage())?.is_some();
        self.separates_values = separates;
        *self.published.value_bytes() = self.vnodes.value_bytes();
        if separates {
            state.engine().enable_blob_files();
        }
        Ok(())
    }

    /// Converts the records up to `step.until`. A repeated or outdated step changes nothing.
    pub(super) fn convert(&mut self, txn: &mut Txn, step: &Convert) -> Result<(), Error> {
        let storage = txn.storage();
        let next = step.until.clone().min(Bytes::from_static(END));
        let range = unconverted(txn, storage)?.start..engine_key(storage, &next);
        if range.is_empty() {
            return Ok(());
        }
        self.separates_values = true;
        txn.enable_blob_files();
        for (at, inline) in large_inline_records(txn, &range)? {
            // Compactions move the records that are still inline to blob files, and those records are not packed.
            txn.compress_blob_files();
            if let Some((vnode, key)) = keys::parse_current(storage, &at) {
                txn.frees(inline.len() as u64);
                let key = at.slice_ref(key);
                let mut effects = self.effects(txn);
                effects.import(Vnode(vnode), &key, &inline, &Bytes::new())?;
                continue;
            }
            let parsed = keys::parse_history(storage, &at);
            let (vnode, key, until) = parsed.ok_or_else(|| corrupt("the key of a record"))?;
            // Each replica compacts older history independently, possibly right now.
            if until >= self.compacted {
                txn.frees(inline.len() as u64);
                let mut effects = self.effects(txn);
                effects.import_history((Vnode(vnode), &key, until), &inline, &Bytes::new())?;
            }
        }
        let record = LayoutRecord { next }.encode_to_vec();
        txn.put(keys::meta(storage, META_LAYOUT), record);
        Ok(())
    }
}

fn large_inline_records(txn: &Txn, range: &Range<Bytes>) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let mut scan = txn.scan(Space::State, &range.start, &range.end, Direction::Forward)?;
    let mut found = Vec::new();
    while let Some((at, stored)) = scan.next()? {
        let is_large = values::summary(&stored)?.value_bytes >= SEPARATE_BYTES_MIN as u64;
        if is_large && !values::is_head(&stored) {
            found.push((at, stored));
        }
    }
    Ok(found)
}
