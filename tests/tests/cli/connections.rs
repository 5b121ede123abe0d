//! The connections of the command line and the Rust client: TLS, proxies, disconnects and outages.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use caucus_sdk::{Client, Endpoints};
use caucus_tests::cluster::{DevCluster, Options};
use caucus_tests::guarded::SecureCluster;
use caucus_tests::process::{command, finish, run_at};
use caucus_tests::wait::{LIMIT, wait_until};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The options of a short benchmark.
const BENCH: &str = "--duration 1s --warmup 0s --keys 1 --clients 1";

/// A TCP proxy that can disconnect its clients.
struct Proxy {
    address: String,
    /// The client's side of each connection, and a flag that keeps the node's side open.
    clients: Receiver<(TcpStream, Arc<AtomicBool>)>,
}

impl Proxy {
    /// `rewrite` receives each chunk of data from a client.
    fn start(node: String, rewrite: fn(&[u8]) -> Vec<u8>) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let (accepted, clients) = channel();
        std::thread::spawn(move || -> io::Result<()> {
            loop {
                let (client, server) = (listener.accept()?.0, TcpStream::connect(&node)?);
                let is_cut = Arc::<AtomicBool>::default();
                _ = accepted.send((client.try_clone()?, is_cut.clone()));
                forward(
                    client.try_clone()?,
                    server.try_clone()?,
                    is_cut.clone(),
                    rewrite,
                );
                forward(server, client, is_cut, <[u8]>::to_vec);
            }
        });
        Proxy { address, clients }
    }

    /// Ends the open connections without notifying the node, as TCP keepalive does after the failure of a machine.
    fn disconnect_clients(&self) {
        // A client reconnects at once, and its new connection must stay open.
        for (client, is_cut) in Vec::from_iter(self.clients.try_iter()) {
            is_cut.store(true, Ordering::SeqCst);
            _ = client.shutdown(Shutdown::Both);
        }
    }
}

fn forward(
    mut from: TcpStream,
    mut to: TcpStream,
    is_cut: Arc<AtomicBool>,
    rewrite: fn(&[u8]) -> Vec<u8>,
) {
    std::thread::spawn(move || -> io::Result<()> {
        let mut chunk = [0; 8192];
        loop {
            match from.read(&mut chunk)? {
                _ if is_cut.load(Ordering::SeqCst) => return Ok(()),
                0 => return to.shutdown(Shutdown::Both),
                length => to.write_all(&rewrite(&chunk[..length]))?,
            }
        }
    });
}

fn endpoints_of(address: &str) -> Endpoints {
    Endpoints::new(&[address.to_owned()], TIMEOUT).expect("a valid endpoint")
}

#[test]
fn tls_options_imply_https() {
    let secure = SecureCluster::start(1);
    let (address, ca) = (secure.cluster.address(1), secure.ca.display());
    let options = format!("--cacert {ca} --user {}", SecureCluster::ROOT);
    for args in [
        "kv put /a 1".to_owned(),
        format!("bench put {BENCH}"),
        format!(
            "import etcd --from {address} --from-cacert {ca} --from-user root:secret --prefix /none"
        ),
    ] {
        run_at(&address, &format!("{args} {options}")).succeeds();
    }
    // The scenarios send no credentials, but only a TLS connection receives the refusal.
    let scenario = format!("bench waiters --target etcd-grpc {BENCH} --cacert {ca}");
    run_at(&address, &scenario).assert_stderr(1, &["user name is empty"]);
}

#[test]
fn tls_options_never_permit_plaintext() {
    let dir = tempfile::tempdir().unwrap();
    finish(command("cert --dir").arg(dir.path())).succeeds();
    let ca = dir.path().join("ca.crt").display().to_string();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (received, first_bytes) = channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut request = [0; 8192];
            if stream.read(&mut request).is_ok_and(|length| length > 0) {
                _ = received.send(request[0]);
                _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}");
            }
        }
    });
    let options = format!("--cacert {ca} --user ann:secret");
    let bench = format!("bench put {BENCH} {options}");
    for (args, code) in [(&format!("kv get /a {options}"), 2), (&bench, 1)] {
        run_at(&format!("http://{address}"), args).fails(code, &["require https"]);
        run_at(&address.to_string(), args).assert_stderr(1, &[]);
    }
    let import = format!("import etcd --from http://{address} --from-cacert {ca}");
    run_at(&address.to_string(), &import).fails(2, &["require https"]);
    let zookeeper = format!("bench put --target zookeeper --cacert {ca}");
    run_at(&address.to_string(), &zookeeper).fails(1, &["does not support TLS"]);
    // A TLS handshake begins with this byte.
    let first_bytes = Vec::from_iter(first_bytes.try_iter());
    assert!(
        first_bytes.len() >= 2 && first_bytes.iter().all(|byte| *byte == 0x16),
        "{first_bytes:?}"
    );
}

