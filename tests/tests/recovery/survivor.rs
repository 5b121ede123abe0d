//! Nodes that restart without a quorum serve serializable reads from their stored state.

use std::process::Command;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use caucus_tests::process::{self, Finished};
use caucus_tests::site::Site;
use caucus_tests::wait::{LIMIT, Stopwatch, wait_until};
use caucus_tests::{programs, report_skip};
use serde_json::{Value, json};

/// The number of directories, enough to span all groups.
const SPREAD: usize = 12;

/// Runs `caucus` against one node, as `user` (`NAME:PASSWORD`) unless that is empty.
fn run_at(site: &Site, node: u32, user: &str, args: &str) -> Finished {
    let mut command = process::command(args);
    site.connect(&mut command)
        .env("CAUCUS_ENDPOINTS", site.url(node));
    if !user.is_empty() {
        command.env("CAUCUS_USER", user);
    }
    process::finish(&mut command)
}

/// Posts to etcd's JSON gateway.
fn etcd(site: &Site, node: u32, path: &str, token: &str, body: &Value) -> Value {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--cacert", &site.ca()])
        .args(["--header", &format!("Authorization: {token}")])
        .args([
            "--data",
            &body.to_string(),
            &format!("{}{path}", site.url(node)),
        ]);
    let output = curl.output().expect("curl");
    serde_json::from_slice(&output.stdout).expect("a JSON response")
}

fn await_value(site: &Site, node: u32, user: &str, key: &str, value: &str) {
    wait_until(&format!("node {node} to serve {key}"), LIMIT, || {
        run_at(site, node, user, &format!("kv get {key} --serializable")).stdout == value
    });
}

fn serves_reads_to_permitted_users(site: &Site, node: u32) {
    await_value(site, node, "ann:one", "/app/0/key", "0");
    for number in 1..SPREAD {
        let get = format!("kv get /app/{number}/key --serializable");
        assert_eq!(
            run_at(site, node, "ann:one", &get).stdout,
            number.to_string()
        );
    }
    let listed = run_at(
        site,
        node,
        "ann:one",
        "kv list /app/ --serializable -o json",
    );
    let listed: Value = serde_json::from_str(&listed.stdout).expect("a listing");
    assert_eq!(listed["items"].as_array().map(Vec::len), Some(SPREAD));

    let credentials = json!({ "name": "ann", "password": "one" });
    let signed_in = etcd(site, node, "/v3/auth/authenticate", "", &credentials);
    let token = signed_in["token"].as_str().expect("a token");
    let range = |key: &str, token: &str| {
        let request = json!({ "key": BASE64_STANDARD.encode(key), "serializable": true });
        etcd(site, node, "/v3/kv/range", token, &request)
    };
    assert_eq!(
        range("/app/7/key", token)["kvs"][0]["value"],
        BASE64_STANDARD.encode("7")
    );
    assert_eq!(
        range("/secret", token)["message"],
        "etcdserver: permission denied"
    );
    assert_eq!(
        range("/app/7/key", "")["message"],
        "etcdserver: user name is empty"
    );
    assert_eq!(run_at(site, node, "", "ready").code, Some(1));
}

#[test]
fn restarted_nodes_serve_serializable_reads_with_the_last_known_accounts() {
    if let Err(why) = programs::require(&["curl"]) {
        return report_skip(&why);
    }
    let settings = "cluster.groups = 3\nbalance.auto = false\nhttp.request_timeout_ms = 2500\n\
                    balance.suspect_after_seconds = 3";
    let mut site = Site::start(3, settings);
    site.configure(4);
    site.spawn(4);
    site.await_ready(4);
    // Node 4 has a replica of every data group, and none of the placement group.
    for group in 1..=3 {
        // A group refuses membership changes until the catalog records its start.
        let command = format!("group move-replica {group} --from 3 --to 4 --wait");
        wait_until("a replica move", LIMIT, || {
            site.run(&command).code == Some(0)
        });
    }
    site.run("role set reader --read /app/").succeeds();
    site.run("user set ann --roles reader --new-password one")
        .succeeds();
    site.run("kv put /secret hidden").succeeds();
    for number in 0..SPREAD {
        site.run(&format!("kv put /app/{number}/key {number}"))
            .succeeds();
    }
    // The snapshot may lack the last seconds, so the cluster runs until the keys are older than that.
    let written = Stopwatch::start();
    wait_until("the writes to age", LIMIT, || {
        written.elapsed().as_secs() >= 4
    });
    site.kill(4);
    // The change waits for the acknowledgement of node 4, so the command may time out although the change is applied.
    wait_until("node 3 to enforce the new user", 2 * LIMIT, || {
        site.run("user set bob --roles reader --new-password two");
        run_at(&site, 3, "bob:two", "kv get /app/0/key").stdout == "0"
    });
    (1..=3).for_each(|node| site.kill(node));

    site.spawn(4);
    serves_reads_to_permitted_users(&site, 4);
    // Node 3 has no data, but it has the accounts that node 4 has missed.
    site.spawn(3);
    await_value(&site, 4, "bob:two", "/app/0/key", "0");
    [3, 4].into_iter().for_each(|node| site.kill(node));
    site.spawn(1);
    serves_reads_to_permitted_users(&site, 1);
    assert_ne!(
        run_at(&site, 1, "ann:one", "kv get /app/0/key").code,
        Some(0)
    );

    (2..=4).for_each(|node| site.spawn(node));
    (1..=4).for_each(|node| site.await_ready(node));
    run_at(&site, 1, "root:secret", "kv put /app/0/key new").succeeds();
    await_value(&site, 1, "ann:one", "/app/0/key", "new");
}
