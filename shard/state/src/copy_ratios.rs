//! Estimates how many bytes a copy sends for each byte of a group's reported size.
//!
//! The reported size has the compressed tables and the packed values of the live keys. A copy sends the records uncompressed, and
//! includes the values of the history. A move counts those values unpacked, and a snapshot counts them packed.

use std::ops::Range;

use bytes::Bytes;
use caucus_api::placement::{CopyRatios, VnodeLoad};
use caucus_engine::keys::{self, StorageId, state_kind};
use caucus_engine::{Direction, Engine, Error, Space};
use caucus_ring::Vnode;

use crate::values::StoredRecord;

/// The number of samples of the current records, and of the history.
const SAMPLES: u64 = 4;
/// The size of a sample. It spans many blocks, because the engine measures ranges in whole blocks.
const SAMPLE_BYTES: u64 = 128 << 10;
/// The limit of a scan of unflushed records.
const UNFLUSHED_BYTES_MAX: u64 = 1 << 20;

/// Samples the records of a group, whose vnodes have the given sizes. Blocks on disk I/O.
pub fn measure(
    engine: &dyn Engine,
    storage: StorageId,
    group: u32,
    vnodes: &[VnodeLoad],
) -> Result<CopyRatios, Error> {
    let total: u64 = vnodes.iter().map(|it| it.bytes).sum();
    if total == 0 {
        return Ok(CopyRatios {
            group,
            move_percent: 100,
            snapshot_percent: 100,
        });
    }
    let offsets = (0..SAMPLES).map(|number| total * (2 * number + 1) / (2 * SAMPLES));
    let sampled = Vec::from_iter(offsets.map(|offset| vnode_at(vnodes, offset)));
    // The history of vnodes that have left stays on disk, but no move copies it again.
    let of_vnode =
        |it: &VnodeLoad| keys::vnode_range(storage, state_kind::HISTORY, it.vnode as u16);
    let history = table_bytes(engine, &Vec::from_iter(vnodes.iter().map(of_vnode)));
    let (mut moved, mut snapshot) = (0.0, 0.0);
    for (kind, bytes) in [
        (state_kind::CURRENT, total.saturating_sub(history)),
        (state_kind::HISTORY, history),
    ] {
        if bytes > 0 {
            let percent = 100.0 * bytes as f64 / total as f64;
            let (of_move, of_snapshot) = mean_ratios(engine, storage, kind, &sampled)?;
            moved += percent * of_move;
            snapshot += percent * of_snapshot;
        }
    }
    Ok(CopyRatios {
        group,
        move_percent: f64::round(moved) as u32,
        snapshot_percent: f64::round(snapshot) as u32,
    })
}

/// Returns the mean ratios of a move and of a snapshot. They are zero if the disk has only deleted records of this kind.
fn mean_ratios(
    engine: &dyn Engine,
    storage: StorageId,
    kind: u8,
    vnodes: &[u16],
) -> Result<(f64, f64), Error> {
    let (mut moved, mut snapshot) = (0.0_f64, 0.0_f64);
    for repeated in vnodes.chunk_by(|one, other| one == other) {
        let mut ratios = sample(engine, storage, kind, repeated[0])?;
        if ratios.is_none() {
            ratios = sample(engine, storage, kind, 0)?;
        }
        let Some((of_move, of_snapshot)) = ratios else {
            break;
        };
        let weight = repeated.len() as f64 / vnodes.len() as f64;
        moved += weight * of_move;
        snapshot += weight * of_snapshot;
    }
    Ok((moved, snapshot))
}

/// Returns the vnode that holds the byte at `offset`, so that large vnodes are sampled more often.
fn vnode_at(vnodes: &[VnodeLoad], mut offset: u64) -> u16 {
    for load in vnodes {
        if offset < load.bytes {
            return load.vnode as u16;
        }
        offset -= load.bytes;
    }
    0
}

