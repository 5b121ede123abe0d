//! Traversal of a transaction tree.

use caucus_api::TxnOp;
use caucus_api::limits::{
    KEY_BYTES_MAX, LEASE_TTL_S_MAX, TXN_DEPTH_MAX, TXN_OPERATIONS_MAX, VALUE_BYTES_MAX,
};
use caucus_api::range::prefix_end;
use caucus_api::shard::{Compare, Operation, Place, Put, Span, Txn};
use caucus_ring::{InvalidVnodeSet, Vnode, VnodeRanges, VnodeSet};
use smallvec::SmallVec;

use super::locks::ReadWriteSet;
use super::{sequence, znode_keys};
use crate::leases;
use crate::scope::Routing;

/// An operation other than a nested transaction, with its number in the whole tree.
#[derive(Debug, Clone, Copy)]
pub struct NumberedOp<'a> {
    pub number: u32,
    pub operation: &'a Operation,
}

/// A list with an item per compare or operation, which needs no allocation for a typical transaction.
pub(super) type ShortList<T> = SmallVec<T, 4>;

/// A compare or an operation in a tree.
enum TxnTreeItem<'a> {
    Compare(&'a Compare),
    Op(NumberedOp<'a>),
}

/// Visits both branches of a whole tree, in numbering order.
fn visit<'a>(txn: &'a Txn, number: &mut u32, seen: &mut dyn FnMut(TxnTreeItem<'a>)) {
    for compare in &txn.compares {
        seen(TxnTreeItem::Compare(compare));
    }
    for operation in txn.then.iter().chain(&txn.otherwise) {
        match &operation.operation {
            Some(TxnOp::Txn(inner)) => visit(inner, number, seen),
            Some(
                TxnOp::Range(_)
                | TxnOp::Place(_)
                | TxnOp::Remove(_)
                | TxnOp::Change(_)
                | TxnOp::Lease(_)
                | TxnOp::Sequence(_)
                | TxnOp::Znodes(_),
            )
            | None => {
                let step = NumberedOp {
                    number: *number,
                    operation,
                };
                *number += 1;
                seen(TxnTreeItem::Op(step));
            }
        }
    }
}

/// Returns all compares of a tree.
pub(crate) fn compares(txn: &Txn) -> ShortList<&Compare> {
    let mut compares = ShortList::new();
    visit(txn, &mut 0, &mut |node| {
        if let TxnTreeItem::Compare(compare) = node {
            compares.push(compare);
        }
    });
    compares
}

/// Returns all operations of a tree except nested transactions.
pub(crate) fn steps(txn: &Txn) -> Vec<NumberedOp<'_>> {
    let mut steps = Vec::new();
    visit(txn, &mut 0, &mut |node| {
        if let TxnTreeItem::Op(step) = node {
            steps.push(step);
        }
    });
    steps
}

/// Returns the number of operations in a list, including nested ones.
pub(super) fn steps_of(operations: &[Operation]) -> u32 {
    let counts = operations
        .iter()
        .map(|operation| match &operation.operation {
            Some(TxnOp::Txn(inner)) => steps_of(&inner.then) + steps_of(&inner.otherwise),
            Some(_) | None => 1,
        });
    counts.sum()
}

/// Returns, for each transaction that is reached, in order, whether its compares hold. `held` has one value per compare
/// of the tree.
pub fn path(txn: &Txn, held: &[bool]) -> Vec<bool> {
    let mut path = Vec::new();
    walk(txn, held, true, &mut path);
    path
}

/// Traverses a subtree, reached or not, and returns the rest of `held`.
fn walk<'h>(txn: &Txn, held: &'h [bool], reached: bool, path: &mut Vec<bool>) -> &'h [bool] {
    let (own, mut rest) = held.split_at(txn.compares.len().min(held.len()));
    let holds = own.iter().all(|held| *held);
    if reached {
        path.push(holds);
    }
    for (operations, wanted) in [(&txn.then, true), (&txn.otherwise, false)] {
        for operation in operations {
            if let Some(TxnOp::Txn(inner)) = &operation.operation {
                rest = walk(inner, rest, reached && holds == wanted, path);
            }
        }
    }
    rest
}

