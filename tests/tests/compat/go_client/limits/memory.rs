//! The memory that one connection to the client port or the peer port may hold.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use caucus_tests::metrics::Scrape;
use caucus_tests::process::run_at;
use caucus_tests::{DevCluster, Options};

use crate::go_client::http2::{Http2, ServerFrame, frame, grpc_headers, text};

const HOST: &[u8] = b"\x01\x01a";
const PUT: &str = "/etcdserverpb.KV/Put";

#[test]
fn a_connection_holds_bounded_memory() {
    let cluster = DevCluster::start(Options::nodes(1));
    // Without authentication, a connection has the higher limits.
    let mut http2 = Http2::open(&cluster.address(1));
    begin_all(&mut http2, &grpc_headers(PUT), &[], 2500);
    let stream = http2.get("/healthz", HOST);
    assert_eq!(http2.next(), ServerFrame::ResponseHeaders(stream, true));
    declared_messages_count(&cluster, 200);
    a_peer_starts_with_a_short_frame(&cluster);

    for args in [
        "user set root --roles root --new-password secret",
        "auth enable",
    ] {
        run_at(&cluster.endpoints(), args).succeeds();
    }
    declared_messages_count(&cluster, 2);
    waiting_requests_count(&cluster);
    for path in ["/v1/auth/token", "/v3/kv/put", "/v3/watch"] {
        partial_bodies_count(&cluster, path);
    }
    unread_responses_count(&cluster);
}

/// Starts requests whose bodies never end.
fn begin_all(http2: &mut Http2, headers: &[u8], data: &[u8], count: usize) {
    for _ in 0..count {
        let stream = http2.new_stream();
        http2.write(&frame(1, 4, stream, headers));
        for piece in data.chunks(16 << 10) {
            http2.write(&frame(0, 0, stream, piece));
        }
    }
}

fn refusals(cluster: &DevCluster, limit: &str) -> f64 {
    let scrape = Scrape::of(&mut cluster.client(1));
    scrape.sum("caucus_limits_refusals_total", &[("limit", limit)])
}

fn expect_body(http2: &mut Http2, expected: &str) {
    loop {
        match http2.next() {
            ServerFrame::Body(body) => {
                let body = String::from_utf8_lossy(&body);
                break assert!(body.contains(expected), "{body}");
            }
            other => assert_ne!(other, ServerFrame::End),
        }
    }
}

/// Each call sends only the prefix of a message of 1.5 MiB.
fn declared_messages_count(cluster: &DevCluster, calls: usize) {
    let before = refusals(cluster, "connection_requests");
    let mut http2 = Http2::open(&cluster.address(1));
    begin_all(&mut http2, &grpc_headers(PUT), &[0, 0, 0x18, 0, 0], calls);
    assert!(matches!(http2.next(), ServerFrame::ResponseHeaders(..)));
    assert!(refusals(cluster, "connection_requests") > before);
}

fn waiting_requests_count(cluster: &DevCluster) {
    let mut http2 = Http2::open(&cluster.address(1));
    begin_all(&mut http2, &grpc_headers(PUT), &[], 2500);
    assert!(matches!(http2.next(), ServerFrame::ResponseHeaders(..)));
    http2.get(&format!("/healthz?{}", "a".repeat(200)), HOST);
    expect_body(&mut http2, "unauthenticated connection is limited to 2 MiB");
}

fn partial_bodies_count(cluster: &DevCluster, path: &str) {
    let mut http2 = Http2::open(&cluster.address(1));
    // The server's windows apply once its settings are acknowledged.
    http2.write(&frame(4, 1, 0, &[]));
    http2.get("/healthz", HOST);
    expect_body(&mut http2, "ok");
    let headers = [&b"\x83\x86\x04"[..], &text(path.as_bytes()), HOST].concat();
    begin_all(&mut http2, &headers, &[b'['; 60_000], 40);
    expect_body(&mut http2, "limited to 2 MiB of requests in progress");
}

/// The client never extends its flow-control window.
fn unread_responses_count(cluster: &DevCluster) {
    let mut http2 = Http2::open(&cluster.address(1));
    for _ in 0..100 {
        http2.get("/v1/openapi.json", HOST);
    }
    while let ServerFrame::ResponseHeaders(_, true) | ServerFrame::Body(_) = http2.next() {}
    assert!(refusals(cluster, "connection_responses") > 0.0);
}

fn a_peer_starts_with_a_short_frame(cluster: &DevCluster) {
    let mut peer = TcpStream::connect(cluster.peer_address(1)).expect("a connection");
    // The server's timeout for the hello is longer.
    peer.set_read_timeout(Some(Duration::from_secs(8)))
        .expect("a socket");
    let head = [&(1_u32 << 20).to_le_bytes()[..], &[1; 9]].concat();
    peer.write_all(&head).expect("failed to send the frame");
    assert_eq!(peer.read(&mut [0]).expect("the server closes the link"), 0);
}
