//! No report or error names a key that its caller may not read.

use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

use super::{enable_auth, request_as};

#[test]
fn reports_hide_unreadable_names() {
    let cluster = DevCluster::start(Options::nodes(1).set("cluster.groups=2"));
    let (endpoints, node) = (cluster.endpoints(), &mut cluster.client(1));
    let run = |command: &str| run_at(&endpoints, command);
    for command in [
        "kv put /secret/a 1",
        "kv put /routed/secret 1",
        "split /secret/ --at /secret/point --wait",
        "quota set /secret/ --keys 10",
        "role set operator --read /app/ --duty rebalance",
        "user set mo --roles operator --new-password pw",
    ] {
        run(command).succeeds();
    }
    node.put("/v1/routes?prefix=/secret-rule/", &json!({"rule": "key"}))
        .done();
    // A paused merge stays in the reports of rebalancing.
    for command in ["rebalance pause", "merge /secret/"] {
        run(command).succeeds();
    }
    wait_until("a sample of the hot keys", LIMIT, || {
        for key in ["/secret/a", "/app/a"].repeat(50) {
            kv::get(node, key);
        }
        let top = node.get("/v1/top?by=key").text();
        top.contains("/secret/a") && top.contains("/app/a")
    });
    enable_auth(&endpoints);

    let mut get = |user, target: &str| {
        request_as(node, user, ("GET", target), &Value::Null)
            .done()
            .to_string()
    };
    for route in [
        "top?by=key",
        "top?by=directory",
        "hot-keys",
        "events",
        "splits",
        "ring",
        "routes",
        "quotas",
        "rebalance",
        "rebalance/plan",
        "rebalance/explain",
    ] {
        let [of_root, of_mo] =
            ["root:secret", "mo:pw"].map(|user| get(user, &format!("/v1/{route}")));
        assert!(of_root.contains("/secret"), "{route}: {of_root}");
        assert!(!of_mo.contains("secret"), "{route}: {of_mo}");
    }
    assert!(get("mo:pw", "/v1/top?by=key").contains("/app/a"));
    assert!(get("root:secret", "/v1/ring?key=/secret/a").contains("point"));
    assert!(!get("mo:pw", "/v1/ring?key=/secret/a").contains("point"));
    let rule = ("PUT", "/v1/routes?prefix=/routed/");
    let refused = request_as(node, "mo:pw", rule, &json!({"rule": "key"}));
    refused.assert_problem(409, "prefix_not_empty");
    assert!(!refused.text().contains("secret"), "{}", refused.text());
}
