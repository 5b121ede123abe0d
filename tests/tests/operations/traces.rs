//! Request traces as a collector receives them.

use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::net::TcpListener;

use caucus_tests::{DevCluster, Options, kv};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// Accepts one export request, as a collector does. Returns its request line and body.
fn take(collector: &TcpListener) -> (String, Vec<u8>) {
    let (stream, _) = collector.accept().expect("a node connects");
    let mut reader = BufReader::new(&stream);
    let mut lines = Vec::new();
    while lines.last().is_none_or(|line: &String| !line.is_empty()) {
        let mut line = String::new();
        reader.read_line(&mut line).expect("a head");
        lines.push(line.trim_end().to_ascii_lowercase());
    }
    let length = lines
        .iter()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![
        0;
        length
            .expect("the request has a Content-Length")
            .parse()
            .expect("a number")
    ];
    reader.read_exact(&mut body).expect("a body");
    let response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
    (&stream)
        .write_all(response)
        .expect("failed to write the response");
    (lines.swap_remove(0), body)
}

#[test]
fn request_joins_the_trace_of_its_client() {
    let collector = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = collector.local_addr().expect("an address");
    let endpoint = format!("traces.endpoint=http://{address}");
    let cluster = DevCluster::start(Options::nodes(1).set(&endpoint));
    let mut client = cluster.client(1);
    // The client does not trace this request, and the node is not configured to sample it.
    kv::put(&mut client, "/a", &1.into());
    let parent = format!("00-{TRACE}-00f067aa0ba902b7-01");
    let headers = [("traceparent", &*parent)];
    let response = kv::put_once(&mut client, "/b", &2.into(), &headers).expect("the node responds");
    assert_eq!(response.status, 201);
    let (path, body) = take(&collector);
    assert_eq!(path, "post /v1/traces http/1.1");
    let has = |part: &[u8]| {
        body.windows(part.len())
            .filter(|some| *some == part)
            .count()
    };
    let id = u128::from_str_radix(TRACE, 16).expect("hexadecimal");
    let id = id.to_be_bytes();
    // There are spans for the request, its group and the leader's steps, and more if the request to the group was
    // retried.
    assert!(has(&id) >= 5, "{}", has(&id));
    for name in ["PUT /v1/kv/{key}", "queue", "revision", "log"] {
        assert!(has(name.as_bytes()) >= 1, "{name}");
    }
}
