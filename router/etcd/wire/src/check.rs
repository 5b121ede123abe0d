//! Stateless request validation, with the same checks, order and errors as etcd.

use std::collections::HashSet;

use crate::errors::{CancelReason, Refusal};
use crate::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest,
};
use crate::v3electionpb::{LeaderKey, ProclaimRequest, ResignRequest};
use crate::v3lockpb::UnlockRequest;

/// etcd's default limit on the operations per transaction branch, and on the comparisons.
pub const MAX_TXN_OPS: usize = 128;

/// etcd's default limit on the size of a request that is executed.
pub const MAX_REQUEST_BYTES: usize = 3 << 19;

/// The allowance above [`MAX_REQUEST_BYTES`] beyond which a message is rejected without being read.
pub const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// The maximum lease TTL, in seconds.
pub const MAX_LEASE_TTL_S: i64 = 9_000_000_000;

/// The minimum lease TTL, in seconds. With its default election timeout of one second, etcd raises any lower TTL to
/// this value, including zero and negative ones.
pub const MIN_LEASE_TTL_S: i64 = 2;

/// The TTL, in seconds, of the lease that etcd grants to a lock or campaign request without one.
pub const SESSION_TTL_S: i64 = 60;

/// Validates a range request.
///
/// # Errors
///
/// The key is empty, or the sort order or target is undefined. etcd has the latter check since 3.5; 3.4 crashes.
pub fn range(request: &RangeRequest) -> Result<(), Refusal> {
    key(&request.key)?;
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(Refusal::InvalidSortOption);
    }
    Ok(())
}

/// Validates a put request.
///
/// # Errors
///
/// The key is empty, or a value or lease is given together with `ignore_value` or `ignore_lease`.
pub fn put(request: &PutRequest) -> Result<(), Refusal> {
    key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(Refusal::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Refusal::LeaseProvided);
    }
    Ok(())
}

/// Validates a delete request.
///
/// # Errors
///
/// The key is empty.
pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), Refusal> {
    key(&request.key)
}

/// Validates a transaction, including nested ones.
///
/// # Errors
///
/// There are too many operations, an operation or key is empty, an operation is invalid, or writes conflict.
pub fn txn(request: &TxnRequest, max_ops: usize) -> Result<(), Refusal> {
    operations(request, max_ops)?;
    writes(&request.success)?;
    writes(&request.failure)?;
    Ok(())
}

/// Validates a lease grant. This check precedes the one for a duplicate id.
///
/// Every id is valid, including negative ones; zero lets the server choose. A TTL that is too short, zero or negative
/// is raised to [`MIN_LEASE_TTL_S`].
///
/// # Errors
///
/// The TTL exceeds [`MAX_LEASE_TTL_S`].
pub fn lease_grant(request: &LeaseGrantRequest) -> Result<(), Refusal> {
    if request.ttl > MAX_LEASE_TTL_S {
        return Err(Refusal::LeaseTtlTooLarge);
    }
    Ok(())
}

/// Validates a watch creation. This check precedes the one for a duplicate id.
///
/// An empty key means the smallest key, a single zero byte. Negative ids are valid, and zero lets the server choose.
/// Negative revisions precede all others. Undefined filters are ignored.
///
/// # Errors
///
/// The range is empty. This is reported as a cancel reason in the response, not as an RPC error.
pub fn watch(request: &WatchCreateRequest) -> Result<(), CancelReason> {
    let key: &[u8] = if request.key.is_empty() {
        b"\0"
    } else {
        &request.key
    };
    match &request.range_end[..] {
        b"" | b"\0" => Ok(()),
        end if key < end => Ok(()),
        _ => Err(CancelReason::EmptyRange),
    }
}

/// Validates an unlock request. etcd deletes whichever key it is given, and a missing key is not an error.
///
/// A lock request needs no validation, because an empty name is valid. Lease zero makes etcd grant a lease with
/// [`SESSION_TTL_S`], and an unknown lease is [`Refusal::LeaseNotFound`].
///
/// # Errors
///
/// The key is empty. Return the error through [`Refusal::relayed`].
pub fn unlock(request: &UnlockRequest) -> Result<(), Refusal> {
    key(&request.key)
}

