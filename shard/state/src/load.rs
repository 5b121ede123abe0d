//! Per-vnode request counts and the hottest keys of a group. Requests are counted on the node that serves them and
//! reported by the leader's node.

use std::collections::{BTreeMap, HashMap};
use std::sync::{MutexGuard, OnceLock};

use bytes::Bytes;
use caucus_api::shard::{Record, Txn};
use caucus_ring::Vnode;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicU32, Ordering};

use crate::samples::{RequestSample, Reservoir, SampleKind, truncated};
use crate::scope::Routing;
use crate::txn;

/// The key of one in this many requests is sampled.
pub const SAMPLE: u32 = 64;
/// The maximum number of tracked keys. A new key then evicts the least frequent key and inherits its count.
const KEYS_MAX: usize = 256;
/// The maximum number of samples of one transaction. Each costs a pass over its keys.
const TXN_DIRECTORIES_MAX: usize = 8;
/// The number of vnodes whose counters are allocated together.
const CHUNK: usize = 256;

/// The request counters and hot keys of one group. Counters are allocated on first use.
#[derive(Debug, Default)]
pub struct RequestCounters {
    chunks: Chunks,
    keys: Mutex<HashMap<Bytes, u32>>,
    transactions: AtomicU32,
    samples: Mutex<Reservoir>,
}

type Chunk = OnceLock<Box<[Counts]>>;

/// The counters of all possible vnodes, in chunks.
#[derive(Debug)]
struct Chunks(Box<[Chunk]>);

impl Default for Chunks {
    fn default() -> Self {
        let chunks = (usize::from(u16::MAX) + 1) / CHUNK;
        Chunks((0..chunks).map(|_| Chunk::new()).collect())
    }
}

#[derive(Debug, Default)]
struct Counts {
    reads: AtomicU32,
    writes: AtomicU32,
}

/// The requests to one vnode since the counters were last reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VnodeRequests {
    /// The vnode.
    pub vnode: Vnode,
    /// The number of reads.
    pub reads: u32,
    /// The number of writes.
    pub writes: u32,
}

impl RequestCounters {
    /// Counts a read of a key.
    pub fn read(&self, vnode: Vnode, key: &[u8]) {
        self.count(&self.counts(vnode).reads, SampleKind::Read, key);
    }

    /// Counts a write of a key.
    pub(crate) fn wrote(&self, vnode: Vnode, key: &[u8]) {
        self.count(&self.counts(vnode).writes, SampleKind::Write, key);
    }

    /// Counts a transaction that has written keys. A sample of each written directory ends at a key of another vnode
    /// that the transaction accesses, or else at its last key in this one.
    pub(crate) fn transacted(
        &self,
        routing: &Routing,
        tree: &Txn,
        written: &BTreeMap<Bytes, Option<Record>>,
    ) {
        if written.is_empty() || !is_sampled(&self.transactions) {
            return;
        }
        let mut directories = BTreeMap::<&[u8], u32>::new();
        for key in written.keys() {
            *directories
                .entry(routing.rules.routing_key(key).as_bytes())
                .or_default() += 1;
        }
        let accessed = txn::read_write_set(tree);
        for (prefix, keys) in directories.into_iter().take(TXN_DIRECTORIES_MAX) {
            let Some((first, last)) = accessed.extent(prefix) else {
                continue;
            };
            let last = txn::key_outside(tree, routing, routing.vnode(&first)).unwrap_or(&last);
            if first != last {
                let kind = SampleKind::Transaction(truncated(last));
                self.samples()
                    .offer(kind, &first, keys.saturating_mul(SAMPLE));
            }
        }
    }

    fn count(&self, counter: &AtomicU32, kind: SampleKind, key: &[u8]) {
        if is_sampled(counter) {
            self.samples().offer(kind, key, SAMPLE);
            self.note(key);
        }
    }

    #[cold]
    fn note(&self, key: &[u8]) {
        let mut keys = self.keys();
        if let Some(seen) = keys.get_mut(key) {
            *seen += 1;
            return;
        }
        let mut seen = 0;
        if keys.len() >= KEYS_MAX {
            let least = keys.iter().min_by_key(|(key, seen)| (**seen, *key));
            if let Some((least, count)) = least.map(|(key, seen)| (key.clone(), *seen)) {
                keys.remove(&least);
                seen = count;
            }
        }
        keys.insert(Bytes::copy_from_slice(key), seen + 1);
    }

