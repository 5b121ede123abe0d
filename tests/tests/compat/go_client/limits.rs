//! HTTP/2 requests at the protocol's limits, and idle connections.

mod encodings;
mod memory;

use caucus_tests::kv;
use caucus_tests::{DevCluster, Options};
use serde_json::json;

use super::http2::{Http2, ServerFrame, text};

/// A literal `:authority` that is added to the dynamic table.
const KEPT_AUTHORITY: u8 = 0x41;
/// The newest entry of the dynamic table.
const NEWEST: &[u8] = &[0x80 | 62];

fn authority(value: &[u8]) -> Vec<u8> {
    [&[KEPT_AUTHORITY][..], &text(value)].concat()
}

#[test]
fn http2_edge_cases_are_served() {
    let cluster = DevCluster::start(Options::nodes(1));
    an_authority_may_be_anything(&cluster);
    encodings::every_encoding_is_accepted(&cluster);
    encodings::every_framing_is_accepted(&cluster);
    long_keys_are_listed_in_pages(&cluster);
    a_burst_of_keepalives_is_answered(&cluster);
    a_burst_of_cancelled_calls_keeps_the_connection(&cluster);
}

/// Returns a connection that has received the server's settings.
fn established(cluster: &DevCluster) -> Http2 {
    let mut http2 = Http2::open(&cluster.address(1));
    let stream = http2.get("/healthz", &authority(b"127.0.0.1"));
    assert_eq!(http2.next(), ServerFrame::ResponseHeaders(stream, true));
    assert!(matches!(http2.next(), ServerFrame::Body(_)));
    http2
}

/// etcd's Go client sends all due keepalives in one loop, one frame each.
fn a_burst_of_keepalives_is_answered(cluster: &DevCluster) {
    const KEEPALIVES: usize = 10_000;
    let mut http2 = established(cluster);
    // Each `LeaseKeepAliveRequest` names a different lease, as a three-byte varint.
    let request = |n: usize| vec![0x08, n as u8 | 0x80, (n >> 7) as u8 | 0x80, 1];
    let stream = http2.call(
        "/etcdserverpb.Lease/LeaseKeepAlive",
        (0..KEEPALIVES).map(request),
    );
    assert_eq!(http2.next(), ServerFrame::ResponseHeaders(stream, true));
    let (mut received, mut responses) = (Vec::new(), 0);
    while responses < KEEPALIVES {
        match http2.next() {
            ServerFrame::Body(piece) => received.extend(piece),
            other => panic!("{other:?} after {responses} responses"),
        }
        // A flag, four bytes of length, and a message of less than 256 bytes.
        while received.len() >= 5 && received.len() >= 5 + usize::from(received[4]) {
            received.drain(..5 + usize::from(received[4]));
            responses += 1;
        }
    }
}

/// A node that resumes after a pause reads calls together with the resets that their deadlines caused.
fn a_burst_of_cancelled_calls_keeps_the_connection(cluster: &DevCluster) {
    let mut http2 = established(cluster);
    http2.cancel_calls("/etcdserverpb.KV/Range", 2000);
    let stream = http2.get("/healthz", &authority(b"127.0.0.1"));
    loop {
        match http2.next() {
            ServerFrame::ResponseHeaders(answered, true) if answered == stream => break,
            other => assert_ne!(other, ServerFrame::End),
        }
    }
}

/// gRPC libraries let their users set any `:authority`.
fn an_authority_may_be_anything(cluster: &DevCluster) {
    let mut http2 = Http2::open(&cluster.address(1));
    for value in [
        "#initially=[http://127.0.0.1:2379;http://127.0.0.1:22379]",
        "passthrough:///http://127.0.0.1:2379",
        "127.0.0.1:2379",
        &"/".repeat(300),
    ] {
        for written in [&authority(value.as_bytes())[..], NEWEST] {
            let stream = http2.get("/healthz", written);
            assert_eq!(
                http2.next(),
                ServerFrame::ResponseHeaders(stream, true),
                "{value}"
            );
            assert!(matches!(http2.next(), ServerFrame::Body(_)));
        }
    }
    // `http2` still rejects a request that is invalid for another reason.
    let stream = http2.get("", &authority(b"127.0.0.1:2379"));
    assert_eq!(http2.next(), ServerFrame::Reset(stream));
}

/// The percent-encoded prefix and cursor of such a page take about 18 KB.
fn long_keys_are_listed_in_pages(cluster: &DevCluster) {
    let mut client = cluster.client(1);
    let prefix = "/".to_owned() + &"é".repeat(1950);
    for name in ["a", "b"] {
        kv::put(&mut client, &format!("{prefix}/{name}"), &json!(name));
    }
    let all = format!("/v1/kv?limit=1&prefix={}", kv::encoded(&prefix));
    let first = client.get(&all);
    let cursor = first.json()["cursor"].as_str().map(str::to_owned);
    let cursor = cursor.unwrap_or_else(|| panic!("no cursor: {}", first.text()));
    let mut http2 = Http2::open(&cluster.address(1));
    let target = format!("{all}&cursor={cursor}");
    assert!(
        target.len() > 16 << 10,
        "the target must exceed the default header limit"
    );
    let stream = http2.get(&target, &authority(b"127.0.0.1"));
    assert_eq!(http2.next(), ServerFrame::ResponseHeaders(stream, true));
}

#[test]
fn only_idle_connections_are_closed() {
    let cluster = DevCluster::start(Options::nodes(1).set("http.header_timeout_ms=1000"));
    let mut watching = Http2::open(&cluster.address(1));
    let stream = watching.get("/v1/watch?prefix=/a/", &authority(b"127.0.0.1"));
    assert_eq!(watching.next(), ServerFrame::ResponseHeaders(stream, true));

    let mut silent = Http2::open(&cluster.address(1));
    let mut idle = Http2::open(&cluster.address(1));
    let stream = idle.get("/healthz", &authority(b"127.0.0.1"));
    assert_eq!(idle.next(), ServerFrame::ResponseHeaders(stream, true));
    assert!(matches!(idle.next(), ServerFrame::Body(_)));
    assert_eq!(idle.next(), ServerFrame::End);
    assert_eq!(silent.next(), ServerFrame::End);

    // The watch connection is older than both and is still open.
    kv::put(&mut cluster.client(1), "/a/b", &json!("seen"));
    let mut seen = Vec::new();
    while !String::from_utf8_lossy(&seen).contains("seen") {
        match watching.next() {
            ServerFrame::Body(piece) => seen.extend(piece),
            other => panic!("{other:?}"),
        }
    }
}
