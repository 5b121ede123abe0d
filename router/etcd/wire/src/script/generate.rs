//! Generates the steps of a script from a seed.

use bytes::Bytes;
use caucus_planted::NameProfile;

use super::normal::revision_of;
use super::{STEPS, ScriptStep};
use crate::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

/// The number of keys in one set of related names. A script has two sets, so that its keys span more groups.
const KEYS: usize = 8;

/// Few values, so that they repeat.
const VALUES: [&[u8]; 5] = [b"", b"one", b"three", b"two", b"\x00\xfe"];

/// A revision that no server reaches.
const FUTURE: i64 = 1 << 50;

/// A lease id that does not exist, because scripts grant no leases.
const NO_LEASE: i64 = 77;

/// The maximum nesting depth of transactions.
const DEPTH: usize = 2;

/// The average number of steps between compactions.
const COMPACTION: u64 = 40;

pub(super) fn steps(seed: u64) -> Vec<ScriptStep> {
    let sets = [seed, !seed].map(|seed| NameProfile::KEY.without_reserved().names(seed, KEYS));
    let mut keys = sets.concat();
    // This key has no finite prefix end.
    keys.push(vec![0xff; 2]);
    let mut make = Generator {
        keys,
        state: seed,
        step: 0,
    };
    let mut steps = Vec::with_capacity(STEPS);
    for step in 0..STEPS {
        make.step = step;
        steps.push(make.step());
    }
    steps
}

/// A SplitMix64 generator, so that a seed's script does not depend on a library version.
struct Generator {
    keys: Vec<Vec<u8>>,
    state: u64,
    step: usize,
}

impl Generator {
    fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    /// Returns `true` with probability `1 / cases`.
    fn one_in(&mut self, cases: u64) -> bool {
        self.below(cases) == 0
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        let at = self.below(from.len() as u64);
        from[usize::try_from(at).unwrap_or_default()]
    }

    fn key(&mut self) -> Bytes {
        let at = self.below(self.keys.len() as u64);
        Bytes::copy_from_slice(&self.keys[at as usize])
    }

    /// Returns the revision of an earlier step, usually a recent one.
    fn revision(&mut self) -> i64 {
        let back = if self.one_in(5) { 200 } else { 25 };
        let back = usize::try_from(self.below(back)).unwrap_or_default();
        revision_of(self.step.saturating_sub(back + 1))
    }

    fn step(&mut self) -> ScriptStep {
        if self.one_in(COMPACTION) {
            return ScriptStep::Compact(self.compact());
        }
        if self.one_in(20) {
            return self.bad();
        }
        match self.below(20) {
            0..6 => ScriptStep::Put(self.put()),
            6..8 => ScriptStep::DeleteRange(self.delete_range()),
            8..13 => ScriptStep::Txn(self.outer_txn()),
            _ => ScriptStep::Range(self.range()),
        }
    }

    /// Returns a key and a range end.
    fn span(&mut self) -> (Bytes, Bytes) {
        let key = self.key();
        match self.below(10) {
            0..3 => (key, Bytes::new()),
            3..6 => {
                // The prefix is a whole key, a directory or a part of a segment.
                let length = key.len().saturating_sub(self.pick(&[0, 0, 1, 2, 4, 8]));
                let prefix = key.slice(..length.max(1));
                (prefix.clone(), end_of_prefix(&prefix))
            }
            6 => (key, Bytes::from_static(b"\0")),
            7 => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
            // The range may be reversed or empty.
            _ => (key, self.key()),
        }
    }

    fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.span();
        let mut request = RangeRequest {
            key,
            range_end,
            ..RangeRequest::default()
        };
        if self.one_in(2) {
            request.limit = self.pick(&[1, 2, 3, 5, 100, -1]);
        }
        if self.one_in(3) {
            request.revision = self.revision();
        } else if self.one_in(30) {
            request.revision = -1;
        }
        if self.one_in(2) {
            request.sort_order = self.pick(&[0, 1, 2]);
            request.sort_target = self.pick(&[0, 1, 2, 3, 4]);
        }
        request.keys_only = self.one_in(5);
        request.count_only = self.one_in(8);
        if self.one_in(4) {
            let revision = self.revision();
            match self.below(4) {
                0 => request.min_mod_revision = revision,
                1 => request.max_mod_revision = revision,
                2 => request.min_create_revision = revision,
                _ => request.max_create_revision = revision,
            }
            if self.one_in(4) {
                request.min_mod_revision = self.revision();
                request.max_create_revision = self.revision();
            }
        }
        request
    }

    fn put(&mut self) -> PutRequest {
        let mut request = PutRequest {
            key: self.key(),
            prev_kv: self.one_in(3),
            ignore_value: self.one_in(8),
            ignore_lease: self.one_in(8),
            ..PutRequest::default()
        };
        if !request.ignore_value {
            request.value = Bytes::from_static(self.pick(&VALUES));
        }
        if self.one_in(40) {
            request.lease = NO_LEASE;
        }
        request
    }

    /// Generates a delete. Wide ranges are rare, so that enough keys remain to read.
    fn delete_range(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = match self.one_in(3) {
            true => self.span(),
            false => (self.key(), Bytes::new()),
        };
        DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.one_in(2),
        }
    }

    fn compact(&mut self) -> CompactionRequest {
        let revision = match self.below(8) {
            0 => FUTURE,
            1 => -1,
            _ => self.revision(),
        };
        CompactionRequest {
            revision,
            physical: self.one_in(2),
        }
    }

    /// Generates a top-level transaction. The duplicate key check misses a conflict between an unbounded delete and a
    /// put, and etcd 3.4 crashes if that put keeps the deleted value or lease. Such puts therefore keep neither.
    fn outer_txn(&mut self) -> TxnRequest {
        let mut txn = self.txn(DEPTH);
        if deletes_to_the_end(&txn) {
            keep_nothing(&mut txn);
        }
        txn
    }

    fn txn(&mut self, depth: usize) -> TxnRequest {
        let compares = self.below(3);
        TxnRequest {
            compare: (0..compares).map(|_| self.compare()).collect(),
            success: self.operations(depth),
            failure: self.operations(depth),
        }
    }

    fn operations(&mut self, depth: usize) -> Vec<RequestOp> {
        let count = self.below(4);
        let operation = |_| {
            let request = match self.below(12) {
                0..4 => Request::RequestPut(self.put()),
                4..6 => Request::RequestDeleteRange(self.delete_range()),
                6..8 if depth > 0 => Request::RequestTxn(self.txn(depth - 1)),
                _ => Request::RequestRange(self.range()),
            };
            RequestOp {
                request: Some(request),
            }
        };
        (0..count).map(operation).collect()
    }

    fn compare(&mut self) -> Compare {
        let targets = [
            CompareTarget::Version,
            CompareTarget::Create,
            CompareTarget::Mod,
            CompareTarget::Value,
            CompareTarget::Lease,
        ];
        let results = [
            CompareResult::Equal,
            CompareResult::Greater,
            CompareResult::Less,
            CompareResult::NotEqual,
        ];
        let (key, range_end) = match self.one_in(3) {
            true => self.span(),
            false => (self.key(), Bytes::new()),
        };
        let target = self.pick(&targets);
        // A missing operand counts as zero, and so does an operand for a different target.
        let given = match self.one_in(12) {
            true => self.pick(&targets),
            false => target,
        };
        Compare {
            result: self.pick(&results).into(),
            target: target.into(),
            key,
            range_end,
            target_union: (!self.one_in(12)).then(|| self.compared(given)),
        }
    }

    fn compared(&mut self, target: CompareTarget) -> TargetUnion {
        let revision = if self.one_in(3) { 0 } else { self.revision() };
        match target {
            CompareTarget::Version => TargetUnion::Version(self.pick(&[0, 1, 2, 3])),
            CompareTarget::Create => TargetUnion::CreateRevision(revision),
            CompareTarget::Mod => TargetUnion::ModRevision(revision),
            CompareTarget::Value => TargetUnion::Value(Bytes::from_static(self.pick(&VALUES))),
            CompareTarget::Lease => TargetUnion::Lease(self.pick(&[0, NO_LEASE])),
        }
    }

    /// Generates a step that every server rejects. Undefined sort options are omitted, because they crash etcd 3.4.
    fn bad(&mut self) -> ScriptStep {
        let mut put = self.put();
        let mut range = self.range();
        let mut txn = self.outer_txn();
        match self.below(10) {
            0 => put.key.clear(),
            1 => {
                put.ignore_value = true;
                put.value = "v".into();
            }
            2 => {
                put.ignore_lease = true;
                put.lease = NO_LEASE;
            }
            3 => put.lease = NO_LEASE,
            4 => {
                range.key.clear();
                return ScriptStep::Range(range);
            }
            5 => {
                range.revision = FUTURE;
                return ScriptStep::Range(range);
            }
            6 => return ScriptStep::DeleteRange(DeleteRangeRequest::default()),
            7 => {
                txn.success.push(RequestOp::default());
                return ScriptStep::Txn(txn);
            }
            8 => {
                txn.compare.push(Compare::default());
                return ScriptStep::Txn(txn);
            }
            _ => {
                let read = Request::RequestRange(range);
                let read = RequestOp {
                    request: Some(read),
                };
                txn.failure = vec![read; 129];
                return ScriptStep::Txn(txn);
            }
        }
        ScriptStep::Put(put)
    }
}

fn deletes_to_the_end(txn: &TxnRequest) -> bool {
    let mut operations = txn.success.iter().chain(&txn.failure);
    operations.any(|operation| match &operation.request {
        Some(Request::RequestDeleteRange(request)) => request.range_end == "\0",
        Some(Request::RequestTxn(nested)) => deletes_to_the_end(nested),
        _ => false,
    })
}

fn keep_nothing(txn: &mut TxnRequest) {
    for operation in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut operation.request {
            Some(Request::RequestPut(request)) => {
                request.ignore_value = false;
                request.ignore_lease = false;
            }
            Some(Request::RequestTxn(nested)) => keep_nothing(nested),
            _ => {}
        }
    }
}

/// Returns the first key after all keys with the prefix, or one zero byte (unbounded) if there is none.
fn end_of_prefix(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(b"\0")
}
