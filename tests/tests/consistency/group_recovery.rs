//! Two of five nodes are lost under the bank and lock workloads, after a third node has fallen behind them. The groups
//! are recovered, and the lost nodes return. The checks permit exactly the loss that the report declares.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caucus_history::bank::balance;
use caucus_history::history::{History, HistoryStep, Outcome, Type};
use caucus_tests::servers::{NodeClock, Servers};
use caucus_tests::wait::{wait_for, wait_until};
use caucus_tests::{http, kv, process};
use serde_json::Value;

use crate::scene::RunContext;
use crate::{LIMIT, bank, ending, join, lockers, spawn};

const LOST: [u32; 2] = [1, 2];
/// The node that lags. It is cut off from all nodes: otherwise it could keep leading a group without reaching the oracle,
/// and the transactions of that group would block all accounts.
const LAGGING: u32 = 3;

#[test]
fn bank_survives_the_recovery_of_groups_on_five_nodes() {
    let mut servers = Servers::start(5, "");
    // The placement group is then on nodes 1 to 3, and loses its quorum too.
    for node in [4, 5] {
        let remove = format!("group remove-replica 0 --on {node} --wait");
        process::run_at(&servers.endpoints(), remove.as_str()).succeeds();
    }
    let addresses = servers.nodes().map(|node| servers.address(node));
    let scene = Arc::new(RunContext::new(7, addresses.collect(), servers.nodes()));
    bank::open(&scene);
    let banks = (0..4).map(|n| spawn(&scene, move |scene| bank::play(scene, n)));
    let locks = (0..2).map(|n| spawn(&scene, move |scene| lockers::play(scene, n)));
    let actors: Vec<_> = banks.chain(locks).collect();
    make_progress(&scene, 3);
    scene.set_members(4..=5);
    let others = servers.nodes().filter(|node| *node != LAGGING);
    let links = Vec::from_iter(others.flat_map(|node| [(node, LAGGING), (LAGGING, node)]));
    servers.wires().cut(&links);
    make_progress(&scene, 0);
    LOST.iter().for_each(|_| servers.kill_first_member());
    servers.wires().reset(&links);
    servers.wires().heal();

    let recover = "group recover --all --yes --wait --output json";
    let report = process::run_at(&servers.endpoints(), recover).json();
    eprintln!("{report}");
    assert_eq!(report["lost_nodes"], Value::from(LOST.to_vec()));
    assert_eq!(report["groups"][0]["group"], 0);
    LOST.iter()
        .for_each(|node| servers.spawn(*node, NodeClock::Right));
    for node in LOST {
        let status = wait_for("a lost node to stop", LIMIT, || servers.ended(node));
        let log = servers.log_output(node);
        assert!(
            status.code() == Some(2) && log.contains("was declared lost"),
            "{log}"
        );
    }
    make_progress(&scene, 3);
    scene.recorder.end();
    actors.into_iter().for_each(join);

    let (history, mut client) = (scene.recorder.history(), servers.client(4));
    assert_nothing_repeats(&history);
    assert_loss_is_declared(&history, &mut client, &report);
    let consistent = report["consistent_revision"].as_u64();
    assert_eq!(total(&mut client, consistent), bank::TOTAL);
    if let Some(revision) = consistent {
        let undo = format!("kv undo --prefix /p/ --to-revision {revision} --yes");
        process::run_at(&servers.endpoints(), &undo).succeeds();
    }
    assert_eq!(total(&mut client, None), bank::TOTAL);
    ending::every_key_is_free(&servers);
    ending::replicas_agree(&servers);
}

/// Waits for more transfers, and for this many more lock acquisitions.
fn make_progress(scene: &RunContext, locks: usize) {
    let counts = || {
        let history = scene.recorder.history();
        let operations = history.operations();
        let writes = operations
            .iter()
            .filter(|it| it.outcome == Outcome::Ok && it.held);
        let writes = writes.filter(|it| matches!(it.steps[0], HistoryStep::Write(..)));
        (writes.count(), scene.recorder.count("lock", Type::Ok))
    };
    let before = counts();
    wait_until("the clients to make progress", LIMIT, || {
        let now = counts();
        now.0 >= before.0 + 20 && now.1 >= before.1 + locks
    });
}

/// Asserts that the revisions of writes are unique and follow real time, and that lock tokens are unique.
fn assert_nothing_repeats(history: &History) {
    let mut writes: Vec<_> = history.operations().iter().collect();
    writes.retain(|it| {
        it.outcome == Outcome::Ok && it.held && matches!(it.steps[0], HistoryStep::Write(..))
    });
    writes.sort_by_key(|write| write.rev);
    let mut latest_start = 0;
    for pair in writes.windows(2) {
        latest_start = latest_start.max(pair[0].begun);
        assert!(
            pair[0].rev < pair[1].rev && latest_start <= pair[1].ended,
            "{pair:?}"
        );
    }
    let mut tokens = BTreeSet::new();
    for line in history.of("lock").filter(|line| line.kind == Type::Ok) {
        let token = line.value["token"].as_u64().expect("a token");
        assert!(tokens.insert(token), "token {token} was granted twice");
    }
}

/// Asserts that each acknowledged write is in the store's history, unless the report covers its group and revision.
fn assert_loss_is_declared(history: &History, client: &mut http::Client, report: &Value) {
    let groups = report["groups"].as_array().expect("groups");
    let complete_revision = |key: String| {
        let group = client.get(&format!("/v1/ring?key={key}")).done()["group"].clone();
        let recovered = groups.iter().find(|it| it["group"] == group);
        (
            key,
            recovered.and_then(|it| it["complete_revision"].as_u64()),
        )
    };
    let complete: BTreeMap<String, Option<u64>> = bank::accounts().map(complete_revision).collect();
    let consistent = report["consistent_revision"].as_u64();
    let mut lost = 0;
    for write in history
        .operations()
        .iter()
        .filter(|it| it.outcome == Outcome::Ok && it.held)
    {
        let mut kept = BTreeSet::new();
        for step in &write.steps {
            let HistoryStep::Write(key, value) = step else {
                continue;
            };
            let is_kept = read(client, key, Some(write.rev)) == *value;
            let is_declared = complete[key].is_some_and(|complete| write.rev > complete);
            assert!(is_kept || is_declared, "{key} lacks {write:?}");
            kept.insert(is_kept);
        }
        let may_be_partial = consistent.is_some_and(|consistent| write.rev > consistent);
        assert!(
            kept.len() < 2 || may_be_partial,
            "{write:?} is partly applied"
        );
        lost += usize::from(kept.contains(&false));
    }
    eprintln!("{lost} acknowledged transfers are lost or partly applied, as declared");
}

fn read(client: &mut http::Client, key: &str, revision: Option<u64>) -> Value {
    let query = revision.map_or(String::new(), |revision| format!("?revision={revision}"));
    let target = kv::path(key) + &query;
    wait_for("an account", LIMIT, || {
        let response = client.get(&target);
        (response.status == 200).then(|| response.json()["value"].clone())
    })
}

fn total(client: &mut http::Client, revision: Option<u64>) -> u64 {
    let balances = bank::accounts().map(|key| balance(&read(client, &key, revision)));
    balances.sum::<Option<u64>>().expect("balances")
}
