//! A new cluster restores the backups of a lost one.

use caucus_api::backup::{Kind, take};
use caucus_tests::process::{self, ChildProcess, run_at};
use caucus_tests::runbook::Runbook;
use caucus_tests::site::Site;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, sources};
use serde_json::{Value, json};

/// The key of the backups in `deploy/caucus/backup/testdata`.
const BACKUP_KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

const SINGLE_NODE: &str = "cluster.replication = 1";

/// Destroys all nodes, and starts an empty cluster of one node.
fn replace_cluster(site: &mut Site) {
    (1..=site.nodes).for_each(|node| site.destroy(node));
    // A restore splits directories only in a cluster with several groups.
    (site.nodes, site.settings) = (1, format!("{SINGLE_NODE}\ncluster.groups = 2"));
    site.start_all();
}

#[test]
fn runbook_restores_keys_and_access_control() {
    let mut site = Site::start(3, "");
    let (folder, key) = (site.path("backups"), site.path("backup.key"));
    std::fs::write(&key, BACKUP_KEY).expect("failed to write the key file");
    let create = format!("backup create {folder} --key-file {key}");
    for command in [
        "route set /app/jobs/ key",
        "role set app --readwrite /app/",
        "user set ann --roles app --new-password first",
        "kv put /app/jobs/1 one",
        &create,
        "kv put /app/jobs/2 two",
        "kv put /other 3",
        "split /data/ --at /data/m --wait",
        "kv put /data/z 4",
        "pin /pinned/",
        "split --auto off",
        // The keys already exceed this quota.
        "quota set /app/ --keys 1",
        &create,
        // Only the metadata changes before the last backup.
        "user set ann --new-password second",
        &create,
    ] {
        site.run(command).succeeds();
    }
    let describe = |site: &Site| {
        let routes = site.run("route list -o json").json()["routes"].take();
        let accounts = ["user", "role"].map(|kind| site.run(&format!("{kind} list")).succeeds());
        (routes, accounts)
    };
    let before = describe(&site);
    assert_eq!(before.0[0]["prefix"], "/app/jobs/");
    replace_cluster(&mut site);

    let mut runbook = Runbook::section("Total loss");
    runbook.replace("s3://backups/caucus", &folder);
    runbook.replace("/etc/caucus/backup.key", &key);
    runbook.run_next(&site).succeeds();
    // The dry run has changed nothing.
    assert_eq!(site.run_anonymously("user list -o json").json(), json!([]));
    runbook.run_next(&site).succeeds();
    runbook.run_next(&site).succeeds();

    assert_eq!(describe(&site), before);
    let splits = site.run("split -o json").json();
    let directories = splits["directories"].as_array().into_iter().flatten();
    let mut modes =
        Vec::from_iter(directories.map(|it| format!("{} {}", it["prefix"], it["mode"])));
    modes.sort();
    assert_eq!(modes, [r#""/data/" "manual""#, r#""/pinned/" "pinned""#]);
    assert_eq!(splits["auto"], false);
    assert_eq!(site.run("kv get /data/z").succeeds(), "4");
    let as_ann = |command: &str| site.run_anonymously(&format!("{command} --user ann:second"));
    assert_eq!(as_ann("kv get /app/jobs/2").succeeds(), "two");
    as_ann("kv get /other").fails(1, &["ann"]);
    as_ann("kv put /app/new 1").fails(1, &["quota"]);
    site.run_anonymously("kv get /other")
        .fails(1, &["not_signed_in"]);
}

#[test]
fn interrupted_restore_leaves_no_key_unprotected() {
    let mut site = Site::start(1, SINGLE_NODE);
    let (complete, partial) = (site.path("complete"), site.path("partial"));
    site.run("role set backup --read *").succeeds();
    site.run("user set saver --roles backup --new-password saver")
        .succeeds();
    for number in 0..4 {
        // Three of these values fill one request of a restore.
        let put = format!("kv put /large/{number} {}", "x".repeat(100_000));
        site.run(&put).succeeds();
    }
    site.run(&format!("backup create {complete}")).succeeds();
    let create = format!("backup create {partial} --user saver:saver");
    site.run_anonymously(&create)
        .assert_stderr(0, &["no users or roles", "`admin`"]);
    replace_cluster(&mut site);

    let restore = |options: &str| site.run_anonymously(&format!("restore {partial} {options}"));
    restore("").fails(2, &["no users or roles", "--skip-users"]);
    restore("--skip-users --dry-run").assert_stderr(0, &["open to all clients"]);
    // A restore with a prefix leaves the accounts alone.
    let beside = format!("restore {complete} --prefix /large/0 --to-prefix /copy");
    site.run_anonymously(&beside).succeeds();
    site.run_anonymously("kv del /copy").succeeds();

    let mut slow = process::command(&format!("restore {complete} --bytes-per-second 1"));
    site.connect(&mut slow);
    let slow = ChildProcess::start(slow, site.dir(), "restore");
    wait_until("the first restored key", LIMIT, || {
        site.run("kv get /large/0").code == Some(0)
    });
    drop(slow);
    site.run_anonymously("kv get /large/0")
        .fails(1, &["not_signed_in"]);
    site.run(&format!("restore {complete}"))
        .fails(1, &["interrupted restore"]);

    // The target now has users, and keeps them.
    for number in 0..3 {
        site.run(&format!("kv del /large/{number}"));
    }
    site.run("user set saver --new-password changed").succeeds();
    let restored = site.run(&format!("restore {complete}"));
    restored.assert_stderr(0, &["keeps its own", "user `saver`"]);
    site.run_anonymously("kv get /large/3 --user saver:changed")
        .succeeds();
}

/// Issues a sequence number, a number of a sequence that is not in the backup, and a fencing token.
fn issue(cluster: &DevCluster) -> [u64; 3] {
    let node = &mut cluster.client(1);
    let mut post = |path: &str, field: &str| {
        let issued = node.post(path, &json!({})).done();
        issued[field].as_u64().expect("a number")
    };
    [
        post("/v1/counters/orders/next", "first"),
        post("/v1/counters/later/next", "first"),
        post("/v1/locks/later/acquire", "token"),
    ]
}

#[test]
fn holders_keep_their_locks_and_no_number_repeats() {
    let dir = tempfile::tempdir().expect("a folder");
    let folder = dir.path().display();
    let lost = DevCluster::start(Options::nodes(1));
    let (node, ttl) = (&mut lost.client(1), json!({ "ttl": 600 }));
    let lock = node.post("/v1/locks/job/acquire", &ttl).done();
    let leader = node.post("/v1/elections/job/campaign", &ttl).done();
    node.post("/v1/counters/orders/next", &json!({})).done();
    node.put("/v1/counters/stock", &json!({ "value": 7 }))
        .done();
    run_at(&lost.endpoints(), &format!("backup create {folder}")).succeeds();
    let mut last = issue(&lost);
    drop(lost);

    for _ in 0..2 {
        let cluster = DevCluster::start(Options::nodes(1));
        run_at(&cluster.endpoints(), &format!("restore {folder}")).succeeds();
        let issued = issue(&cluster);
        let is_higher = issued.iter().zip(last).all(|(new, old)| *new > old + 1000);
        assert!(is_higher, "{last:?} {issued:?}");
        last = issued;
        let node = &mut cluster.client(1);
        let mut next = || node.post("/v1/counters/orders/next", &json!({})).done()["first"].take();
        assert_eq!(next(), issued[0] + 1);
        assert_eq!(node.get("/v1/counters/stock").done()["value"], 7);
        assert_eq!(
            node.post("/v1/counters/stock/add", &json!({ "by": 1 }))
                .done()["value"],
            8
        );
        node.put("/v1/counters/new", &json!({ "value": 0 })).done();
        assert_eq!(
            node.post("/v1/counters/new/next", &json!({})).done()["first"],
            1
        );
        let held = |held: &Value| json!({ "key": held["key"], "token": held["token"] });
        node.post("/v1/locks/job/release", &held(&lock)).done();
        node.post("/v1/elections/job/resign", &held(&leader)).done();
        let lock = node.post("/v1/locks/job/acquire", &ttl).done();
        assert!(lock["token"].as_u64() > Some(issued[2]));
    }
}

#[test]
fn restored_lease_keeps_its_owner() {
    let mut site = Site::start(1, SINGLE_NODE);
    let folder = site.path("backups");
    site.run("role set app --readwrite /@lock/").succeeds();
    site.run("user set ann --roles app --new-password ann")
        .succeeds();
    let mut lock = process::command("lock job --ttl 600 --user ann:ann");
    site.connect(&mut lock);
    let holder = ChildProcess::start(lock, site.dir(), "holder");
    wait_until("the lock", LIMIT, || {
        site.run("kv list /@lock/")
            .succeeds()
            .contains("/@lock/job/")
    });
    site.run(&format!("backup create {folder}")).succeeds();
    drop(holder);
    replace_cluster(&mut site);
    // The client has no credentials when the restore enables authentication.
    site.run_anonymously(&format!("restore {folder}"))
        .succeeds();
    // A user does not see the leases of other owners.
    let own = site
        .run_anonymously("lease list -o json --user ann:ann")
        .json();
    assert_eq!(own["leases"].as_array().map(Vec::len), Some(1), "{own}");
}

#[test]
fn released_formats_remain_compatible() {
    let cluster = DevCluster::start(Options::nodes(1));
    let key = cluster.dir().join("backup.key");
    std::fs::write(&key, BACKUP_KEY).expect("failed to write the key file");
    let folder = sources::root().join("deploy/caucus/backup/testdata/format-1");
    let restore = format!("restore {} --key-file {}", folder.display(), key.display());
    let lacks = [
        "no users, roles, quotas or routing rules",
        "open to all clients",
    ];
    run_at(&cluster.endpoints(), &restore).assert_stderr(0, &lacks);
    assert_eq!(
        run_at(&cluster.endpoints(), "kv get /jobs/7").succeeds(),
        "second"
    );

    // A released client sends no format header, and knows only the entry kinds of format 1.
    let mut stream = cluster.client(1).get("/v1/backup").body[..].into();
    let kinds = std::iter::from_fn(|| take(&mut stream).expect("a valid entry")?.kind);
    let kinds: Vec<Kind> = kinds.collect();
    let is_known = |kind: &Kind| matches!(kind, Kind::Key(_) | Kind::Lease(_) | Kind::End(_));
    assert!(kinds.len() > 100 && kinds.iter().all(is_known));
}