fn table_bytes(engine: &dyn Engine, ranges: &[Range<Bytes>]) -> u64 {
    let unflushed = engine.unflushed_sizes(Space::State, ranges, UNFLUSHED_BYTES_MAX);
    let flushed = engine.sizes(Space::State, ranges);
    flushed.iter().chain(&unflushed).sum()
}

/// Returns the ratios of a move and of a snapshot for the first records from `vnode` on, or `None` without records.
fn sample(
    engine: &dyn Engine,
    storage: StorageId,
    kind: u8,
    vnode: u16,
) -> Result<Option<(f64, f64)>, Error> {
    let start = keys::vnode_range(storage, kind, vnode).start;
    let end = keys::kind_range(storage, kind).end;
    let mut scan = engine.scan(Space::State, &start, &end, Direction::Forward)?;
    let (mut records, mut packed, mut unpacked) = (0_u64, 0_u64, 0_u64);
    let mut last = None;
    while records < SAMPLE_BYTES
        && let Some((key, stored)) = scan.next()?
    {
        records += (key.len() + stored.len()) as u64;
        // Reads and consistency checks report a corrupt record.
        if let Ok(head) = StoredRecord::decode(Vnode(vnode), stored)
            && head.is_separate()
        {
            packed += u64::from(head.packed_bytes());
            unpacked += head.value_bytes() as u64;
        }
        last = Some(key);
    }
    let Some(last) = last else {
        return Ok(None);
    };
    let scanned = start.clone()..keys::successor(&last);
    let mut reported = match table_bytes(engine, std::slice::from_ref(&scanned)) {
        // The records lie within one block, or the engine has no sizes.
        0 => records,
        bytes => bytes,
    };
    if kind == state_kind::CURRENT {
        reported += packed;
    }
    let ratio = |values: u64| (records + values) as f64 / reported as f64;
    Ok(Some((ratio(unpacked), ratio(packed))))
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::Record;
    use caucus_engine::WriteBatch;
    use caucus_engine::memory::MemoryEngine;

    use super::*;
    use crate::values::head;

    /// Stores 2,000 keys whose values have 20,000 bytes before packing, and returns the size of their vnode.
    fn store(engine: &MemoryEngine, vnode: u16, packed_bytes: usize) -> VnodeLoad {
        let record = Record {
            value: vec![0; 20_000].into(),
            ..Record::default()
        };
        let mut batch = WriteBatch::new();
        for number in 0..2000 {
            let key = keys::current(1, vnode, format!("/directory/{number:040}").as_bytes());
            batch.put(Space::State, key, head(&record, packed_bytes, 0));
        }
        engine.write(batch).unwrap();
        VnodeLoad {
            vnode: vnode.into(),
            bytes: 2000 * packed_bytes as u64,
            ..VnodeLoad::default()
        }
    }

    #[test]
    fn a_move_counts_values_unpacked_and_a_snapshot_counts_them_packed() {
        let engine = MemoryEngine::new();
        let vnodes = [store(&engine, 7, 2000)];
        let ratios = measure(&engine, 1, 3, &vnodes).unwrap();
        assert_eq!((ratios.group, ratios.snapshot_percent), (3, 100));
        assert!((950..=1000).contains(&ratios.move_percent), "{ratios:?}");
    }

    #[test]
    fn deleted_records_are_not_copied_and_an_empty_group_has_the_default_ratios() {
        for (bytes, percent) in [(1 << 20, 0), (0, 100)] {
            let vnode = VnodeLoad {
                bytes,
                ..VnodeLoad::default()
            };
            let ratios = measure(&MemoryEngine::new(), 1, 3, &[vnode]).unwrap();
            assert_eq!([ratios.move_percent, ratios.snapshot_percent], [percent; 2]);
        }
    }

    #[test]
    fn vnodes_count_by_their_size() {
        let engine = MemoryEngine::new();
        // The vnodes take 40 MB on disk, and hold 80 MB of values.
        let vnodes = [store(&engine, 7, 5000), store(&engine, 9, 15_000)];
        let ratios = measure(&engine, 1, 3, &vnodes).unwrap();
        assert!((195..=200).contains(&ratios.move_percent), "{ratios:?}");
    }
}
