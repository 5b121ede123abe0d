//! History holds: the floor of etcd's `Compact`, and the history that stays below it.

use std::fs::File;
use std::io::Write as _;

use caucus_tests::http::{Client, HttpResponse};
use caucus_tests::metrics::Scrape;
use caucus_tests::process::{run, run_at};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options, kv, report_skip};
use serde_json::{Value, json};

use crate::auth::{enable_auth, request_as};

const KEY: &str = "/app/key";
/// `KEY` in base64.
const KEY64: &str = "L2FwcC9rZXk=";

fn put(client: &mut Client, value: u64) -> u64 {
    let written = kv::put(client, KEY, &json!(value));
    written["revision"].as_u64().expect("a number")
}

fn etcd_compact(client: &mut Client, revision: u64, physical: bool) -> HttpResponse {
    let body = json!({ "revision": revision, "physical": physical });
    client.post("/v3/kv/compaction", &body)
}

fn undo_preview(revision: u64) -> Value {
    json!({ "prefix": "/app/", "to_revision": revision, "dry_run": true })
}

fn is_retained(client: &mut Client, revision: u64) -> bool {
    let status = client.post("/v1/undo", &undo_preview(revision)).status;
    assert!([200, 410].contains(&status), "{status}");
    status == 200
}

fn holds(client: &mut Client) -> Value {
    client.get("/v1/holds").done()
}

fn await_removal(client: &mut Client, revision: u64) {
    wait_until("history to be removed", LIMIT, || {
        !is_retained(client, revision)
    });
}

fn await_event(client: &mut Client, kind: &str, text: &str) {
    wait_until(text, LIMIT, || {
        client
            .get(&format!("/v1/events?kind={kind}"))
            .text()
            .contains(text)
    });
}

fn assert_hidden(client: &mut Client, revision: u64) {
    let range = json!({ "key": KEY64, "revision": revision });
    let put = json!({ "request_put": { "key": KEY64 } });
    let responses = [
        client.get(&format!("{}?revision={revision}", kv::path(KEY))),
        client.get(&format!("/v1/kv?prefix=/&revision={revision}")),
        client.post("/v3/kv/range", &range),
        client.post(
            "/v3/kv/txn",
            &json!({ "success": [{ "request_range": range }] }),
        ),
        client.post(
            "/v3/kv/txn",
            &json!({ "success": [{ "request_range": range }, put] }),
        ),
    ];
    for response in responses {
        let text = response.text();
        assert!(
            response.status >= 400 && text.contains("compacted"),
            "{text}"
        );
    }
}

#[test]
fn a_hold_keeps_history_below_the_floor_for_backups_and_undo() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let (endpoints, mut client) = (cluster.endpoints(), cluster.client(1));
    let folder = cluster.dir().join("saved").display().to_string();
    let (first, second) = (put(&mut client, 1), put(&mut client, 2));
    run_at(&endpoints, &["backup", "create", &folder]).succeeds();
    run_at(
        &endpoints,
        &format!("hold take audit --revision {second}")[..],
    )
    .succeeds();
    let (third, floor) = (put(&mut client, 3), put(&mut client, 4));
    assert_eq!(etcd_compact(&mut client, floor, false).status, 200);
    for node in cluster.nodes() {
        assert_hidden(&mut cluster.client(node), third);
    }
    run_at(
        &endpoints,
        &format!("watch --prefix /app/ --from {third} --count 1")[..],
    )
    .assert_stderr(1, &["compacted"]);
    for physical in [false, true] {
        assert!(
            etcd_compact(&mut client, floor, physical)
                .text()
                .contains("compacted")
        );
    }
    await_removal(&mut client, first);

    cluster.kill_all();
    cluster.up();
    let mut client = cluster.client(2);
    assert_hidden(&mut client, third);
    let state = holds(&mut client);
    assert_eq!(
        (&state["floor"], &state["oldest_revision"]),
        (&floor.into(), &second.into())
    );
    run_at(&endpoints, &["backup", "create", &folder]).succeeds();
    let backups = run(&["backup", "list", &folder, "-o", "json"]).json();
    assert_eq!(backups[1]["kind"], "changes", "{backups}");
    run_at(
        &endpoints,
        &format!("kv undo --prefix /app/ --to-revision {second} --yes")[..],
    )
    .succeeds();
    assert_eq!(kv::get(&mut client, KEY).expect("a record")["value"], 2);

    run_at(&endpoints, "hold release audit").succeeds();
    await_removal(&mut client, third);
    let late = client.put("/v1/holds/late", &json!({ "revision": third }));
    late.assert_problem(410, "compacted");
}

