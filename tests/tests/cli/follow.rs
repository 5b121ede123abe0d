//! The refusals of `caucus follow` and its routes.

use caucus_tests::process::{Finished, run_at};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

/// Returns the node's own address. No request of these tests gets far enough to follow it.
fn own_url(cluster: &DevCluster) -> String {
    format!("http://{}", cluster.address(1))
}

fn follow(cluster: &DevCluster, args: &str) -> Finished {
    run_at(&cluster.endpoints(), &format!("follow {args}"))
}

#[test]
fn invalid_source_options_fail_before_any_request() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (address, dir) = (cluster.address(1), cluster.dir().display().to_string());
    std::fs::write(format!("{dir}/text"), "secret").expect("the directory is writable");
    let section = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    std::fs::write(format!("{dir}/large"), section.repeat(2000))
        .expect("the directory is writable");
    for (args, expected) in [
        (String::new(), "--from"),
        ("--from ,".to_owned(), "at least one URL"),
        (format!("--from http://ann:secret@{address}"), "--from-user"),
        (format!("--from ftp://{address}"), "is not http://"),
        (
            format!("--from http://{address} --from-cacert {dir}/text"),
            "require https",
        ),
        (
            format!("--from {address} --from-cacert {dir}/text"),
            "text: no certificate found",
        ),
        (
            format!("--from {address} --from-cacert /dev/zero"),
            "larger than 64 KiB",
        ),
        (
            format!("--from {address} --from-cacert {dir}/large"),
            "64 KiB",
        ),
        (
            format!("--from {address} --from-cacert {dir}/absent"),
            "absent: ",
        ),
        (
            format!("--from {address} --from-cert {dir}/text"),
            "--from-key",
        ),
        (
            format!("--from {address} --from-user ann"),
            "CAUCUS_FROM_PASSWORD",
        ),
    ] {
        let finished = follow(&cluster, format!("etcd {args}").trim_end());
        finished.assert_stderr(2, &[expected]);
        assert!(!finished.stderr.contains("secret"), "{finished:?}");
    }
}

#[test]
fn a_primary_refuses_the_commands_of_a_follower() {
    let cluster = DevCluster::start(Options::nodes(1));
    follow(&cluster, "promote --yes --force").fails(1, &["already a primary"]);
    follow(&cluster, "detach --yes").fails(1, &["already a primary"]);
    follow(&cluster, "stop").fails(1, &["follows no store"]);
    follow(&cluster, "verify").fails(1, &["follows no store"]);
    let status = follow(&cluster, "status -o json").json();
    assert_eq!(status["phase"], "primary");
    assert_eq!(
        (&status["kind"], &status["blockers"]),
        (&Value::Null, &json!([]))
    );
    assert_eq!(
        cluster.client(1).get("/v1/cluster").done().get("follow"),
        None
    );
}

#[test]
fn the_routes_reject_bad_input_and_reveal_no_secret() {
    let cluster = DevCluster::prepare(Options::nodes(1));
    let audit = cluster.dir().join("audit.jsonl");
    let mut cluster = cluster.with(&format!("audit.file={}", audit.display()));
    cluster.up();
    let (mut client, url) = (cluster.client(1), own_url(&cluster));
    let embedded = url.replace("://", "://ann:secret@");
    for (body, code) in [
        (
            json!({ "kind": "zookeeper", "endpoints": [url] }),
            "malformed_json",
        ),
        (
            json!({ "kind": "etcd", "endpoints": embedded }),
            "malformed_json",
        ),
        (
            json!({ "kind": "etcd", "endpoints": [embedded] }),
            "invalid_request",
        ),
        (
            json!({ "kind": "etcd", "endpoints": [] }),
            "invalid_request",
        ),
        (
            json!({ "kind": "etcd", "endpoints": [url], "key": "secret" }),
            "invalid_request",
        ),
    ] {
        let response = client.post("/v1/follow", &body);
        response.assert_problem(400, code);
        assert!(!response.text().contains("secret"), "{}", response.text());
    }
    client
        .get("/v1/follow/verify?cursor=YQ")
        .assert_problem(400, "invalid_request");
    client
        .get("/v1/follow/verify?revision=0")
        .assert_problem(400, "bad_query_value");
    client
        .post("/v1/follow/promote", &json!({ "force": 1 }))
        .assert_problem(400, "malformed_json");
    client
        .post("/v1/follow/promote", &json!({ "force": true }))
        .assert_problem(412, "condition_failed");

    let lines = || std::fs::read_to_string(&audit).unwrap_or_default();
    wait_until("the audit line", LIMIT, || {
        lines().contains(r#""did":"promote""#)
    });
    assert!(!lines().contains("secret"), "{}", lines());
}

#[test]
fn a_start_that_fails_after_copying_a_rule_has_an_unknown_outcome() {
    let [source, standby] = [1; 2].map(|nodes| DevCluster::start(Options::nodes(nodes)));
    let run = |cluster: &DevCluster, args: &str| run_at(&cluster.endpoints(), args).succeeds();
    // An empty cluster that is ahead of its source copies the routing rules, and then refuses to follow.
    run(&standby, "kv put /app/key one");
    run(&standby, "kv delete /app/key");
    let body = json!({ "kind": "caucus", "endpoints": [own_url(&source)] });
    let refused_outcome = || {
        let response = standby.client(1).post("/v1/follow", &body);
        response.assert_problem(412, "condition_failed");
        let text = response.text();
        assert!(text.contains("revisions cannot decrease"), "{text}");
        response.json()["outcome"].take()
    };
    assert_eq!(refused_outcome(), "not_applied");

    run(&source, "route set /jobs/ key");
    let outcome = refused_outcome();
    assert!(run(&standby, "route list").contains("/jobs/"));
    assert_eq!(outcome, "unknown");
}
