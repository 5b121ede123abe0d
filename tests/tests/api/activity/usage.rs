//! The usage by user in the HTTP API, `caucus top` and the metrics.

use caucus_tests::metrics::Scrape;
use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::Value;

use crate::auth::{enable_auth, request_as};

#[test]
fn usage_covers_other_nodes_and_hides_other_users() {
    let cluster = DevCluster::start(Options::nodes(3).set("cluster.groups=1"));
    let endpoint = format!("http://{}", cluster.address(1));
    run_at(&endpoint, "role set viewer --read /a --duty status").succeeds();
    run_at(&endpoint, "user set ann --roles viewer --new-password pw").succeeds();
    enable_auth(&endpoint);
    let get = |node, user, target| {
        request_as(
            &mut cluster.client(node),
            user,
            ("GET", target),
            &Value::Null,
        )
        .done()
    };
    wait_until("the usage of both users on another node", LIMIT, || {
        let [all, own] = ["root:secret", "ann:pw"].map(|user| {
            get(2, user, "/v1/kv?prefix=/a");
            get(1, user, "/v1/usage?node=2")
        });
        assert_eq!(all["others_hidden"], false);
        assert_eq!(own["others_hidden"], true);
        assert!(!own.to_string().contains("root"), "{own}");
        all["users"][1]["requests_per_s"].as_f64() > Some(0.0) && own["users"][0]["user"] == "ann"
    });
    run_at(&endpoint, "top --by user --user root:secret").succeeds();

    let scrape = Scrape::of(&mut cluster.client(2));
    assert!(scrape.sum("caucus_limits_user_requests_total", &[]) > 0.0);
    let mut names = scrape.samples.iter().filter_map(|it| it.labels.get("user"));
    assert!(names.all(String::is_empty));
}
