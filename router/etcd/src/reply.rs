//! Converts the groups' responses and errors to etcd's.

use bytes::Bytes;
use caucus_accounts::AlarmKind;
use caucus_api::shard::{self, Item, Problem, Ranged, Record, TxnDone};
use caucus_api::{ProblemKind, TxnOpResponse};
use caucus_etcd_wire::Refusal;
use caucus_etcd_wire::etcdserverpb::request_op::Request;
use caucus_etcd_wire::etcdserverpb::response_op::Response;
use caucus_etcd_wire::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};
use caucus_etcd_wire::mvccpb::KeyValue;
use caucus_router::{Denial, Error, NODE_OF_TREE, Outcome, Reason};
use futures::stream::{Stream, StreamExt as _, unfold};
use tokio_util::sync::CancellationToken;
use tonic::codegen::BoxStream;
use tonic::{Code, Status};

/// Converts an access denial to etcd's error.
pub(super) fn denied(denial: Denial) -> Refusal {
    match denial {
        Denial::NotSignedIn | Denial::UnknownCommonName(_) => Refusal::UserEmpty,
        Denial::BadToken => Refusal::InvalidAuthToken,
        Denial::BadPassword => Refusal::AuthFailed,
        Denial::Crowded => Refusal::TooManyRequests,
        Denial::NoRight(_) => Refusal::PermissionDenied,
    }
}

/// Converts a router error to a gRPC status.
pub(super) fn refused(error: Error) -> Status {
    let refusal = match error.reason {
        // A group can refuse the retry of an applied write, but etcd's errors for these reasons deny any effect.
        Reason::Busy(_)
        | Reason::Compacted { .. }
        | Reason::FutureRevision
        | Reason::NoSpace(_)
            if error.outcome == Outcome::Unknown =>
        {
            return Status::unavailable(format!("caucus: {error}"));
        }
        // A retry cannot succeed.
        Reason::Invalid(_) if error.outcome == Outcome::Unknown => {
            return Status::unknown(format!("caucus: {error}"));
        }
        Reason::Denied(denial) => denied(denial),
        Reason::Limited(why) => return Status::resource_exhausted(format!("caucus: {why}")),
        Reason::NoSpace(_) | Reason::Alarm(AlarmKind::NoSpace) => Refusal::NoSpace,
        Reason::Alarm(AlarmKind::Corrupt) => Refusal::Corrupt,
        Reason::AuditFailing => return Status::unavailable(format!("caucus: {error}")),
        // Clients retry `Unavailable`, and take most other codes for a rejection.
        Reason::ResultsForgotten { ref path, .. } => {
            let branch = path.first().map(|it| format!("; succeeded: {it}"));
            return Status::unknown(format!("caucus: {error}{}", branch.unwrap_or_default()));
        }
        // Go's client repeats a read or a watch at its other endpoints, and reports the error of a write at once.
        Reason::Following(why) => {
            let code = match error.outcome {
                Outcome::Read | Outcome::Unknown => Code::Unavailable,
                Outcome::NotApplied => Code::FailedPrecondition,
            };
            return Status::new(code, format!("caucus: {why}"));
        }
        Reason::FutureRevision => Refusal::FutureRevision,
        Reason::Compacted { .. } => Refusal::Compacted,
        Reason::LeaseNotFound => Refusal::LeaseNotFound,
        Reason::Busy(_) => Refusal::TooManyRequests,
        Reason::Deadline => Refusal::Timeout,
        Reason::Conflict | Reason::Expired | Reason::IdempotencyKeyReused => Refusal::LeaderChanged,
        Reason::Unavailable(_) => match error.outcome {
            Outcome::Unknown => Refusal::Timeout,
            Outcome::Read | Outcome::NotApplied => Refusal::NoLeader,
        },
        Reason::Invalid(why) => return Status::invalid_argument(format!("caucus: {why}")),
    };
    refusal.into()
}