#[test]
fn an_invalid_port_and_a_missing_contexts_file_cause_warnings() {
    let home = tempfile::tempdir().unwrap();
    let run = |args: &str| {
        let file = home.path().join("contexts.toml");
        finish(command(args).env("CAUCUS_CONTEXTS_FILE", file))
    };
    run("kv get /a --context a").assert_stderr(2, &["warning: CAUCUS_CONTEXTS_FILE"]);
    run("context set a --endpoints 127.0.0.1:74000").assert_stderr(0, &["an invalid port"]);
}

#[test]
fn a_proxy_that_merges_slashes_changes_no_key() {
    let cluster = DevCluster::start(Options::nodes(1));
    let proxy = Proxy::start(cluster.address(1), |chunk| {
        let text = String::from_utf8_lossy(chunk).replace("/v1/kv/%2F", "/v1/kv/");
        text.into_bytes()
    });
    let run = |args: &str| run_at(&proxy.address, args);
    run("kv put /a x").succeeds();
    assert_eq!(run("kv append /a y -o json").json()["value"], "xy");
    assert_eq!(run("kv increment /n --by 2 -o json").json()["key"], "/n");
    assert_eq!(run("kv get /a").succeeds(), "xy");
    assert_eq!(
        run("kv history /a -o json").json()["changes"][1]["value"],
        "x"
    );
    assert_eq!(run("kv del /a -o json").json()["deleted"], 1);
    let client = Client::of(endpoints_of(&proxy.address));
    Runtime::new().unwrap().block_on(async {
        assert_eq!(client.get_bytes("/n").await.unwrap().unwrap(), "2");
        client.put("/b", &json!(1)).await.unwrap();
        assert_eq!(client.get("/b").await.unwrap().unwrap()["key"], "/b");
        assert!(client.delete("/n").await.unwrap());
    });
}

#[test]
fn a_waiter_with_one_endpoint_keeps_its_position_after_a_disconnect() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (proxy, mut node) = (
        Proxy::start(cluster.address(1), <[u8]>::to_vec),
        cluster.client(1),
    );
    let held = node
        .post("/v1/locks/a/acquire", &json!({"ttl": 600}))
        .done();
    let runtime = Runtime::new().unwrap();
    let request = Client::of(endpoints_of(&proxy.address)).lock("a");
    let waiter = runtime.spawn(request.wait(LIMIT * 10).acquire());
    let mut key = json!(null);
    wait_until("the waiter's entry", LIMIT, || {
        key = node.get("/v1/locks/a").done()["waiters"][0]["key"].clone();
        key.is_string()
    });
    proxy.disconnect_clients();
    node.post("/v1/locks/a/release", &held).done();
    let lock = runtime.block_on(async { timeout(LIMIT, waiter).await });
    assert_eq!(key, lock.unwrap().unwrap().unwrap().key());
}

#[test]
fn a_client_can_wait_for_its_cluster() {
    let mut cluster = DevCluster::start(Options::nodes(1));
    cluster.kill(1);
    let (runtime, address) = (Runtime::new().unwrap(), cluster.address(1));
    let impatient = Client::of(endpoints_of(&address));
    assert!(runtime.block_on(impatient.election("a").lead()).is_err());
    let client = Client::of(endpoints_of(&address).wait_for_cluster());
    let read = runtime.block_on(async { timeout(TIMEOUT * 3 / 2, client.get("a")).await });
    assert!(read.is_err(), "{read:?}");
    let candidate = runtime.spawn(client.election("a").lead());
    cluster.revive(1);
    runtime.block_on(candidate).unwrap().unwrap();
}

#[test]
fn a_command_can_wait_for_its_cluster() {
    let mut cluster = DevCluster::start(Options::nodes(1));
    cluster.kill(1);
    let address = cluster.address(1);
    run_at(&address, "kv put /a 1").fails(1, &[]);
    let put = std::thread::spawn(move || run_at(&address, "--wait-for-cluster kv put /a 1"));
    let waited = caucus_tests::wait::Stopwatch::start();
    caucus_tests::wait::wait_until("the timeout to pass", 10 * TIMEOUT, || {
        assert!(!put.is_finished());
        waited.elapsed() > TIMEOUT
    });
    cluster.revive(1);
    put.join().unwrap().succeeds();
}

#[test]
fn a_worker_sees_the_number_of_deliveries() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (mut node, runtime) = (cluster.client(1), Runtime::new().unwrap());
    node.put("/v1/topics/t/consumers/c", &json!({"shared": true}))
        .done();
    run_at(&cluster.address(1), "topic publish t bad").succeeds();
    let consumer = Client::of(endpoints_of(&cluster.address(1))).shared_consumer("t", "c", "m");
    let fetch = || {
        runtime
            .block_on(consumer.fetch(1, Duration::from_millis(100)))
            .unwrap()
            .pop()
    };
    assert_eq!(fetch().unwrap().deliveries, 1);
    let second = caucus_tests::wait::wait_for("a redelivery", LIMIT, fetch);
    assert_eq!(
        (second.deliveries, &second.message["value"]),
        (2, &json!("bad"))
    );
    runtime.block_on(consumer.ack(&second)).unwrap();
    assert_eq!(node.get("/v1/topics/t/consumers/c").done()["acked"], 1);
}
