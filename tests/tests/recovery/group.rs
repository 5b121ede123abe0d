//! A group without a quorum continues from a surviving replica.

use caucus_tests::runbook::Runbook;
use caucus_tests::site::Site;
use caucus_tests::wait::{LIMIT, wait_until};
use serde_json::json;

const KEYS: u32 = 12;

#[test]
fn groups_and_the_placement_group_continue_after_two_of_five_nodes_are_lost() {
    let mut site = Site::start(5, "");
    site.settings = format!("audit.file = {:?}", site.path("audit.jsonl"));
    site.stop(3);
    site.configure(3);
    site.spawn(3);
    site.await_ready(3);
    for node in [4, 5] {
        site.run(&format!("group remove-replica 0 --on {node} --wait"))
            .succeeds();
    }
    site.run("role set operator --duty rebalance").succeeds();
    site.run("user set ann --roles operator --new-password secret")
        .succeeds();
    for key in 0..KEYS {
        site.run(&format!("kv put /app/{key}/k v{key}")).succeeds();
    }
    site.run("group recover 1 --yes")
        .fails(1, &["group 1 has a quorum"]);
    site.run("group recover 99 --yes")
        .fails(1, &["there is no group"]);
    site.run("cluster status --wait").succeeds();
    let backups = site.path("backups");
    site.run(&format!("backup create {backups}")).succeeds();

    site.kill(1);
    site.kill(2);
    site.run("group recover --all --yes --user ann:secret")
        .fails(1, &["admin"]);
    site.run("group recover --all")
        .assert_stderr(2, &["Group 0 continues from node 3", "--yes"]);
    let mut runbook = Runbook::section("Group without a quorum");
    let status = runbook.run_next(&site);
    assert!(status.stdout.contains("recovery runbook"), "{status:?}");
    let plan = runbook.run_next(&site).succeeds();
    assert!(plan.contains("to be fenced permanently: 1, 2"), "{plan}");
    runbook.replace("/backups/caucus", &backups);
    assert!(runbook.run_next(&site).succeeds().contains("-full-"));
    runbook.run_next(&site).succeeds();
    let report = std::fs::read_to_string(site.path("recovery.json")).expect("the report");
    let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
    assert_eq!(report["lost_nodes"], json!([1, 2]), "{report}");
    runbook.run_next(&site).succeeds();
    let revision = site.run("kv put /accounts/a 1 --output json").json()["revision"].to_string();
    site.run("kv put /accounts/a 2").succeeds();
    runbook
        .replace("81250", &revision)
        .run_next(&site)
        .succeeds();
    assert_eq!(site.run("kv get /accounts/a").succeeds().trim(), "1");
    assert!(runbook.run_next(&site).succeeds().contains("-full-"));

    for key in 0..KEYS {
        let value = site.run(&format!("kv get /app/{key}/k")).succeeds();
        assert_eq!(value.trim(), format!("v{key}"));
    }
    site.run_anonymously("kv get /app/0/k").fails(1, &[]);
    every_group_has_three_replicas(&site);
    wait_until("the audit line", LIMIT, || {
        let audit = std::fs::read_to_string(site.path("audit.jsonl")).unwrap_or_default();
        audit.contains(r#""did":"recover_groups""#)
    });
    lost_nodes_stop_and_rejoin_empty(&mut site);
}

fn every_group_has_three_replicas(site: &Site) {
    let cluster = site.run("cluster --output json").json();
    let groups = cluster["groups"].as_array().expect("groups");
    for group in groups.iter().chain([&cluster["placement"]]) {
        assert_eq!(
            group["replicas"].as_array().map(Vec::len),
            Some(3),
            "{cluster}"
        );
    }
}

fn lost_nodes_stop_and_rejoin_empty(site: &mut Site) {
    site.spawn(1);
    site.spawn(2);
    for node in [1, 2] {
        assert_eq!(site.process(node).wait(LIMIT), Some(2));
        let log = site.log_output(node);
        assert!(
            log.contains("was declared lost") && log.contains("caucus rejoin"),
            "{log}"
        );
        site.kill(node);
    }
    let rejoin = format!("rejoin --data-dir {}", site.data_dir(1).display());
    site.run(&rejoin).succeeds();
    site.spawn(1);
    site.await_ready(1);
    site.run("kv put /app/0/k again").succeeds();
}