/// Ends a stream with an error at shutdown. A client would take the status OK as final, and not try another node.
pub(super) fn until_stopped<T: Send + 'static>(
    responses: impl Stream<Item = Result<T, Status>> + Send + 'static,
    shutdown: CancellationToken,
) -> BoxStream<T> {
    let responses: BoxStream<T> = Box::pin(responses);
    let responses = responses.take_until(Box::pin(shutdown.cancelled_owned()));
    Box::pin(unfold(Some(responses), |responses| async move {
        let mut responses = responses?;
        match responses.next().await {
            Some(response) => Some((response, Some(responses))),
            None => responses
                .take_result()
                .map(|()| (Err(Status::from(Refusal::Stopped)), None)),
        }
    }))
}

/// Converts a failed transaction operation to a gRPC status.
pub(super) fn problem(problem: &Problem) -> Status {
    match problem.kind() {
        ProblemKind::KeyNotFound => Refusal::KeyNotFound.into(),
        ProblemKind::Compacted => Refusal::Compacted.into(),
        ProblemKind::FutureRevision => Refusal::FutureRevision.into(),
        ProblemKind::LeaseNotFound | ProblemKind::LeaseNotOpen => Refusal::LeaseNotFound.into(),
        ProblemKind::LeaseExists => Refusal::LeaseExists.into(),
        ProblemKind::TooManyKeys => Status::resource_exhausted(format!(
            "caucus: a transaction may touch at most {} keys",
            caucus_api::limits::TXN_KEYS_MAX
        )),
        ProblemKind::TooManyBytes => Status::resource_exhausted(format!(
            "caucus: a transaction may read and replace at most {} bytes per group, and less while a \
             disk is nearly full",
            caucus_api::limits::TXN_BYTES_MAX
        )),
        ProblemKind::TooLarge => Refusal::RequestTooLarge.into(),
        // An etcd put depends on earlier operations only through the value or lease that it keeps.
        ProblemKind::DependsOnWay => Refusal::DuplicateKey.into(),
        ProblemKind::Znode => Status::failed_precondition(format!("caucus: {NODE_OF_TREE}")),
        ProblemKind::None
        | ProblemKind::NotAnInteger
        | ProblemKind::Overflow
        | ProblemKind::LeaseHasKeys => unexpected_response(),
    }
}

/// Returns the error for a response of the wrong type.
pub(super) fn unexpected_response() -> Status {
    Status::internal("caucus: unexpected response type from a node")
}

fn item_value(item: Item) -> Option<KeyValue> {
    item.record.map(|record| key_value(item.key, record))
}

/// Converts a key and its record. etcd has no media types, so the content type is dropped.
pub(super) fn key_value(key: Bytes, record: Record) -> KeyValue {
    let Record {
        create_revision,
        mod_revision,
        version,
        lease,
        content_type: _,
        value,
        lease_grant: _,
        znode: _,
        directory: _,
    } = record;
    KeyValue {
        key,
        create_revision: create_revision as i64,
        mod_revision: mod_revision as i64,
        version: version as i64,
        value,
        lease: lease as i64,
    }
}

/// Converts a range result to a response without a header.
pub(super) fn range(ranged: Ranged) -> RangeResponse {
    // Preallocate, because a filter has no size hint and `collect` would grow the vector by doubling.
    let mut kvs = Vec::with_capacity(ranged.items.len());
    kvs.extend(ranged.items.into_iter().filter_map(item_value));
    RangeResponse {
        header: None,
        kvs,
        more: ranged.more,
        count: ranged.count as i64,
    }
}

/// Arranges a transaction's flat results in the shape of the request. The caller sets the top-level header. Returns
/// `None` if a branch or a result is missing.
pub(super) fn txn(request: &TxnRequest, done: TxnDone) -> Option<TxnResponse> {
    let writes = done
        .responses
        .iter()
        .any(|response| match &response.response {
            Some(
                TxnOpResponse::Placed(_)
                | TxnOpResponse::Changed(_)
                | TxnOpResponse::Sequenced(_)
                | TxnOpResponse::Znodes(_),
            ) => true,
            Some(TxnOpResponse::Removed(removed)) => removed.count > 0,
            Some(TxnOpResponse::Ranged(_) | TxnOpResponse::Lease(_)) | None => false,
        });
    let mut responses = TxnResults {
        path: done.path.into_iter(),
        responses: done.responses.into_iter(),
        revision: done.revision,
        before: done.revision.saturating_sub(u64::from(writes)),
        wrote: false,
    };
    responses.branch(request)
}

