//! Contended directories move into one group while their transactions continue, also with a failed node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caucus_tests::http::Client;
use caucus_tests::process::run_at;
use caucus_tests::wait::{pause, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(120);
const COUNTERS: usize = 4;
const CLIENTS: usize = 48;

fn key(number: usize) -> String {
    format!("/contended/{}/counter", number % COUNTERS)
}

/// Increments pairs of counters. Returns the numbers of acknowledged transactions and of all transactions.
fn increment_until(stop: &AtomicBool, mut client: Client, first: usize) -> (u64, u64) {
    let (mut acknowledged, mut sent) = (0, 0);
    for number in (first..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let steps = [number, number + 1].map(|it| json!({"increment": {"key": key(it), "by": 1}}));
        sent += 1;
        match kv::txn(&mut client, &json!({"then": steps})) {
            Some((200, _)) => acknowledged += 1,
            Some((503 | 504, _)) | None => pause(),
            Some((status, body)) => panic!("{status}: {body}"),
        }
    }
    (acknowledged, sent)
}

#[test]
fn contended_directories_move_into_one_group() {
    static STOP: AtomicBool = AtomicBool::new(false);
    let mut cluster = DevCluster::start(Options::nodes(3));
    let endpoint = format!("http://{}", cluster.address(1));
    let caucus = |command: &str| run_at(&endpoint, command);
    let owner = |number| {
        let group =
            caucus(&format!("ring show -o json --key {}", key(number))).json()["group"].as_u64();
        group.expect("a group")
    };
    let are_colocated = || (1..COUNTERS).all(|number| owner(number) == owner(0));
    caucus("rebalance pause").succeeds();
    cluster.kill(3);
    let clients = Vec::from_iter((0..CLIENTS).map(|number| {
        let client = cluster.client(1 + number as u32 % 2);
        std::thread::spawn(move || increment_until(&STOP, client, number))
    }));
    wait_until("an explanation of the contention", LIMIT, || {
        caucus("rebalance explain")
            .stdout
            .contains("lock contention on vnodes")
    });
    assert!(!are_colocated());
    caucus("rebalance resume").succeeds();
    wait_until("the colocation", LIMIT, are_colocated);
    STOP.store(true, Ordering::Relaxed);

    let counts = clients
        .into_iter()
        .map(|it| it.join().expect("a client failed"));
    let (acknowledged, sent) = counts.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    let value = |item: &Value| item["value"].as_u64().expect("a number");
    let values = Vec::from_iter(
        kv::list(&mut cluster.client(1), "/contended/")
            .iter()
            .map(value),
    );
    // Each transaction increments one even and one odd counter.
    let committed = values[0] + values[2];
    assert_eq!(committed, values[1] + values[3]);
    assert!(
        (acknowledged..=sent).contains(&committed),
        "{committed} commits; {acknowledged} of {sent} acknowledged"
    );
}
