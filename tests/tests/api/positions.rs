//! The positions of streams that deliver no message.

use caucus_tests::stream::ResponseLines;
use caucus_tests::wait::LIMIT;
use caucus_tests::{DevCluster, Options, kv};
use serde_json::json;

fn open(cluster: &DevCluster, target: &str, last: &str) -> ResponseLines {
    let headers = [("last-event-id", last)];
    let opened = ResponseLines::open(&cluster.address(1), ("GET", target), &headers, b"");
    let mut stream = opened.expect("the node responds").expect("a stream");
    stream.set_response_timeout(LIMIT);
    stream
}

/// Reads a heartbeat, and returns its ID.
fn position(stream: &mut ResponseLines) -> i64 {
    assert_eq!(stream.expect_line(), ": alive");
    let id = stream.expect_line();
    assert_eq!(stream.expect_line(), "");
    id["id: ".len()..].parse().expect("an ID")
}

#[test]
fn quiet_streams_have_recent_positions() {
    let cluster = DevCluster::start(Options::nodes(1));
    let client = &mut cluster.client(1);
    kv::put(client, "/busy/k", &json!(0));
    let targets = ["/v1/watch?key=/busy/k", "/v1/topics/t/subscribe"];
    let starts = targets.map(|target| position(&mut open(&cluster, target, "")));
    assert_eq!(starts[1], -1);
    let idle = [
        "/v1/watch?key=/idle/k",
        "/v1/watch?prefix=/idle&progress=3600",
        "/v1/watch?prefix=/busy/&only=delete",
        "/v1/config/idle/?watch",
    ];
    let idle = idle.map(|target| open(&cluster, target, &starts[0].to_string()));
    let filtered = open(&cluster, "/v1/topics/t/subscribe?key=other", "");
    let mut by_group = open(&cluster, "/v1/watch?prefix=/idle&order=group", "");
    let mut initial = open(&cluster, "/v1/watch?prefix=/busy/&initial", "");
    assert_eq!(initial.expect_line(), "event: state");

    let put = kv::put(client, "/busy/k", &json!(1));
    let revision = put["revision"].as_i64().expect("a revision");
    let messages = json!({"messages": [{"value": 1}]});
    client.post("/v1/topics/t/messages", &messages).done();
    for ((target, start), missed) in targets.into_iter().zip(starts).zip([revision, 0]) {
        let mut resumed = open(&cluster, target, &start.to_string());
        assert_eq!(position(&mut resumed), start);
        assert_eq!(resumed.expect_line(), format!("id: {missed}"));
    }
    let idle = idle.map(|stream| (stream, revision));
    for (mut stream, expected) in idle.into_iter().chain([(filtered, 0)]) {
        assert!((0..5).any(|_| position(&mut stream) >= expected));
    }
    assert_eq!(
        [by_group.expect_line(), by_group.expect_line()],
        [": alive", ""]
    );
}
