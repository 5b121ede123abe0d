//! Connection limits per port, per address and per user.

use std::io::{self, Read as _};
use std::net::TcpStream;

use caucus_etcd_wire::etcdserverpb::RangeRequest;
use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_tests::http::{Client, HttpResponse};
use caucus_tests::metrics::Scrape;
use caucus_tests::ports::zookeeper_address;
use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client as ZkClient;
use caucus_zookeeper_wire::{Auth, Request};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};
use tonic::Code;
use tonic::transport::Endpoint;

use super::{enable_auth, request_as};

fn list_as(client: &mut Client, user: &str) -> HttpResponse {
    request_as(client, user, ("GET", "/v1/kv?prefix=/app/"), &Value::Null)
}

fn established(cluster: &DevCluster, user: &str) -> Client {
    let mut client = cluster.client(1);
    list_as(&mut client, user).done();
    client
}

/// Opens more idle connections than a port with a low limit holds, and waits for the eviction of the first.
fn fill(address: &str) -> Vec<TcpStream> {
    let mut idle = Vec::from_iter((0..40).map(|_| TcpStream::connect(address).unwrap()));
    idle[0].set_read_timeout(Some(LIMIT)).unwrap();
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0);
    idle
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

async fn session_of_ann(address: &str) -> io::Result<ZkClient> {
    let mut session = ZkClient::open(address, 40_000).await?;
    let auth = Auth {
        kind: 0,
        scheme: "digest".to_owned(),
        proof: Some("ann:pw".into()),
    };
    session.call(Request::Auth(auth)).await?;
    Ok(session)
}

#[test]
fn a_full_port_serves_its_users_and_admits_probes_and_administrators() {
    let cluster = DevCluster::start(Options::nodes(1).set("http.connections_max=4"));
    let endpoints = cluster.endpoints();
    enable_auth(&endpoints);
    for args in [
        "role set few --read / --connections 2",
        "role set many --read /",
        "user set ann --roles few --new-password pw",
        "user set bob --roles many --new-password pw",
    ] {
        run_at(&endpoints, &format!("{args} --user root:secret")[..]).succeeds();
    }
    let (runtime, address) = (runtime(), cluster.address(1));
    let zookeeper = zookeeper_address(&address).to_string();
    let mut ann = established(&cluster, "ann:pw");
    let _session = runtime.block_on(session_of_ann(&zookeeper)).unwrap();
    list_as(&mut cluster.client(1), "ann:pw").assert_problem(429, "limit_reached");
    assert!(runtime.block_on(session_of_ann(&zookeeper)).is_err());

    let _idle = fill(&address);
    let _bob = ["bob:pw"; 3].map(|user| established(&cluster, user));
    list_as(&mut cluster.client(1), "bob:pw").assert_problem(503, "unavailable");
    list_as(&mut ann, "ann:pw").done();
    for probe in ["/readyz", "/livez", "/health", "/metrics"] {
        assert_eq!(cluster.client(1).get(probe).status, 200, "{probe}");
    }
    let mut root = established(&cluster, "root:secret");
    wait_until("the status to name the setting", LIMIT, || {
        let status = request_as(
            &mut root,
            "root:secret",
            ("GET", "/v1/cluster"),
            &Value::Null,
        );
        status.text().contains("`http.connections_max` (4)")
    });
    let warning = "has reached its connection limit";
    wait_until(warning, LIMIT, || cluster.log_output(1).contains(warning));
}

#[test]
fn without_authentication_idle_connections_evict_no_client() {
    let options = Options::nodes(1)
        .set("listen.connections_per_address_max=2")
        .set("zookeeper.connections_max=1");
    let cluster = DevCluster::start(options);
    let (runtime, address) = (runtime(), cluster.address(1));
    let zookeeper = zookeeper_address(&address).to_string();
    let mut clients = [""; 2].map(|user| established(&cluster, user));
    let mut session = runtime
        .block_on(ZkClient::open(&zookeeper, 40_000))
        .unwrap();

    let _idle = [fill(&address), fill(&zookeeper)];
    for client in &mut clients {
        list_as(client, "").done();
    }
    runtime.block_on(session.call(Request::WhoAmI)).unwrap();
    list_as(&mut cluster.client(1), "").assert_problem(429, "limit_reached");
    cluster.client(1).get("/v1/cluster").done();
    let metrics = Scrape::of(&mut cluster.client(1));
    for port in ["http", "zookeeper"] {
        assert!(metrics.sum("caucus_limits_evictions_total", &[("port", port)]) > 0.0);
    }

    // A session resumes at the limit, although its previous connection is still open.
    let resuming = ZkClient::resume(&zookeeper, 40_000, Some((session.session(), 0)));
    let mut resumed = runtime.block_on(resuming).unwrap();
    runtime.block_on(resumed.call(Request::WhoAmI)).unwrap();
    grpc_is_unavailable_until_clients_leave(&runtime, &address, clients);
}

fn grpc_is_unavailable_until_clients_leave(runtime: &Runtime, address: &str, clients: [Client; 2]) {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut kv = KvClient::new(runtime.block_on(endpoint.connect()).unwrap());
    let get = RangeRequest {
        key: "/app/a".into(),
        ..RangeRequest::default()
    };
    let refusal = runtime.block_on(kv.range(get.clone())).unwrap_err();
    assert_eq!(refusal.code(), Code::Unavailable);
    assert!(refusal.message().contains("2 connections"), "{refusal}");
    drop(clients);
    wait_until("the refused client to be served", LIMIT, || {
        runtime.block_on(kv.range(get.clone())).is_ok()
    });
}
