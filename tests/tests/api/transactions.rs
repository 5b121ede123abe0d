//! End-to-end tests of cross-group transactions over HTTP, including node failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use caucus_tests::http::Client;
use caucus_tests::wait::{pause, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

const ACCOUNTS: u64 = 12;
const OPENING: i64 = 100;
const PROGRESS_LIMIT: Duration = Duration::from_secs(90);

/// Returns an account's key. Each account has its own directory, so that the accounts spread over all groups.
fn account(number: u64) -> String {
    format!("/bank/{}/balance", number % ACCOUNTS)
}

fn transfer(from: u64, to: u64, amount: i64) -> Value {
    json!({"then": [
        {"increment": {"key": account(from), "by": -amount}},
        {"increment": {"key": account(to), "by": amount}},
    ]})
}

/// Returns all balances from a read at one revision.
fn balances(response: &Value) -> Vec<i64> {
    let items = response["results"][0]["get"]["items"].as_array();
    let items = items.unwrap_or_else(|| panic!("no items in {response}"));
    let balance = |item: &Value| item["value"].as_i64().expect("a number");
    items.iter().map(balance).collect()
}

struct Teller {
    clients: Vec<Client>,
    turn: usize,
}

impl Teller {
    fn new(cluster: &DevCluster, turn: usize) -> Teller {
        Teller {
            clients: cluster.nodes().map(|node| cluster.client(node)).collect(),
            turn,
        }
    }

    /// Makes one attempt. Returns the response body if the status is 200.
    fn try_txn(&mut self, body: &Value) -> Option<Value> {
        let count = self.clients.len();
        let client = &mut self.clients[self.turn % count];
        match kv::txn(client, body) {
            Some((200, response)) => return Some(response),
            // Whatever the outcome, the transfer changed both accounts or neither.
            Some((503 | 504 | 409, _)) | None => {}
            Some((status, response)) => panic!("{status}: {response}"),
        }
        self.turn += 1;
        pause();
        None
    }
}

/// Spawns a worker that runs until `stop` is set. Returns its success counter and its thread.
fn spawn(
    stop: &Arc<AtomicBool>,
    mut turn: impl FnMut(u64) -> bool + Send + 'static,
) -> (Arc<AtomicU64>, std::thread::JoinHandle<()>) {
    let done = Arc::new(AtomicU64::new(0));
    let (stop, count) = (stop.clone(), done.clone());
    let thread = std::thread::spawn(move || {
        let mut number = 0;
        while !stop.load(Ordering::Relaxed) {
            number += 1;
            if turn(number) {
                count.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    (done, thread)
}

#[test]
fn total_balance_is_constant_across_crashes() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    for number in 0..ACCOUNTS {
        kv::put(&mut client, &account(number), &json!(OPENING));
    }
    let stop = Arc::new(AtomicBool::new(false));
    let mut all = Vec::new();
    for teller in 0..3_u64 {
        let mut at = Teller::new(&cluster, teller as usize);
        all.push(spawn(&stop, move |number| {
            let (from, step) = (number * 5 + teller, 1 + number % (ACCOUNTS - 1));
            at.try_txn(&transfer(from, from + step, 1 + (number % 7) as i64))
                .is_some()
        }));
    }
    let whole = json!({"then": [{"get": {"prefix": "/bank/"}}]});
    for reader in 0..2 {
        let (mut at, whole) = (Teller::new(&cluster, reader), whole.clone());
        all.push(spawn(&stop, move |_| {
            let Some(response) = at.try_txn(&whole) else {
                return false;
            };
            let found = balances(&response);
            assert_eq!(found.len() as u64, ACCOUNTS);
            assert_eq!(
                found.iter().sum::<i64>(),
                OPENING * ACCOUNTS as i64,
                "{response}"
            );
            true
        }));
    }
    let progress = |more: u64| {
        let goals: Vec<u64> = all
            .iter()
            .map(|(done, _)| done.load(Ordering::Relaxed) + more)
            .collect();
        wait_until(
            "more transfers and reads from each worker",
            PROGRESS_LIMIT,
            || {
                assert!(
                    all.iter().all(|(_, thread)| !thread.is_finished()),
                    "a worker failed"
                );
                all.iter()
                    .zip(&goals)
                    .all(|((done, _), goal)| done.load(Ordering::Relaxed) >= *goal)
            },
        );
    };
    for node in cluster.nodes() {
        progress(10);
        cluster.kill(node);
        progress(20);
        cluster.revive(node);
    }
    progress(10);
    stop.store(true, Ordering::Relaxed);
    for (_, thread) in all {
        thread.join().expect("every read sums to the total balance");
    }
    for node in cluster.nodes() {
        let (_, response) = kv::txn(&mut cluster.client(node), &whole).expect("the node responds");
        let total: i64 = balances(&response).iter().sum();
        assert_eq!(total, OPENING * ACCOUNTS as i64);
    }
}

#[test]
fn transaction_branches_and_historical_reads() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    let body = json!({
        "if": [{"key": "/a/b/c", "version": 0}, {"prefix": "/x/", "count": 0}],
        "then": [
            {"put": {"key": "/a/b/c", "value": "one"}},
            {"put": {"key": "/x/y/z", "value": {"n": 1}}},
            {"txn": {"if": [{"key": "/a/b/c", "version": 1}],
                     "then": [{"get": {"key": "/a/b/c"}}],
                     "else": [{"get": {"prefix": "/"}}]}},
        ],
        "else": [{"append": {"key": "/a/b/c", "text": "+"}}, {"delete": {"prefix": "/x/"}}],
    });
    let (status, first) = kv::txn(&mut client, &body).expect("the node responds");
    assert_eq!(
        (status, &first["succeeded"]),
        (200, &json!(true)),
        "{first}"
    );
    // All compares are evaluated before the first write.
    let nested = &first["results"][2]["txn"];
    assert_eq!(nested["succeeded"], json!(false));
    assert_eq!(nested["results"][0]["get"]["count"], json!(2), "{first}");
    let (_, second) = kv::txn(&mut client, &body).expect("the node responds");
    assert_eq!(second["succeeded"], json!(false), "{second}");
    assert_eq!(second["results"][0]["changed"]["value"], json!("one+"));
    assert_eq!(second["results"][1]["delete"]["deleted"], json!(1));
    let revision = first["revision"].as_u64().expect("a number");
    for (key, value) in [("/a/b/c", json!("one")), ("/x/y/z", json!({"n": 1}))] {
        let target = format!("{}?revision={revision}", kv::path(key));
        let response = client.get(&target);
        assert_eq!(response.json()["value"], value, "{key} at its revision");
        let target = format!("{}?revision={}", kv::path(key), revision - 1);
        let response = client.get(&target);
        assert_eq!(
            response.problem_code(),
            "key_not_found",
            "{key} before its revision"
        );
    }
    let target = format!("{}?revision={}", kv::path("/a/b/c"), 1_u64 << 50);
    let response = client.get(&target);
    assert_eq!(response.problem_code(), "future_revision");
}

#[test]
fn invalid_transaction_changes_nothing() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    kv::put(&mut client, "/text/a", &json!("no number"));
    let many: Vec<Value> = (0..1025)
        .map(|n| json!({"get": {"key": format!("/k/{n}")}}))
        .collect();
    for (body, code) in [
        (json!({}), "invalid_request"),
        (
            json!({"then": [{"put": {"key": "", "value": 1}}]}),
            "key_empty",
        ),
        (
            json!({"then": [{"put": {"key": "/a", "value": 1}}], "also": 1}),
            "malformed_json",
        ),
        (json!({"then": many}), "too_many_operations"),
        (
            json!({"if": [{"key": "/a"}], "then": [{"get": {"key": "/a"}}]}),
            "invalid_request",
        ),
        (
            json!({"then": [{"put": {"key": "/b/c", "value": 1}},
                            {"increment": {"key": "/text/a", "by": 1}}]}),
            "impossible",
        ),
    ] {
        let text = body.to_string();
        let response = client
            .request("POST", "/v1/txn", &[], text.as_bytes())
            .expect("the node responds");
        assert_eq!(response.problem_code(), code, "{text:.200}");
        assert_eq!(response.json()["outcome"], json!("not_applied"), "{code}");
    }
    let all = kv::list(&mut client, "/");
    assert_eq!(all.len(), 1, "{all:?}");
}

/// All pages of a listing at a revision come from one snapshot, regardless of concurrent writes. After a compaction,
/// further pages are rejected, and retained data is still readable.
#[test]
fn pagination_reads_one_revision_until_compaction() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    let key = |n: u64| format!("/pages/{n:02}/key");
    let mut revision = 0;
    for n in 0..20 {
        let put = kv::put(&mut client, &key(n), &json!("old"));
        revision = put["revision"].as_u64().expect("a number");
    }
    let mut get = |target: &str| client.get(target);
    let first = get("/v1/kv?prefix=/pages/&limit=7&consistency=global").json();
    assert_eq!(first["revision"], json!(revision), "{first}");
    let mut writer = cluster.client(1);
    for n in 0..25 {
        kv::put(&mut writer, &key(n), &json!("new"));
    }
    let mut values = Vec::new();
    let mut page = first.clone();
    loop {
        assert_eq!(page["revision"], json!(revision), "{page}");
        let items = page["items"].as_array().expect("items").iter();
        values.extend(items.map(|item| item["value"].clone()));
        let Some(cursor) = page["cursor"].as_str() else {
            break;
        };
        page = get(&format!("/v1/kv?prefix=/pages/&limit=7&cursor={cursor}")).json();
    }
    assert_eq!(values, vec![json!("old"); 20]);

    let compact = |body: Value| cluster.client(1).post("/v1/compact", &body);
    let refused = compact(json!({"revision": 1_u64 << 50}));
    assert_eq!(refused.problem_code(), "future_revision");
    assert_eq!(
        compact(json!({"revision": 0})).problem_code(),
        "invalid_request"
    );
    assert_eq!(
        compact(json!({"revision": "1"})).problem_code(),
        "malformed_json"
    );
    let kept = revision + 1;
    assert_eq!(
        compact(json!({"revision": kept})).json(),
        json!({"compacted": kept})
    );
    assert_eq!(
        compact(json!({"revision": kept})).problem_code(),
        "compacted"
    );
    let cursor = first["cursor"].as_str().expect("a cursor");
    let late = get(&format!("/v1/kv?prefix=/pages/&limit=7&cursor={cursor}"));
    assert_eq!(late.problem_code(), "compacted");
    let at = |revision: u64| format!("{}?revision={revision}", kv::path(&key(19)));
    assert_eq!(get(&at(revision)).problem_code(), "compacted");
    assert_eq!(get(&at(kept)).json()["value"], json!("old"));
    assert_eq!(get(&kv::path(&key(19))).json()["value"], json!("new"));
}