/// The transaction results that have not yet been placed in the response.
struct TxnResults {
    path: std::vec::IntoIter<bool>,
    responses: std::vec::IntoIter<shard::OpResponse>,
    revision: u64,
    /// The revision before the transaction's first write, if it writes.
    before: u64,
    /// Whether any operation so far has written.
    wrote: bool,
}

impl TxnResults {
    fn branch(&mut self, request: &TxnRequest) -> Option<TxnResponse> {
        let succeeded = self.path.next()?;
        let operations = match succeeded {
            true => &request.success,
            false => &request.failure,
        };
        let mut responses = Vec::with_capacity(operations.len());
        for op in operations {
            let response = match &op.request {
                Some(request) => Some(self.one(request)?),
                None => None,
            };
            responses.push(ResponseOp { response });
        }
        Some(TxnResponse {
            header: Some(ResponseHeader::default()),
            succeeded,
            responses,
        })
    }

    fn one(&mut self, request: &Request) -> Option<Response> {
        if let Request::RequestTxn(inner) = request {
            return self.branch(inner).map(Response::ResponseTxn);
        }
        let found = self.responses.next().and_then(|response| response.response);
        Some(match (request, found) {
            (Request::RequestPut(put_request), Some(TxnOpResponse::Placed(placed))) => {
                self.wrote = true;
                let previous = placed.previous.map(|record| Item {
                    key: put_request.key.clone(),
                    record: Some(record),
                });
                Response::ResponsePut(PutResponse {
                    header: self.header(),
                    prev_kv: previous.and_then(item_value),
                })
            }
            (Request::RequestDeleteRange(_), Some(TxnOpResponse::Removed(removed))) => {
                self.wrote |= removed.count > 0;
                Response::ResponseDeleteRange(DeleteRangeResponse {
                    header: self.header(),
                    deleted: removed.count as i64,
                    prev_kvs: removed
                        .previous
                        .into_iter()
                        .filter_map(item_value)
                        .collect(),
                })
            }
            (_, Some(TxnOpResponse::Ranged(ranged))) => Response::ResponseRange(RangeResponse {
                header: self.header(),
                ..range(ranged)
            }),
            (_, _) => return None,
        })
    }

    /// Returns an operation's header. Operations before the first write report the previous revision.
    fn header(&self) -> Option<ResponseHeader> {
        let revision = match self.wrote {
            true => self.revision,
            false => self.before,
        };
        Some(ResponseHeader {
            revision: revision as i64,
            ..ResponseHeader::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_retry_is_no_definite_failure() {
        for reason in [
            Reason::Busy("writes".to_owned()),
            Reason::Compacted { revision: 5 },
            Reason::FutureRevision,
            Reason::Invalid("the key".to_owned()),
            Reason::NoSpace(Default::default()),
        ] {
            for outcome in [Outcome::Unknown, Outcome::NotApplied] {
                let reason = reason.clone();
                let status = refused(Error { reason, outcome });
                let is_unknown = matches!(status.code(), Code::Unavailable | Code::Unknown);
                assert_eq!(is_unknown, outcome == Outcome::Unknown, "{status}");
            }
        }
    }

    #[test]
    fn an_invalid_request_with_an_unknown_outcome_invites_no_retry() {
        let (reason, outcome) = (Reason::Invalid("the key".to_owned()), Outcome::Unknown);
        assert_eq!(refused(Error { reason, outcome }).code(), Code::Unknown);
    }

    #[test]
    fn missing_results_are_an_error_that_clients_do_not_retry() {
        assert_eq!(txn(&TxnRequest::default(), TxnDone::default()), None);
        let status = refused(Error {
            reason: Reason::ResultsForgotten {
                revision: 5,
                path: Box::new([false]),
            },
            outcome: Outcome::Unknown,
        });
        assert_eq!(status.code(), Code::Unknown);
        assert!(status.message().contains("committed at revision 5 if its"));
        assert!(status.message().ends_with("succeeded: false"));
    }
}
