//! The retry and failover rules, against scripted nodes.

mod lapses;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::Method;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use crate::{ApiRequest, Client, Endpoints};

const LIMIT: Duration = Duration::from_secs(60);
const DONE: &str = r#"{"revision":7,"lease":"1","ttl":600,"key":"k","token":7}"#;
/// The head of a stream that stays open.
const STREAM: &str = "HTTP/1.1 200 OK\r\n\r\n";
const CHANGE: &str = "{\"event\":\"changes\",\"revision\":8,\"changes\":[2]}\n";

fn response(status: u16, body: &str) -> String {
    let headers = "connection: close\r\ncontent-type: application/problem+json";
    let length = body.len();
    format!("HTTP/1.1 {status} \r\n{headers}\r\ncontent-length: {length}\r\n\r\n{body}")
}

fn transient(status: u16, code: &str) -> String {
    response(
        status,
        &json!({"code": code, "retryable": true}).to_string(),
    )
}

/// A node that returns its responses in order, and repeats the last one.
struct NodeStub {
    url: String,
    /// The heads of all requests other than probes.
    heads: Arc<Mutex<Vec<String>>>,
}

impl NodeStub {
    async fn start(readiness: u16, script: Vec<String>) -> NodeStub {
        NodeStub::with_probes([readiness; 2], Duration::ZERO, script).await
    }

    /// The readiness probes of any group and of all groups return these statuses after `delay`.
    async fn with_probes([any, all]: [u16; 2], delay: Duration, script: Vec<String>) -> NodeStub {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let heads = Arc::<Mutex<Vec<String>>>::default();
        let received = heads.clone();
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let (script, received) = (script.clone(), received.clone());
                tokio::spawn(async move {
                    let mut head = String::new();
                    while !head.ends_with("\r\n\r\n") {
                        head.push(char::from(socket.read_u8().await?));
                    }
                    let reply = match head.split(' ').nth(1) {
                        Some("/healthz") => response(200, ""),
                        Some("/readyz") => response(any, ""),
                        Some("/readyz/linearizable_read") => response(all, ""),
                        _ => {
                            let mut received = received.lock().unwrap();
                            received.push(head.clone());
                            script[received.len().min(script.len()) - 1].clone()
                        }
                    };
                    if head.starts_with("GET /readyz") {
                        sleep(delay).await;
                    }
                    socket.write_all(reply.as_bytes()).await?;
                    socket.read_to_end(&mut Vec::new()).await
                });
            }
        });
        NodeStub { url, heads }
    }

    fn heads(&self) -> Vec<String> {
        self.heads.lock().unwrap().clone()
    }
}

fn client_of(nodes: &[&NodeStub]) -> Client {
    let urls: Vec<String> = nodes.iter().map(|node| node.url.clone()).collect();
    Client::of(Endpoints::new(&urls, LIMIT).unwrap())
}

#[tokio::test]
async fn the_error_code_selects_the_next_attempt() {
    for (status, code, expected) in [
        (503, "unavailable", (1, 1)),
        (429, "limit_reached", (2, 0)),
        (409, "not_acquired", (1, 0)),
    ] {
        let first = NodeStub::start(200, vec![transient(status, code), response(200, DONE)]).await;
        let second = NodeStub::start(200, vec![response(200, DONE)]).await;
        let put = client_of(&[&first, &second]).put("a", &json!(1)).await;
        assert_eq!(put.is_ok(), status != 409, "{code}");
        assert_eq!((first.heads().len(), second.heads().len()), expected);
    }
}

#[tokio::test]
async fn a_request_sends_its_deadline_unless_it_is_a_stream() {
    let node = NodeStub::start(200, vec![response(200, DONE)]).await;
    let client = client_of(&[&node]);
    let read = ApiRequest::new(Method::GET, "/v1/kv/a".to_owned()).wait(LIMIT);
    client.endpoints().send(&read).await.unwrap();
    client.endpoints().download(&read).await.unwrap();
    let sent_ms = |head: &str| {
        let (_, rest) = head.split_once("caucus-client-timeout-ms: ")?;
        rest.lines().next()?.parse::<u64>().ok()
    };
    let heads = node.heads();
    assert!((60_001..=120_000).contains(&sent_ms(&heads[0]).unwrap()));
    assert_eq!(sent_ms(&heads[1]), None);
}

