//! `POST /v1/undo`, `caucus kv undo` and `caucus kv del --prefix`.

use std::collections::BTreeMap;

use caucus_tests::http::Client;
use caucus_tests::process::{Finished, command, finish, run_at};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

#[test]
fn undo_restores_a_prefix() {
    let cluster = DevCluster::start(Options::nodes(1));
    let run = |args: &str| run_at(&cluster.endpoints(), args);
    let client = &mut cluster.client(1);
    pages_cover_every_key_once(client);
    large_prefixes_are_restored(client, &run);
    later_changes_are_not_overwritten(client, &run);
    ended_leases_are_skipped(client, &run);
    recipe_keys_are_left_alone(client, &run);
    invalid_arguments_are_rejected(&run);
    piped_history_has_times_only_on_request(&run);
}

/// Returns a revision that is above all earlier writes.
fn now(client: &mut Client) -> u64 {
    kv::put(client, "/now", &json!(0))["revision"]
        .as_u64()
        .expect("a number")
}

fn put_all(client: &mut Client, prefix: &str, numbers: impl Iterator<Item = u32>, value: &Value) {
    let put =
        |number| json!({ "put": { "key": format!("{prefix}{number:04}/k"), "value": value } });
    let operations: Vec<Value> = numbers.map(put).collect();
    for operations in operations.chunks(500) {
        let done = client.post("/v1/batch?timeout=60", &json!({ "operations": operations }));
        assert!(!done.done().to_string().contains("error"));
    }
}

fn pages_cover_every_key_once(client: &mut Client) {
    // The denser revision alternates along the prefix.
    put_all(client, "/pages/", (0..10).chain(20..30), &json!("old"));
    let to_revision = now(client);
    client
        .post(
            "/v1/txn",
            &json!({ "then": [{ "delete": { "prefix": "/pages/000" } }] }),
        )
        .done();
    put_all(client, "/pages/", (10..25).chain(30..40), &json!("new"));
    let mut request = json!({ "prefix": "/pages/", "to_revision": to_revision, "limit": 3 });
    let mut actions = Vec::new();
    loop {
        let mut page = client.post("/v1/undo", &request).done();
        // A retry finds the keys in their target state, and reports the same changes.
        request["revision"] = page["revision"].clone();
        assert_eq!(client.post("/v1/undo", &request).done(), page);
        let changes = page["changes"].as_array().expect("a list");
        actions.extend(changes.iter().map(|change| change["action"].clone()));
        request["cursor"] = page["cursor"].take();
        if request["cursor"].is_null() {
            break;
        }
    }
    let runs = actions.chunk_by(|a, b| a == b);
    let runs: Vec<Value> = runs.map(|run| json!([run[0], run.len()])).collect();
    assert_eq!(
        json!(runs),
        json!([
            ["recreate", 10],
            ["delete", 10],
            ["revert", 5],
            ["delete", 10]
        ])
    );
    let items = kv::list(client, "/pages/");
    assert!(
        items.len() == 20 && items.iter().all(|item| item["value"] == "old"),
        "{items:?}"
    );
}

fn large_prefixes_are_restored(client: &mut Client, run: &dyn Fn(&str) -> Finished) {
    put_all(client, "/large/", 0..1100, &json!({ "n": 1.5 }));
    // The largest value, in bytes that JSON would expand, under a key that is not UTF-8.
    let (target, value) = ("/v1/kv?key64=L2xhcmdlL_8", vec![0xff; (3 << 19) - 8]);
    let put = client.request("PUT", target, &[("content-type", "image/png")], &value);
    assert_eq!(put.expect("a response").status, 201);
    let (before, undo) = (run("kv export --prefix /large/").succeeds(), now(client));
    let undo = format!("kv undo --prefix /large/ --to-revision {undo} -o json");
    assert_eq!(
        run("kv del --prefix /large/ -o json").json()["deleted"],
        1101
    );

    run(&undo).assert_stderr(2, &["recreate", "1101", "--yes"]);
    assert_eq!(kv::list(client, "/large/"), Vec::<Value>::new());
    let done = run(&format!("{undo} --yes --show 2")).json();
    assert_eq!(
        (&done["recreate"], &done["applied"]),
        (&json!(1101), &json!(true))
    );
    assert_eq!(done["changes"].as_array().map(Vec::len), Some(2));
    assert!(run("kv export --prefix /large/").succeeds() == before);
    // A second run has nothing to do.
    let again = run(&undo).json();
    assert_eq!(
        (&again["changes"], &again["applied"]),
        (&json!([]), &json!(false))
    );
}

