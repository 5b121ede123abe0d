//! Encodes a recovered state as a backup stream: metadata, leases, and then all keys in ascending order.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use caucus_api::backup::{self, ClusterMetadata, End, Entry, Kind};
use caucus_api::shard::{Item, Lease};
use caucus_engine::keys::{self, state_kind};
use caucus_engine::{Direction, Error, Space};
use caucus_ring::{Vnode, VnodeRanges};
use caucus_state::range_scan::{FirstKeys, KeyRange, RangeScan};
use caucus_state::values::StoredRecord;
use caucus_state::versions::ReadAt;
use prost::Message;

use crate::error::corrupt;
use crate::plan::OfflineRecovery;
use crate::replay::ReplayedGroup;

/// The size at which a chunk of the stream is emitted.
const CHUNK_BYTES: usize = 256 << 10;

/// The next record of each group, by key. If several groups have a key, the newest record sorts first.
type NextRecords = BTreeMap<(Bytes, Reverse<u64>, usize), StoredRecord>;

impl OfflineRecovery {
    /// Passes the stream to `emit` in chunks, each with the number of keys so far, until `emit` breaks.
    ///
    /// # Errors
    ///
    /// Fails if a store cannot be read. The stream then has no end marker.
    pub fn export(&self, emit: &mut dyn FnMut(Bytes, u64) -> ControlFlow<()>) -> Result<(), Error> {
        let mut out = BytesMut::new();
        if let Some(placement) = &self.placement {
            ClusterMetadata::new(&placement.catalog.accounts(), placement.map.rules())
                .with_splits(&placement.map)
                .with_lineage(&placement.catalog.accounts(), &placement.map)
                .append(&mut out);
        }
        let sources: Vec<(&ReplayedGroup, VnodeRanges)> = (self.source_groups())
            .map(|group| (group, self.sources.keys(group.id())))
            .collect();
        let (mut scans, mut next) = (Vec::new(), NextRecords::new());
        for (index, (group, vnodes)) in sources.iter().enumerate() {
            append_leases(group, vnodes, &mut out)?;
            let range = self.key_range(group, vnodes);
            scans.push(range.scan(usize::MAX, &FirstKeys::new())?);
            advance(&mut scans, index, &mut next)?;
        }
        let (mut count, mut previous) = (0, None);
        while let Some(((key, _, index), stored)) = next.pop_first() {
            advance(&mut scans, index, &mut next)?;
            // A replica from before a change of the routing rules can hold an old copy of a relocated key.
            if previous.replace(key.clone()).as_ref() == Some(&key) {
                continue;
            }
            let (group, _) = sources[index];
            let record = Some(stored.load(group.reader(), group.storage(), &key)?);
            Entry::from(Kind::Key(Item { key, record })).append(&mut out);
            count += 1;
            if out.len() >= CHUNK_BYTES && emit(out.split().freeze(), count).is_break() {
                return Ok(());
            }
        }
        let revision = self.report.backup_revision;
        Entry::from(Kind::End(End { revision })).append(&mut out);
        _ = emit(out.freeze(), count);
        Ok(())
    }

    pub(crate) fn key_range<'a>(
        &self,
        group: &'a ReplayedGroup,
        vnodes: &'a VnodeRanges,
    ) -> KeyRange<'a> {
        KeyRange {
            reader: group.reader(),
            storage: group.storage(),
            vnodes,
            start: b"",
            end: b"",
            when: self.cut.map_or(ReadAt::Now, ReadAt::Revision),
            routing: None,
        }
    }
}

fn advance(scans: &mut [RangeScan<'_>], index: usize, next: &mut NextRecords) -> Result<(), Error> {
    if let Some((key, stored)) = scans[index].next_record()? {
        next.insert((key, Reverse(stored.record.mod_revision), index), stored);
    }
    Ok(())
}

/// Appends the leases of those vnodes whose empty key is in `vnodes`. Leases have no history, so a key at the cut may
/// refer to a lease that has ended since. A restore grants such a lease again, with a default TTL.
fn append_leases(
    group: &ReplayedGroup,
    vnodes: &VnodeRanges,
    out: &mut BytesMut,
) -> Result<(), Error> {
    let range = keys::kind_range(group.storage(), state_kind::LEASE);
    let reader = group.reader();
    let mut scan = reader.scan(Space::State, &range.start, &range.end, Direction::Forward)?;
    while let Some((key, stored)) = scan.next()? {
        let parsed = keys::parse_lease(group.storage(), &key).zip(Lease::decode(stored).ok());
        let ((vnode, id), Lease { ttl_s, owner, .. }) = parsed.ok_or_else(|| corrupt("a lease"))?;
        if vnodes.has_leases(Vnode(vnode)) {
            Entry::from(Kind::Lease(backup::Lease { id, ttl_s, owner })).append(out);
        }
    }
    Ok(())
}
