//! The size of a part of a copy.

use caucus_api::shard::Content;
use prost::Message;

use crate::values;

/// The target size of a part.
const PART_BYTES: usize = 256 << 10;
/// The charge for an item in addition to its keys and values. It limits a part to about 500 items, because the target
/// group applies no write while it imports them.
pub(super) const ITEM_BYTES: usize = 512;
/// The maximum number of records in a part of a gentle copy.
const GENTLE_RECORDS_MAX: usize = 200;

#[derive(Default)]
pub(super) struct MovePart {
    pub(super) content: Content,
    pub(super) bytes: usize,
    pub(super) is_gentle: bool,
}

impl MovePart {
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= PART_BYTES || self.is_gentle && has_many_records(&self.content)
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes + ITEM_BYTES;
    }

    /// Charges a change or a replaced record.
    pub(super) fn add_history(&mut self, bytes: usize) {
        self.bytes += bytes + ITEM_BYTES / 2;
    }
}

/// Whether the cost of importing a part lies in its number of records, rather than in its bytes.
pub fn has_many_records(content: &Content) -> bool {
    // A change or a replaced record costs at most half as much as a current record, whose import reads and hashes it.
    content.keys.len() + (content.past.len() + content.changes.len()) / 2 >= GENTLE_RECORDS_MAX
}

/// The size of a part with its values unpacked. Rate limits and metrics use it, so they do not depend on compression.
pub fn unpacked_bytes(content: &Content) -> usize {
    let keys = content.keys.iter().map(|k| (&k.record, &k.packed_value));
    let past = content.past.iter().map(|p| (&p.record, &p.packed_value));
    let separate = keys.chain(past).filter(|(_, packed)| !packed.is_empty());
    let saved = separate.map(|(head, packed)| {
        let value_bytes = values::summary(head).unwrap_or_default().value_bytes;
        (value_bytes as usize).saturating_sub(packed.len())
    });
    content.encoded_len() + saved.sum::<usize>()
}
