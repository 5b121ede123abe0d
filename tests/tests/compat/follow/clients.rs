//! The effects of failovers and of oversized keys on clients.

use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::json;

use super::etcd_cluster::plain_etcd;
use super::store::EtcdApi;
use super::{await_phase, await_promotable, follower_of, key, new_cluster, run};

fn follow_primary(standby: &DevCluster, primary: &DevCluster) {
    let follow = format!("follow caucus --wait --from {}", primary.endpoints());
    run(standby, &follow).succeeds();
}

/// Sends the same additions at each call, and checks that each has been executed once.
fn add_once(cluster: &DevCluster) {
    let mut client = cluster.client(1);
    for counter in 0..16 {
        let target = format!("/v1/counters/n{counter}/add");
        let added = client.send_as("once", ("POST", &target), &json!({"by": 1}));
        assert_eq!(added.done()["value"], 1);
    }
}

#[test]
fn a_round_trip_of_failovers_keeps_retries_and_history() {
    for setting in ["cluster.groups=3", "cluster.vnodes=1024"] {
        let (first, second) = (
            new_cluster(1),
            DevCluster::start(Options::nodes(1).set(setting)),
        );
        run(&second, "cluster status --wait --wait-timeout 60").succeeds();
        let api = EtcdApi::at(&first.address(1));
        let early = api.put(&key(0, "early"), "1");
        add_once(&first);
        follow_primary(&second, &first);
        for (next, former) in [(&second, &first), (&first, &second)] {
            run(next, "follow promote --yes").succeeds();
            add_once(next);
            await_promotable(former);
            // A poll copies the floor before the leases.
            let lease = EtcdApi::at(&next.address(1)).grant(600);
            wait_until("a poll of the new primary", LIMIT, || {
                former
                    .client(1)
                    .get(&format!("/v1/leases/{lease:x}"))
                    .status
                    == 200
            });
        }
        assert_eq!(api.try_keys(early).expect("the history is kept").len(), 1);
    }
}

#[test]
fn a_deposed_primary_confirms_nothing_and_keeps_its_keys_readable() {
    let (first, second) = (new_cluster(1), new_cluster(1));
    let acquired = first
        .client(1)
        .post("/v1/locks/job/acquire", &json!({"ttl": 600}));
    let (lock, api) = (acquired.done(), EtcdApi::at(&first.address(1)));
    api.put(&key(0, "plain"), "1");
    follow_primary(&second, &first);
    run(&second, "follow promote --force --yes").succeeds();
    await_phase(&first, "deposed");

    let [held, lease] = ["key", "lease"].map(|it| lock[it].as_str().expect("a text"));
    let check = json!({"key": held, "token": lock["token"]});
    for (method, target, body) in [
        ("POST", "/v1/locks/job/check".to_owned(), check.to_string()),
        ("GET", "/v1/elections/job".to_owned(), String::new()),
        ("GET", format!("/v1/leases/{lease}"), String::new()),
        (
            "GET",
            format!("/v1/kv/{}", kv::encoded(held)),
            String::new(),
        ),
    ] {
        let headers = [("content-type", "application/json")];
        let response = first
            .client(1)
            .request(method, &target, &headers, body.as_bytes());
        response
            .expect("a response")
            .assert_problem(503, "following");
    }
    assert_eq!(api.keys().len(), 1);
    wait_until("the node to be unready", LIMIT, || {
        let response = first.client(1).request("GET", "/readyz", &[], b"");
        response.is_ok_and(|it| it.status == 503 && it.text().contains("replaced"))
    });
}

#[test]
fn an_oversized_key_ends_the_watches_that_cover_it() {
    let Some(etcd) = plain_etcd(1) else { return };
    let (cluster, source) = (follower_of(&etcd, 1), etcd.api(0));
    let mut watch = NdjsonMessages::open(&cluster.address(1), "/v1/watch?prefix=/app/");
    let revision = source.put(&key(0, &"k".repeat(5000)), "1");
    let end = watch.expect_next();
    assert_eq!(end["code"], "compacted", "{end}");
    assert_eq!(end["compact_revision"], revision + 1, "{end}");
}
