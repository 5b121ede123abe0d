//! Classifies etcd calls for the node's admission gate, and builds their refusal.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use caucus_access::{AdmissionClass, AdmissionTimeout, RequestCharge};
use caucus_etcd_wire::OpRequest;
use caucus_etcd_wire::etcdserverpb::{DeleteRangeRequest, TxnRequest};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Response};
use hyper::body::{Body as _, Incoming};
use tonic::Status;
use tonic::metadata::GRPC_CONTENT_TYPE;

use crate::grpc_timeout;
use crate::metrics::EtcdCall;
use crate::unary::{PeekedFrame, decode, is_compressed};

static TIMEOUT_HEADERS: [HeaderName; 2] = [
    HeaderName::from_static("grpc-timeout"),
    HeaderName::from_static("grpc-metadata-grpc-timeout"),
];

/// Removes the gateway's version from a path.
fn unversioned(path: &str) -> &str {
    let rest = path
        .strip_prefix("/v3/")
        .or_else(|| path.strip_prefix("/v3beta/"));
    rest.unwrap_or(path)
}

/// Returns the call of a path if the gate may refuse it.
pub(crate) fn ordinary_call(path: &str) -> Option<EtcdCall> {
    Some(match unversioned(path) {
        "/etcdserverpb.KV/Range" | "kv/range" => EtcdCall::Range,
        "/etcdserverpb.KV/Put" | "kv/put" => EtcdCall::Put,
        "/etcdserverpb.KV/Txn" | "kv/txn" => EtcdCall::Txn,
        "/etcdserverpb.Lease/LeaseGrant" | "lease/grant" => EtcdCall::LeaseGrant,
        _ => return None,
    })
}

fn has_priority(path: &str) -> bool {
    const CALLS: [&str; 8] = [
        "/LeaseKeepAlive",
        "/keepalive",
        "/LeaseRevoke",
        "lease/revoke",
        "/Unlock",
        "/unlock",
        "/Resign",
        "/resign",
    ];
    const SERVICES: [&str; 5] = [
        "/grpc.health.",
        "/etcdserverpb.Cluster/",
        "cluster/",
        "/etcdserverpb.Maintenance/",
        "maintenance/",
    ];
    // These maintenance calls read all keys, like a backup.
    const SCANS: [&str; 6] = [
        "/Snapshot",
        "/snapshot",
        "/Hash",
        "/hash",
        "/HashKV",
        "/hashkv",
    ];
    let path = unversioned(path);
    let is_one_of = |calls: &[&str]| calls.iter().any(|it| path.ends_with(it));
    is_one_of(&CALLS) || (SERVICES.iter().any(|it| path.starts_with(it)) && !is_one_of(&SCANS))
}

fn timeout(parts: &Parts) -> Option<Duration> {
    let value = TIMEOUT_HEADERS
        .iter()
        .find_map(|name| parts.headers.get(name))?;
    grpc_timeout(value.to_str().ok()?)
}

/// Classifies a gRPC call or a gateway request. Streams and `Authenticate` wait, because Go's client would not retry them.
pub fn admission_class(parts: &Parts) -> AdmissionClass {
    let path = parts.uri.path();
    if ordinary_call(path).is_some() {
        AdmissionClass::Ordinary(timeout(parts).map(AdmissionTimeout::Declared))
    } else if matches!(
        unversioned(path),
        "/etcdserverpb.KV/DeleteRange" | "kv/deleterange"
    ) {
        // Go's mutex unlocks with a delete and does not retry it, so a refusal would leave the lock held.
        AdmissionClass::Ordinary(None)
    } else if has_priority(path) || crate::probes::is_one(&parts.uri) {
        AdmissionClass::Priority
    } else {
        AdmissionClass::Blocking
    }
}

