//! Service discovery with real clients: dig, dnsmasq and Prometheus.

mod dig;
mod dns;
mod dns_failures;
mod prometheus;

use caucus_tests::DevCluster;
use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, wait_until};
use serde_json::{Value, json};

/// Sends an idempotent request through node 1, and retries it during elections.
fn send(cluster: &DevCluster, method: &str, path: &str, body: &Value) {
    wait_until(path, LIMIT, || {
        let response = cluster.client(1).send(method, path, body);
        assert!(
            response.status < 300 || response.is_retryable(),
            "{}",
            response.text()
        );
        response.status < 300
    });
}

/// Registers the instance `SERVICE/ID`. `fields` override the defaults.
fn register(cluster: &DevCluster, instance: &str, address: &str, fields: Value) {
    let mut body = json!({"address": address, "port": 80, "ttl": 3600});
    for (name, value) in fields.as_object().expect("the fields are an object") {
        body[name] = value.clone();
    }
    send(cluster, "PUT", &format!("/v1/services/{instance}"), &body);
}

fn set_status(cluster: &DevCluster, instance: &str, status: &str) {
    let path = format!("/v1/services/{instance}/heartbeat");
    send(cluster, "POST", &path, &json!({"status": status}));
}

fn enable_auth(cluster: &DevCluster) {
    for command in [
        "user set root --roles root --new-password secret",
        "auth enable",
    ] {
        run_at(&cluster.endpoints(), command).succeeds();
    }
}

fn as_root(cluster: &DevCluster, command: &str) {
    let command = format!("{command} --user root:secret");
    run_at(&cluster.endpoints(), &command[..]).succeeds();
}
