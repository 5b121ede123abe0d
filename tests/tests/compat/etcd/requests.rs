//! Request and response helpers that several tests share.

use caucus_etcd_wire::etcdserverpb::{PutRequest, RangeRequest, ResponseHeader};

/// Returns a read of one key, or of a range if `end` is not empty.
pub(crate) fn range(key: &str, end: &str) -> RangeRequest {
    RangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..RangeRequest::default()
    }
}

pub(crate) fn put(key: &str, value: impl Into<Vec<u8>>) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: value.into().into(),
        ..PutRequest::default()
    }
}

pub(crate) fn revision(header: Option<ResponseHeader>) -> i64 {
    header.expect("a header").revision
}
