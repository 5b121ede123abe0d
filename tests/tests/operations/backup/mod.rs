//! Backup and restore on real clusters: under load, to a different cluster size, point-in-time, and scheduled.

mod destinations;
mod imports;
mod total_loss;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use caucus_tests::disk::Disks;
use caucus_tests::http::Client;
use caucus_tests::process::{finish, run, run_at, wrapped_command};
use caucus_tests::random::Random;
use caucus_tests::wait::{LIMIT, wait_for};
use caucus_tests::{DevCluster, Options, report_skip};
use serde_json::{Value, json};

/// The keys with a lease, in creation order.
const QUEUE: [u32; 6] = [4, 1, 5, 0, 2, 3];

/// Lists all keys at a revision, without the revision fields, which differ after a restore.
fn listed(node: &mut Client, revision: Option<u64>) -> Vec<Value> {
    let revision = revision.map_or_else(String::new, |revision| format!("&revision={revision}"));
    let mut all = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = node
            .get(&format!("/v1/kv?prefix=/{revision}{cursor}"))
            .done();
        for item in page["items"].as_array().expect("items") {
            let mut item = item.clone();
            let fields = item.as_object_mut().expect("an object");
            fields.retain(|name, _| {
                !["create_revision", "mod_revision", "revision"].contains(&&**name)
            });
            all.push(item);
        }
        match page["cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return all,
        }
    }
}

fn latest(folder: &str) -> u64 {
    let all = run(&format!("backup list {folder} -o json")).json();
    let last = all.as_array().and_then(|all| all.last());
    last.expect("a backup exists")["revision"]
        .as_u64()
        .expect("a number")
}

/// Takes repeated backups while two clients write, and kills a node midway. Returns the revisions of the backups.
fn save_under_load(cluster: &mut DevCluster, folder: &str) -> Vec<u64> {
    let endpoints = cluster.endpoints();
    let is_over = AtomicBool::new(false);
    let addresses = [cluster.address(1), cluster.address(2)];
    thread::scope(|scope| {
        for (writer, address) in addresses.iter().enumerate() {
            let is_over = &is_over;
            scope.spawn(move || {
                let mut node = Client::new(address);
                let mut number = 0;
                while !is_over.load(Ordering::Relaxed) {
                    number += 1;
                    let key = format!("/v1/kv/%2Fmany%2F{writer}%2F{}", number % 200);
                    // Some writes fail during leader failover, which is harmless here.
                    _ = match number % 5 {
                        0 => node.try_send("DELETE", &key, &Value::Null),
                        _ => node.try_send("PUT", &key, &json!({ "number": number })),
                    };
                }
            });
        }
        let mut revisions = Vec::new();
        for round in 0..5 {
            let before = latest_or_zero(folder);
            wait_for("a backup with a newer revision", LIMIT, || {
                run_at(&endpoints, &format!("backup create {folder}")[..]).succeeds();
                (latest(folder) > before).then_some(())
            });
            revisions.push(latest(folder));
            if round == 2 {
                cluster.kill(3);
            }
        }
        run_at(&endpoints, &format!("backup create {folder} --full")[..]).succeeds();
        is_over.store(true, Ordering::Relaxed);
        revisions
    })
}

#[test]
fn backup_restores_to_any_revision_and_a_different_cluster_size() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path().join("backups").display().to_string();
    let mut cluster = DevCluster::start(Options::nodes(3));
    let endpoints = cluster.endpoints();
    run_at(&endpoints, "kv put /typed 1").succeeds();
    let node = &mut cluster.client(1);
    let lease = node.post("/v1/leases", &json!({ "ttl": 600, "lease": "77" }));
    let lease = &lease.done()["lease"];
    for number in QUEUE {
        let put = json!({ "key": format!("/queue/{number}"), "value": number, "lease": lease });
        let attached = json!({ "then": [{ "put": put }] });
        node.post("/v1/txn", &attached).done();
    }

    let revisions = save_under_load(&mut cluster, &folder);
    let truth: Vec<Vec<Value>> = revisions
        .iter()
        .map(|revision| listed(&mut cluster.client(1), Some(*revision)))
        .collect();
    run_at(&endpoints, &format!("backup create {folder}")[..]).succeeds();
    let last = listed(&mut cluster.client(1), None);
    cluster.kill_all();
    drop(cluster);

    run(&format!("backup verify {folder}")).succeeds();
    for (revision, truth) in revisions.iter().zip(&truth).skip(1).step_by(2) {
        let other = DevCluster::start(Options::nodes(1));
        let restore = format!("restore {folder} --to-revision {revision}");
        run_at(&other.endpoints(), &restore[..]).succeeds();
        let restored = listed(&mut other.client(1), None);
        assert!(restored == *truth, "revision {revision}");
    }
    restored_whole(&folder, &last);
}