#[tokio::test]
async fn a_write_without_a_key_is_retried_after_busy_only_if_it_was_not_applied() {
    for (outcome, requests) in [("not_applied", 2), ("unknown", 1)] {
        let busy = json!({"code": "busy", "retryable": true, "outcome": outcome}).to_string();
        let node = NodeStub::start(200, vec![response(503, &busy), response(200, DONE)]).await;
        let write = ApiRequest::new(Method::POST, "/v1/txn".to_owned());
        let sent = client_of(&[&node]).endpoints().send(&write).await;
        assert_eq!(
            (sent.is_ok(), node.heads().len()),
            (requests == 2, requests)
        );
    }
}

#[tokio::test]
async fn a_lease_grant_replaces_its_key_only_while_no_attempt_can_have_been_applied() {
    let failure = |outcome: &str| {
        let problem = json!({"code": "unavailable", "retryable": true, "outcome": outcome});
        response(503, &problem.to_string())
    };
    let key = |head: &String| {
        let (_, rest) = head.split_once("idempotency-key: ").unwrap();
        rest.lines().next().unwrap().to_owned()
    };
    for (is_grant, second, expected) in [
        (true, failure("not_applied"), [true, true, true]),
        (true, failure("unknown"), [true, false, false]),
        (true, response(502, "a proxy"), [true, false, false]),
        (false, failure("not_applied"), [false, false, false]),
    ] {
        let refusal = failure("not_applied");
        let script = vec![refusal.clone(), second, refusal, response(200, DONE)];
        let node = NodeStub::start(200, script).await;
        // Each endpoint is tried before the first pause.
        let client = client_of(&[&node; 4]);
        if is_grant {
            client.lease(LIMIT).await.unwrap();
        } else {
            client.put("a", &json!(1)).await.unwrap();
        }
        let keys = Vec::from_iter(node.heads().iter().map(key));
        let changes = Vec::from_iter(keys.windows(2).map(|pair| pair[0] != pair[1]));
        assert_eq!(changes, expected, "{keys:?}");
    }
}

