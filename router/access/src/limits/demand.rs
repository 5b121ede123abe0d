//! The cost of a step, before and after it runs.

use bytes::Bytes;
use caucus_api::shard::{Changes, Record, Span, Txn, Write};
use caucus_api::{LeaseStepKind, TxnOp, WriteAction, ZnodeStepKind};
use caucus_ring::Revision;
use caucus_router::{BatchOpResponse, Page, Read, Transacted, Written};
use prost::Message;

use super::usage::RESERVE_UNIT_BYTES;

/// A transaction with more compares and operations is expensive, even without a range.
const CHEAP_STEPS_MAX: usize = 16;
/// The directories of the keys that SDKs read to check what they hold.
const HELD_PREFIXES: [&[u8]; 3] = [b"/@lock/", b"/@election/", b"/@member/"];
/// The end of the key that kube-apiserver's liveness check reads. The kubelet restarts an API server whose checks wait.
const HEALTH_SUFFIX: &[u8] = b"/health";

/// A kind of request that maintains what a user holds. Each has its own reserve, so none can displace another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Upkeep {
    /// A lease keepalive or a heartbeat.
    Keepalive,
    /// A release, a revocation or the deletion of single keys, with which etcd and ZooKeeper clients unlock.
    Release,
    /// A check that a lock, a leadership or a membership still exists, or an API server's health check.
    HolderCheck,
    /// A watch that resumes at a revision.
    WatchRestoration,
}

/// A step that asks for admission. Only the steps of users are examined.
#[derive(Clone, Copy)]
pub(crate) enum StepDemand<'a> {
    /// A step that transfers no keys or values, and therefore never waits.
    Control(Option<Upkeep>),
    Get(&'a [u8]),
    Write(&'a Write),
    Txn(&'a Txn),
    Scan,
    /// A batch with this many operations and bytes.
    Batch(usize, usize),
}

/// The properties of a step that are known before it runs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StepCost {
    pub(super) bytes: u64,
    pub(super) is_expensive: bool,
    pub(super) is_write: bool,
    pub(super) may_wait: bool,
    pub(super) upkeep: Option<Upkeep>,
}

impl StepDemand<'_> {
    pub(super) fn cost(self, is_write: bool) -> StepCost {
        let (bytes, is_expensive, upkeep) = match self {
            StepDemand::Control(upkeep) => (0, false, upkeep),
            StepDemand::Get(key) => {
                let is_held = HELD_PREFIXES.iter().any(|it| key.starts_with(it));
                let is_check = is_held || key.ends_with(HEALTH_SUFFIX);
                (key.len(), false, is_check.then_some(Upkeep::HolderCheck))
            }
            StepDemand::Write(write) => match &write.action {
                Some(WriteAction::Txn(txn)) => return StepDemand::Txn(txn).cost(is_write),
                Some(WriteAction::Delete(_)) => (write.key.len(), false, Some(Upkeep::Release)),
                _ => (write.encoded_len(), false, None),
            },
            StepDemand::Txn(txn) => {
                let (bytes, is_expensive) = (txn.encoded_len(), weight(txn) > CHEAP_STEPS_MAX);
                let is_small = !is_expensive && bytes as u64 <= RESERVE_UNIT_BYTES;
                let is_release = is_small && only_removes(txn);
                (bytes, is_expensive, is_release.then_some(Upkeep::Release))
            }
            StepDemand::Scan => (0, true, None),
            StepDemand::Batch(count, bytes) => (bytes, count > CHEAP_STEPS_MAX, None),
        };
        StepCost {
            bytes: bytes as u64,
            is_expensive,
            is_write,
            may_wait: !matches!(self, StepDemand::Control(_)),
            upkeep,
        }
    }
}

/// Counts the compares and operations of all branches. One range exceeds [`CHEAP_STEPS_MAX`].
fn weight(txn: &Txn) -> usize {
    let of_span = |span: Option<&Span>| match span.is_some_and(|span| span.range) {
        true => CHEAP_STEPS_MAX + 1,
        false => 1,
    };
    let operations = txn.then.iter().chain(&txn.otherwise);
    let operations = operations.map(|operation| match &operation.operation {
        Some(TxnOp::Range(range)) => of_span(range.span.as_ref()),
        Some(TxnOp::Remove(remove)) => of_span(remove.span.as_ref()),
        Some(TxnOp::Txn(inner)) => weight(inner),
        // Each operation is a request of its own, so only a `multi` adds weight.
        Some(TxnOp::Znodes(znodes)) => znodes.steps.len().saturating_sub(1),
        Some(TxnOp::Place(_) | TxnOp::Change(_) | TxnOp::Sequence(_) | TxnOp::Lease(_)) | None => 1,
    });
    let compares = txn.compares.iter().map(|it| of_span(it.span.as_ref()));
    operations.chain(compares).sum()
}

fn only_removes(txn: &Txn) -> bool {
    let mut operations = txn.then.iter().chain(&txn.otherwise);
    !txn.then.is_empty()
        && operations.all(|operation| match &operation.operation {
            Some(TxnOp::Remove(_)) => true,
            Some(TxnOp::Lease(step)) => step.kind() != LeaseStepKind::Grant,
            Some(TxnOp::Znodes(znodes)) => znodes
                .steps
                .iter()
                .all(|it| it.kind() == ZnodeStepKind::Delete),
            _ => false,
        })
}

/// The result of a step.
pub(crate) trait MeteredResult {
    fn returned_bytes(&self) -> usize;

    /// The bytes that the groups report. An expensive step is charged at least what it returns.
    fn scanned_bytes(&self) -> u64 {
        0
    }
}

impl MeteredResult for Read {
    fn returned_bytes(&self) -> usize {
        self.record.as_ref().map_or(0, Message::encoded_len)
    }
}

impl MeteredResult for (Read, Option<Record>) {
    fn returned_bytes(&self) -> usize {
        self.0.returned_bytes() + self.1.as_ref().map_or(0, Message::encoded_len)
    }
}

impl MeteredResult for Written {
    fn returned_bytes(&self) -> usize {
        self.outcome.encoded_len()
    }
}

impl MeteredResult for BatchOpResponse {
    fn returned_bytes(&self) -> usize {
        match self {
            BatchOpResponse::Read(read) => read.returned_bytes(),
            BatchOpResponse::Partial(read) => read.head().returned_bytes() + read.value_bytes(),
            BatchOpResponse::Written(written) => written.returned_bytes(),
        }
    }
}

impl MeteredResult for (Changes, Revision) {
    fn scanned_bytes(&self) -> u64 {
        self.0.scanned_bytes()
    }

    fn returned_bytes(&self) -> usize {
        self.0.encoded_len()
    }
}

impl MeteredResult for Vec<Bytes> {
    fn returned_bytes(&self) -> usize {
        self.iter().map(Bytes::len).sum()
    }
}

impl MeteredResult for Page {
    fn scanned_bytes(&self) -> u64 {
        self.scanned_bytes
    }

    fn returned_bytes(&self) -> usize {
        self.items.iter().map(Message::encoded_len).sum()
    }
}

impl MeteredResult for Transacted {
    fn scanned_bytes(&self) -> u64 {
        self.scanned_bytes
    }

    fn returned_bytes(&self) -> usize {
        self.done.encoded_len()
    }
}