/// Validates a proclaim request.
///
/// A key and revision other than the leader's yield [`Refusal::ElectionNotLeader`].
/// The value is written with the request's lease, regardless of the key's current lease. An unknown lease is
/// [`Refusal::LeaseNotFound`],
/// and lease zero means a new lease with [`SESSION_TTL_S`]. The name is ignored.
///
/// A campaign request, like a lock request, needs no validation.
///
/// # Errors
///
/// The leader field or its key is missing. Return the error through [`Refusal::relayed`].
pub fn proclaim(request: &ProclaimRequest) -> Result<(), Refusal> {
    leader(request.leader.as_ref())
}

/// Validates a resign request. Resigning without being the leader is not an error.
///
/// # Errors
///
/// The same as for [`proclaim`].
pub fn resign(request: &ResignRequest) -> Result<(), Refusal> {
    leader(request.leader.as_ref())
}

fn leader(leader: Option<&LeaderKey>) -> Result<(), Refusal> {
    let leader = leader.ok_or(Refusal::LeaderNotProvided)?;
    key(&leader.key)
}

fn key(key: &[u8]) -> Result<(), Refusal> {
    if key.is_empty() {
        return Err(Refusal::EmptyKey);
    }
    Ok(())
}

/// Validates the operations. A nested transaction may use the part of the limit that its parent leaves.
fn operations(request: &TxnRequest, max_ops: usize) -> Result<(), Refusal> {
    let longest = request.success.len().max(request.failure.len());
    let longest = longest.max(request.compare.len());
    let Some(left) = max_ops.checked_sub(longest) else {
        return Err(Refusal::TooManyOps);
    };
    for compare in &request.compare {
        key(&compare.key)?;
    }
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestRange(request)) => range(request)?,
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Request::RequestTxn(request)) => operations(request, left)?,
            None => return Err(Refusal::KeyNotFound),
        }
    }
    Ok(())
}

/// The writes of a list of operations, including nested ones.
#[derive(Default)]
struct Writes<'a> {
    puts: HashSet<&'a [u8]>,
    deletes: Vec<DeleteSpan<'a>>,
}

/// The key range of a delete. As in etcd, an end of one zero byte is taken literally here, so such a delete conflicts
/// with nothing.
struct DeleteSpan<'a> {
    key: &'a [u8],
    end: &'a [u8],
}

impl DeleteSpan<'_> {
    fn contains(&self, key: &[u8]) -> bool {
        if self.end.is_empty() {
            key == self.key
        } else {
            key >= self.key && key < self.end
        }
    }
}

impl<'a> Writes<'a> {
    /// Records a put. A key may be put only once, and not inside a range that may be deleted.
    fn put(&mut self, key: &'a [u8], other_branch: &HashSet<&'a [u8]>) -> Result<(), Refusal> {
        if self.puts.contains(key) && !other_branch.contains(key) {
            return Err(Refusal::DuplicateKey);
        }
        if self.deletes.iter().any(|span| span.contains(key)) {
            return Err(Refusal::DuplicateKey);
        }
        self.puts.insert(key);
        Ok(())
    }
}

/// Detects conflicting writes. A list's own deletes conflict with its puts regardless of order. The deletes of a nested
/// transaction conflict only with later nested transactions and with the list's own puts.
fn writes(operations: &[RequestOp]) -> Result<Writes<'_>, Refusal> {
    let mut all = Writes::default();
    for operation in operations {
        if let Some(Request::RequestDeleteRange(request)) = &operation.request {
            all.deletes.push(DeleteSpan {
                key: &request.key,
                end: &request.range_end,
            });
        }
    }
    let none = HashSet::new();
    for operation in operations {
        let Some(Request::RequestTxn(request)) = &operation.request else {
            continue;
        };
        let success = writes(&request.success)?;
        let failure = writes(&request.failure)?;
        for key in &success.puts {
            all.put(key, &none)?;
        }
        // Only one of the branches is executed.
        for key in &failure.puts {
            all.put(key, &success.puts)?;
        }
        all.deletes.extend(success.deletes);
        all.deletes.extend(failure.deletes);
    }
    for operation in operations {
        if let Some(Request::RequestPut(request)) = &operation.request {
            all.put(&request.key, &none)?;
        }
    }
    Ok(all)
}