/// Returns the operations on a path, in execution order.
pub fn chosen<'a>(txn: &'a Txn, path: &[bool]) -> ShortList<NumberedOp<'a>> {
    let mut chosen = ShortList::new();
    choose(txn, &mut path.iter(), true, &mut 0, &mut chosen);
    chosen
}

/// Collects the chosen operations. In unreached subtrees only the numbering advances.
fn choose<'a>(
    txn: &'a Txn,
    path: &mut std::slice::Iter<'_, bool>,
    reached: bool,
    number: &mut u32,
    chosen: &mut ShortList<NumberedOp<'a>>,
) {
    let holds = reached && path.next().copied().unwrap_or(false);
    for (operations, wanted) in [(&txn.then, true), (&txn.otherwise, false)] {
        let reached = reached && holds == wanted;
        for operation in operations {
            if let Some(TxnOp::Txn(inner)) = &operation.operation {
                choose(inner, path, reached, number, chosen);
                continue;
            }
            if reached {
                chosen.push(NumberedOp {
                    number: *number,
                    operation,
                });
            }
            *number += 1;
        }
    }
}

/// Whether the path depends on the state.
pub fn has_compares(txn: &Txn) -> bool {
    !compares(txn).is_empty()
}

/// Returns the keys that a transaction reads and writes in either branch.
pub fn read_write_set(txn: &Txn) -> ReadWriteSet {
    read_write_set_with(txn, true)
}

/// Returns the keys by the rules of a log entry. Only znode operations differ, which are never prepared.
pub(crate) fn read_write_set_with(txn: &Txn, locks_root_children: bool) -> ReadWriteSet {
    let mut set = ReadWriteSet::default();
    visit(txn, &mut 0, &mut |node| {
        let (span, writes) = match node {
            TxnTreeItem::Compare(compare) => (compare.span.as_ref(), false),
            TxnTreeItem::Op(step) => match &step.operation.operation {
                // Include historical reads: a prepared transaction may still commit at or below their revision.
                Some(TxnOp::Range(range)) => (range.span.as_ref(), false),
                Some(TxnOp::Remove(remove)) => {
                    if remove.lease != 0 {
                        znode_keys::touch_above(remove.span.as_ref(), &mut set);
                    }
                    (remove.span.as_ref(), true)
                }
                Some(TxnOp::Place(place)) => {
                    if let Some(lease) = attaches(place) {
                        set.key(&leases::lock_key(lease), false);
                    }
                    return set.key(&place.key, true);
                }
                Some(TxnOp::Change(change)) => return set.key(&change.key, true),
                // The exact key is known only at execution.
                Some(TxnOp::Sequence(sequence)) => {
                    set.key(&sequence.counter, true);
                    let end = prefix_end(&sequence.prefix).unwrap_or_default();
                    return set.range(&sequence.prefix, &end, true);
                }
                Some(TxnOp::Znodes(znodes)) => {
                    return znode_keys::touch(znodes, locks_root_children, &mut set);
                }
                Some(TxnOp::Lease(step)) => {
                    return set.key(&leases::lock_key(step.id), leases::ends_attaching(step));
                }
                Some(TxnOp::Txn(_)) | None => return,
            },
        };
        match span {
            Some(span) if span.range => set.range(&span.start, &span.end, writes),
            Some(span) => set.key(&span.start, writes),
            None => {}
        }
    });
    set
}

/// One access of a transaction.
enum TxnAccess<'a> {
    /// A key. A lease counts as the empty key of its home vnode.
    Key(Vnode, &'a [u8]),
    /// The vnodes and ranges that the sender named for a range.
    Range(VnodeRanges),
}