fn values(client: &mut Client, prefix: &str) -> Value {
    let items = kv::list(client, prefix).into_iter();
    let name = |item: &Value| item["key"].as_str().expect("a key")[prefix.len()..].to_owned();
    json!(BTreeMap::from_iter(
        items.map(|item| (name(&item), item["value"].clone()))
    ))
}

fn later_changes_are_not_overwritten(client: &mut Client, run: &dyn Fn(&str) -> Finished) {
    let put = |client: &mut Client, names: &str, value: &str| {
        for name in names.chars() {
            kv::put(client, &format!("/race/{name}"), &json!(value));
        }
    };
    put(client, "abc", "good");
    let undo = format!(
        "kv undo --prefix /race/ --to-revision {} -o json",
        now(client)
    );
    put(client, "abd", "bad");
    run("kv del /race/c").succeeds();
    let preview = run(&format!("{undo} --dry-run")).json();
    put(client, "bcde", "later");
    let done = run(&format!(
        "{undo} --yes --preview-revision {}",
        preview["preview_revision"]
    ));
    done.assert_stderr(1, &["3 of 4 keys changed after the preview"]);
    let expected = json!({ "a": "good", "b": "later", "c": "later", "d": "later", "e": "later" });
    assert_eq!(values(client, "/race/"), expected);
}

fn ended_leases_are_skipped(client: &mut Client, run: &dyn Fn(&str) -> Finished) {
    let [live, ended] = ["live", "ended"].map(|name| {
        let lease = client.post("/v1/leases", &json!({ "ttl": 3600 })).done()["lease"].take();
        let put =
            json!({ "put": { "key": format!("/leased/{name}"), "value": 1, "lease": lease } });
        client.post("/v1/txn", &json!({ "then": [put] })).done();
        lease
    });
    let undo = format!(
        "kv undo --prefix /leased/ --to-revision {} --yes -o json",
        now(client)
    );
    run("kv del --prefix /leased/").succeeds();
    let revoked = client.delete(&format!("/v1/leases/{}", ended.as_str().expect("an ID")));
    assert!(revoked.status < 300);
    let done = run(&undo);
    done.assert_stderr(0, &["--detach-ended-leases"]);
    assert_eq!(done.json()["skip_ended_lease"], 1);
    assert_eq!(values(client, "/leased/"), json!({ "live": 1 }));
    run(&format!("{undo} --detach-ended-leases")).succeeds();
    let leases = kv::list(client, "/leased/")
        .into_iter()
        .map(|mut item| item["lease"].take());
    assert_eq!(Vec::from_iter(leases), [Value::Null, live]);
}

fn recipe_keys_are_left_alone(client: &mut Client, run: &dyn Fn(&str) -> Finished) {
    let revision = now(client);
    client
        .put("/v1/counters/tickets", &json!({ "value": 7 }))
        .done();
    kv::put(client, "plain", &json!(1));
    for prefix in ["/@counter/", "/@zk/main/"] {
        run(&format!(
            "kv undo --prefix {prefix} --to-revision {revision} --yes"
        ))
        .fails(2, &["recipes and ZooKeeper"]);
    }
    let done = run(&format!(
        "kv undo --all-keys --to-revision {revision} --yes -o json"
    ))
    .json();
    assert_eq!(
        (&done["delete"], &done["skip_reserved"]),
        (&json!(1), &json!(1))
    );
    assert_eq!(client.get("/v1/counters/tickets").done()["value"], 7);
}

