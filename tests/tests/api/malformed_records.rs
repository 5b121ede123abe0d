//! A recipe's record that a direct write has corrupted is an error, never a default.

use caucus_tests::http::HttpResponse;
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

#[track_caller]
fn assert_malformed(response: HttpResponse) {
    response.assert_problem(400, "invalid_request");
    assert!(
        response.text().contains("is malformed"),
        "{}",
        response.text()
    );
}

#[test]
fn malformed_records_fail_their_requests() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (mut client, mut direct) = (cluster.client(1), cluster.client(1));
    let mut corrupt =
        |key: &Value| kv::put(&mut direct, key.as_str().expect("a key"), &json!([true]));
    let last_key = |prefix: &str| {
        kv::list(&mut cluster.client(1), prefix)
            .pop()
            .expect("a key")["key"]
            .take()
    };

    for namespace in ["meta", "policy"] {
        client
            .put(&format!("/v1/config/{namespace}/a"), &json!(1))
            .done();
    }
    corrupt(&last_key("/@config/meta/v/"));
    corrupt(&json!("/@config/policy/p"));
    for namespace in ["meta", "policy"] {
        let path = format!("/v1/config/{namespace}/a");
        assert_malformed(client.put(&path, &json!(2)));
        assert_eq!(client.get(&path).done()["value"], 1);
    }

    let publish = |topic: &str| {
        let messages = json!({"messages": [{"value": 1}]});
        cluster
            .client(1)
            .post(&format!("/v1/topics/{topic}/messages"), &messages)
            .done()
    };
    publish("t");
    publish("t");
    corrupt(&last_key("/@topic/t/m/"));
    publish("t");
    let mut read = |from: u64| client.get(&format!("/v1/topics/t/messages?from={from}&limit=1"));
    assert_malformed(read(1));
    for from in [0, 2] {
        let page = read(from).done();
        assert_eq!(page["messages"].as_array().map(Vec::len), Some(1), "{page}");
        assert_eq!(page["messages"][0]["offset"], from);
    }
    // The malformed publication does not stop the retention.
    let retention = json!({"retention": {"messages_max": 1}});
    client.put("/v1/topics/t", &retention).done();
    assert_eq!(client.get("/v1/topics/t").done()["first"], 2);
    for (topic, record, route) in [
        ("n", "n", ""),
        ("p", "p", ""),
        ("r", "r", ""),
        ("c", "c/a", "/consumers/a"),
    ] {
        publish(topic);
        kv::put(
            &mut client,
            &format!("/@topic/{topic}/{record}"),
            &json!([true]),
        );
        assert_malformed(client.get(&format!("/v1/topics/{topic}{route}")));
    }
}
