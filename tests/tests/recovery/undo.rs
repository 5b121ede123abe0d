//! A mistaken write or delete is reverted.

use caucus_tests::runbook::Runbook;
use caucus_tests::site::Site;
use caucus_tests::wait::{LIMIT, wait_for};
use serde_json::Value;

/// Returns the newest change of a key.
fn last_change(site: &Site, key: &str) -> Value {
    let history = site.run(&format!("kv history {key} --limit 1 -o json"));
    history.json()["changes"][0].take()
}

/// Waits until the cluster's clock has left the current second, and returns that second.
pub(crate) fn end_second(site: &Site) -> String {
    let tick = || {
        site.run("kv put /clock tick").succeeds();
        last_change(site, "/clock")["time"]
            .as_str()
            .map(str::to_owned)
    };
    let second = wait_for("a change with a time", LIMIT, tick);
    wait_for("the next second", LIMIT, || {
        tick().filter(|now| *now > second)
    });
    second
}

fn make_mistake(site: &Site) {
    let deleted = site.run("kv del --prefix /app/ -o json").json();
    assert_eq!(deleted["deleted"], 2);
    site.run("kv put /app/config wrong").succeeds();
    site.run("kv put /app/stray wrong").succeeds();
}

#[test]
fn the_runbook_restores_a_prefix_from_history_and_from_backups() {
    let mut site = Site::start(3, "");
    let backups = site.path("backups");
    site.run("kv put /app/config 1 --json").succeeds();
    site.run(&format!("backup create {backups}")).succeeds();
    // No backup is taken at this state.
    site.run("kv put /app/config 2 --json").succeeds();
    site.run("kv put /app/name Caucus").succeeds();
    let contents = |site: &Site| site.run("kv export --prefix /app/").succeeds();
    let (good, time) = (contents(&site), end_second(&site));
    make_mistake(&site);

    // The times of completed seconds survive a crash of all nodes.
    end_second(&site);
    end_second(&site);
    let mistake = last_change(&site, "/app/name");
    (1..=3).for_each(|node| site.kill(node));
    site.start_all();
    wait_for("the time of the deletion", LIMIT, || {
        (last_change(&site, "/app/name") == mistake).then_some(())
    });

    let mut runbook = Runbook::section("Mistaken write or delete");
    runbook
        .replace("2026-12-21T09:29:59Z", &time)
        .replace("/backups/caucus", &backups);
    let history = runbook.run_next(&site).succeeds();
    assert!(
        history.contains(mistake["time"].as_str().expect("a time")),
        "{history}"
    );
    let preview = runbook.run_next(&site).succeeds();
    let revision = preview
        .lines()
        .find_map(|line| line.strip_prefix("preview_revision"));
    assert_ne!(contents(&site), good);
    runbook.replace("81300", revision.expect("a revision").trim());
    runbook.run_next(&site).succeeds();
    assert_eq!(contents(&site), good);

    make_mistake(&site);
    site.run(&format!("backup create {backups}")).succeeds();
    site.run("compact --keep 0s").succeeds();
    site.run(&format!("kv undo --prefix /app/ --to-time {time} --yes"))
        .fails(1, &["compacted", "caucus restore"]);
    let checked = runbook.run_next(&site);
    assert!(!checked.stderr.contains("warning"), "{checked:?}");
    assert!(checked.succeeds().contains(&time));
    runbook.run_next(&site).succeeds();
    assert_eq!(contents(&site), good);

    // An undo requires write permission, and its preview only read permission.
    site.run("role set reader --read /app/").succeeds();
    site.run("user set reader --roles reader --new-password pw")
        .succeeds();
    let revision = &last_change(&site, "/app/stray")["revision"];
    let undo = format!("kv undo --to-revision {revision} --user reader:pw");
    site.run_anonymously(&format!("{undo} --prefix /app/ --dry-run"))
        .succeeds();
    site.run("kv put /app/name other").succeeds();
    site.run_anonymously(&format!("{undo} --prefix /app/ --yes"))
        .fails(1, &["permission_denied"]);
    site.run_anonymously(&format!("{undo} --prefix / --dry-run"))
        .fails(1, &["permission_denied"]);
}