/// Determines whether a gRPC call is an unlock or a resignation of Go's `concurrency` package, which only its message shows.
pub fn poll_priority(
    parts: &mut Parts,
    body: &mut Incoming,
    charge: Option<&RequestCharge>,
    context: &mut Context<'_>,
) -> Poll<bool> {
    let is_txn = parts.uri.path() == "/etcdserverpb.KV/Txn";
    let may_delete = is_txn || parts.uri.path() == "/etcdserverpb.KV/DeleteRange";
    // Only the fast path of unary calls accepts a peeked frame.
    if !may_delete || is_compressed(&parts.headers) {
        return Poll::Ready(false);
    }
    let frame = ready!(Pin::new(body).poll_frame(context));
    // The handler reports a missing message.
    let Some(data) = frame.and_then(|frame| frame.ok()?.into_data().ok()) else {
        return Poll::Ready(false);
    };
    let is_release = match is_txn {
        true => decode::<TxnRequest>(&data).is_some_and(|txn| resigns(&txn)),
        false => decode::<DeleteRangeRequest>(&data).is_some_and(|delete| unlocks(&delete)),
    };
    // A frame beyond the connection's budget must not stay in the queue. The handler refuses its request.
    let is_over_budget = charge.is_some_and(|charge| charge.buffer(data.len()).is_err());
    parts.extensions.insert(PeekedFrame(data));
    Poll::Ready(is_release || is_over_budget)
}

/// Whether the request deletes one key whose last segment looks like a hexadecimal lease ID.
fn unlocks(delete: &DeleteRangeRequest) -> bool {
    let is_lease = |id: &[u8]| (8..=16).contains(&id.len()) && id.iter().all(u8::is_ascii_hexdigit);
    let mut segments = delete.key.rsplit(|byte| *byte == b'/');
    delete.range_end.is_empty() && segments.next().is_some_and(is_lease)
}

fn resigns(txn: &TxnRequest) -> bool {
    let ([only], []) = (&txn.success[..], &txn.failure[..]) else {
        return false;
    };
    matches!(&only.request, Some(OpRequest::RequestDeleteRange(delete)) if unlocks(delete))
}

/// Shortens the client's timeout by the request's wait at the gate.
pub fn deduct_wait(parts: &mut Parts, waited: Duration) {
    let left_ms = timeout(parts).map(|it| it.saturating_sub(waited).as_millis() + 1);
    // The header allows eight digits.
    if let Some(left_ms @ ..100_000_000) = left_ms
        && let Ok(value) = HeaderValue::try_from(format!("{left_ms}m"))
    {
        parts.headers.remove(&TIMEOUT_HEADERS[1]);
        parts.headers.insert(&TIMEOUT_HEADERS[0], value);
    }
}

/// Returns `too many requests` over gRPC. The headers are constants, because an overloaded node sends mostly this response.
pub(crate) fn grpc_refusal() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    headers.insert(Status::GRPC_STATUS, HeaderValue::from_static("8"));
    headers.insert(
        Status::GRPC_MESSAGE,
        HeaderValue::from_static("etcdserver: too many requests"),
    );
    response
}

#[cfg(test)]
mod tests {
    use AdmissionClass::{Blocking, Ordinary, Priority};
    use caucus_etcd_wire::Refusal;

    use super::*;

    fn request(path: &str) -> Parts {
        let request = http::Request::post(path).header("grpc-timeout", "1S");
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn streams_wait_and_liveness_calls_have_priority() {
        let ordinary = Ordinary(Some(AdmissionTimeout::Declared(Duration::from_secs(1))));
        for (path, class) in [
            ("/etcdserverpb.KV/Put", ordinary),
            ("/v3beta/kv/range", ordinary),
            ("/etcdserverpb.KV/DeleteRange", Ordinary(None)),
            ("/etcdserverpb.Watch/Watch", Blocking),
            ("/etcdserverpb.Auth/Authenticate", Blocking),
            ("/v3lockpb.Lock/Lock", Blocking),
            ("/etcdserverpb.Maintenance/Snapshot", Blocking),
            ("/v3/maintenance/hashkv", Blocking),
            ("/v3lockpb.Lock/Unlock", Priority),
            ("/etcdserverpb.Lease/LeaseKeepAlive", Priority),
            ("/v3/kv/lease/revoke", Priority),
            ("/v3/maintenance/status", Priority),
            ("/health", Priority),
        ] {
            assert_eq!(admission_class(&request(path)), class, "{path}");
        }
    }

    #[test]
    fn the_wait_counts_against_the_timeout() {
        let mut parts = request("/etcdserverpb.KV/Put");
        deduct_wait(&mut parts, Duration::from_micros(300_500));
        assert_eq!(timeout(&parts), Some(Duration::from_millis(700)));
    }

    #[test]
    fn the_constant_refusal_equals_the_etcd_error() {
        let sent = Status::from_header_map(grpc_refusal().headers()).unwrap();
        let expected = Status::from(Refusal::TooManyRequests);
        assert_eq!(
            (sent.code(), sent.message()),
            (expected.code(), expected.message())
        );
    }
}
