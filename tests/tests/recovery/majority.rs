//! The data directory of one surviving node becomes a backup.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use caucus_tests::process;
use caucus_tests::runbook::Runbook;
use caucus_tests::site::Site;
use caucus_tests::wait::{LIMIT, wait_until};
use serde_json::json;

/// The content and the modification time of every file and directory.
fn fingerprint(path: &Path) -> BTreeMap<PathBuf, (Vec<u8>, SystemTime)> {
    let modified = path
        .metadata()
        .and_then(|found| found.modified())
        .expect("a time");
    let content = fs::read(path).unwrap_or_default();
    let mut all = BTreeMap::from([(path.to_owned(), (content, modified))]);
    for entry in fs::read_dir(path).into_iter().flatten() {
        all.extend(fingerprint(&entry.expect("an entry").path()));
    }
    all
}

/// Returns a cluster whose third node has both flushed state and unflushed entries, and the ID of a lease.
fn populated() -> (Site, String) {
    let mut site = Site::start(3, "");
    site.run("user set ann --new-password annsecret").succeeds();
    site.run(&["kv", "put", "/app/large", &"x".repeat(20_000)])
        .succeeds();
    site.stop(3);
    site.spawn(3);
    site.await_ready(3);
    // Without the first node, each write needs the third.
    site.destroy(1);
    wait_until("a write with two nodes", LIMIT, || {
        site.run("kv put /app/config new").code == Some(0)
    });
    let lease = site.run("lease grant 600 -o json").json();
    let lease = lease["lease"].as_str().expect("an ID").to_owned();
    let put = json!({"key": "/app/leased", "value": "held", "lease": lease});
    let file = site.path("txn.json");
    fs::write(&file, json!({"then": [{"put": put}]}).to_string()).expect("a file");
    site.run(&["txn", &file]).succeeds();
    (site, lease)
}

#[test]
fn one_survivor_of_three_is_restored_with_its_users() {
    let (mut lost, lease) = populated();
    let saved = tempfile::tempdir().expect("a folder");
    let path = |name: &str| saved.path().join(name).display().to_string();
    let data = lost.data_dir(3).display().to_string();
    let recover = |to: &str| format!("recover --data-dir {data} --to {to}");
    process::run(&recover(&path("refused"))[..]).fails(2, &["in use"]);
    lost.destroy(2);
    lost.kill(3);
    let before = fingerprint(&lost.data_dir(3));
    fs::write(path("key"), "k".repeat(32)).expect("a key file");

    process::run(&recover(&format!("{data}/backup"))[..]).fails(2, &["must stay unchanged"]);
    let respond = |input| process::feed(&mut process::command(&recover(&path("asked"))[..]), input);
    respond(b"").assert_stderr(2, &["add --yes"]);
    respond(b"n\n").assert_stderr(1, &["no backup was written"]);
    respond(b"y\n").succeeds();
    respond(b"y\n").fails(2, &["already contains the backup"]);
    // A crash leaves parts without a manifest, which are no backup.
    let written = fingerprint(Path::new(&path("asked"))).into_keys();
    let manifest = written
        .into_iter()
        .find(|file| file.ends_with("manifest.json"));
    fs::remove_file(manifest.expect("a manifest")).expect("a deletion");
    respond(b"y\n").succeeds();
    process::run(&["backup", "verify", &path("asked")]).succeeds();

    let mut runbook = Runbook::section("Majority of nodes lost");
    runbook
        .replace("/var/lib/caucus", &data)
        .replace("/backups/recovered", &path("recovered"))
        .replace("/backups/caucus", &path("regular"))
        .replace("/etc/caucus/backup.key", &path("key"));
    let report = runbook.run_next(&lost).succeeds();
    assert!(
        report.contains("has 3 keys") && report.contains("may be missing"),
        "{report}"
    );
    runbook.run_next(&lost).succeeds();
    assert!(
        before == fingerprint(&lost.data_dir(3)),
        "the data directory has changed"
    );
    drop(lost);

    let site = Site::start_without_users(1, "cluster.replication = 1");
    runbook.run_next(&site).succeeds();
    runbook.run_next(&site).succeeds();
    assert_eq!(site.run("kv get /app/config").succeeds().trim(), "new");
    assert_eq!(
        site.run("kv get /app/large").succeeds().trim().len(),
        20_000
    );
    assert!(site.run("user list").succeeds().contains("ann"));
    assert_ne!(site.run_anonymously("kv get /app/config").code, Some(0));
    site.run(&["lease", "revoke", &lease]).succeeds();
    assert_ne!(site.run("kv get /app/leased").code, Some(0));
}
