//! Offline recovery under load: two of three nodes are destroyed, and the survivor's data directory is restored into a
//! cluster of another size.

use std::collections::BTreeMap;
use std::sync::Arc;

use caucus_history::history::{History, HistoryStep, Operation, Outcome, Type};
use caucus_tests::process::{run, run_at};
use caucus_tests::servers::Servers;
use caucus_tests::wait::wait_until;
use caucus_tests::{DevCluster, Options, kv};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::client::read_value;
use crate::scene::RunContext;
use crate::{HistorySaver, LIMIT, NODES, actors, bank, join, judge, nodes, settings};

const SURVIVOR: u32 = 3;

fn number(value: &Value) -> u64 {
    value
        .as_u64()
        .unwrap_or_else(|| panic!("{value} is not a number"))
}

/// Runs all workloads until the nodes are killed. If `lags` is set, the survivor misses the last acknowledged writes.
fn destroy_majority(servers: &mut Servers, seed: u64, lags: bool) -> HistorySaver {
    let addresses = servers.nodes().map(|node| servers.address(node));
    let scene = Arc::new(RunContext::new(seed, addresses.collect(), servers.nodes()));
    let saver = HistorySaver(scene.clone());
    bank::open(&scene);
    let actors = actors(&scene);
    let await_more = |what: &str, count: usize| {
        let wanted = scene.recorder.count(what, Type::Ok) + count;
        wait_until("the workloads to make progress", LIMIT, || {
            scene.recorder.count(what, Type::Ok) >= wanted
        });
    };
    await_more("lock", 2);
    await_more("txn", 600);
    if lags {
        scene.set_members(1..=2);
        servers.signal(SURVIVOR, Signal::STOP);
        await_more("txn", 100);
    }
    servers.kill_all();
    scene.recorder.end();
    (1..SURVIVOR).for_each(|node| servers.lose_data(node));
    actors.into_iter().for_each(join);
    saver
}

/// The restored registers, lists and znodes.
struct RestoredKeys<'a> {
    values: BTreeMap<String, Value>,
    history: &'a History,
}

impl RestoredKeys<'_> {
    /// Whether the restored state is the direct result of a step.
    fn shows(&self, step: &HistoryStep) -> bool {
        let restored = self.values.get(step.key());
        match step {
            HistoryStep::Write(_, value) => restored == Some(value),
            HistoryStep::Append(_, value) => restored
                .and_then(Value::as_array)
                .is_some_and(|list| list.contains(value)),
            HistoryStep::Delete(_) => restored.is_none(),
            HistoryStep::Read(..) => false,
        }
    }

    /// Whether the restored state includes a step, or a write that may have replaced it.
    fn includes(&self, step: &HistoryStep, revision: u64) -> bool {
        let may_follow = |other: &&Operation| match other.outcome {
            Outcome::Ok => other.held && other.rev > revision,
            outcome => outcome == Outcome::Unknown,
        };
        let later = self.history.operations().iter().filter(may_follow);
        let mut replacements = later.flat_map(|other| &other.steps);
        let can_be_replaced = !matches!(step, HistoryStep::Append(..));
        self.shows(step)
            || can_be_replaced
                && replacements.any(|other| other.key() == step.key() && self.shows(other))
    }

    /// Checks each acknowledged write against the report, and returns the number of missing writes.
    fn check(&self, report: &Value) -> usize {
        let (mut missing, mut checked) = (0, 0);
        let operations = self.history.operations().iter();
        for write in operations.filter(|one| one.outcome == Outcome::Ok && one.held && one.writes())
        {
            let steps = || write.steps.iter().filter(|step| step.writes());
            let is_put = |step: &&HistoryStep| !matches!(step, HistoryStep::Delete(_));
            let is_visible = steps().filter(is_put).any(|step| self.shows(step));
            assert!(
                !is_visible || write.rev <= number(&report["revision"]),
                "after the cut: {write:?}"
            );
            checked += 1;
            if steps().all(|step| self.includes(step, write.rev)) {
                continue;
            }
            missing += 1;
            assert!(!is_visible, "half of a transaction is restored: {write:?}");
            // The position names the group of a write to a single key.
            let group = write
                .at
                .filter(|_| write.steps.len() == 1)
                .map(|at| at.group);
            let mut groups = report["groups"].as_array().expect("groups").iter();
            let declared = groups
                .find(|one| one["group"] == json!(group))
                .unwrap_or(report);
            let is_declared = write.rev > number(&declared["complete_through"]);
            assert!(is_declared, "a loss is not declared: {write:?} in {report}");
        }
        eprintln!("{missing} of {checked} acknowledged writes are missing: {report}");
        assert!(checked - missing > 100, "too few writes are restored");
        missing
    }
}

/// Returns the number of acknowledged writes that are lost.
fn recover_and_restore(seed: u64, lags: bool, size: u32) -> usize {
    let mut servers = Servers::start(NODES, &settings(seed));
    let saver = destroy_majority(&mut servers, seed, lags);
    let folder = tempfile::tempdir().expect("a folder");
    let (folder, data) = (folder.path().display(), servers.disk(SURVIVOR).join("data"));
    let recover = format!(
        "recover --data-dir {} --to {folder} --yes -o json",
        data.display()
    );
    let report = run(&recover[..]).json();
    drop(servers);
    judge(&saver);

    let cluster = DevCluster::start(Options::nodes(size));
    run_at(&cluster.endpoints(), &format!("restore {folder}")[..]).succeeds();
    let mut client = cluster.client(1);
    let items = [
        kv::list(&mut client, "/p/"),
        kv::list(&mut client, nodes::PREFIX),
    ]
    .concat();
    let values = items.iter().map(|item| {
        let key = item["key"].as_str().expect("a key").to_owned();
        // ZooKeeper clients store numbers as untyped text.
        let text = item["value"]
            .as_str()
            .filter(|_| key.starts_with(nodes::PREFIX));
        let value = text.and_then(|text| text.parse::<u64>().ok());
        (key, value.map_or_else(|| read_value(item), Value::from))
    });
    let values: BTreeMap<String, Value> = values.collect();
    let recorder = &saver.0.recorder;
    let accounts = values.iter().filter(|(key, _)| key.starts_with("/p/bank"));
    let accounts: Vec<Value> = accounts.map(|(key, value)| json!([key, value])).collect();
    assert_eq!(accounts.len(), 8);
    recorder.record_event(Type::Ok, "harness", "final", accounts.into());
    let history = recorder.history();
    let violations = caucus_history::bank::check(&history);
    assert!(violations.is_empty(), "{violations:?}");

    let tokens = history
        .of("lock")
        .filter_map(|line| line.value["token"].as_u64());
    let seen = tokens.chain(history.lines.iter().filter_map(|line| line.rev));
    let highest = seen.max().expect("revisions");
    assert!(items.iter().all(|item| number(&item["revision"]) > highest));
    let lock = client.try_send("POST", "/v1/locks/new/acquire", &json!({"ttl": 3}));
    assert!(number(&lock.expect("a response").json()["token"]) > highest);
    let history = &history;
    RestoredKeys { values, history }.check(&report)
}

#[test]
fn survivor_of_a_crash_under_load_is_restored_on_one_node() {
    recover_and_restore(20, false, 1);
}

#[test]
fn lagging_survivor_loses_only_the_declared_writes() {
    assert!(
        recover_and_restore(21, true, 2) > 0,
        "the survivor did not lag"
    );
}
