//! Idle clients of all protocols keep their connections, and a session never expires before its timeout.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use caucus_etcd_wire::etcdserverpb::watch_client::WatchClient;
use caucus_etcd_wire::etcdserverpb::watch_request::RequestUnion;
use caucus_etcd_wire::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use caucus_tests::wait::Stopwatch;
use caucus_tests::{DevCluster, Options, parts};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Request, ZkResponse};
use futures::StreamExt as _;
use serde_json::json;
use tokio::time::{sleep, timeout};
use tonic::Streaming;

use crate::zookeeper::calls::{call, create, read};
use crate::zookeeper::clients::{PYTHON, java};
use crate::zookeeper::{SESSION_MS, address, real, run};

/// The session timeout, the lock's TTL, and the time after which an idle HTTP connection is closed.
const TIMEOUT_MS: i32 = 8000;
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS as u64);
const EPHEMERAL: i32 = 1;
const SEQUENTIAL: i32 = 2;

const CURATOR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites/clients/java/Idle.java");
const KAZOO: &str = r#"
import sys
from kazoo.client import KazooClient
client = KazooClient(hosts=sys.argv[1], timeout=int(sys.argv[2]) / 1000)
client.start(60)
client.create("/kazoo", ephemeral=True)
states = []
client.add_listener(states.append)
print("ready", flush=True)
sys.stdin.read()
assert states == [], states
assert client.exists("/kazoo")
"#;

#[test]
fn idle_clients_keep_their_connections_and_sessions() {
    let Some(jars) = real::jars() else { return };
    let options = Options::nodes(3).set(&format!("http.header_timeout_ms={TIMEOUT_MS}"));
    let mut cluster = DevCluster::start(options);
    parts!(
        run(built_in_znodes_have_empty_data(&cluster)),
        run(close_always_gets_a_response(&cluster)),
        all_clients_idle(&cluster, &jars),
        run(a_session_outlives_its_node(&mut cluster)),
    );
}

/// Sessions close continuously, so each round of background renewals finds some whose lease was just revoked.
async fn close_always_gets_a_response(cluster: &DevCluster) {
    let closer = |node| async move {
        let stopwatch = Stopwatch::start();
        while stopwatch.elapsed() < Duration::from_secs(3) {
            let mut client = connect(cluster, node, SESSION_MS).await;
            // Ephemeral znodes make the revocation take longer.
            for _ in 0..3 {
                let created = call(&mut client, create("/closing-", EPHEMERAL | SEQUENTIAL)).await;
                created.expect("failed to create a znode");
            }
            let reply = client.call(Request::Close).await;
            let reply = reply.expect("the response precedes the end of the connection");
            assert_eq!(reply.response, Ok(ZkResponse::Empty));
        }
    };
    futures::future::join_all((0..24).map(|number| closer(1 + number % 3))).await;
}

async fn connect(cluster: &DevCluster, node: u32, timeout_ms: i32) -> Client {
    let client = Client::open(&address(cluster, node), timeout_ms).await;
    let client = client.expect("a session");
    assert_eq!(client.session().timeout_ms, timeout_ms);
    client
}

async fn built_in_znodes_have_empty_data(cluster: &DevCluster) {
    let mut client = connect(cluster, 1, SESSION_MS).await;
    for path in ["/", "/zookeeper", "/zookeeper/config", "/zookeeper/quota"] {
        let response = call(&mut client, Request::GetData(read(path))).await;
        let is_empty = matches!(&response, Ok(ZkResponse::Data(Some(data), _)) if data.is_empty());
        assert!(is_empty, "{path}: {response:?}");
    }
}

