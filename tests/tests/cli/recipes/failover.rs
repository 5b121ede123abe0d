//! Failover from an endpoint that accepts connections and never responds.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use caucus_sdk::{ApiRequest, Client, Endpoints};
use caucus_tests::process::{self, ChildProcess};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use rustix::process::Signal;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::{block_on, caucus, run, sdk};

/// A timeout that is longer than the test, so that no request fails over by timing out.
const NO_TIMEOUT: &str = "--timeout 600";
const TTL: Duration = Duration::from_secs(10);

/// The first endpoint is stopped with SIGSTOP for longer than the TTL, and then resumes.
#[test]
fn locks_watches_and_writes_survive_a_frozen_node() {
    let cluster = DevCluster::start(Options::nodes(3));
    let start = |name: &str, args: &str| {
        let args = format!("{args} {NO_TIMEOUT}");
        ChildProcess::start(caucus(&cluster, &args), cluster.dir(), name)
    };
    let await_output = |process: &ChildProcess, text: &str| {
        wait_until(text, LIMIT, || process.stdout().contains(text));
    };
    let queue = || cluster.client(2).get("/v1/locks/queue").json();
    let ttl = TTL.as_secs();
    let mut holder = start("holder", &format!("lock job --ttl {ttl}"));
    let mut first = start("first", &format!("lock queue --ttl {ttl}"));
    let watch = start("watch", "watch --prefix /frozen/ --initial");
    await_output(&holder, "token");
    await_output(&first, "token");
    await_output(&watch, "synced");
    let mut waiter = start("waiter", &format!("lock queue --ttl {ttl}"));
    wait_until("a waiter", LIMIT, || {
        queue().to_string().matches("\"lease\"").count() == 2
    });
    block_on(async {
        let client = sdk(&cluster);
        let lock = client.lock("sdk").ttl(TTL).acquire().await.expect("a lock");
        let revision = client.put("/frozen/a", &json!("before")).await;
        let mut changes = client.watch("/frozen/", Some(revision.expect("a write")));
        changes.next().await.expect("the first change");

        process::freeze(cluster.pid(1));
        let frozen = sleep(TTL + Duration::from_secs(2));
        // Wait for new leaders, so that the commands below fail only for lack of failover.
        wait_until("a write", LIMIT, || {
            let put = kv::put_once(&mut cluster.client(2), "/frozen/b", &json!("during"), &[]);
            put.is_ok_and(|response| response.status < 300)
        });
        let mut increment = start("increment", "kv increment /frozen/count");
        assert_eq!(increment.wait(LIMIT), Some(0), "{}", increment.stderr());
        await_output(&start("get", "kv get /frozen/b"), "during");
        await_output(&watch, "during");
        let change = timeout(LIMIT, changes.next()).await.expect("a failover");
        assert_eq!(change.expect("a change")["changes"][0]["value"], "during");
        first.signal(Signal::TERM);
        assert_eq!(first.wait(LIMIT), Some(0), "{}", first.stderr());
        await_output(&waiter, "token");
        frozen.await;
        assert!(lock.lease().is_alive());

        process::send(cluster.pid(1), Signal::CONT);
        cluster.await_ready(1);
        lock.release().await.expect("failed to release the lock");
    });
    assert_eq!(run(&cluster, "kv get /frozen/count"), "1");
    assert_eq!(watch.stdout().matches("/frozen/count").count(), 1);
    // A release fails unless the lock is still held.
    for process in [&mut holder, &mut waiter] {
        process.signal(Signal::TERM);
        assert_eq!(process.wait(LIMIT), Some(0), "{}", process.stderr());
    }
}

/// An HTTP server that records the writes that it receives.
#[derive(Default)]
struct Mock {
    /// Whether the server freezes when it receives a write.
    freezes: bool,
    is_frozen: AtomicBool,
    probes: AtomicUsize,
    /// The idempotency key of each write, if it has one.
    writes: Mutex<Vec<Option<String>>>,
}

