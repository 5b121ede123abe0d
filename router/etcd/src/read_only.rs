//! Transactions that contain only `serializable` ranges. As in etcd, they need no quorum. All comparisons and reads use
//! one revision.

use caucus_api::limits::TXN_BYTES_MAX;
use caucus_api::shard::compare::{Relation, Target};
use caucus_api::shard::{Compare, Item, Record, Span};
use caucus_etcd_wire::OpRequest;
use caucus_etcd_wire::OpResponse;
use caucus_etcd_wire::etcdserverpb::{
    RangeRequest, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use tonic::Status;

use super::moment::{ReadPoint, is_compacted};
use super::{CallDeadlines, EtcdServices, range, reply, tree};

/// Whether etcd serves the transaction without a quorum. Any nested transaction rules this out.
pub(super) fn is_serializable(request: &TxnRequest) -> bool {
    let mut operations = request.success.iter().chain(&request.failure);
    operations
        .all(|op| matches!(&op.request, Some(OpRequest::RequestRange(range)) if range.serializable))
}

impl EtcdServices {
    pub(super) async fn read_txn(
        &self,
        request: &TxnRequest,
        call_deadlines: CallDeadlines,
    ) -> Result<TxnResponse, Status> {
        // As in etcd, the branch that is not taken also requires permission.
        let whole = tree::txn(request);
        let allowed = self.accessor.allow(
            caucus_access::AuthAction::Txn(&whole),
            call_deadlines.next(),
        );
        allowed.await.map_err(reply::refused)?;
        // A holder tests its lock with comparisons alone, and has not asked for a stale result.
        if request.success.is_empty() && request.failure.is_empty() {
            let checked = self
                .accessor
                .check_comparable(&whole, call_deadlines.next());
            checked.await.map_err(reply::refused)?;
        }
        let spans = spans(request);
        let read = |moment| self.read_txn_as_of(request, moment, call_deadlines);
        self.read_at_moment(&spans, (0, true), call_deadlines, read)
            .await?
    }

    /// Returns the inner error if an operation names a compacted revision, because no further attempt can succeed.
    async fn read_txn_as_of(
        &self,
        request: &TxnRequest,
        moment: ReadPoint,
        call_deadlines: CallDeadlines,
    ) -> Result<Result<TxnResponse, Status>, Status> {
        let _pin = self.accessor.pin(moment.current);
        let mut succeeded = true;
        for compare in &request.compare {
            let range_request = RangeRequest {
                key: compare.key.clone(),
                range_end: compare.range_end.clone(),
                ..RangeRequest::default()
            };
            let found = self
                .read_one(&range_request, moment, call_deadlines)
                .await?;
            succeeded &= holds(&tree::compare(compare), &found.items);
        }
        let operations = match succeeded {
            true => &request.success,
            false => &request.failure,
        };
        let groups = self.accessor.map().map_or(1, |map| map.groups().len());
        let mut bytes = 0;
        let mut responses = Vec::with_capacity(operations.len());
        for operation in operations {
            let Some(OpRequest::RequestRange(range_request)) = &operation.request else {
                return Err(reply::unexpected_response());
            };
            let ranged = match self.read_one(range_request, moment, call_deadlines).await {
                Err(status) if range_request.revision > 0 && is_compacted(&status) => {
                    return Ok(Err(status));
                }
                ranged => ranged?,
            };
            add_result(&mut bytes, &ranged.items, groups)?;
            let mut response = reply::range(ranged);
            response.header = Some(ResponseHeader {
                revision: moment.current.0 as i64,
                ..ResponseHeader::default()
            });
            responses.push(ResponseOp {
                response: Some(OpResponse::ResponseRange(response)),
            });
        }
        Ok(Ok(TxnResponse {
            header: Some(self.header(moment.current)),
            succeeded,
            responses,
        }))
    }

    async fn read_one(
        &self,
        range_request: &RangeRequest,
        moment: ReadPoint,
        call_deadlines: CallDeadlines,
    ) -> Result<caucus_api::shard::Ranged, Status> {
        let moment = moment.fixed(range_request.revision)?;
        let read = range::read(&self.accessor, range_request, moment, call_deadlines);
        Ok(read.await?.0)
    }
}

/// Adds a result to the size of the response, which may reach that of one range or of a transaction in all groups.
fn add_result(bytes: &mut usize, items: &[Item], groups: usize) -> Result<(), Status> {
    *bytes += items.iter().map(range::size).sum::<usize>();
    let bytes_max = range::ANSWER_BYTES_MAX.max(groups * TXN_BYTES_MAX);
    if *bytes > bytes_max {
        let why = format!("caucus: the results exceed {bytes_max} bytes; set limits");
        return Err(Status::resource_exhausted(why));
    }
    Ok(())
}

fn spans(request: &TxnRequest) -> Vec<Span> {
    let compared = request.compare.iter();
    let compared = compared.map(|compare| tree::span(&compare.key, &compare.range_end));
    let operations = request.success.iter().chain(&request.failure);
    let read = operations.filter_map(|operation| match &operation.request {
        Some(OpRequest::RequestRange(range)) => Some(tree::span(&range.key, &range.range_end)),
        Some(_) | None => None,
    });
    compared.chain(read).collect()
}

/// Whether the comparison holds for all found keys. With no keys, a value comparison fails and other comparisons use a
/// zeroed record.
fn holds(compare: &Compare, found: &[Item]) -> bool {
    let mut records = found.iter().filter_map(|item| item.record.as_ref());
    match found.is_empty() {
        true if matches!(compare.target, Some(Target::Value(_))) => false,
        true => holds_of(compare, &Record::default()),
        false => records.all(|record| holds_of(compare, record)),
    }
}

fn holds_of(compare: &Compare, record: &Record) -> bool {
    let number = |mine: u64, theirs: &i64| (mine as i64).cmp(theirs);
    let ordering = match &compare.target {
        Some(Target::Version(version)) => number(record.version, version),
        Some(Target::CreateRevision(revision)) => number(record.create_revision, revision),
        Some(Target::ModRevision(revision)) => number(record.mod_revision, revision),
        Some(Target::Lease(lease) | Target::SignedLease(lease)) => number(record.lease, lease),
        Some(Target::Value(value)) => record.value.cmp(value),
        // etcd has no other comparison targets.
        Some(Target::Count(_) | Target::Number(_) | Target::Json(_)) | None => return false,
    };
    match compare.relation() {
        Relation::Equal => ordering.is_eq(),
        Relation::NotEqual => ordering.is_ne(),
        Relation::Greater => ordering.is_gt(),
        Relation::Less => ordering.is_lt(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranges_of_a_transaction_share_one_size_limit() {
        let items = [Item {
            key: vec![0_u8; 1 << 20].into(),
            record: None,
        }];
        for (groups, expected) in [(1, 256), (5, 320)] {
            let mut bytes = 0;
            let accepted = (0..400).filter(|_| add_result(&mut bytes, &items, groups).is_ok());
            assert_eq!(accepted.count(), expected);
        }
    }

    #[test]
    fn undefined_comparisons_have_the_results_of_etcd() {
        let existing = [Item {
            key: "k".into(),
            record: Some(Record {
                version: 1,
                ..Record::default()
            }),
        }];
        for (result, target, expected) in [
            (0, 9, [true, true]),
            (3, 9, [false, false]),
            (9, 0, [true, true]),
            (9, 3, [false, true]),
        ] {
            let compare = tree::compare(&caucus_etcd_wire::etcdserverpb::Compare {
                result,
                target,
                ..Default::default()
            });
            assert_eq!([holds(&compare, &[]), holds(&compare, &existing)], expected);
        }
    }
}
