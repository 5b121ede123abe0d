//! The records under `/@request/`, which give idempotency keys to writes that are not a single transaction.

use caucus_tests::http::Client;
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

const ROLE: &str = "/v1/roles/a";

#[test]
fn records_are_bounded_and_refuse_no_other_request() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    first_record_of_an_hour_removes_expired_ones(&mut client);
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

fn fill_hour(client: &mut Client, hour: u64) {
    for digit in 0..16 {
        let key = format!("/@request/{digit:x}/{hour:08x}/bytes");
        kv::put(client, &key, &json!(16 << 20));
    }
}

fn first_record_of_an_hour_removes_expired_ones(client: &mut Client) {
    fill_hour(client, 1);
    assert!(is_recorded(client, ("PUT", ROLE), &json!({})));
    let hours = stored_hours(client);
    assert_eq!(hours.iter().filter(|hour| **hour == 1).count(), 15);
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
    let hour = stored_hours(client).into_iter().max().expect("a record");
    fill_hour(client, hour);
    fill_hour(client, hour + 1);
    assert!(!is_recorded(client, ("PUT", "/v1/roles/b"), &json!({})));
    assert!(is_recorded(client, ("PUT", ROLE), &json!({})));
}
