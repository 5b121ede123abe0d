//! Backups under fault injection. A backup that is restored to a different cluster size must match the events that
//! watchers received up to its revision.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caucus_history::history::History;
use caucus_tests::process::{run, run_at};
use caucus_tests::servers::Servers;
use caucus_tests::{DevCluster, Options, kv};
use serde_json::Value;

use crate::client::read_value;
use crate::nemesis::NemesisFault;
use crate::play;

const SEED: u64 = 8;
const TIME: Duration = Duration::from_secs(25);
const FAULTS: [NemesisFault; 2] = [NemesisFault::Kill, NemesisFault::CutNode];

/// Reconstructs the watched keys at a revision from the recorded watch events.
fn watched_state(history: &History, revision: u64) -> BTreeMap<String, Value> {
    let mut changes = BTreeMap::new();
    for line in history
        .of("watch")
        .filter(|line| line.value["prefix"] == "/p/")
    {
        for event in line.value["events"].as_array().expect("events") {
            let at = event[0].as_u64().expect("a revision");
            let key = event[1].as_str().expect("a key").to_owned();
            if at <= revision {
                changes.insert((at, key), event[2].clone());
            }
        }
    }
    let mut keys = BTreeMap::new();
    for ((_, key), value) in changes {
        match value {
            Value::Null => keys.remove(&key),
            value => keys.insert(key, value),
        };
    }
    keys
}

#[test]
fn backups_match_the_state_at_their_revision() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path().display().to_string();
    let report = play(SEED, Servers::start(3, ""), 0, &FAULTS, |nemesis| {
        let (endpoints, is_over) = (nemesis.servers.endpoints(), AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    // If a backup fails, the next one resumes it.
                    run_at(
                        &endpoints,
                        &format!("backup create {folder} --timeout 3")[..],
                    );
                }
            });
            let done = nemesis.play(&FAULTS, TIME);
            is_over.store(true, Ordering::Relaxed);
            done
        })
    });
    // Only the backups of that cluster remain.
    let backups = run(&format!("backup list {folder} -o json")[..]).json();
    let revisions = backups.as_array().expect("a list").iter();
    let revisions: Vec<u64> = revisions
        .map(|backup| backup["revision"].as_u64().expect("a number"))
        .collect();
    assert!(revisions.len() > 3, "{backups}");
    let between = revisions[1].midpoint(revisions[2]);
    for revision in [between, revisions[revisions.len() - 1]] {
        let cluster = DevCluster::start(Options::nodes(1));
        let restore = format!("restore {folder} --to-revision {revision}");
        run_at(&cluster.endpoints(), &restore[..]).succeeds();
        let wanted = watched_state(&report.history, revision);
        assert!(wanted.len() > 5, "{wanted:?}");
        let there = kv::list(&mut cluster.client(1), "/p/");
        let there = there.iter().map(|item| {
            let key = item["key"].as_str().expect("a key").to_owned();
            (key, read_value(item))
        });
        let there: BTreeMap<String, Value> = there
            .filter(|(key, _)| wanted.contains_key(key) || !is_list(key))
            .collect();
        assert_eq!(there, wanted, "revision {revision}");
    }
}

/// Whether the key is a list. Watchers do not record lists.
fn is_list(key: &str) -> bool {
    key.rsplit('/').next().unwrap_or_default().starts_with('l')
}