#[tokio::test]
async fn only_a_retry_after_an_unknown_outcome_meets_its_own_effect() {
    let gone = response(404, r#"{"code":"lease_not_found"}"#);
    for (first, expected) in [
        (transient(504, "deadline"), true),
        (transient(429, "limit_reached"), false),
        (gone.clone(), false),
    ] {
        let node = NodeStub::start(200, vec![first, gone.clone()]).await;
        let revoke = ApiRequest::new(Method::DELETE, "/v1/leases/1".to_owned()).repeatable();
        let sent = client_of(&[&node]).endpoints().send(&revoke).await;
        let error = sent.unwrap_err();
        assert_eq!(error.may_be_own_effect("lease_not_found"), expected);
        assert!(!error.may_be_own_effect("compacted"));
    }
}

#[tokio::test]
async fn a_late_request_can_meet_the_effect_of_its_second_copy() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let urls = vec![format!("http://{}", listener.local_addr().unwrap())];
    let endpoints = Endpoints::new(&urls, Duration::from_secs(12)).unwrap();
    let node = async {
        let (mut first, _) = listener.accept().await.unwrap();
        let (second, _) = listener.accept().await.unwrap();
        let gone = response(404, r#"{"code":"lease_not_found"}"#);
        first.write_all(gone.as_bytes()).await.unwrap();
        (first, second)
    };
    let revoke = ApiRequest::new(Method::DELETE, "/v1/leases/1".to_owned()).repeatable();
    let (sent, sockets) = tokio::join!(endpoints.send(&revoke), timeout(LIMIT, node));
    assert!(sockets.is_ok());
    assert!(sent.unwrap_err().may_be_own_effect("lease_not_found"));
}

#[tokio::test]
async fn a_batch_avoids_an_isolated_node_and_is_retried() {
    let isolated = NodeStub::start(503, vec![response(200, DONE)]).await;
    let ready = NodeStub::start(200, vec![transient(504, "deadline"), response(200, DONE)]).await;
    let client = client_of(&[&isolated, &ready]);
    let batch = ApiRequest::new(Method::POST, "/v1/batch".to_owned());
    let mut retries = crate::BatchRetries::new(client.endpoints());
    retries.send(&batch).await.unwrap();
    assert_eq!((isolated.heads().len(), ready.heads().len()), (0, 2));
}

#[tokio::test]
async fn a_lasting_limit_fails_at_once() {
    for detail in [
        "the quota allows at most 2 keys under `a`",
        "the user `ann` is limited to 1 leases per node",
    ] {
        let problem = json!({"code": "limit_reached", "retryable": true, "detail": detail});
        let refusal = response(429, &problem.to_string());
        let node = NodeStub::start(200, vec![refusal.clone(), refusal, response(200, DONE)]).await;
        let client = client_of(&[&node]);
        assert!(client.put("a", &json!(1)).await.is_err());
        assert!(client.lock("a").wait(LIMIT).acquire().await.is_err());
        assert_eq!(node.heads().len(), 2);
    }
}

#[tokio::test]
async fn an_authenticated_guard_watches_unless_watches_are_limited() {
    for is_unlimited in [true, false] {
        let auth = json!({"enabled": true, "unlimited_watches": is_unlimited}).to_string();
        let script = vec![response(200, DONE), response(200, &auth), STREAM.to_owned()];
        let node = NodeStub::start(200, script).await;
        let request = client_of(&[&node]).lock("a").ttl(LIMIT * 10).monitored();
        let _lock = request.acquire().await.unwrap();
        let requested = async {
            while node.heads().len() < 3 {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(LIMIT, requested).await.unwrap();
        assert_eq!(node.heads()[2].starts_with("GET /v1/watch"), is_unlimited);
    }
}

#[tokio::test]
async fn a_write_without_a_key_prefers_a_ready_node_and_is_sent_once() {
    for (readiness, expected) in [(200, (0, 1)), (503, (1, 0))] {
        let first = NodeStub::start(503, vec![transient(504, "deadline")]).await;
        let second = NodeStub::start(readiness, vec![transient(504, "deadline")]).await;
        let write = ApiRequest::new(Method::POST, "/v1/txn".to_owned());
        let sent = client_of(&[&first, &second]).endpoints().send(&write).await;
        assert_eq!(sent.unwrap_err().code(), Some("deadline"));
        assert_eq!((first.heads().len(), second.heads().len()), expected);
    }
}

#[tokio::test]
async fn a_refused_key_is_removed_only_if_no_attempt_can_have_been_applied() {
    let busy = |queue: &str, outcome: &str| {
        let detail = format!("too many requests are waiting: the group's queue of {queue}");
        let problem =
            json!({"code": "busy", "retryable": true, "detail": detail, "outcome": outcome});
        response(503, &problem.to_string())
    };
    let full = || busy("idempotency keys", "not_applied");
    let late = || transient(504, "deadline");
    for (has_fallback, mut script, expected) in [
        (true, vec![full()], vec![true, false]),
        // The write without a key is not retried.
        (true, vec![full(), late()], vec![true, false]),
        (true, vec![late(), full()], vec![true; 3]),
        (
            true,
            vec!["broken\r\n\r\n".to_owned(), full()],
            vec![true; 3],
        ),
        (
            true,
            vec![busy("idempotency keys", "unknown"), full()],
            vec![true; 3],
        ),
        (true, vec![busy("writes", "not_applied")], vec![true; 2]),
        (false, vec![full()], vec![true; 2]),
    ] {
        script.push(response(200, DONE));
        let node = NodeStub::start(200, script.clone()).await;
        let mut write = ApiRequest::new(Method::POST, "/v1/txn".to_owned());
        write.has_key_fallback = has_fallback;
        let sent = client_of(&[&node]).once(write).await;
        let heads = node.heads();
        assert_eq!(heads[0].contains("caucus-optional-"), has_fallback);
        let has_key = heads.iter().map(|head| head.contains("idempotency-key"));
        assert_eq!(has_key.collect::<Vec<_>>(), expected, "{script:?}");
        assert_eq!(sent.is_ok(), heads.len() == script.len(), "{script:?}");
    }
}

#[tokio::test]
async fn a_write_gets_no_key_unless_the_node_reports_support() {
    let node = NodeStub::start(200, vec![transient(504, "deadline"), response(200, DONE)]).await;
    let client = client_of(&[&node]);
    let write = ApiRequest::new(Method::POST, "/v1/txn".to_owned());
    let write = client.with_key_if_supported(write).await;
    client.endpoints().send(&write).await.unwrap_err();
    assert!(!node.heads()[0].contains("idempotency-key"));
}

#[tokio::test]
async fn a_write_without_a_key_avoids_a_node_that_has_lost_a_group() {
    let first =
        NodeStub::with_probes([200, 503], Duration::ZERO, vec![transient(504, "deadline")]).await;
    let second = NodeStub::start(200, vec![response(200, DONE)]).await;
    let write = ApiRequest::new(Method::POST, "/v1/txn".to_owned());
    client_of(&[&first, &second])
        .endpoints()
        .send(&write)
        .await
        .unwrap();
}

#[tokio::test]
async fn slow_readiness_probes_do_not_use_up_the_timeout() {
    let delay = Duration::from_millis(1600);
    let node = NodeStub::with_probes([503; 2], delay, vec![response(200, DONE)]).await;
    let urls = [node.url.clone(), node.url.clone()];
    let endpoints = Endpoints::new(&urls, Duration::from_secs(3)).unwrap();
    let write = ApiRequest::new(Method::POST, "/v1/txn".to_owned());
    endpoints.send(&write).await.unwrap();
    assert_eq!(endpoints.in_use(), 0);
}

#[tokio::test]
async fn a_stream_leaves_a_node_that_reaches_fewer_groups() {
    for (worse, better) in [([503, 503], [200, 503]), ([200, 503], [200, 200])] {
        let first = NodeStub::with_probes(worse, Duration::ZERO, vec![STREAM.to_owned()]).await;
        let second =
            NodeStub::with_probes(better, Duration::ZERO, vec![format!("{STREAM}{CHANGE}")]).await;
        let mut watch = client_of(&[&first, &second]).watch("a", Some(8));
        // The limit is below the time after which a silent stream reconnects.
        let change = timeout(LIMIT / 2, watch.next()).await.unwrap();
        assert_eq!(change.unwrap()["revision"], 8);
    }
}

#[test]
fn a_watch_can_be_created_outside_a_runtime() {
    let client = Client::new(&["http://127.0.0.1:1".to_owned()]).unwrap();
    let _watch = client.watch("a", None);
}

#[tokio::test]
async fn a_candidate_outlasts_an_outage_and_the_longest_wait_of_a_request() {
    let script = vec![
        transient(503, "unavailable"),
        transient(409, "not_acquired"),
        response(200, DONE),
    ];
    let node = NodeStub::start(200, script).await;
    let leadership = client_of(&[&node]).election("a").lead().await;
    assert_eq!(leadership.unwrap().token(), 7);
}

#[tokio::test]
async fn a_try_lock_whose_entry_is_gone_enters_again() {
    let expired = response(409, r#"{"code":"session_expired"}"#);
    for (last, code, requests) in [
        (transient(409, "not_acquired"), "not_acquired", 2),
        (expired.clone(), "session_expired", 5),
    ] {
        let node = NodeStub::start(200, vec![expired.clone(), last]).await;
        let error = client_of(&[&node]).lock("a").acquire().await.unwrap_err();
        assert_eq!((error.code(), node.heads().len()), (Some(code), requests));
    }
}

#[tokio::test]
async fn a_watch_starts_before_the_next_write() {
    let node = NodeStub::start(200, vec![response(200, DONE)]).await;
    let client = client_of(&[&node]);
    let mut watch = client.watch("a", None);
    client.put("a", &json!(1)).await.unwrap();
    assert!(node.heads()[0].starts_with("GET /v1/kv?prefix=a"));
    assert_eq!(watch.started().await.unwrap(), 7);
}

#[tokio::test]
async fn a_watch_reports_deep_json_and_continues() {
    let value = format!("{}{}", "[".repeat(200), "]".repeat(200));
    let deep = CHANGE.replace('8', "7").replace('2', &value);
    let node = NodeStub::start(200, vec![format!("{STREAM}{deep}{CHANGE}")]).await;
    let mut watch = client_of(&[&node]).watch("a", Some(7));
    let error = timeout(LIMIT, watch.next()).await.unwrap().unwrap_err();
    assert_eq!(error.code(), Some("unreadable"));
    assert_eq!(watch.next().await.unwrap()["revision"], 8);
}

#[tokio::test]
async fn a_stream_continues_after_invalid_utf8() {
    const LATIN: &[u8] = b"{\"event\":\"changes\",\"revision\":7,\"changes\":[\"Z\xfcrich\"]}";
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await?;
        socket.read_u8().await?;
        let rest = format!("\n{{\"event\":\"alive\"}}\n{CHANGE}");
        let sent = [STREAM.as_bytes(), LATIN, rest.as_bytes()].concat();
        socket.write_all(&sent).await?;
        socket.read_to_end(&mut Vec::new()).await
    });
    let endpoints = Arc::new(Endpoints::new(&[url], LIMIT).unwrap());
    let mut stream = crate::ResumingStream::new(endpoints, "/v1/watch".to_owned(), false);
    for expected in [LATIN, CHANGE.trim_end().as_bytes()] {
        let line = timeout(LIMIT, stream.next_line()).await.unwrap();
        assert_eq!(line.unwrap(), expected);
    }
}

#[tokio::test]
async fn an_interrupted_revision_is_delivered_whole_and_once() {
    let part = "{\"event\":\"changes\",\"revision\":8,\"more\":true,\"changes\":[1.10]}\n";
    let end = "{\"event\":\"end\",\"code\":\"compacted\",\"retryable\":false}\n";
    let script = vec![
        response(200, part),
        response(200, "<html>\n"),
        format!("{STREAM}{part}{CHANGE}{end}"),
    ];
    let node = NodeStub::start(200, script).await;
    let mut watch = client_of(&[&node]).watch("a", Some(8));
    let line = String::from_utf8(watch.next_line().await.unwrap()).unwrap();
    assert_eq!(line, CHANGE.trim_end().replace('2', "1.10,2"));
    assert!(node.heads()[2].contains("last-event-id: 7\r\n"));
    assert_eq!(watch.next().await.unwrap_err().code(), Some("compacted"));
}

#[tokio::test]
async fn a_subscription_resumes_in_its_generation() {
    let gone = "{\"event\":\"gone\",\"from\":5,\"first\":7,\"generation\":2}\n";
    let message = "{\"event\":\"message\",\"offset\":7,\"generation\":3}\n";
    let script = vec![
        response(200, r#"{"first":0,"next":5,"generation":2}"#),
        response(200, gone),
        response(200, message),
    ];
    let node = NodeStub::start(200, script).await;
    let endpoints = Endpoints::new(std::slice::from_ref(&node.url), LIMIT).unwrap();
    let opened = crate::TopicStream::subscribe(Arc::new(endpoints), "t", "last", None);
    let mut stream = opened.await.unwrap();
    for expected in ["gone", "message", "message"] {
        let line = String::from_utf8(stream.next_line().await.unwrap()).unwrap();
        assert!(line.contains(expected), "{line}");
    }
    let heads = node.heads();
    assert!(heads[1].contains("from=5") && heads[1].contains("caucus-generation: 2"));
    assert!(heads[2].contains("last-event-id: 6") && heads[2].contains("caucus-generation: 2"));
    assert!(heads[3].contains("last-event-id: 7") && heads[3].contains("caucus-generation: 3"));
}

#[tokio::test]
async fn a_stream_resumes_at_a_heartbeat_only_on_request() {
    let idle = "{\"event\":\"alive\",\"id\":-1}\n{\"event\":\"alive\",\"id\":7,\"generation\":3}\n{\"event\":\"alive\"}\n";
    for is_requested in [false, true] {
        let node = NodeStub::start(200, vec![response(200, idle), response(200, CHANGE)]).await;
        let endpoints = client_of(&[&node]).endpoints().clone();
        let mut stream = crate::ResumingStream::new(endpoints, "/v1/watch".to_owned(), false);
        if is_requested {
            stream = stream.with_heartbeat_positions();
        }
        assert_eq!(
            stream.next_line().await.unwrap(),
            CHANGE.trim_end().as_bytes()
        );
        for header in ["last-event-id: 7\r\n", "caucus-generation: 3\r\n"] {
            assert_eq!(node.heads()[1].contains(header), is_requested);
        }
    }
}
