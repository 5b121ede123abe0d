//! Samples of a group's keys, by requests and by size, from which the placement leader chooses split points.

use std::ops::ControlFlow;

use bytes::Bytes;
use caucus_engine::{Direction, Error, Reader, Space, keys};
use caucus_ring::{SPLIT_KEY_BYTES_MAX, VnodeRanges};
use xxhash_rust::xxh3::xxh3_64;

use crate::values::StoredRecord;

/// The maximum number of request samples that a group keeps between two reports.
const REQUEST_SAMPLES_MAX: usize = 512;
/// The maximum number of size samples of one scan.
const SIZE_SAMPLES_MAX: usize = 128;
/// The bytes that a size sample stands for at least, except for the last one.
const SIZE_STEP_MIN: u64 = 64 << 10;

/// The kind of a sampled request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SampleKind {
    /// A read of the key, or a listing that starts at it.
    Read,
    /// A write of the key.
    Write,
    /// A transaction that accesses its directory from the key up to this last key, or that also accesses this key of
    /// another directory.
    Transaction(Bytes),
}

/// A sampled request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestSample {
    /// The kind of the request.
    pub kind: SampleKind,
    /// The key, truncated to the length of a split point.
    pub key: Bytes,
    /// The number of reads or written keys that the sample stands for.
    pub count: u32,
}

/// A bounded, uniform selection of samples. When it is full, it halves itself and admits half as many new samples.
#[derive(Debug, Default)]
pub(crate) struct Reservoir {
    /// The samples, each with the number of halvings that it survives.
    kept: Vec<(u32, RequestSample)>,
    halvings: u32,
    offered: u64,
}

/// Copies a key, truncated to the length of a split point.
pub(crate) fn truncated(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&key[..key.len().min(SPLIT_KEY_BYTES_MAX)])
}

impl Reservoir {
    pub(crate) fn offer(&mut self, kind: SampleKind, key: &[u8], count: u32) {
        self.offered += 1;
        // A hash instead of a stride, which a periodic workload would defeat.
        let rank = xxh3_64(&self.offered.to_le_bytes()).trailing_zeros();
        if rank >= self.halvings {
            let key = truncated(key);
            self.kept.push((rank, RequestSample { kind, key, count }));
        }
        while self.kept.len() > REQUEST_SAMPLES_MAX {
            self.halvings += 1;
            self.kept.retain(|(rank, _)| *rank >= self.halvings);
        }
    }

    /// Returns the samples and starts afresh.
    pub(crate) fn take(&mut self) -> Vec<RequestSample> {
        let factor = 2_u32.saturating_pow(std::mem::take(&mut self.halvings));
        let samples = self.kept.drain(..).map(|(_, sample)| RequestSample {
            count: sample.count.saturating_mul(factor),
            ..sample
        });
        samples.collect()
    }
}

/// Scans the heads of live keys, and returns keys that divide them into parts of about equal size. Each key comes with the
/// stored bytes of the part that it ends. Blocks on disk I/O.
pub fn sizes(
    reader: &dyn Reader,
    storage: keys::StorageId,
    owned: &VnodeRanges,
) -> Result<Vec<(Bytes, u64)>, Error> {
    let (mut samples, mut step) = (Vec::<(Bytes, u64)>::new(), SIZE_STEP_MIN);
    for (vnode, start, end) in owned.iter() {
        let range = keys::current_between(storage, vnode.0, start, end);
        let mut scan = reader.scan(Space::State, &range.start, &range.end, Direction::Forward)?;
        let (mut last, mut bytes) = (Vec::new(), 0);
        scan.visit(&mut |at, stored| {
            let head = StoredRecord::decode(vnode, Bytes::copy_from_slice(stored));
            // Reads and consistency checks report a corrupt record.
            bytes += (at.len() + stored.len()) as u64
                + head.map_or(0, |it| u64::from(it.packed_bytes()));
            last.clear();
            last.extend(keys::parse_current(storage, at).map_or(&[][..], |(_, key)| key));
            if bytes >= step {
                samples.push((truncated(&last), std::mem::take(&mut bytes)));
            }
            if samples.len() >= SIZE_SAMPLES_MAX {
                let joined = |pair: &[(Bytes, u64)]| {
                    let bytes = pair.iter().map(|(_, bytes)| bytes).sum();
                    (pair[pair.len() - 1].0.clone(), bytes)
                };
                samples = samples.chunks(2).map(joined).collect();
                step *= 2;
            }
            ControlFlow::Continue(())
        })?;
        samples.extend((bytes > 0).then(|| (truncated(&last), bytes)));
    }
    Ok(samples)
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::Record;
    use caucus_engine::memory::MemoryEngine;
    use caucus_engine::{Engine, WriteBatch};
    use caucus_ring::Vnode;
    use prost::Message;

    use super::*;

    #[test]
    fn reservoir_is_bounded_and_keeps_the_rates_of_alternating_keys() {
        let mut reservoir = Reservoir::default();
        for number in 0..100_000 {
            reservoir.offer(SampleKind::Write, [b"a", b"b"][number % 2], 1);
        }
        let samples = reservoir.take();
        assert!(samples.len() <= REQUEST_SAMPLES_MAX);
        for key in ["a", "b"] {
            let own = samples.iter().filter(|sample| sample.key == key);
            let count: u32 = own.map(|sample| sample.count).sum();
            assert!((40_000..60_000).contains(&count), "{count} of {key}");
        }
        reservoir.offer(SampleKind::Read, b"a", 1);
        assert_eq!(reservoir.take()[0].count, 1);
    }

    #[test]
    fn size_samples_divide_only_the_owned_range_evenly() {
        let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
        let record = Record {
            value: vec![0; 10_000].into(),
            ..Record::default()
        };
        let stored = Bytes::from(record.encode_to_vec());
        for number in 0..3000 {
            let key = format!("{number:04}");
            batch.put(
                Space::State,
                keys::current(1, 7, key.as_bytes()),
                stored.clone(),
            );
        }
        engine.write(batch).unwrap();
        let samples = sizes(&engine, 1, &VnodeRanges::range(Vnode(7), b"1000", b"")).unwrap();
        assert!((SIZE_SAMPLES_MAX / 2..=SIZE_SAMPLES_MAX).contains(&samples.len()));
        let megabytes = |below: &str| {
            let before = samples
                .iter()
                .filter(|(key, _)| &key[..] < below.as_bytes());
            (before.map(|(_, bytes)| bytes).sum::<u64>() + 500_000) / 1_000_000
        };
        assert_eq!(["1000", "2000", "3000"].map(megabytes), [0, 10, 20]);
    }
}
