//! Converts etcd transactions to the groups' transactions.

use bytes::Bytes;
use caucus_api::TxnOp;
use caucus_api::shard::compare::{Relation, Target};
use caucus_api::shard::range_read::{Order, Target as SortBy};
use caucus_api::shard::{Compare, Filter, Operation, Place, Put, RangeRead, Remove, Span, Txn};
use caucus_etcd_wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use caucus_etcd_wire::etcdserverpb::range_request::{SortOrder, SortTarget};
use caucus_etcd_wire::etcdserverpb::request_op::Request;
use caucus_etcd_wire::etcdserverpb::{self as etcd, RangeRequest, RequestOp, TxnRequest};

/// Converts a transaction, including nested ones.
pub(super) fn txn(request: &TxnRequest) -> Txn {
    Txn {
        compares: request.compare.iter().map(compare).collect(),
        then: request.success.iter().map(operation).collect(),
        otherwise: request.failure.iter().map(operation).collect(),
    }
}

/// Converts an etcd key range. An empty `range_end` means the single key, and one zero byte means unbounded.
pub(super) fn span(key: &Bytes, range_end: &Bytes) -> Span {
    Span {
        start: key.clone(),
        end: match range_end.as_ref() {
            [0] => Bytes::new(),
            _ => range_end.clone(),
        },
        range: !range_end.is_empty(),
        vnodes: Bytes::new(),
    }
}

/// Converts a range request with its options.
pub(super) fn range(request: &RangeRequest) -> RangeRead {
    let order = match request.sort_order() {
        SortOrder::None => Order::Unsorted,
        SortOrder::Ascend => Order::Ascend,
        SortOrder::Descend => Order::Descend,
    };
    let target = match request.sort_target() {
        SortTarget::Key => SortBy::Key,
        SortTarget::Version => SortBy::Version,
        SortTarget::Create => SortBy::Create,
        SortTarget::Mod => SortBy::Mod,
        SortTarget::Value => SortBy::Value,
    };
    RangeRead {
        span: Some(span(&request.key, &request.range_end)),
        revision: request.revision,
        limit: positive(request.limit),
        order: order.into(),
        target: target.into(),
        keys_only: request.keys_only,
        count_only: request.count_only,
        filter: filter(request),
        uncounted: false,
        aside: false,
    }
}

fn filter(request: &RangeRequest) -> Option<Filter> {
    let filter = Filter {
        mod_min: positive(request.min_mod_revision),
        mod_max: maximum(request.max_mod_revision),
        create_min: positive(request.min_create_revision),
        create_max: maximum(request.max_create_revision),
    };
    (filter != Filter::default()).then_some(filter)
}

/// Converts a limit or lower bound. Zero or a negative number means none.
fn positive(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// Like [`positive`], for an upper bound. A negative maximum matches no record, so it becomes 1, the revision of the
/// empty store.
fn maximum(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(1)
}

/// Converts a comparison. As in etcd, an undefined target equals every operand, and an undefined relation holds unless it
/// needs the value of a missing key.
pub(super) fn compare(compare: &etcd::Compare) -> Compare {
    let relation = CompareResult::try_from(compare.result).map(|result| match result {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    });
    // A version is never negative, and is 0 only for a missing key.
    let (relation, target) = match (relation, CompareTarget::try_from(compare.target)) {
        (Ok(relation), Ok(target)) => (relation, operand(target, compare)),
        (Err(_), Ok(CompareTarget::Value)) => (Relation::Greater, Target::Version(0)),
        (Err(_), _) | (Ok(Relation::Equal), Err(_)) => (Relation::Greater, Target::Version(-1)),
        (Ok(_), Err(_)) => (Relation::Less, Target::Version(0)),
    };
    Compare {
        span: Some(span(&compare.key, &compare.range_end)),
        relation: relation.into(),
        target: Some(target),
    }
}

fn operand(target: CompareTarget, compare: &etcd::Compare) -> Target {
    match (target, &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(it))) => Target::Version(*it),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(it))) => {
            Target::CreateRevision(*it)
        }
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(it))) => Target::ModRevision(*it),
        (CompareTarget::Lease, Some(TargetUnion::Lease(it))) => Target::SignedLease(*it),
        (CompareTarget::Value, Some(TargetUnion::Value(it))) => Target::Value(it.clone()),
        // A missing operand, or an operand for a different target, counts as 0.
        (CompareTarget::Version, _) => Target::Version(0),
        (CompareTarget::Create, _) => Target::CreateRevision(0),
        (CompareTarget::Mod, _) => Target::ModRevision(0),
        (CompareTarget::Lease, _) => Target::SignedLease(0),
        (CompareTarget::Value, _) => Target::Value(Bytes::new()),
    }
}

fn operation(op: &RequestOp) -> Operation {
    let operation = op.request.as_ref().map(|request| match request {
        Request::RequestRange(request) => TxnOp::Range(range(request)),
        Request::RequestPut(request) => TxnOp::Place(Place {
            key: request.key.clone(),
            put: Some(Put {
                value: request.value.clone(),
                content_type: String::new(),
                lease: request.lease as u64,
                ..Put::default()
            }),
            keep_value: request.ignore_value,
            keep_lease: request.ignore_lease,
            previous: request.prev_kv,
        }),
        Request::RequestDeleteRange(request) => TxnOp::Remove(Remove {
            span: Some(span(&request.key, &request.range_end)),
            previous: request.prev_kv,
            ..Remove::default()
        }),
        Request::RequestTxn(request) => TxnOp::Txn(txn(request)),
    });
    Operation {
        operation,
        event_order: 0,
    }
}

/// Makes the events of a transaction follow its operations, as in etcd. `next` is the number of the first write.
pub(super) fn order_events(txn: &mut Txn, next: &mut u32) {
    for step in txn.then.iter_mut().chain(&mut txn.otherwise) {
        match &mut step.operation {
            Some(TxnOp::Txn(inner)) => order_events(inner, next),
            Some(TxnOp::Range(_)) | None => {}
            Some(_) => {
                step.event_order = *next;
                *next += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_ranges_convert_to_spans() {
        let of = |key: &'static [u8], end: &'static [u8]| {
            let span = span(&Bytes::from_static(key), &Bytes::from_static(end));
            (span.range, span.end)
        };
        assert_eq!(of(b"a", b""), (false, Bytes::new()));
        assert_eq!(of(b"a", b"b"), (true, Bytes::from_static(b"b")));
        assert_eq!(of(b"a", b"\0"), (true, Bytes::new()));
    }

    #[test]
    fn mismatched_compare_operand_counts_as_zero() {
        let mut comparison = etcd::Compare {
            key: Bytes::from_static(b"k"),
            target: CompareTarget::Version.into(),
            target_union: Some(TargetUnion::ModRevision(7)),
            ..etcd::Compare::default()
        };
        let target = |comparison: &etcd::Compare| compare(comparison).target;
        assert_eq!(target(&comparison), Some(Target::Version(0)));
        comparison.target_union = Some(TargetUnion::Version(7));
        assert_eq!(target(&comparison), Some(Target::Version(7)));
    }

    #[test]
    fn lease_comparisons_are_signed() {
        let mut comparison = etcd::Compare {
            target: CompareTarget::Lease.into(),
            ..etcd::Compare::default()
        };
        assert_eq!(compare(&comparison).target, Some(Target::SignedLease(0)));
        comparison.target_union = Some(TargetUnion::Lease(-1));
        assert_eq!(compare(&comparison).target, Some(Target::SignedLease(-1)));
    }
}