fn accesses<'a>(
    txn: &'a Txn,
    routing: &Routing,
    seen: &mut dyn FnMut(TxnAccess<'a>),
) -> Result<(), InvalidVnodeSet> {
    let mut result = Ok(());
    let key = |key: &'a [u8]| Ok(TxnAccess::Key(routing.vnode(key), key));
    let span = |span: &'a Span| match span.range {
        true => VnodeRanges::from_packed(&span.vnodes).map(TxnAccess::Range),
        false => key(&span.start),
    };
    visit(txn, &mut 0, &mut |node| {
        let access = match node {
            TxnTreeItem::Compare(compare) => compare.span.as_ref().map(span),
            TxnTreeItem::Op(step) => match &step.operation.operation {
                Some(TxnOp::Range(range)) => range.span.as_ref().map(span),
                Some(TxnOp::Remove(remove)) => remove.span.as_ref().map(span),
                Some(TxnOp::Place(place)) => Some(key(&place.key)),
                Some(TxnOp::Change(change)) => Some(key(&change.key)),
                Some(TxnOp::Sequence(sequence)) => Some(key(&sequence.counter)),
                Some(TxnOp::Znodes(znodes)) => Some(key(&znodes.root)),
                Some(TxnOp::Lease(step)) if leases::is_at_home(step) => {
                    Some(Ok(TxnAccess::Key(routing.ring.lease_vnode(step.id), b"")))
                }
                // Any other lease step runs in the group that it is sent to.
                Some(TxnOp::Lease(_) | TxnOp::Txn(_)) | None => None,
            },
        };
        match access {
            Some(Ok(access)) => seen(access),
            Some(Err(error)) => result = Err(error),
            None => {}
        }
    });
    result
}

/// Returns the first key that a transaction accesses in another vnode. Leases and ranges do not count.
pub(crate) fn key_outside<'a>(txn: &'a Txn, routing: &Routing, vnode: Vnode) -> Option<&'a [u8]> {
    let mut found = None;
    let visited = accesses(txn, routing, &mut |access| {
        if let TxnAccess::Key(other, key) = access
            && other != vnode
            && !key.is_empty()
        {
            found.get_or_insert(key);
        }
    });
    visited.ok().and(found)
}

/// Returns the vnodes that a transaction accesses. They are restricted to `owned` if that has all accessed keys, so the
/// result is a subset of `owned` exactly if its group can execute the transaction alone.
pub fn vnodes(
    txn: &Txn,
    routing: &Routing,
    owned: &VnodeRanges,
) -> Result<VnodeRanges, InvalidVnodeSet> {
    let (mut all, mut is_owned) = (VnodeSet::new(), true);
    accesses(txn, routing, &mut |access| match access {
        TxnAccess::Key(vnode, key) => {
            all.insert(vnode);
            is_owned &= owned.contains(vnode, key);
        }
        TxnAccess::Range(named) => {
            all.union_with(named.vnodes());
            is_owned &= named.is_subset(owned);
        }
    })?;
    Ok(if is_owned {
        owned.within(&all)
    } else {
        all.into()
    })
}

/// Whether a transaction accesses any of the keys.
pub(crate) fn touches(txn: &Txn, routing: &Routing, keys: &VnodeRanges) -> bool {
    let mut touches = false;
    let is_valid = accesses(txn, routing, &mut |access| {
        touches |= match access {
            TxnAccess::Key(vnode, key) => keys.contains(vnode, key),
            TxnAccess::Range(named) => !named.intersection(keys).is_empty(),
        };
    });
    touches && is_valid.is_ok()
}

/// Returns the puts that attach their keys to a lease.
pub(crate) fn attaching(txn: &Txn) -> impl Iterator<Item = &Put> {
    attaching_keys(txn).map(|(_, put)| put)
}

/// Like [`attaching`], with the key that routes each put.
pub(crate) fn attaching_keys(txn: &Txn) -> impl Iterator<Item = (&[u8], &Put)> {
    let mut puts = Vec::new();
    visit(txn, &mut 0, &mut |node| {
        let TxnTreeItem::Op(step) = node else { return };
        let (key, put) = match &step.operation.operation {
            Some(TxnOp::Place(place)) if !place.keep_lease => (&place.key, &place.put),
            Some(TxnOp::Sequence(it)) => (&it.counter, &it.put),
            _ => return,
        };
        if let Some(put) = put.as_ref().filter(|put| put.lease != 0) {
            puts.push((&key[..], put));
        }
    });
    puts.into_iter()
}

const BAD_SEQUENCE: &str =
    "a sequence must take at least one number, and its keys must be in its counter's directory";
const BAD_NODES: &str = "a ZooKeeper operation has an invalid path or too much data";