/// A client program that is idle until its standard input ends, and then checks its own state.
struct Program {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Program {
    fn start(command: &mut Command, server: &str) -> Program {
        command.args([server, &TIMEOUT_MS.to_string()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("the program starts");
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        let mut program = Program { child, output };
        assert_eq!(program.line(), "ready\n");
        program
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("text");
        line
    }

    fn finish(mut self) {
        drop(self.child.stdin.take());
        let result = self.line();
        assert!(
            self.child
                .wait()
                .expect("failed to wait for the program")
                .success(),
            "{result}"
        );
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

fn all_clients_idle(cluster: &DevCluster, jars: &str) {
    let curator = Program::start(java(jars).arg(CURATOR), &address(cluster, 1));
    let kazoo = Program::start(
        Command::new(PYTHON).args(["-c", KAZOO]),
        &address(cluster, 2),
    );
    run(async {
        let urls: Vec<String> = cluster.endpoints().split(',').map(str::to_owned).collect();
        let sdk = caucus_sdk::Client::new(&urls).expect("addresses");
        let lock = sdk.lock("idle").ttl(TIMEOUT).acquire().await;
        let lock = lock.expect("failed to acquire the lock");
        let mut watch = etcd_watch(&urls[1], "/idle").await;
        let idle = async {
            tokio::join!(
                only_ping(cluster),
                a_session_outlives_its_connection(cluster),
                a_resumed_session_keeps_its_timeout(cluster),
            )
        };
        tokio::select! {
            _ = idle => {}
            () = lock.lost() => panic!("the lock was lost"),
        }
        lock.release().await.expect("failed to release the lock");
        sdk.put("/idle", &json!(1)).await.expect("a write");
        // This client does not reconnect, so the event arrives on the original stream.
        let response = watch.message().await.expect("the stream is intact");
        assert_eq!(response.expect("the stream is open").events.len(), 1);
    });
    curator.finish();
    kazoo.finish();
}

async fn etcd_watch(url: &str, key: &'static str) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest {
        key: key.into(),
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());
    let endpoint = tonic::transport::Endpoint::from_shared(url.to_owned());
    let mut client = WatchClient::new(endpoint.expect("a URL").connect_lazy());
    let mut responses = client.watch(requests).await.expect("a stream").into_inner();
    let created = responses.message().await.expect("a response");
    assert!(created.expect("the stream is open").created);
    responses
}

/// Sends one ping, and nothing else until its response has arrived.
async fn ping(client: &mut Client) {
    let response = timeout(TIMEOUT, client.call(Request::Ping)).await;
    response.expect("a response").expect("an open connection");
}

/// Pings for three timeouts, at the interval that ZooKeeper's clients use.
async fn only_ping(cluster: &DevCluster) {
    let mut client = connect(cluster, 3, TIMEOUT_MS).await;
    let created = call(&mut client, create("/rust", EPHEMERAL)).await;
    created.expect("a znode");
    for _ in 0..9 {
        sleep(TIMEOUT / 3).await;
        ping(&mut client).await;
    }
    let exists = call(&mut client, Request::Exists(read("/rust"))).await;
    exists.expect("the znode exists");
}

/// Opens a session with an ephemeral znode, pauses and pings. The stopwatch starts before the ping.
async fn pause_and_ping(cluster: &DevCluster, path: &str, pause: Duration) -> (Client, Stopwatch) {
    let mut client = connect(cluster, 3, TIMEOUT_MS).await;
    let created = call(&mut client, create(path, EPHEMERAL)).await;
    created.expect("a znode");
    sleep(pause).await;
    let stopwatch = Stopwatch::start();
    ping(&mut client).await;
    (client, stopwatch)
}

async fn expires_after_the_timeout(cluster: &DevCluster, path: &str, stopwatch: Stopwatch) {
    let mut observer = connect(cluster, 1, SESSION_MS).await;
    let exists = || Request::Exists(read(path));
    while call(&mut observer, exists()).await.is_ok() {
        sleep(Duration::from_millis(100)).await;
    }
    let lived = stopwatch.elapsed();
    assert!(lived >= TIMEOUT, "{path} expired after {lived:?}");
}

async fn a_session_outlives_its_connection(cluster: &DevCluster) {
    let (client, stopwatch) = pause_and_ping(cluster, "/closed", TIMEOUT / 5).await;
    drop(client);
    expires_after_the_timeout(cluster, "/closed", stopwatch).await;
}

async fn a_session_outlives_its_node(cluster: &mut DevCluster) {
    let (_client, stopwatch) = pause_and_ping(cluster, "/killed", TIMEOUT / 2).await;
    cluster.kill(3);
    expires_after_the_timeout(cluster, "/killed", stopwatch).await;
}

async fn a_resumed_session_keeps_its_timeout(cluster: &DevCluster) {
    let first = connect(cluster, 1, TIMEOUT_MS).await;
    let (server, session) = (address(cluster, 2), Some((first.session(), first.zxid())));
    let resumed = Client::resume(&server, TIMEOUT_MS, session).await;
    assert_eq!(resumed.expect("a session").session().timeout_ms, TIMEOUT_MS);
}