#[test]
fn holds_expire_and_yield_to_physical_compactions() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    for (target, body, code) in [
        ("a", json!({ "ttl": 0 }), "invalid_request"),
        ("a", json!({ "ttl": 2_592_001 }), "invalid_request"),
        ("a", json!({ "revision": 1_u64 << 50 }), "future_revision"),
        ("scheduled-backups", json!({}), "invalid_request"),
    ] {
        assert_eq!(
            client
                .put(&format!("/v1/holds/{target}"), &body)
                .problem_code(),
            code
        );
    }
    for is_etcd in [true, false] {
        let held = put(&mut client, 1);
        client
            .put("/v1/holds/a", &json!({ "revision": held }))
            .done();
        let floor = put(&mut client, 2);
        let compacted = match is_etcd {
            true => etcd_compact(&mut client, floor, true),
            false => {
                assert_eq!(etcd_compact(&mut client, floor, false).status, 200);
                client.post("/v1/compact", &json!({ "revision": floor }))
            }
        };
        assert_eq!(compacted.status, 200);
        assert!(!is_retained(&mut client, held));
        assert_eq!(holds(&mut client)["holds"][0]["broken"], true);
    }
    await_event(&mut client, "hold_lost", "The hold a is broken");

    let held = put(&mut client, 3);
    client.put("/v1/holds/a", &json!({ "ttl": 1 })).done();
    let floor = put(&mut client, 4);
    assert_eq!(etcd_compact(&mut client, floor, false).status, 200);
    await_removal(&mut client, held);
    await_event(&mut client, "hold_lost", "The hold a expired");
    assert!(Scrape::of(&mut client).sum("caucus_history_holds_lost_total", &[]) >= 2.0);
}

#[test]
fn the_retention_period_keeps_compacted_history_for_administrators_unless_holds_are_disabled() {
    let cluster = DevCluster::start(Options::nodes(1).set("history.keep_seconds=3600"));
    let (endpoints, mut client) = (cluster.endpoints(), cluster.client(1));
    let (first, second) = (put(&mut client, 1), put(&mut client, 2));
    run_at(&endpoints, "hold disable").succeeds();
    run_at(&endpoints, "hold take a").fails(1, &["caucus hold enable"]);
    assert_eq!(etcd_compact(&mut client, second, false).status, 200);
    assert!(!is_retained(&mut client, first));

    run_at(&endpoints, "hold enable").succeeds();
    let floor = put(&mut client, 3);
    assert_eq!(etcd_compact(&mut client, floor, false).status, 200);
    wait_until("the collector to see the floor", LIMIT, || {
        Scrape::of(&mut client).sum("caucus_history_held_revisions", &[]) > 0.0
    });
    run_at(&endpoints, "role set app --readwrite /app/").succeeds();
    run_at(&endpoints, "user set ann --roles app --new-password pw").succeeds();
    enable_auth(&endpoints);
    for (user, status) in [("ann:pw", 410), ("root:secret", 200)] {
        let undo = request_as(
            &mut client,
            user,
            ("POST", "/v1/undo"),
            &undo_preview(second),
        );
        assert_eq!(undo.status, status, "{user}");
    }
}

#[test]
fn a_nearly_full_disk_overrides_holds() {
    let options = Options::nodes(1).set("storage.free_space_reserve_bytes=25165824");
    let mut cluster = DevCluster::prepare(options);
    if let Err(error) = cluster.mount_disks(&[1], "120m") {
        return report_skip(&format!("cannot mount a small disk: {error}"));
    }
    cluster.up();
    let mut client = cluster.client(1);
    let held = put(&mut client, 1);
    client.put("/v1/holds/a", &json!({})).done();
    let floor = put(&mut client, 2);
    assert_eq!(etcd_compact(&mut client, floor, false).status, 200);
    cluster.kill_all();
    // The ballast leaves less than the reserve of 24 MiB.
    let ballast = File::create(cluster.node_dir(1).join("ballast"));
    let mut ballast = ballast.expect("failed to create the ballast file");
    while ballast.write_all(&[1; 1 << 16]).is_ok() {}
    let bytes = ballast.metadata().expect("the file exists").len();
    let shortened = ballast.set_len(bytes - (20 << 20));
    shortened.expect("failed to shorten the ballast file");
    cluster.up();
    let mut client = cluster.client(1);
    await_removal(&mut client, held);
    let state = holds(&mut client);
    assert!(
        state["overridden"] == true && state["holds"][0]["broken"] == true,
        "{state}"
    );
    assert!(
        client
            .get("/v1/cluster")
            .text()
            .contains("holds_overridden")
    );
}