impl Mock {
    async fn start(freezes: bool) -> (Arc<Mock>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let mock = Arc::new(Mock {
            freezes,
            ..Mock::default()
        });
        let server = mock.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(server.clone().serve(stream));
            }
        });
        (mock, url)
    }

    async fn serve(self: Arc<Mock>, mut stream: TcpStream) {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let Ok(byte) = stream.read_u8().await else {
                return;
            };
            head.push(byte);
        }
        let head = String::from_utf8_lossy(&head).into_owned();
        if head.starts_with("GET") {
            self.probes.fetch_add(1, Ordering::SeqCst);
        } else {
            let key = head
                .lines()
                .find_map(|line| line.strip_prefix("idempotency-key: "));
            self.writes
                .lock()
                .expect("the mutex is not poisoned")
                .push(key.map(str::to_owned));
            self.is_frozen.store(self.freezes, Ordering::SeqCst);
        }
        if !self.is_frozen.load(Ordering::SeqCst) {
            let body = r#"{"lease":"1","ttl":600,"token":1,"key":"k","revision":1}"#;
            let length = body.len();
            let response = format!(
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
            );
            _ = stream.write_all(response.as_bytes()).await;
        }
        _ = stream.read_to_end(&mut Vec::new()).await;
    }

    fn writes(&self) -> Vec<Option<String>> {
        self.writes
            .lock()
            .expect("the mutex is not poisoned")
            .clone()
    }
}

/// Returns a client whose first endpoint freezes after it receives a write, and both mocks.
async fn mocks(timeout: Duration) -> (Client, Arc<Mock>, Arc<Mock>) {
    let ((frozen, first), (healthy, second)) = (Mock::start(true).await, Mock::start(false).await);
    let endpoints = Endpoints::new(&[first, second], timeout).expect("addresses");
    (Client::of(endpoints), frozen, healthy)
}

#[test]
fn sent_write_is_retried_only_with_an_idempotency_key() {
    let without_key = async {
        let (client, frozen, healthy) = mocks(Duration::from_secs(5)).await;
        let write = ApiRequest::new("POST".parse().expect("a method"), "/v1/leases".to_owned());
        let sent = client.endpoints().send(&write).await;
        sent.expect_err("the outcome is unknown");
        assert_eq!((frozen.writes(), healthy.writes()), (vec![None], vec![]));
        client.lease(TTL).await.expect("the next write fails over");
    };
    let with_key = async {
        let (client, frozen, healthy) = mocks(10 * LIMIT).await;
        client.put("/a", &json!(1)).await.expect("a failover");
        assert!(matches!(frozen.writes()[..], [Some(_)]));
        assert_eq!(frozen.writes(), healthy.writes());
    };
    let lease = async {
        let (client, frozen, healthy) = mocks(10 * LIMIT).await;
        client.lease(TTL).await.expect("a failover");
        assert!(matches!(frozen.writes()[..], [Some(_)]));
        assert_eq!(frozen.writes(), healthy.writes());
    };
    // With the same key, the frozen node would release the lock when it resumes.
    let lock = async {
        let (client, frozen, healthy) = mocks(10 * LIMIT).await;
        let lock = tokio::spawn(client.lock("a").wait(LIMIT).acquire()).await;
        lock.expect("the task panicked").expect("a failover");
        assert!(matches!(healthy.writes()[..], [Some(_)]));
        assert_ne!(frozen.writes(), healthy.writes());
    };
    let single_endpoint = async {
        let (mock, url) = Mock::start(false).await;
        let client = Client::new(&[url]).expect("an address");
        client.put("/a", &json!(1)).await.expect("a write");
        assert_eq!(mock.probes.load(Ordering::SeqCst), 0);
    };
    block_on(async {
        let all = async { tokio::join!(without_key, with_key, lease, lock, single_endpoint) };
        timeout(LIMIT, all)
            .await
            .expect("no request waits for its timeout");
    });
}
