//! Transaction planning: selects the participants and the coordinator.
//!
//! The home of a transaction is its smallest key or range start. The group that owns the home executes the
//! transaction if it is the only participant, and coordinates it otherwise (shard/protocols/request-ids.md, shard/protocols/transactions.md).

mod forgotten;
pub(crate) mod pieces;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caucus_api::shard::{
    NoOpMode, Participant, Position, Prepare, RangeRead, Reply, RequestId, Span, Txn, TxnDone,
    Write,
};
use caucus_api::txn::{TxnBuilder, always_changes, only, reads_only};
use caucus_api::{ReplyBody, RequestBody, TxnOp, WriteAction};
use caucus_ring::{ClusterMap, GroupId, Revision, Vnode, VnodeRanges, VnodeSet, lease_key};
use futures::FutureExt;
use prost::Message;
use tokio::time::Instant;

use crate::attempt::{RequestError, RouteTarget};
use crate::lease_attach::{Reopenings, is_lease_missing, is_not_open};
use crate::retry::Retry;
use crate::router::{IDS_MAX, unexpected_reply};
use crate::{Error, IdempotencyKey, Outcome, Reason, Router};

/// The maximum number of executions of a transaction that each find a different set of its leases missing.
const MISSES_MAX: usize = 4;

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct Transacted {
    /// The branches taken, and the results of their operations.
    pub done: TxnDone,
    /// The store's revision, at or above the transaction's.
    pub revision: Revision,
    /// The transaction's position in its group's log. `None` for a cross-group transaction, which appears in several
    /// logs, for a read-only one, which appears in none, and for one that an earlier attempt executed.
    pub position: Option<Position>,
    /// The [cost](caucus_api::scan_cost) of the reads in all groups, also if the transaction has a problem.
    pub scanned_bytes: u64,
}

/// Returns the deadline for a step that starts now.
type DeadlineFn<'a> = &'a (dyn Fn() -> Instant + Sync);

/// The request id and execution options of a transaction.
#[derive(Clone, Copy)]
struct TxnIdentity {
    id: RequestId,
    /// The request fingerprint, if the client supplied an idempotency key.
    fingerprint: u64,
    has_optional_key: bool,
    /// The minimum revision at which a read-only transaction reads.
    at_least: Revision,
    no_op_mode: NoOpMode,
}

