//! A cluster takes no backups while a restore or an import is unfinished.

use std::sync::Once;

use caucus_tests::intercept::run_intercepted;
use caucus_tests::process::{self, ChildProcess};
use caucus_tests::runbook::Runbook;
use caucus_tests::site::Site;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};
use rustix::process::Signal;
use serde_json::{Value, json};

fn is_unfinished(site: &Site) -> bool {
    let status = site.run("cluster status -o json").stdout;
    status.contains("restore_unfinished")
}

/// Interrupts a restore of `/large/` to `/copy/` after its first request.
fn interrupt_restore(site: &Site, folder: &str) {
    let restore = format!("restore {folder} --prefix /large/ --to-prefix /copy/");
    let mut slow = process::command(&format!("{restore} --bytes-per-second 1"));
    site.connect_as_root(&mut slow);
    let mut slow = ChildProcess::start(slow, site.dir(), "restore");
    wait_until("the first restored key", LIMIT, || {
        site.run("kv get /copy/0").code == Some(0)
    });
    slow.signal(Signal::INT);
    assert_eq!(slow.wait(LIMIT), None);
    for step in [
        "caucus kv del --prefix '/copy/'",
        "caucus restore --abandon",
    ] {
        assert!(slow.stderr().contains(step), "{}", slow.stderr());
    }
    assert!(is_unfinished(site));
}

#[test]
fn backups_pause_until_a_restore_is_repeated_or_abandoned() {
    let mut site = Site::start(1, "cluster.replication = 1");
    let (folder, scheduled) = (site.path("manual"), site.path("scheduled"));
    for number in 0..4 {
        // Three of these values fill one request of a restore.
        let put = format!("kv put /large/{number} {}", "x".repeat(100_000));
        site.run(&put).succeeds();
    }
    let create = format!("backup create {folder} -o json");
    site.run(&create).succeeds();
    interrupt_restore(&site, &folder);
    site.run(&create).fails(1, &["unfinished"]);
    site.run("backup create -").fails(1, &["unfinished"]);

    // A complete run clears the record. A restore under a prefix keeps the history, so the chain continues.
    let restore = format!("restore {folder} --prefix /large/ --to-prefix /copy/");
    site.run("kv del --prefix /copy/").succeeds();
    site.run(&restore).succeeds();
    assert!(!is_unfinished(&site));
    assert_eq!(site.run(&create).json()[0]["kind"], "changes");

    // A user without the `admin` privilege cannot pause the backups of the cluster.
    site.run("kv del --prefix /copy/").succeeds();
    site.run("role set app --readwrite /copy/").succeeds();
    site.run("user set ann --roles app --new-password ann")
        .succeeds();
    site.run_anonymously(&format!("{restore} --user ann:ann"))
        .assert_stderr(0, &["`admin` privilege"]);

    site.run("kv del --prefix /copy/").succeeds();
    interrupt_restore(&site, &folder);
    site.stop(1);
    site.settings += &format!("\nbackup.to = {scheduled:?}");
    site.start_all();
    wait_until("the scheduled backup to be due", LIMIT, || {
        site.log_output(1).contains("backup postponed")
    });
    let list = || site.run(&format!("backup list {scheduled} -o json")).json();
    assert_eq!(list(), json!([]));
    let mut runbook = Runbook::section("Unfinished restore or import");
    assert!(runbook.run_next(&site).succeeds().contains("/copy/"));
    assert!(is_unfinished(&site));
    runbook.run_next(&site).succeeds();
    wait_until("the scheduled backup", LIMIT, || list()[0] != Value::Null);
    let events = site.run("events -o json").succeeds();
    for kind in ["restore_started", "restore_finished", "restore_abandoned"] {
        assert!(events.contains(kind), "{events}");
    }
}

#[test]
fn failed_restore_keeps_the_writes_of_other_clients() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (endpoints, address) = (cluster.endpoints(), cluster.address(1));
    let run = |args: &str| process::run_at(&endpoints, args);
    let folder = cluster.dir().join("backups").display().to_string();
    for number in 0..5 {
        run(&format!("kv put /large/{number} {}", "x".repeat(100_000))).succeeds();
    }
    run(&format!("backup create {folder}")).succeeds();
    let (others, once) = (["/copy/0", "/copy/4", "/copy/new"], Once::new());
    let interfere = || {
        wait_until("the first restored key", LIMIT, || {
            run("kv get /copy/0").code == Some(0)
        });
        for key in others {
            run(&format!("kv put {key} other")).succeeds();
        }
    };
    let restore = format!("restore {folder} --prefix /large/ --to-prefix /copy/");
    let failed = run_intercepted(&address, &restore, |_, body| {
        // The second request has the last two keys.
        if body.contains("/copy/4") {
            once.call_once(interfere);
        }
        false
    });
    failed.assert_stderr(1, &["`/copy/4`"]);
    for key in others {
        assert_eq!(run(&format!("kv get {key}")).succeeds(), "other");
    }
    for number in 1..4 {
        assert_ne!(run(&format!("kv get /copy/{number}")).code, Some(0));
    }
    run(&format!("backup create {folder}")).succeeds();
}