fn bad_lease() -> String {
    format!("a lease must have a nonzero id and a TTL of 1 to {LEASE_TTL_S_MAX} seconds")
}

/// Validates a transaction before it enters a log. Returns whether it may need disk space.
pub fn check(
    txn: &Txn,
    is_key: impl Fn(&[u8]) -> bool,
    is_put: impl Fn(&Put) -> bool,
) -> Result<bool, String> {
    if depth(txn) > TXN_DEPTH_MAX {
        return Err(format!(
            "transactions can be nested at most {TXN_DEPTH_MAX} levels deep"
        ));
    }
    let (mut nodes, mut bad, mut has_puts) = (transactions(txn), None, false);
    let mut key = |key: &[u8]| {
        if !is_key(key) {
            bad = Some(format!("a key must be 1 to {KEY_BYTES_MAX} bytes long"));
        }
    };
    let (mut values, mut wrong, is_series) = (true, None, super::series::is_series(txn));
    visit(txn, &mut 0, &mut |node| {
        nodes += 1;
        match node {
            TxnTreeItem::Compare(compare) => span_key(compare.span.as_ref(), &mut key),
            TxnTreeItem::Op(step) => match &step.operation.operation {
                Some(TxnOp::Range(range)) => span_key(range.span.as_ref(), &mut key),
                Some(TxnOp::Remove(remove)) => span_key(remove.span.as_ref(), &mut key),
                Some(TxnOp::Place(place)) => {
                    key(&place.key);
                    has_puts = true;
                    values &= place.put.as_ref().is_none_or(&is_put);
                }
                Some(TxnOp::Change(change)) => {
                    key(&change.key);
                    has_puts = true;
                }
                Some(TxnOp::Sequence(sequence)) => {
                    key(&sequence.counter);
                    key(&sequence::widest(sequence));
                    has_puts = true;
                    if !sequence::is_valid(sequence) {
                        wrong = Some(BAD_SEQUENCE.to_owned());
                    }
                    values &= sequence.put.as_ref().is_none_or(&is_put);
                }
                Some(TxnOp::Lease(step)) if leases::is_valid(step) => {}
                Some(TxnOp::Lease(_)) => wrong = Some(bad_lease()),
                Some(TxnOp::Znodes(znodes)) => {
                    has_puts |= znode_keys::grows(znodes);
                    if !znode_keys::is_valid(znodes, &is_key) || znodes.in_series != is_series {
                        wrong = Some(BAD_NODES.to_owned());
                    }
                }
                Some(TxnOp::Txn(_)) | None => key(b""),
            },
        }
    });
    if let Some(wrong) = wrong {
        return Err(wrong);
    }
    if nodes > 2 * TXN_OPERATIONS_MAX {
        return Err(format!(
            "a transaction can have at most {TXN_OPERATIONS_MAX} operations and as many compares"
        ));
    }
    if !values {
        return Err(format!(
            "a value must be at most {VALUE_BYTES_MAX} bytes long"
        ));
    }
    bad.map_or(Ok(has_puts), Err)
}

/// Returns the lease that a put attaches its key to.
fn attaches(place: &Place) -> Option<u64> {
    let lease = place.put.as_ref().map_or(0, |put| put.lease);
    (lease != 0 && !place.keep_lease).then_some(lease)
}

fn span_key(span: Option<&Span>, key: &mut dyn FnMut(&[u8])) {
    match span {
        // A range may have an empty start.
        Some(span) if span.range => {}
        Some(span) => key(&span.start),
        None => key(b""),
    }
}

/// Returns the number of transactions, including nested ones.
fn transactions(txn: &Txn) -> usize {
    let operations = txn.then.iter().chain(&txn.otherwise);
    let inner = operations.map(|operation| match &operation.operation {
        Some(TxnOp::Txn(inner)) => transactions(inner),
        Some(_) | None => 0,
    });
    1 + inner.sum::<usize>()
}

fn depth(txn: &Txn) -> usize {
    let operations = txn.then.iter().chain(&txn.otherwise);
    let inner = operations.filter_map(|operation| match &operation.operation {
        Some(TxnOp::Txn(inner)) => Some(depth(inner)),
        Some(_) | None => None,
    });
    1 + inner.max().unwrap_or(0)
}
