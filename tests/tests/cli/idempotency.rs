//! Writes to a group that has no room for another idempotency key.

use caucus_tests::process::run_at;
use caucus_tests::{DevCluster, Options};

#[test]
fn a_full_idempotency_table_refuses_only_an_explicit_key() {
    let options = Options::nodes(1).set("idempotency.keys_max=0");
    let cluster = DevCluster::start(options.set("http.request_timeout_ms=2000"));
    let endpoints = cluster.endpoints();
    let at = |line: &str| run_at(&endpoints, line);

    at("kv put /text a").succeeds();
    at("kv append /text b").succeeds();
    assert_eq!(at("kv get /text").succeeds(), "ab");
    at("kv del /text").succeeds();

    at("kv increment /count").succeeds();
    let increment = "--then=increment /count 1";
    run_at(&endpoints, &["txn", increment]).succeeds();
    let explicit = ["txn", increment, "--idempotency-key=é", "--timeout=4s"];
    run_at(&endpoints, &explicit).fails(1, &["busy", "idempotency keys"]);
    assert_eq!(at("kv get /count").succeeds(), "2");
    assert_eq!(at("kv del --prefix /count -o json").json()["deleted"], 1);
}
