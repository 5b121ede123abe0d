//! The metrics and the status show lagging watches.

use caucus_tests::metrics::Scrape;
use caucus_tests::process::run_at;
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::Value;

#[test]
fn watch_lag_is_visible_until_the_group_returns() {
    // The loss of a node stops one data group, but not the placement group.
    let options = Options::nodes(3).set("cluster.replication=1");
    let mut cluster = DevCluster::start(options.set("cluster.groups=3"));
    let endpoint = format!("http://{}", cluster.address(2));
    run_at(&endpoint, "cluster status --wait --wait-timeout 60").succeeds();
    let status = || -> Value {
        let output = run_at(&endpoint, "cluster status -o json").stdout;
        serde_json::from_str(&output).expect("the status is JSON")
    };
    let gauges = |cluster: &DevCluster| {
        let scrape = Scrape::of(&mut cluster.client(1));
        [
            "caucus_router_lagging_watches",
            "caucus_router_watch_lag_seconds",
        ]
        .map(|name| scrape.sum(name, &[]))
    };
    let _watches =
        [(); 5].map(|()| NdjsonMessages::open(&cluster.address(1), "/v1/watch?prefix=/"));

    cluster.kill(3);
    wait_until("the lag in the metrics", LIMIT, || {
        let [behind, seconds] = gauges(&cluster);
        behind >= 5.0 && seconds >= 10.0
    });
    wait_until("the lag in another node's status", LIMIT, || {
        let shown = status();
        shown["warnings"].to_string().contains("watch_lag")
            && shown["watch_lag"]["behind"].as_u64() >= Some(5)
            && shown["watch_lag"]["oldest_ms"].as_u64() >= Some(10_000)
    });
    assert_eq!(cluster.client(1).get("/readyz").status, 200);

    cluster.revive(3);
    wait_until("the lag to end", LIMIT, || {
        gauges(&cluster).iter().all(|it| *it <= 0.0) && !status().to_string().contains("watch_lag")
    });
}