impl Router {
    /// Executes a transaction atomically at one revision. Transactions with the same idempotency key are executed once.
    /// This method fills in the vnodes of the spans. Every attempt uses the same request id, so retries do not execute
    /// the transaction again.
    ///
    /// If a transaction only deletes a range that exceeds the transaction limits, a task deletes the range in chunks.
    pub async fn txn(
        &self,
        txn: Txn,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Transacted, Error> {
        let next = || deadline;
        let transacted = self.txn_as(txn, name, NoOpMode::Execute, &next).await?;
        transacted.require_results()
    }

    /// Like [`txn`](Self::txn), but a single-group transaction that changes nothing gets no revision of its own and is
    /// served at the last granted revision. `no_op_mode` selects how a no-op is detected first. `next` returns the
    /// deadline for the transaction, or for each chunk of a large deletion.
    pub async fn txn_unless_no_op(
        &self,
        txn: Txn,
        no_op_mode: NoOpMode,
        next: DeadlineFn<'_>,
    ) -> Result<Transacted, Error> {
        let transacted = self.txn_as(txn, None, no_op_mode, next).await?;
        transacted.require_results()
    }

    /// Whether the group of `home` confirms that it stores an idempotency key. The probe reads a future revision, so
    /// the group always rejects it and stores nothing. The check of the idempotency key precedes that read.
    pub async fn has_executed(
        &self,
        home: &Bytes,
        name: IdempotencyKey,
        deadline: Instant,
    ) -> bool {
        let read = RangeRead {
            span: Some(only(home)),
            revision: i64::MAX,
            ..RangeRead::default()
        };
        let (mut probe, name) = (TxnBuilder::new().range(read).build(), name.mismatched());
        let rejected = self
            .txn_once(&mut probe, Some(name), NoOpMode::Execute, deadline)
            .await;
        rejected.is_err_and(|error| error.reason == Reason::IdempotencyKeyReused)
    }

    async fn txn_as(
        &self,
        mut txn: Txn,
        name: Option<IdempotencyKey>,
        no_op_mode: NoOpMode,
        next: DeadlineFn<'_>,
    ) -> Result<Transacted, Error> {
        let removal = pieces::lone_removal(&mut txn);
        let whole = self.txn_whole(txn, name, no_op_mode, next()).await;
        match removal {
            Some(removal) if pieces::needs_chunks(&whole) => {
                let refused = whole.map_or(0, |whole| whole.scanned_bytes);
                // This rare path is boxed to keep the common future small.
                let mut removed = self.remove_in_pieces(removal, name, next).await?;
                removed.scanned_bytes += refused;
                Ok(removed)
            }
            Some(_) | None => whole,
        }
    }

    /// Executes a transaction at a single revision, without chunking.
    async fn txn_whole(
        &self,
        mut txn: Txn,
        mut name: Option<IdempotencyKey>,
        no_op_mode: NoOpMode,
        deadline: Instant,
    ) -> Result<Transacted, Error> {
        let (mut missed, mut misses, mut reopenings) = (None, 0, Reopenings::default());
        while misses < MISSES_MAX {
            let found = self.open_for_txn(&mut txn, deadline).await?;
            let transacted = loop {
                match self.txn_once(&mut txn, name, no_op_mode, deadline).await {
                    Ok(transacted) => break transacted,
                    Err(error) => name = Some(IdempotencyKey::after(name, error)?),
                }
            };
            if is_not_open(&transacted.done) {
                let paused = self.prepare_reopening(&found.leases, &mut reopenings, deadline);
                paused.boxed().await?;
            } else if is_lease_missing(&transacted.done)
                && !found.missing.is_empty()
                && has_branches(&txn)
                && missed.as_ref() != Some(&found.missing)
            {
                // The lease may have been granted between the two steps. It is an error only if it is still missing on
                // the next try. A transaction without branches would also have failed at the time of the first step.
                (missed, misses) = (Some(found.missing), misses + 1);
            } else {
                return Ok(transacted);
            }
        }
        Err(Error::lease_not_found())
    }

    async fn txn_once(
        &self,
        txn: &mut Txn,
        name: Option<IdempotencyKey>,
        mut no_op_mode: NoOpMode,
        deadline: Instant,
    ) -> Result<Transacted, Error> {
        let mut scanned = 0;
        if let Some(name) = name {
            let under = TxnIdentity {
                id: name.id(self.highest()),
                fingerprint: name.fingerprint(),
                has_optional_key: name.is_optional,
                at_least: Revision(0),
                no_op_mode: NoOpMode::Execute,
            };
            let transacted = self.txn_under(txn, under, &mut scanned, deadline).await?;
            return transacted.ok_or_else(|| unexpected_reply(Outcome::NotApplied));
        }
        let reads = reads_only(txn);
        // The transaction always modifies something.
        let changes = txn.compares.is_empty() && txn.then.iter().any(always_changes);
        if reads || changes {
            no_op_mode = NoOpMode::Execute;
        }
        let mut at_least = match reads || no_op_mode == NoOpMode::Evaluate {
            true => self.granted(deadline).await?,
            false => Revision(0),
        };
        let mut ids = 1;
        loop {
            let ticket = self.begin(1);
            let under = TxnIdentity {
                id: ticket.id(0),
                fingerprint: 0,
                has_optional_key: false,
                at_least,
                no_op_mode,
            };
            match self.txn_under(txn, under, &mut scanned, deadline).await {
                Ok(Some(transacted)) => return Ok(transacted),
                // A guessed no-op must be confirmed by a read. A transaction that does modify something is executed.
                Ok(None) => {
                    (no_op_mode, at_least) = match no_op_mode {
                        NoOpMode::Skip => (NoOpMode::Evaluate, self.granted(deadline).await?),
                        NoOpMode::Evaluate | NoOpMode::Execute => (NoOpMode::Execute, Revision(0)),
                    };
                }
                Err(error) if error.is_stale_id() && ids < IDS_MAX && self.newer(&ticket) => {
                    ids += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns `None` if the leader skipped the transaction. `scanned` adds up the cost of the calls.
    async fn txn_under(
        &self,
        txn: &mut Txn,
        mut under: TxnIdentity,
        scanned: &mut u64,
        deadline: Instant,
    ) -> Result<Option<Transacted>, Error> {
        let mut retry =
            Retry::new(true, under.id.sequence).with_optional_key(under.has_optional_key);
        loop {
            let table = self.table();
            let epoch = table.as_ref().map(|table| table.epoch());
            let failed = match table {
                None => RequestError::Stale { is_unknown: false },
                Some(table) => {
                    let (home, is_cross_group, write) = plan(table.map(), txn, under);
                    let (target, body) =
                        (RouteTarget::Group(&table, home), RequestBody::Write(write));
                    let retry = retry.clone().with_queueing(is_cross_group);
                    let retry = retry.with_no_op_mode(under.no_op_mode);
                    // A later attempt must not be skipped, because this one may have been executed.
                    under.no_op_mode = NoOpMode::Execute;
                    let sent =
                        self.run_target(target, &body, under.at_least.0, retry, deadline, None);
                    match sent.await {
                        Ok(reply) => return transacted(reply, scanned),
                        Err(failed) => failed,
                    }
                }
            };
            self.pause_for_map(failed, &mut retry, deadline).await?;
            // A key's new group would reject the old opening, which costs a whole attempt. A failed opening reports
            // that nothing was applied, and only `txn_whole` can confirm a missing lease of a branch.
            let is_new_map = self.table().map(|table| table.epoch()) != epoch;
            if is_new_map && !retry.is_unknown() && !has_branches(txn) {
                self.open_for_txn(txn, deadline).await?;
            }
        }
    }
}

/// Returns whether the stored data may determine which operations run.
fn has_branches(txn: &Txn) -> bool {
    let mut operations = txn.then.iter();
    !txn.compares.is_empty() || operations.any(|it| matches!(it.operation, Some(TxnOp::Txn(_))))
}

fn transacted(reply: Reply, scanned: &mut u64) -> Result<Option<Transacted>, Error> {
    *scanned += reply.scan_cost();
    match reply.body {
        Some(ReplyBody::Txn(done)) => Ok(Some(Transacted {
            done,
            revision: Revision(reply.revision),
            position: reply.position,
            scanned_bytes: *scanned,
        })),
        Some(ReplyBody::Skipped(_)) => Ok(None),
        Some(_) | None => Err(unexpected_reply(Outcome::Unknown)),
    }
}

/// Fills in the vnodes of all spans. Returns the home group, whether other groups participate, and the encoded write.
fn plan(map: &ClusterMap, txn: &mut Txn, under: TxnIdentity) -> (GroupId, bool, Bytes) {
    let key = smallest_key(txn);
    let home = map.home(&key);
    let shares = shares(map, txn, home);
    let is_cross_group = shares.is_some();
    // The transaction is moved into the message and back, because a clone would cost more than the encoding.
    let lent = std::mem::take(txn);
    let action = match shares {
        None => WriteAction::Txn(lent),
        Some(shares) => WriteAction::Prepare(Prepare {
            txn: Some(lent),
            coordinator: home.0,
            participants: participants(shares, home),
            ..Prepare::default()
        }),
    };
    let write = Write {
        id: Some(under.id),
        fingerprint: under.fingerprint,
        key,
        rules_version: map.rules().version(),
        action: Some(action),
        ..Write::default()
    };
    let encoded = write.encode_to_vec().into();
    if let Some(
        WriteAction::Txn(lent)
        | WriteAction::Prepare(Prepare {
            txn: Some(lent), ..
        }),
    ) = write.action
    {
        *txn = lent;
    }
    (home, is_cross_group, encoded)
}

/// Fills in the vnodes of all spans, and returns each group's share, or `None` if `home` has all keys.
fn shares(
    map: &ClusterMap,
    txn: &mut Txn,
    home: GroupId,
) -> Option<BTreeMap<GroupId, VnodeRanges>> {
    let mut vnodes = VnodeRanges::new();
    // The split vnodes in which a group has single keys. Its share is then its whole part, whatever the number of keys.
    let mut parts = BTreeSet::<(GroupId, Vnode)>::new();
    visit(txn, &mut |touched| {
        let (vnode, group) = match touched {
            Touched::Key(key) => map.locate(key),
            Touched::Lease(id) => {
                let vnode = map.ring().lease_vnode(id);
                (vnode, map.owner(vnode))
            }
            Touched::Range(span) => {
                let range = map.route_range(&span.start, &span.end);
                crate::trace::record_range(map, &range);
                span.vnodes = range.to_packed().into();
                return vnodes.union_with(&range);
            }
        };
        match map.splits().is_split(vnode) {
            true => _ = parts.insert((group, vnode)),
            false => vnodes.insert(vnode),
        }
    });
    let mut shares = BTreeMap::from_iter(map.split_by_group(&vnodes));
    let mut groups = shares.keys().chain(parts.iter().map(|(group, _)| group));
    if groups.all(|group| *group == home) {
        return None;
    }
    for (group, vnode) in parts {
        let part = map.owned_in(group, VnodeSet::single(vnode));
        shares.entry(group).or_default().union_with(&part);
    }
    Some(shares)
}

fn participants(mut shares: BTreeMap<GroupId, VnodeRanges>, home: GroupId) -> Vec<Participant> {
    // The home group participates even if it holds none of the keys: the start of a range may hash to a vnode outside
    // the range.
    shares.entry(home).or_default();
    let shares = shares.into_iter();
    shares
        .map(|(group, vnodes)| Participant {
            group: group.0,
            vnodes: vnodes.to_packed().into(),
        })
        .collect()
}

/// Returns the smallest key or range start of a transaction. If there is none, returns the key of its first lease, or
/// an empty key if it touches nothing.
pub fn smallest_key(txn: &mut Txn) -> Bytes {
    let (mut smallest, mut lease): (Option<Bytes>, Option<u64>) = (None, None);
    visit(txn, &mut |touched| {
        let key = match touched {
            Touched::Key(key) => &*key,
            Touched::Range(span) => &span.start,
            Touched::Lease(id) => {
                lease = lease.or(Some(id));
                return;
            }
        };
        if smallest.as_ref().is_none_or(|smallest| key < smallest) {
            smallest = Some(key.clone());
        }
    });
    let name = || lease.map(|id| Bytes::copy_from_slice(&lease_key(id)));
    smallest.or_else(name).unwrap_or_default()
}

/// A key, lease or range that a transaction accesses.
enum Touched<'a> {
    Key(&'a mut Bytes),
    /// A lease, which is accessed in its home vnode.
    Lease(u64),
    Range(&'a mut Span),
}

fn visit(txn: &mut Txn, seen: &mut dyn FnMut(Touched<'_>)) {
    for compare in &mut txn.compares {
        visit_span(compare.span.as_mut(), seen);
    }
    for operation in txn.then.iter_mut().chain(&mut txn.otherwise) {
        match &mut operation.operation {
            Some(TxnOp::Range(range)) => visit_span(range.span.as_mut(), seen),
            Some(TxnOp::Remove(remove)) => visit_span(remove.span.as_mut(), seen),
            Some(TxnOp::Place(place)) => seen(Touched::Key(&mut place.key)),
            Some(TxnOp::Change(change)) => seen(Touched::Key(&mut change.key)),
            Some(TxnOp::Lease(step)) => seen(Touched::Lease(step.id)),
            Some(TxnOp::Sequence(sequence)) => seen(Touched::Key(&mut sequence.counter)),
            Some(TxnOp::Znodes(znodes)) => seen(Touched::Key(&mut znodes.root)),
            Some(TxnOp::Txn(inner)) => visit(inner, seen),
            None => {}
        }
    }
}

fn visit_span(span: Option<&mut Span>, seen: &mut dyn FnMut(Touched<'_>)) {
    match span {
        Some(span) if span.range => seen(Touched::Range(span)),
        Some(span) => seen(Touched::Key(&mut span.start)),
        None => {}
    }
}
