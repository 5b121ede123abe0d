//! Disaster recovery: a new cluster starts with the configuration of the lost one.

use std::path::Path;

use caucus_tests::metrics::Scrape;
use caucus_tests::process::{run, run_at};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::Value;

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().expect("a text")
}

#[test]
fn a_new_cluster_restores_the_backups_of_the_lost_one() {
    let dir = tempfile::tempdir().expect("a folder");
    let folder = dir.path().join("backups").display().to_string();
    let lost = DevCluster::start(Options::nodes(1));
    let run_command = |args: &str| run_at(&lost.endpoints(), args);
    let create = format!("backup create {folder} -o json");
    run_command(&create).succeeds();
    run_command(&format!("restore {folder}")).fails(2, &["contains no keys"]);
    run_command("kv put /a 1").succeeds();
    let first = run_command(&create).json()[0].take();
    // This is the latest backup so far, and its timestamp has milliseconds that the list does not show.
    let by_time = format!("--to-time {} --to-prefix /b", text(&first, "time"));
    let planned = run_command(&format!("restore {folder} {by_time} --dry-run -o json")).json();
    assert_eq!(planned["backup"], first["backup"]);
    run_command("kv put /a 2").succeeds();
    let last = run_command(&create).json()[0].take();
    reads_keys_in_utf16(&lost, dir.path());
    drop(lost);

    let new = DevCluster::start(Options::nodes(1).set(&format!("backup.to={folder}")));
    let run_command = |args: &str| run_at(&new.endpoints(), args);
    wait_until("the empty cluster to skip its backup", LIMIT, || {
        new.log_output(1).contains("backup skipped")
    });
    let since = Scrape::of(&mut new.client(1)).sum("caucus_backup_success_time_seconds", &[]);
    assert!(since > 0.0);
    let planned = run_command(&format!("restore {folder} --dry-run -o json")).json();
    assert_eq!(
        (&planned["keys"], &planned["backup"]),
        (&1.into(), &last["backup"])
    );
    // The dry run has not advanced the revision.
    let listed = new.client(1).get("/v1/kv?consistency=global").done();
    assert!(listed["revision"].as_u64() < Some(1_000_000), "{listed}");
    let restored = run_command(&format!("restore {folder} -o json")).json();
    for field in ["backup", "cluster", "time"] {
        assert_eq!(restored[field], last[field], "{restored}");
    }
    assert_eq!(run_command("kv get /a").succeeds(), "2");
    for dry_run in ["", "--dry-run"] {
        let restore = |options: &str| run_command(&format!("restore {folder} {options} {dry_run}"));
        restore("").fails(1, &["already contains keys", "--to-prefix"]);
        restore("--prefix /none").fails(2, &["no keys with the prefix `/none`"]);
        restore(&format!("--to-prefix {}", "x".repeat(5000))).fails(1, &["5002 bytes"]);
    }
    shares_the_destination(&new, &folder, &first);
}

fn shares_the_destination(new: &DevCluster, folder: &str, first: &Value) {
    let run_command = |args: &str| run_at(&new.endpoints(), args);
    let (name, lost) = (text(first, "backup"), text(first, "cluster"));
    run_command(&format!("backup create {folder}")).assert_stderr(0, &["another cluster"]);
    run_command(&format!("restore {folder}")).fails(2, &["several clusters", lost, "--cluster"]);
    let table = run(&format!("backup list {folder}")).succeeds();
    let row = table.lines().nth(1).expect("a backup");
    assert!(row.ends_with(lost), "{table}");
    run(&format!("backup delete {folder} --older-than 0")).succeeds();
    for (number, (choice, value)) in [
        (format!("{folder} {name}"), "1"),
        (format!("{folder}/{name}/"), "1"),
        (format!("{folder} --cluster {}", &lost[..8]), "2"),
    ]
    .iter()
    .enumerate()
    {
        run_command(&format!("restore {choice} --to-prefix /{number}")).succeeds();
        assert_eq!(
            run_command(&format!("kv get /{number}/a")).succeeds(),
            *value
        );
    }
    run(&format!("backup delete {folder} --cluster {lost} --all")).succeeds();
    run_command(&format!("restore {folder} --to-prefix /own")).succeeds();
}

fn reads_keys_in_utf16(cluster: &DevCluster, dir: &Path) {
    let at = |name: &str| dir.join(name).display().to_string();
    let digits = "0123456789abcdef".repeat(4);
    let wide = format!("\u{feff}{digits}\r\n");
    let wide: Vec<u8> = wide.encode_utf16().flat_map(u16::to_le_bytes).collect();
    // Whitespace is trimmed, so this file yields the key that earlier releases derived from the UTF-16 file.
    let raw = [b" ", &wide[..]].concat();
    for (name, bytes) in [("utf8", digits.into_bytes()), ("utf16", wide), ("raw", raw)] {
        std::fs::write(at(name), bytes).expect("failed to write the key file");
    }
    for (writer, reader) in [("utf16", "utf8"), ("raw", "utf16")] {
        let folder = at(&format!("{writer}-backups"));
        let create = format!("backup create {folder} --key-file {}", at(writer));
        run_at(&cluster.endpoints(), &create).succeeds();
        run(&format!("backup verify {folder} --key-file {}", at(reader))).succeeds();
    }
    let plain = format!("backup create {}", at("raw-backups"));
    run_at(&cluster.endpoints(), &plain).fails(2, &["is encrypted", "--unencrypted"]);
    let plain = format!("{plain} --unencrypted");
    run_at(&cluster.endpoints(), &plain).assert_stderr(0, &["NOT encrypted"]);
}
