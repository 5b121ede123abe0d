//! Node hints: the response header, and the clients that follow it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use caucus_sdk::{Client, Endpoints, HintPolicy};
use caucus_tests::metrics::Scrape;
use caucus_tests::process::{run, run_at};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

/// Starts three nodes, of which the second and the third lead one group each.
fn cluster() -> DevCluster {
    let options = Options::nodes(3).set("cluster.groups=2");
    let cluster = DevCluster::start(options.set("balance.auto=false"));
    for group in [1, 2] {
        let command = format!("group transfer-leader {group} --to {}", group + 1);
        wait_until(&command, LIMIT, || {
            run_at(&cluster.endpoints(), &command).code == Some(0)
        });
    }
    cluster
}

/// Returns the number of requests that the nodes forward during `work`.
fn forwarded(cluster: &DevCluster, work: impl FnOnce()) -> f64 {
    let total = || {
        let scrapes = cluster
            .nodes()
            .map(|node| Scrape::of(&mut cluster.client(node)));
        let counts = scrapes.map(|it| it.sum("caucus_router_forwarded_requests_total", &[]));
        counts.sum::<f64>()
    };
    let before = total();
    work();
    total() - before
}

fn client(urls: &[String], policy: HintPolicy) -> Client {
    let endpoints = Endpoints::new(urls, LIMIT).expect("addresses");
    Client::of(endpoints.with_hints(policy))
}

#[test]
fn hints_remove_the_forwarding_hop() {
    let (cluster, runtime) = (cluster(), Runtime::new().expect("a runtime"));
    run_at(&cluster.endpoints(), "split /split/ --at /split/5 --wait").succeeds();
    let rule = json!({"rule": "tag"});
    cluster
        .client(1)
        .put("/v1/routes?prefix=/tag/", &rule)
        .done();
    let ranges = ["/split/1", "/split/7", "/split/6", "/tag/a/{b}c"].map(str::to_owned);
    let keys = (0..16).map(|number| format!("/app/{number}/sub/key"));
    let keys: Vec<String> = keys.chain(ranges).collect();
    let hops = |client: &Client| {
        let work = async {
            for key in &keys {
                client.put(key, &json!(1)).await.expect("a put");
                assert!(client.get_bytes(key).await.expect("a get").is_some());
                assert!(client.delete(key).await.expect("a delete"));
                assert_eq!(client.get(key).await.expect("a get"), None);
            }
        };
        forwarded(&cluster, || runtime.block_on(work))
    };

    // The endpoints are spelled differently from the advertised addresses.
    let url = |node| cluster.address(node).replace("127.0.0.1", "localhost");
    let urls = [1, 2, 3].map(url);
    let allow = |is_allowed| HintPolicy::Allow(Arc::new(move |_, _| is_allowed));
    for client in [
        client(&urls, HintPolicy::Configured),
        client(&urls[..1], allow(true)),
    ] {
        wait_until("no request is forwarded", LIMIT, || hops(&client) == 0.0);
    }
    for client in [
        client(&urls, HintPolicy::Off),
        client(&[url(1), cluster.address(1)], HintPolicy::Configured),
        client(&urls[..1], allow(false)),
    ] {
        hops(&client);
        assert!(hops(&client) >= 4.0 * keys.len() as f64, "{client:?}");
    }

    for (key, prefix, split) in [
        ("/app/1/sub/key", 7, ""),
        ("/split/7", 7, ", split"),
        ("/tag/a/{b}c", 10, ""),
    ] {
        wait_until("the leader alone returns no hint", LIMIT, || {
            let hint = |node| {
                let response = cluster.client(node).get(&kv::path(key));
                response.header("caucus-hint").map(str::to_owned)
            };
            let hints = [1, 2, 3].map(hint);
            [2, 3].into_iter().any(|leader| {
                let address = cluster.address(leader);
                let hint = format!("node={leader}, prefix={prefix}, address=\"{address}\"{split}");
                hints == [1, 2, 3].map(|node| (node != leader).then(|| hint.clone()))
            })
        });
    }
}

#[test]
fn the_load_generator_follows_hints() {
    let cluster = cluster();
    let endpoints = cluster.endpoints();
    let command = format!(
        "bench mixed --hints --endpoints {endpoints} --clients 3 --keys 8 --duration 1s --warmup 0 -o json"
    );
    // Without hints, two thirds of the requests are forwarded.
    wait_until("few requests are forwarded", LIMIT, || {
        let mut requests = 0.0;
        let hops = forwarded(&cluster, || {
            let report = run(&command).json();
            assert_eq!(report["errors"], 0, "{report}");
            requests = report["requests"].as_f64().expect("a count");
        });
        hops < requests / 4.0
    });
}

/// A node that returns a hint to node 2 unless it is that node, and fails on demand.
#[derive(Default)]
struct MockNode {
    has_failed: AtomicBool,
    requests: AtomicUsize,
}

/// How a [`MockNode`] fails.
#[derive(Debug, Clone, Copy)]
enum MockFailure {
    Freeze,
    Disconnect,
    Unavailable,
}

async fn serve(listener: TcpListener, id: u32, node: Arc<MockNode>, failure: MockFailure) {
    let mut frozen = Vec::new();
    while let Ok((mut stream, _)) = listener.accept().await {
        let mut request = [0; 4096];
        _ = stream.read(&mut request).await;
        let has_failed = node.has_failed.load(Ordering::SeqCst);
        if has_failed || !request.starts_with(b"GET /healthz") {
            node.requests.fetch_add(1, Ordering::SeqCst);
        }
        let status = match (has_failed, failure) {
            (false, _) => 200,
            (true, MockFailure::Unavailable) => 503,
            (true, MockFailure::Disconnect) => continue,
            (true, MockFailure::Freeze) => {
                frozen.push(stream);
                continue;
            }
        };
        let hint = ["caucus-hint: node=2, prefix=3\r\n", ""][usize::from(id == 2)];
        let response = format!(
            "HTTP/1.1 {status} \r\nconnection: close\r\ncaucus-node: {id}\r\n{hint}content-length: 1\r\n\r\n{id}"
        );
        _ = stream.write_all(response.as_bytes()).await;
    }
}

#[test]
fn a_failed_node_delays_one_request() {
    let runtime = Runtime::new().expect("a runtime");
    for failure in [
        MockFailure::Freeze,
        MockFailure::Disconnect,
        MockFailure::Unavailable,
    ] {
        let hinted = Arc::<MockNode>::default();
        let urls = [(1, Arc::default()), (2, hinted.clone())].map(|(id, node)| {
            let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"));
            let listener = listener.expect("a free port");
            let url = listener.local_addr().expect("an address").to_string();
            runtime.spawn(serve(listener, id, node, failure));
            url
        });
        let client = client(&urls, HintPolicy::Configured);
        let responder = |key| runtime.block_on(client.get_bytes(key)).expect("a response");
        wait_until("the client follows the hints", LIMIT, || {
            ["/a/x", "/b/x"].map(responder) == [Some("2".into()), Some("2".into())]
        });
        hinted.has_failed.store(true, Ordering::SeqCst);
        hinted.requests.store(0, Ordering::SeqCst);
        for key in ["/a/x", "/b/x"].repeat(5) {
            assert_eq!(responder(key), Some("1".into()), "{failure:?}");
        }
        wait_until("the failed node receives one request", LIMIT, || {
            hinted.requests.load(Ordering::SeqCst) == 1
        });
    }
}
