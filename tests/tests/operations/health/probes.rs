//! Readiness describes the node's own state, and a kubelet can read it whatever the client port requires.

use std::net::TcpStream;

use caucus_tests::http::Client;
use caucus_tests::metrics::Scrape;
use caucus_tests::ports::zookeeper_address;
use caucus_tests::process::{ChildProcess, command, run, run_at};
use caucus_tests::servers::{NodeClock, Servers};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options, kv, ports};
use serde_json::json;

fn status(client: &mut Client, path: &str) -> Option<u16> {
    let response = client.request("GET", path, &[], b"");
    response.ok().map(|response| response.status)
}

#[test]
fn a_restarted_node_is_ready_only_after_its_replicas_have_caught_up() {
    let mut servers = Servers::start(3, "");
    servers.stop(3);
    kv::put(&mut servers.client(1), "/missed/a/key", &json!(1));
    servers.wires().refuse(3);
    servers.spawn(3, NodeClock::Right);
    let mut client = servers.client(3);
    // The node reaches the others, so its router serves every key.
    wait_until("a write through the node", LIMIT, || {
        let put = kv::put_once(&mut client, "/missed/a/key", &json!(2), &[]);
        put.is_ok_and(|response| response.status == 200)
    });
    let readiness = client.get("/readyz");
    assert_eq!(readiness.status, 503);
    assert!(
        readiness.text().contains("caught up"),
        "{}",
        readiness.text()
    );
    let verdict = run_at(&servers.endpoints(), "node safe-to-stop 2");
    assert_eq!(verdict.code, Some(1), "{verdict:?}");
    servers.wires().heal();
    servers.await_ready(3);
}

#[test]
fn the_outage_of_one_group_leaves_the_other_nodes_ready() {
    let options = Options::nodes(3).set("cluster.replication=1");
    let mut cluster = DevCluster::start(options.set("cluster.groups=3"));
    cluster.kill(3);
    let endpoint = format!("http://{}", cluster.address(1));
    let report = wait_for("the outage to be reported", LIMIT, || {
        let report = run_at(&endpoint, "cluster status").stdout;
        let is_reported = report.contains("requests for its keys fail");
        (is_reported && !report.contains("the placement group")).then_some(report)
    });
    assert!(report.starts_with("unavailable"), "{report}");
    for node in [1, 2] {
        let mut client = cluster.client(node);
        wait_until("/health to fail", LIMIT, || {
            status(&mut client, "/health") == Some(503)
        });
        assert_eq!(status(&mut client, "/readyz"), Some(200));
    }
    cluster.kill(2);
    zookeeper_failures_are_counted(&cluster);
}

/// The error alert uses this counter, because a failed request only closes its connection.
fn zookeeper_failures_are_counted(cluster: &DevCluster) {
    let errors =
        || Scrape::of(&mut cluster.client(1)).sum("caucus_zookeeper_server_errors_total", &[]);
    assert_eq!(errors(), 0.0);
    let address = zookeeper_address(&cluster.address(1));
    let bench = format!("bench get --target zookeeper --endpoints {address} --clients 1");
    let _client = ChildProcess::start(command(&bench), cluster.dir(), "zookeeper-client");
    wait_until("a server error", LIMIT, || errors() > 0.0);
}

#[test]
fn probe_port_is_plaintext_with_mutual_tls() {
    let address = format!("127.0.0.1:{}", ports::free_base(1) + 5);
    let mut options = Options::nodes(1)
        .set(&format!("listen.probes={address}"))
        .set("http.header_timeout_ms=2000");
    options.args.push("--tls".to_owned());
    let cluster = DevCluster::prepare(options);
    let authority = cluster.node_dir(1).with_file_name("ca.crt");
    let mut cluster = cluster.with(&format!("tls.client_ca={}", authority.display()));
    cluster.up();
    let _silent = TcpStream::connect(cluster.address(1)).expect("failed to connect to the node");
    let probe = |path| status(&mut Client::new(&address), path);
    for path in ["/livez", "/healthz", "/readyz", "/health"] {
        wait_until(path, LIMIT, || probe(path) == Some(200));
    }
    let metrics = Client::new(&address).get("/metrics").text();
    assert!(metrics.contains("etcd_server_has_leader 1"), "{metrics}");
    assert_eq!(probe("/v1/kv/key"), Some(503));
    assert_eq!(probe("/v1/cluster"), Some(503));
    assert_ne!(status(&mut cluster.client(1), "/readyz"), Some(200));
    let reason = "the TLS handshake timed out";
    wait_until(reason, LIMIT, || cluster.log_output(1).contains(reason));
}

#[test]
fn a_malformed_optional_address_is_rejected() {
    for field in ["listen.probes", "listen.zookeeper"] {
        run(&format!("config check --set {field}=localhost")).fails(2, &[field, "`localhost`"]);
    }
    run("config check --set backup.to=s3:/bucket").fails(2, &["backup.to"]);
}
