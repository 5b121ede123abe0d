//! The records under `/@request/`, which give idempotency keys to writes that are not a single transaction.

use caucus_tests::http::Client;
use caucus_tests::metrics::Scrape;
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

const ROLE: &str = "/v1/roles/a";

#[test]
fn records_are_bounded_and_refuse_no_other_request() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    // A cluster records responses only after its first write.
    kv::put(&mut client, "/a", &json!(1));
    client.delete(&kv::path("/a")).done();
    assert!(is_recorded(&mut client, ("PUT", ROLE), &json!({})));
    reused_key_runs_a_different_request(&mut client);
    let user = ("PUT", "/v1/users/a");
    assert!(is_recorded(&mut client, user, &json!({})));
    assert!(!is_recorded(
        &mut client,
        user,
        &json!({"password": "secret"})
    ));
    // A restore requires an empty cluster.
    let restore = json!({"above": 0, "dry_run": true});
    client.post("/v1/restore/begin", &restore).done();
    kv::put(&mut client, "/a", &json!(1));
    assert_eq!(
        client.post("/v1/restore/begin", &restore).problem_code(),
        "exists"
    );
    concurrent_retries_run_once(&cluster);
    an_hour_holds_six_redeployments_of_ten_thousand_clients(&mut client);
    full_directories_admit_no_record(&mut client);
}

fn is_recorded(client: &mut Client, request: (&str, &str), body: &Value) -> bool {
    let response = client.send_as("key", request, body);
    response.done();
    response.header("caucus-ignored").is_none()
}

fn stored_hours(client: &mut Client) -> Vec<u64> {
    let hour = |item: &Value| {
        let hour = item["key"].as_str()?.split('/').nth(3)?;
        u64::from_str_radix(hour, 16).ok()
    };
    kv::list(client, "/@request/")
        .iter()
        .filter_map(hour)
        .collect()
}

/// Sets the usage of every directory in this hour and in the next one, which may begin during the test.
fn set_used_bytes(client: &mut Client, bytes: u64) {
    let hour = stored_hours(client).into_iter().min().expect("a record");
    for digit in 0..16 {
        for hour in [hour, hour + 1] {
            let key = format!("/@request/{digit:x}/{hour:08x}/bytes");
            kv::put(client, &key, &json!(bytes));
        }
    }
}

fn used_bytes(client: &mut Client) -> u64 {
    let items = kv::list(client, "/@request/");
    items.iter().filter_map(|item| item["value"].as_u64()).sum()
}

/// The client makes every recorded call of the Python library once.
fn an_hour_holds_six_redeployments_of_ten_thousand_clients(client: &mut Client) {
    let (instance, schema) = (
        "/v1/services/web/web-1",
        "/v1/config/web/prod/limits?schema=true",
    );
    let (topic, consumer) = ("/v1/topics/web-1", "/v1/topics/web-1/consumers/c");
    let seek = format!("{consumer}/seek");
    let before = used_bytes(client);
    for (method, path, body) in [
        ("PUT", instance, json!({"address": "127.0.0.1", "port": 80})),
        ("PUT", schema, json!({"type": "object"})),
        ("PUT", topic, json!({"retention": {"messages_max": 1000}})),
        ("PUT", consumer, json!({})),
        ("POST", seek.as_str(), json!({"offset": 0})),
        ("DELETE", consumer, Value::Null),
        ("DELETE", topic, Value::Null),
        ("DELETE", schema, Value::Null),
        ("DELETE", instance, Value::Null),
    ] {
        assert!(is_recorded(client, (method, path), &body), "{path}");
    }
    let of_client = used_bytes(client) - before;
    assert!(of_client > 9 * 512, "{of_client}");
    set_used_bytes(client, of_client * 10_000 * 6 / 16);
    assert!(is_recorded(client, ("PUT", "/v1/roles/c"), &json!({})));
}

fn reused_key_runs_a_different_request(client: &mut Client) {
    let first = client.get(ROLE).done();
    assert!(is_recorded(
        client,
        ("PUT", ROLE),
        &json!({"duty": "status"})
    ));
    let second = client.get(ROLE).done();
    assert_ne!(first, second);
    // A late retry of the first request changes nothing.
    assert!(is_recorded(client, ("PUT", ROLE), &json!({})));
    assert_eq!(client.get(ROLE).done(), second);
}

fn concurrent_retries_run_once(cluster: &DevCluster) {
    let retries = [1; 4].map(|node| {
        let mut client = cluster.client(node);
        std::thread::spawn(move || client.send_as("key", ("POST", "/v1/groups"), &json!({})))
    });
    let responses = retries.map(|retry| retry.join().expect("a response"));
    let first = responses.iter().find(|it| it.status < 300);
    let first = first.expect("one request succeeds").done();
    for response in responses.iter().filter(|it| it.status != 409) {
        assert_eq!(response.done(), first);
        // A second execution could not store its response.
        assert_eq!(response.header("caucus-ignored"), None);
    }
}

fn full_directories_admit_no_record(client: &mut Client) {
    let failures = |client: &mut Client| {
        let task = [("task", "recorded_responses")];
        Scrape::of(client).sum("caucus_node_task_failures_total", &task)
    };
    set_used_bytes(client, 32 << 20);
    let before = failures(client);
    assert!(!is_recorded(client, ("PUT", "/v1/roles/b"), &json!({})));
    assert!(failures(client) > before);
    assert!(is_recorded(client, ("PUT", ROLE), &json!({})));
}
