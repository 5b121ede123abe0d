//! No request waits for a new group that has never started.

use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::json;

#[test]
fn lease_listings_and_backups_succeed_beside_a_group_that_never_started() {
    // Node 2 has no replica, so it receives the new group, and crashes before that group's first log write.
    let options = Options::nodes(2)
        .set("cluster.groups=1")
        .set("cluster.replication=1")
        .set("balance.auto=false")
        .armed("2/log-writing=die");
    let cluster = DevCluster::start(options);
    let endpoint = format!("http://{}", cluster.address(1));
    let run = |command: &str| run_at(&endpoint, command);
    run("cluster status --wait --wait-timeout 60").succeeds();
    run("kv put /app/key 1").succeeds();
    let mut client = cluster.client(1);
    let granted = client.post("/v1/leases", &json!({"ttl": 600})).done();

    run("group add").succeeds();
    wait_until("the new group and the crash of its node", LIMIT, || {
        !cluster.is_up(2) && client.get("/v1/groups/2").status == 200
    });

    let listed = client.get("/v1/leases").done();
    assert_eq!(listed["leases"][0]["lease"], granted["lease"], "{listed}");
    let backups = cluster.dir().join("backups");
    run(&format!("backup create {}", backups.display())).succeeds();
    assert_eq!(client.get("/v1/groups/2").done()["state"], "bootstrapping");
}
