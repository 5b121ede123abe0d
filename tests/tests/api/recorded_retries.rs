//! Retries of recorded writes: concurrent, after a disconnect, on a new cluster and with authentication.

use caucus_tests::http::{Client, Connection, HttpResponse};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

use crate::auth::{enable_auth, request_as};

const KEY: (&str, &str) = ("idempotency-key", "key");

#[test]
fn a_recorded_write_runs_once() {
    let cluster = DevCluster::start(Options::nodes(1));
    let client = &mut cluster.client(1);
    let health = client.get("/healthz");
    assert_eq!(health.header("caucus-idempotency"), Some("full"));
    let role = client.send_as("key", ("PUT", "/v1/roles/new"), &json!({}));
    assert_eq!(role.header("caucus-ignored"), Some("Idempotency-Key"));
    assert_eq!(kv::put(client, "/a", &json!(1))["revision"], 2);
    abandoned_fetch_releases_its_claim(&cluster, client);
    write_outlives_its_client(&cluster, client);
    holds_and_restores_are_replayed(client);
    the_deletion_of_a_user_is_replayed(client);
    enable_auth(&cluster.endpoints());
    only_the_same_user_gets_a_replay(client);
}

fn send(
    client: &mut Client,
    (method, target): (&str, &str),
    headers: &[(&str, &str)],
    body: &Value,
) -> HttpResponse {
    let sent = client.request(method, target, headers, body.to_string().as_bytes());
    sent.expect("a response")
}

fn start_post(cluster: &DevCluster, target: &str, body: &Value) -> Connection {
    let mut connection = Connection::open(&cluster.address(1)).expect("a connection");
    let headers = [KEY, ("caucus-timeout", "60")];
    let sent = connection.send("POST", target, &headers, body.to_string().as_bytes());
    sent.expect("the request is sent");
    connection
}

fn await_keys(client: &mut Client, prefix: &str, count: usize) {
    wait_until(prefix, LIMIT, || kv::list(client, prefix).len() == count);
}

fn abandoned_fetch_releases_its_claim(cluster: &DevCluster, client: &mut Client) {
    let consumer = "/v1/topics/t/consumers/c";
    client.put(consumer, &json!({"shared": true})).done();
    let body = json!({"member": "a", "wait": 600});
    let connection = start_post(cluster, &format!("{consumer}/fetch"), &body);
    // The other key counts the recorded bytes.
    await_keys(client, "/@request/", 2);
    drop(connection);
    await_keys(client, "/@request/", 1);
}

/// A departure from a barrier writes at once, and responds when the other party has left.
fn write_outlives_its_client(cluster: &DevCluster, client: &mut Client) {
    let (enter, leave) = ("/v1/barriers/b/enter", "/v1/barriers/b/leave");
    let body = json!({"parties": 2, "ttl": 600, "wait": 60});
    let other = cluster.client(1).post_in_background(enter, body.clone());
    let parties = [client.post(enter, &body), other.recv().expect("a response")];
    let [own, other] = parties.map(|party| {
        let party = party.done();
        json!({"key": party["key"], "token": party["token"], "wait": 60})
    });
    let connection = start_post(cluster, leave, &own);
    await_keys(client, own["key"].as_str().expect("a key"), 0);
    drop(connection);
    let impatient = [KEY, ("caucus-timeout", "0.3")];
    send(client, ("POST", leave), &impatient, &own).assert_problem(409, "in_progress");
    client.post(leave, &other).done();
    assert_eq!(
        send(client, ("POST", leave), &[KEY], &own).done()["left"],
        true
    );
}

fn holds_and_restores_are_replayed(client: &mut Client) {
    let hold = |client: &mut Client| send(client, ("PUT", "/v1/holds/h"), &[KEY], &json!({}));
    let first = hold(client).done();
    kv::put(client, "/a", &json!(2));
    assert_eq!(hold(client).done(), first);
    let state = "/v1/restore/state";
    for unfinished in [json!(["/r/"]), json!([])] {
        let start = json!({"state": "started", "prefix": "/r/"});
        client.send_as("key", ("POST", state), &start).done();
        let abandoned = client.post(state, &json!({"state": "abandoned"}));
        assert_eq!(abandoned.done()["prefixes"], unfinished);
    }
}

fn the_deletion_of_a_user_is_replayed(client: &mut Client) {
    client.put("/v1/users/bob", &json!({})).done();
    let mut delete = || client.request("DELETE", "/v1/users/bob", &[KEY], b"");
    let [first, retry] = [delete(), delete()].map(|it| it.expect("a response").done());
    assert_eq!(first, retry);
}

fn only_the_same_user_gets_a_replay(client: &mut Client) {
    let ann = json!({"password": "secret"});
    request_as(client, "root:secret", ("PUT", "/v1/users/ann"), &ann).done();
    let delete = ("DELETE", "/v1/roles/new");
    // Each request has a new token.
    let [first, retry, other] = ["root", "root", "ann"].map(|user| {
        let credentials = json!({"user": user, "password": "secret"});
        let issued = client.post("/v1/auth/token", &credentials).done();
        let bearer = format!("Bearer {}", issued["token"].as_str().expect("a token"));
        send(
            client,
            delete,
            &[KEY, ("authorization", &bearer)],
            &json!({}),
        )
    });
    assert_eq!(first.done(), retry.done());
    assert_eq!(retry.header("caucus-ignored"), None);
    assert_eq!(other.status, 403);
    assert_eq!(send(client, delete, &[KEY], &json!({})).status, 401);
}

#[test]
fn topics_and_instances_evaluate_existence_conditions() {
    let cluster = DevCluster::start(Options::nodes(1));
    let client = &mut cluster.client(1);
    let instance = json!({"address": "127.0.0.1", "port": 1, "ttl": 600});
    for (target, body, ok) in [
        ("/v1/topics/t", json!({}), 200),
        ("/v1/services/s/i", instance, 204),
    ] {
        let statuses = ["if-match", "if-none-match", "if-none-match", "if-match"]
            .map(|name| send(client, ("PUT", target), &[(name, "*")], &body).status);
        assert_eq!(statuses, [412, ok, 412, ok], "{target}");
    }
}