fn invalid_arguments_are_rejected(run: &dyn Fn(&str) -> Finished) {
    for (args, code, cause) in [
        ("kv del --prefix=", 2, "empty prefix"),
        ("kv del /a --prefix /a", 2, "cannot be used with"),
        ("kv undo --prefix= --to-revision 1", 2, "empty prefix"),
        ("kv undo --prefix /a", 2, "--to-revision"),
        (
            "kv undo --prefix /a --to-revision 999999999",
            1,
            "future_revision",
        ),
        (
            "kv undo --prefix /a --to-time yesterday",
            2,
            "must have the form",
        ),
        (
            "kv undo --prefix /a --to-time 2999-01-01T00:00:00Z",
            2,
            "in the future",
        ),
        (
            "kv undo --prefix /a --to-time 2001-01-01T00:00:00Z",
            2,
            "only since",
        ),
    ] {
        run(args).assert_stderr(code, &[cause]);
    }
}

fn piped_history_has_times_only_on_request(run: &dyn Fn(&str) -> Finished) {
    let columns = |args: &str| {
        let table = run(args).succeeds();
        let header = table.lines().find(|line| line.contains("content_type"));
        Vec::from_iter(header.expect("a header").split_whitespace()).join(" ")
    };
    assert_eq!(
        columns("kv history /now"),
        "content_type create_revision key revision value version"
    );
    assert_eq!(
        columns("kv history /now --times"),
        "content_type create_revision key revision time value version"
    );
}

#[test]
fn undo_is_refused_if_its_writes_would_compact_its_history() {
    let cluster = DevCluster::start(Options::nodes(1).set("history.keep_revisions=20"));
    let run = |command: &str| run_at(&cluster.endpoints(), command);
    let mut revision = Value::Null;
    for key in 0..30 {
        revision = run(&format!("kv put /app/{key} value -o json")).json()["revision"].clone();
    }
    run("kv del --prefix /app/").succeeds();
    run(&format!(
        "kv undo --prefix /app/ --to-revision {revision} --yes"
    ))
    .assert_stderr(
        2,
        &["nothing was changed", "`history.keep_revisions` is 20"],
    );
    run(&format!(
        "kv undo --prefix /app/2 --to-revision {revision} --yes"
    ))
    .succeeds();
    assert_eq!(run("kv get /app/29").succeeds(), "value");
}

#[test]
fn a_relative_time_keeps_the_meaning_of_its_preview() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (endpoints, client) = (cluster.endpoints(), &mut cluster.client(1));
    let undo = |state: &str, options: &str| {
        let args = format!(
            "kv undo --prefix /app/ --to-time 1sago -o json --endpoints {endpoints} {options}"
        );
        finish(command(&args[..]).env("XDG_STATE_HOME", cluster.dir().join(state)))
    };
    now(client);
    wait_until("a second with a known state", LIMIT, || {
        undo("other", "--dry-run").code == Some(0)
    });
    let preview = undo("own", "--dry-run").json();
    wait_until("the next second", LIMIT, || {
        undo("other", "--dry-run").json()["to_time"] != preview["to_time"]
    });
    let options = format!("--yes --preview-revision {}", preview["preview_revision"]);
    assert_eq!(undo("own", &options).json()["to_time"], preview["to_time"]);

    // Without the record, the preview can date from before or after a write has become a second old.
    let written = now(client);
    wait_until("the write to be a second old", LIMIT, || {
        undo("other", "--dry-run").json()["to_revision"].as_u64() >= Some(written)
    });
    undo("none", &format!("--yes --preview-revision {written}"))
        .assert_stderr(2, &["no record of the preview", "--to-revision"]);

    // Two previews share a revision, and only the later one includes that write.
    let mut written = 0;
    wait_until("a preview within a second of a write", LIMIT, || {
        written = now(client);
        undo("own", "--dry-run").json()["to_revision"].as_u64() < Some(written)
    });
    wait_until("a preview that includes the write", LIMIT, || {
        undo("own", "--dry-run").json()["to_revision"].as_u64() >= Some(written)
    });
    undo("own", &format!("--yes --preview-revision {written}"))
        .assert_stderr(2, &["several previews", "--to-revision"]);
}