    fn counts(&self, vnode: Vnode) -> &Counts {
        let number = usize::from(vnode.0);
        let chunk = self.chunks.0[number / CHUNK]
            .get_or_init(|| (0..CHUNK).map(|_| Counts::default()).collect());
        &chunk[number % CHUNK]
    }

    /// Returns and resets the counts of all vnodes that had requests, and the hottest keys with their sample counts.
    pub fn take(&self) -> (Vec<VnodeRequests>, HashMap<Bytes, u32>) {
        let mut counted = Vec::new();
        for (number, chunk) in self.chunks.0.iter().enumerate() {
            for (place, counts) in chunk.get().into_iter().flatten().enumerate() {
                let reads = counts.reads.swap(0, Ordering::Relaxed);
                let writes = counts.writes.swap(0, Ordering::Relaxed);
                if reads > 0 || writes > 0 {
                    counted.push(VnodeRequests {
                        vnode: Vnode((number * CHUNK + place) as u16),
                        reads,
                        writes,
                    });
                }
            }
        }
        (counted, std::mem::take(&mut *self.keys()))
    }

    /// Returns and resets the sampled requests.
    pub fn take_samples(&self) -> Vec<RequestSample> {
        self.samples().take()
    }

    fn samples(&self) -> MutexGuard<'_, Reservoir> {
        self.samples.lock().expect("the mutex is not poisoned")
    }

    fn keys(&self) -> MutexGuard<'_, HashMap<Bytes, u32>> {
        self.keys.lock().expect("the mutex is not poisoned")
    }
}

/// Counts a request. The last request of each interval is sampled, so that a key with a single request is not tracked.
fn is_sampled(counter: &AtomicU32) -> bool {
    counter.fetch_add(1, Ordering::Relaxed) % SAMPLE == SAMPLE - 1
}

#[cfg(test)]
mod tests {
    use caucus_api::TxnOp;
    use caucus_api::shard::{Operation, Place, Put};
    use caucus_ring::Ring;

    use super::*;

    /// Returns the first and the last key of the samples of a transaction that puts keys with a lease.
    fn sampled(keys: &[&'static str]) -> Vec<(Bytes, SampleKind)> {
        let routing = Routing {
            ring: Ring::shared(4096).unwrap(),
            rules: Default::default(),
        };
        let keys = keys.iter().map(|key| Bytes::from(*key));
        let put = Some(Put {
            lease: 7,
            ..Put::default()
        });
        let then = keys.clone().map(|key| Operation {
            operation: Some(TxnOp::Place(Place {
                key,
                put: put.clone(),
                ..Place::default()
            })),
            ..Operation::default()
        });
        let tree = Txn {
            then: then.collect(),
            ..Txn::default()
        };
        let (load, written) = (
            RequestCounters::default(),
            keys.map(|key| (key, None)).collect(),
        );
        (0..SAMPLE).for_each(|_| load.transacted(&routing, &tree, &written));
        load.take_samples()
            .into_iter()
            .map(|it| (it.key, it.kind))
            .collect()
    }

    #[test]
    fn transactions_are_sampled_with_their_reach_and_without_their_leases() {
        let reach = |first: &'static str, last: &'static str| {
            (Bytes::from(first), SampleKind::Transaction(last.into()))
        };
        assert_eq!(sampled(&["/a/b/1"]), []);
        assert_eq!(sampled(&["/a/b/1", "/a/b/2"]), [reach("/a/b/1", "/a/b/2")]);
        let both = [reach("/a/b/1", "/a/c/1"), reach("/a/c/1", "/a/b/1")];
        assert_eq!(sampled(&["/a/b/1", "/a/c/1"]), both);
    }

    #[test]
    fn hot_keys_are_sampled_and_counts_reset() {
        let load = RequestCounters::default();
        for _ in 0..10 * SAMPLE {
            load.wrote(Vnode(7), b"busy");
        }
        for number in 0..SAMPLE - 1 {
            load.read(Vnode(65535), &number.to_be_bytes());
        }
        let (counted, keys) = load.take();
        let expected = |vnode, reads, writes| VnodeRequests {
            vnode: Vnode(vnode),
            reads,
            writes,
        };
        let all = [expected(7, 0, 640), expected(65535, 63, 0)];
        assert_eq!(counted, all);
        assert_eq!(keys, HashMap::from([("busy".into(), 10)]));
        assert_eq!(load.take(), (Vec::new(), HashMap::new()));
        for number in 0..=KEYS_MAX as u32 {
            load.note(&number.to_be_bytes());
        }
        assert_eq!(load.take().1.len(), KEYS_MAX);
    }
}
