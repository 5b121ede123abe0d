//! The transactions that retry a line without overwriting another client's write. A batch takes no idempotency key.

use std::borrow::Cow;

use caucus_http_types::batch::BatchPut;
use caucus_http_types::txn::{Is, Txn, TxnCompare, TxnOperation, TxnPut};

use super::super::lines::ImportLine;
use crate::endpoints::ApiRequest;
use crate::request::{body, post};

const PATH: &str = "/v1/txn";

/// Returns a request whose `revision` is at least that of every completed write, and below that of every later one. The
/// request needs only the group of the line's key.
pub(super) fn read_revision(line: &ImportLine) -> ApiRequest {
    post(PATH, body(&if_older(line, 1))).repeatable()
}

/// Returns a request that writes the line unless its key was written after `revision`. Such a write is either an earlier
/// attempt for the line, or a concurrent write that counts as the later one. The line is complete in both cases.
pub(super) fn put_unless_written(line: &ImportLine, revision: u64) -> ApiRequest {
    let put = line.put();
    let mut txn = if_older(line, revision.saturating_add(1));
    txn.then.push(TxnOperation::Put(TxnPut {
        key: put.key,
        key64: put.key64,
        value: put.value.map(Cow::Borrowed),
        value64: put.value64,
        content_type: put.content_type,
        lease: None,
    }));
    post(PATH, body(&txn))
}

/// Returns a transaction without operations, which succeeds if the line's key is older than `revision`.
fn if_older(line: &ImportLine, revision: u64) -> Txn<'_> {
    let BatchPut { key, key64, .. } = line.put();
    let compare = TxnCompare {
        key,
        key64,
        is: Some(Is::Less),
        revision: Some(revision.cast_signed()),
        ..TxnCompare::default()
    };
    Txn {
        compares: vec![compare],
        ..Txn::default()
    }
}