fn restored_whole(folder: &str, wanted: &[Value]) {
    let cluster = DevCluster::start(Options::nodes(3));
    let endpoints = cluster.endpoints();
    let restored = run_at(&endpoints, &format!("restore {folder} -o json")[..]).json();
    let node = &mut cluster.client(2);
    assert!(listed(node, None) == wanted, "{restored}");
    assert_eq!(restored["leases"], 1);
    let lease = node.get("/v1/leases/77?keys").done();
    let keys = lease["keys"].as_array().map(Vec::len);
    assert_eq!(keys, Some(QUEUE.len()), "{lease}");
    // The creation order of the keys is preserved.
    let made = QUEUE.map(|number| {
        let item = node.get(&format!("/v1/kv/%2Fqueue%2F{number}")).done();
        item["create_revision"].as_u64().expect("a number")
    });
    assert!(made.is_sorted(), "{made:?}");
    // Revisions jump ahead, so a client of the old cluster cannot conclude that nothing has changed.
    let highest = latest(folder);
    let put = node.put("/v1/kv/%2Fnew", &json!(1)).done();
    let revision = put["revision"].as_u64();
    assert!(revision > Some(highest + 900_000_000), "{put}");
    let old = node.get(&format!("/v1/watch?prefix=/&from={highest}"));
    assert!(old.text().contains("\"compacted\""), "{}", old.text());

    run_at(&endpoints, &format!("restore {folder}")[..]).fails(1, &["already contains keys"]);
    let beside = format!("restore {folder} --prefix /typed --to-prefix /beside");
    run_at(&endpoints, &beside[..]).succeeds();
    run_at(&endpoints, "kv get /beside").succeeds();
}

fn latest_or_zero(folder: &str) -> u64 {
    if Path::new(folder).exists() {
        latest(folder)
    } else {
        0
    }
}

#[test]
fn scheduled_backup_is_taken_and_listed() {
    let cluster = DevCluster::prepare(Options::nodes(3));
    let folder = cluster.dir().join("saved");
    let mut cluster = cluster.with(&format!("backup.to={}", folder.display()));
    cluster.up();
    run_at(&cluster.endpoints(), "kv put /a 1").succeeds();
    let backup_status = wait_for("the first backup", LIMIT, || {
        let backup_status = cluster.client(2).get("/v1/backups").done();
        let is_there = !backup_status["backups"]
            .as_array()
            .expect("a list")
            .is_empty();
        is_there.then_some(backup_status)
    });
    assert_eq!(
        backup_status["backups"][0]["kind"], "full",
        "{backup_status}"
    );
    assert_eq!(backup_status["every_minutes"], 15);
    run(&format!("backup verify {}", folder.display())).succeeds();
}

#[test]
fn backup_is_full_after_history_is_compacted() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path().display().to_string();
    let cluster = DevCluster::start(Options::nodes(3));
    let endpoints = cluster.endpoints();
    let save = || run_at(&endpoints, &format!("backup create {folder} -o json")[..]).json();
    run_at(&endpoints, "kv put /a 1").succeeds();
    assert_eq!(save()[0]["kind"], "full");
    let mut last = 0;
    for number in 0..5 {
        let put = cluster.client(1).put("/v1/kv/%2Fa", &json!(number)).done();
        last = put["revision"].as_u64().expect("a number");
    }
    run_at(&endpoints, &format!("compact {last}")[..]).succeeds();
    assert_eq!(save()[0]["kind"], "full");
    run_at(&endpoints, "kv put /a 6").succeeds();
    assert_eq!(save()[0]["kind"], "changes");

    // Without its base, the newest backup fails the verification until a full backup follows it.
    let all = run(&format!("backup list {folder} -o json")).json();
    let base = all[1]["backup"].as_str().expect("a name");
    run(&format!("backup delete {folder} {base}")).succeeds();
    run(&format!("backup verify {folder}")).fails(1, &["newest backup", "cannot be restored"]);
    assert_eq!(save()[0]["kind"], "full");
    run(&format!("backup verify {folder}")).succeeds();
}

#[test]
fn full_disk_is_reported_and_leaves_no_partial_backup() {
    let dir = tempfile::tempdir().expect("a folder");
    let folder = dir.path().join("small");
    let disks = match Disks::mount(std::slice::from_ref(&folder), "1m") {
        Ok(disks) => disks,
        Err(why) => return report_skip(&why),
    };
    let cluster = DevCluster::start(Options::nodes(1));
    let node = &mut cluster.client(1);
    let mut random = Random::new(1);
    for number in 0..800 {
        // The values are incompressible.
        let value: Vec<String> = (0..500)
            .map(|_| random.below(u64::MAX).to_string())
            .collect();
        let key = format!("/v1/kv/%2F{number}");
        node.put(&key, &json!(value)).done();
    }
    let (endpoints, to) = (cluster.endpoints(), folder.display().to_string());
    let args = ["backup", "create", &to, "--endpoints", &endpoints];
    let save = || finish(&mut wrapped_command(&disks.enter(), &args));
    save().fails(1, &["No space left on device"]);
    let list = || {
        finish(&mut wrapped_command(
            &disks.enter(),
            &["backup", "list", &to, "-o", "json"],
        ))
    };
    assert_eq!(list().json(), json!([]));
}

#[test]
fn invalid_backup_arguments_fail_early() {
    let folder = tempfile::tempdir().expect("a folder");
    let at = |name: &str| folder.path().join(name).display().to_string();
    run(&format!("backup list {}", at("none"))).fails(2, &["no such folder"]);
    run(&format!("restore {}", folder.path().display())).fails(2, &["there is no backup there"]);
    run(&format!("backup verify {}", folder.path().display())).fails(2, &["there is no backup"]);
    run("backup list ftp://a/b").fails(2, &["ftp://a/b", "s3://BUCKET/PREFIX"]);
    std::fs::write(at("key"), "short").expect("failed to write the key file");
    let short = format!("backup create {} --key-file {}", at("b"), at("key"));
    run(&short).fails(2, &["32 characters"]);
    run(&format!(
        "restore {} --to-time yesterday",
        folder.path().display()
    ))
    .fails(2, &["--to-time"]);
}