#[test]
fn a_backup_schedule_has_a_hold_until_it_is_removed() {
    let cluster = DevCluster::prepare(Options::nodes(1));
    let folder = cluster.dir().join("saved");
    let mut cluster = cluster.with(&format!("backup.to={}", folder.display()));
    cluster.up();
    let mut client = cluster.client(1);
    let hold = wait_for("the hold of the schedule", LIMIT, || {
        holds(&mut client)["holds"].get(0).cloned()
    });
    assert_eq!(
        (&hold["name"], &hold["ttl"]),
        (&"scheduled-backups".into(), &21_600.into())
    );
    await_event(&mut client, "backup_completed", "A scheduled full backup");
    let (first, floor) = (put(&mut client, 1), put(&mut client, 2));
    assert_eq!(etcd_compact(&mut client, floor, false).status, 200);
    assert!(is_retained(&mut client, first));

    cluster.kill_all();
    let mut cluster = cluster.with("backup.to=");
    cluster.up();
    let mut client = cluster.client(1);
    await_removal(&mut client, first);
    assert_eq!(holds(&mut client)["holds"], json!([]));
}

/// The shortest schedule has an interval of a minute, so a manual backup stands in for the second one.
#[test]
fn the_backup_hold_survives_a_leader_change_and_stays_one_backup_behind() {
    let cluster = DevCluster::prepare(Options::nodes(3).set("backup.every_minutes=1"));
    let folder = cluster.dir().join("saved").display().to_string();
    let mut cluster = cluster.with(&format!("backup.to={folder}"));
    cluster.up();
    let (endpoints, mut client) = (cluster.endpoints(), cluster.client(1));
    let backups = || run(&["backup", "list", &folder, "-o", "json"]).json();
    await_event(&mut client, "backup_completed", "A scheduled full backup");
    let (first, floor) = (put(&mut client, 1), put(&mut client, 2));
    assert_eq!(etcd_compact(&mut client, floor, false).status, 200);
    for node in [1, 2] {
        let command = format!("group transfer-leader 0 --to {node}");
        wait_until(&command, LIMIT, || {
            run_at(&endpoints, &command[..]).code == Some(0)
        });
    }
    assert_eq!(holds(&mut client)["holds"][0]["name"], "scheduled-backups");
    assert!(is_retained(&mut client, first));

    run_at(&endpoints, &["backup", "create", &folder]).succeeds();
    let second = backups()[1]["revision"].as_u64().expect("a number");
    put(&mut client, 3);
    let floor = put(&mut client, 4);
    assert_eq!(etcd_compact(&mut client, floor, false).status, 200);
    wait_until("the hold to advance", 2 * LIMIT, || {
        holds(&mut client)["holds"][0]["held_revision"] == second
    });
    let chain = backups();
    assert!(
        chain[1]["kind"] == "changes" && chain[2]["kind"] == "changes",
        "{chain}"
    );
    await_removal(&mut client, first);
    assert!(is_retained(&mut client, second));
}

#[test]
fn a_restore_keeps_held_history_and_that_of_other_prefixes() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    let (first, held) = (put(&mut client, 1), put(&mut client, 2));
    client
        .put("/v1/holds/a", &json!({ "revision": held }))
        .done();
    let tree = json!({ "above": 1_000_000, "prefix": "/@zk/main/" });
    client.post("/v1/restore/begin", &tree).done();
    client
        .get(&format!("{}?revision={first}", kv::path(KEY)))
        .done();

    run_at(&cluster.endpoints(), "kv del /app/key").succeeds();
    client
        .post("/v1/restore/begin", &json!({ "above": 2_000_000 }))
        .done();
    assert_hidden(&mut client, held);
    let undo = client.post("/v1/undo", &undo_preview(held));
    undo.assert_problem(410, "compacted");
    let mut take = |revision: u64| client.put("/v1/holds/b", &json!({ "revision": revision }));
    take(held).done();
    take(first).assert_problem(410, "compacted");
    assert_eq!(holds(&mut client)["holds"][0]["broken"], false);
}

#[test]
fn retention_by_count_ignores_the_revisions_that_an_import_skips() {
    let cluster = DevCluster::start(Options::nodes(1).set("history.keep_revisions=20"));
    let mut client = cluster.client(1);
    let before = Vec::from_iter((0..15).map(|value| put(&mut client, value)));
    let tree = json!({ "above": 1_000_000_000, "prefix": "/@zk/main/" });
    client.post("/v1/restore/begin", &tree).done();
    for value in 0..10 {
        put(&mut client, value);
    }
    await_removal(&mut client, before[0]);
    assert!(is_retained(&mut client, before[14]));
}

#[test]
fn a_compaction_that_fails_in_one_group_marks_the_hold_as_broken() {
    let mut cluster = DevCluster::start(Options::nodes(3).set("cluster.replication=1"));
    let mut client = cluster.client(1);
    put(&mut client, 1);
    client.put("/v1/holds/a", &json!({})).done();
    let body = json!({ "revision": put(&mut client, 2) });
    cluster.kill(3);
    wait_until("a placement leader", LIMIT, || {
        client.get("/v1/holds").status == 200
    });
    assert!(client.post("/v1/compact?timeout=8", &body).status >= 500);
    assert_eq!(holds(&mut client)["holds"][0]["broken"], true);
}
