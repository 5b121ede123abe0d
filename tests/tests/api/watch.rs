//! End-to-end tests of watches over HTTP, including node failures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use caucus_tests::http::Client;
use caucus_tests::kv::{self, encoded};
use caucus_tests::stream::{NdjsonMessages, ResponseLines};
use caucus_tests::wait::{pause, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(90);

/// Asserts that the next message contains exactly the expected keys and values. Returns its revision.
#[track_caller]
fn expect_changes(watching: &mut NdjsonMessages, expected: &[(&str, Value)]) -> u64 {
    let message = watching.expect_next();
    assert_eq!(message["event"], "changes", "{message}");
    let changes = message["changes"].as_array().expect("changes");
    let seen: Vec<(String, Value)> = changes
        .iter()
        .map(|change| {
            assert_eq!(change["revision"], message["revision"], "{message}");
            let key = change["key"].as_str().expect("a key").to_owned();
            (key, change["value"].clone())
        })
        .collect();
    let expected: Vec<_> = expected
        .iter()
        .map(|(key, value)| ((*key).to_owned(), value.clone()))
        .collect();
    assert_eq!(seen, expected);
    message["revision"].as_u64().expect("a number")
}

#[test]
fn watches_deliver_the_requested_changes() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    caucus_tests::parts!(
        state_and_then_changes(&cluster, &mut client),
        filters(&cluster, &mut client),
        historical_revisions(&cluster, &mut client),
        bad_requests(&cluster),
        server_sent_events(&cluster, &mut client),
    );
}

/// A watch over several groups delivers the initial state and then every change, without gaps. The changes of a
/// transaction arrive in one message.
fn state_and_then_changes(cluster: &DevCluster, client: &mut Client) {
    let key = |n: u32| format!("/w/{n}/k");
    for n in 0..20 {
        kv::put(client, &key(n), &json!(n));
    }
    let mut watching =
        NdjsonMessages::open(&cluster.address(2), "/v1/watch?prefix=/w/&initial&previous");
    let mut state = BTreeMap::new();
    let synced = loop {
        let message = watching.expect_next();
        match message["event"].as_str() {
            Some("state") => {
                let key = message["key"].as_str().expect("a key").to_owned();
                state.insert(key, message["value"].clone());
            }
            _ => break message,
        }
    };
    assert_eq!(synced["event"], "synced", "{synced}");
    assert_eq!(synced["items"], json!(20));
    let expected: BTreeMap<_, _> = (0..20).map(|n| (key(n), json!(n))).collect();
    assert_eq!(state, expected);
    let txn = json!({"then": [
        {"put": {"key": key(1), "value": "one"}},
        {"put": {"key": key(2), "value": "two"}},
        {"delete": {"key": key(3)}},
    ]});
    let (status, done) = kv::txn(client, &txn).expect("the node responds");
    assert_eq!(status, 200, "{done}");
    let message = watching.expect_next();
    assert_eq!(message["revision"], done["revision"], "{message} {done}");
    let changes = message["changes"].as_array().expect("changes");
    assert_eq!(
        changes.len(),
        3,
        "all changes of a revision arrive in one message: {message}"
    );
    for change in changes {
        let key = change["key"].as_str().expect("a key");
        let n: u32 = key["/w/".len()..key.len() - 2].parse().expect("a number");
        assert_eq!(change["previous"]["value"], json!(n), "{message}");
        let kind = if n == 3 { "delete" } else { "put" };
        assert_eq!(change["type"], kind);
    }
}

fn filters(cluster: &DevCluster, client: &mut Client) {
    let address = cluster.address(3);
    let mut puts = NdjsonMessages::open(&address, "/v1/watch?prefix=/f/&only=put&keys_only");
    let mut deletes = NdjsonMessages::open(&address, "/v1/watch?prefix=/f/&only=delete&previous");
    let mut changed = NdjsonMessages::open(&address, "/v1/watch?prefix=/f/&changed");
    let mut direct = NdjsonMessages::open(&address, "/v1/watch?prefix=/f/&depth=1");
    let glob = encoded("/f/*/x.{yaml,json}");
    let mut globbed = NdjsonMessages::open(&address, &format!("/v1/watch?prefix=/f/&glob={glob}"));
    let mut one = NdjsonMessages::open(&address, &format!("/v1/watch?key={}", encoded("/f/a")));
    kv::put(client, "/f/a", &json!(1));
    kv::put(client, "/f/a", &json!(1));
    kv::put(client, "/f/b/x.yaml", &json!(2));
    kv::put(client, "/f/b/c/x.yaml", &json!(3));
    let target = kv::path("/f/a");
    let deleted = client.delete(&target);
    assert_eq!(deleted.status, 200);
    for key in ["/f/a", "/f/a", "/f/b/x.yaml", "/f/b/c/x.yaml"] {
        expect_changes(&mut puts, &[(key, Value::Null)]);
    }
    let message = deletes.expect_next();
    assert_eq!(message["changes"][0]["previous"]["value"], json!(1));
    expect_changes(&mut changed, &[("/f/a", json!(1))]);
    expect_changes(&mut changed, &[("/f/b/x.yaml", json!(2))]);
    for _ in 0..2 {
        expect_changes(&mut direct, &[("/f/a", json!(1))]);
    }
    expect_changes(&mut direct, &[("/f/a", Value::Null)]);
    expect_changes(&mut globbed, &[("/f/b/x.yaml", json!(2))]);
    for value in [json!(1), json!(1), Value::Null] {
        expect_changes(&mut one, &[("/f/a", value)]);
    }
}

/// A watch can start at a historical revision. A compacted revision is reported, never silently skipped.
fn historical_revisions(cluster: &DevCluster, client: &mut Client) {
    let mut revisions = Vec::new();
    for n in 0..5 {
        let put = kv::put(client, &format!("/p/{n}/k"), &json!(n));
        revisions.push(put["revision"].as_u64().expect("a number"));
    }
    let from = |revision: u64| format!("/v1/watch?prefix=/p/&from={revision}");
    let mut watching = NdjsonMessages::open(&cluster.address(1), &from(revisions[1]));
    for (n, revision) in revisions.iter().enumerate().skip(1) {
        let key = format!("/p/{n}/k");
        let message = expect_changes(&mut watching, &[(&key, json!(n))]);
        assert_eq!(message, *revision);
    }
    let target = "/v1/watch?prefix=/p/&initial";
    let mut resumed = NdjsonMessages::open_after(&cluster.address(2), target, Some(revisions[3]));
    expect_changes(&mut resumed, &[("/p/4/k", json!(4))]);
    let body = json!({ "revision": revisions[2] });
    let compacted = client.post("/v1/compact", &body);
    assert_eq!(compacted.status, 200, "{}", compacted.text());
    let mut cut = NdjsonMessages::open(&cluster.address(3), &from(revisions[1]));
    let end = cut.expect_next();
    assert_eq!(end["event"], "end");
    assert_eq!(end["code"], "compacted");
    assert_eq!(end["compact_revision"], json!(revisions[2]));
    assert_eq!(cut.message().expect("failed to read the stream"), None);
    let mut kept = NdjsonMessages::open(&cluster.address(3), &from(revisions[2]));
    expect_changes(&mut kept, &[("/p/2/k", json!(2))]);
    expect_changes(&mut kept, &[("/p/3/k", json!(3))]);
    kv::put(client, "/p/9/k", &json!(9));
    expect_changes(&mut watching, &[("/p/9/k", json!(9))]);
}

fn bad_requests(cluster: &DevCluster) {
    let mut client = cluster.client(1);
    let cases = [
        ("key=a&prefix=b", "bad_query_value"),
        ("key=", "key_empty"),
        ("start=b&end=a", "bad_query_value"),
        ("from=0", "bad_query_value"),
        ("from=9000000000", "future_revision"),
        ("from=5&initial", "bad_query_value"),
        ("only=all", "bad_query_value"),
        ("glob=%5B", "bad_query_value"),
        ("depth=0", "bad_query_value"),
        ("order=time", "bad_query_value"),
        ("progress=0", "bad_query_value"),
        ("since=1", "unknown_query_parameter"),
    ];
    for (query, code) in cases {
        let response = client.get(&format!("/v1/watch?{query}"));
        assert_eq!(
            response.problem_code(),
            code,
            "{query}: {}",
            response.text()
        );
    }
    for id in ["x", "-1", "18446744073709551615"] {
        let headers = [("last-event-id", id)];
        let response = client.request("GET", "/v1/watch", &headers, b"");
        let response = response.expect("the node responds");
        assert_eq!(response.problem_code(), "bad_query_value", "{id}");
    }
    let posted = client.post("/v1/watch", &Value::Null);
    assert_eq!(posted.problem_code(), "method_not_allowed");
}

fn server_sent_events(cluster: &DevCluster, client: &mut Client) {
    let opened = ResponseLines::open(
        &cluster.address(1),
        ("GET", "/v1/watch?prefix=/s/&progress=1"),
        &[],
        b"",
    );
    let mut stream = opened.expect("the node responds").expect("a stream");
    let put = kv::put(client, "/s/1/k", &json!({"a": "b"}));
    let mut line = || stream.expect_line();
    assert_eq!(line(), ": alive");
    let start: u64 = line()["id: ".len()..].parse().expect("a position");
    assert!(Some(start) < put["revision"].as_u64());
    assert_eq!(line(), "");
    // A progress notification may arrive first.
    let id = loop {
        let id = line();
        if line() == "event: changes" {
            break id;
        }
        assert!(line().starts_with("data: "), "a mark");
        assert_eq!(line(), "");
    };
    assert_eq!(id, format!("id: {}", put["revision"]));
    let data = line();
    let data: Value = serde_json::from_str(&data["data: ".len()..]).expect("JSON");
    assert_eq!(data["changes"][0]["value"], json!({"a": "b"}));
    assert_eq!(line(), "");
    let id = line();
    let mark = id.strip_prefix("id: ").and_then(|mark| mark.parse().ok());
    let mark: u64 = mark.unwrap_or_else(|| panic!("no id in {id:?}"));
    assert_eq!(line(), "event: progress");
    assert!(mark >= put["revision"].as_u64().expect("a number"));
}

/// A watch client that reconnects whenever its stream ends and records the changes that it receives.
struct ResumingWatcher {
    seen: BTreeMap<u64, Value>,
    last: Option<u64>,
}

impl ResumingWatcher {
    fn start(addresses: &[String], turn: usize, query: String) -> JoinHandle<BTreeMap<u64, Value>> {
        let addresses = addresses.to_vec();
        let watcher = ResumingWatcher {
            seen: BTreeMap::new(),
            last: None,
        };
        std::thread::spawn(move || watcher.run(&addresses, turn, &query))
    }

    /// Watches until a key is set to `end`. `turn` selects the first node.
    fn run(mut self, addresses: &[String], mut turn: usize, query: &str) -> BTreeMap<u64, Value> {
        loop {
            let address = &addresses[turn % addresses.len()];
            turn += 1;
            let Ok(Ok(mut watching)) = NdjsonMessages::try_open(address, query, self.last) else {
                pause();
                continue;
            };
            // The timeout exceeds a leader failover. If the stream is silent for longer, switch to another node.
            watching.set_response_timeout(Duration::from_secs(6));
            while let Ok(Some(message)) = watching.message() {
                if self.take(&message) {
                    return self.seen;
                }
            }
        }
    }

    fn take(&mut self, message: &Value) -> bool {
        match message["event"].as_str() {
            Some("changes" | "progress") => {}
            Some("end") => {
                assert_ne!(message["code"], "compacted", "{message}");
                return false;
            }
            _ => panic!("{message}"),
        }
        let revision = message["revision"].as_u64().expect("a number");
        if message["event"] == "progress" {
            assert!(self.last.is_none_or(|last| revision >= last), "{message}");
            self.last = Some(revision);
            return false;
        }
        if let Some(last) = self.last {
            assert!(revision > last, "after {last}: {message}");
        }
        self.last = Some(revision);
        self.seen.insert(revision, message["changes"].clone());
        let changes = message["changes"].as_array().expect("changes");
        changes.iter().any(|change| change["value"] == json!("end"))
    }
}

fn key(number: u64) -> String {
    format!("/w/{}/k{}", number % 9, number % 2)
}

/// Runs puts, deletes and transactions over two directories until `stop` is set.
fn writer(
    cluster: &DevCluster,
    number: u64,
    stop: &Arc<AtomicBool>,
) -> (Arc<AtomicU64>, JoinHandle<()>) {
    let clients = cluster.nodes().map(|node| cluster.client(node));
    let mut clients: Vec<Client> = clients.collect();
    let done = Arc::new(AtomicU64::new(0));
    let (stop, count) = (stop.clone(), done.clone());
    let thread = std::thread::spawn(move || {
        let mut turn = number;
        while !stop.load(Ordering::Relaxed) {
            turn += 1;
            let at = turn as usize % clients.len();
            let client = &mut clients[at];
            let response = match turn % 5 {
                0 => client.request("DELETE", &kv::path(&key(turn)), &[], b""),
                1 => {
                    let txn = json!({"then": [
                        {"put": {"key": key(turn), "value": turn}},
                        {"put": {"key": key(turn + 4), "value": turn}},
                    ]});
                    client.request("POST", "/v1/txn", &[], txn.to_string().as_bytes())
                }
                _ => kv::put_once(client, &key(turn), &json!(turn), &[]),
            };
            match response {
                Ok(response) if response.status < 300 || response.status == 404 => {
                    count.fetch_add(1, Ordering::Relaxed);
                }
                Ok(_) | Err(_) => pause(),
            }
        }
    });
    (done, thread)
}

/// Returns the changes that a watch of the `wanted` keys must have received, by revision and in key order.
fn owed(
    client: &mut Client,
    wanted: impl Fn(&str) -> bool,
    from: u64,
) -> BTreeMap<u64, Vec<String>> {
    let mut all: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    let mut keys: Vec<String> = (0..18).map(key).collect();
    keys.push("/w/end/k0".to_owned());
    keys.sort();
    keys.dedup();
    for key in keys.iter().filter(|key| wanted(key)) {
        let mut below = String::new();
        loop {
            let target = format!("{}?history&limit=1000{below}", kv::path(key));
            let response = client.get(&target);
            assert_eq!(response.status, 200, "{}", response.text());
            let page = response.json();
            let changes = page["changes"].as_array().expect("changes");
            for change in changes {
                let revision = change["revision"].as_u64().expect("a number");
                if revision >= from {
                    let value = &change["value"];
                    all.entry(revision)
                        .or_default()
                        .push(format!("{key}={value}"));
                }
            }
            match changes.last() {
                Some(last) if page["more"] == json!(true) => {
                    below = format!("&below={}", last["revision"]);
                }
                _ => break,
            }
        }
    }
    all
}

#[test]
fn events_are_delivered_exactly_once_across_crashes() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    let first = kv::put(&mut client, &key(0), &json!("first"));
    let from = first["revision"].as_u64().expect("a number") + 1;
    let one_key = encoded(&key(3));
    let queries = [
        format!("/v1/watch?prefix=/w/&from={from}&progress=1"),
        format!("/v1/watch?prefix=/w/&from={from}"),
        format!("/v1/watch?prefix=/w/3/&from={from}"),
        format!("/v1/watch?key={one_key}&from={from}"),
    ];
    let addresses: Vec<String> = cluster.nodes().map(|node| cluster.address(node)).collect();
    let queries = queries.into_iter().enumerate();
    let watchers: Vec<_> = queries
        .map(|(turn, query)| ResumingWatcher::start(&addresses, turn, query))
        .collect();
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..3).map(|n| writer(&cluster, n * 7, &stop)).collect();
    let progress = |more: u64| {
        let counts = || writers.iter().map(|(done, _)| done.load(Ordering::Relaxed));
        let goals: Vec<u64> = counts().map(|done| done + more).collect();
        wait_until("more writes from each writer", LIMIT, || {
            counts().zip(&goals).all(|(done, goal)| done >= *goal)
        });
    };
    progress(50);
    for node in [1, 2, 3, 1] {
        cluster.kill(node);
        progress(30);
        cluster.revive(node);
        progress(30);
    }
    stop.store(true, Ordering::Relaxed);
    for (_, thread) in writers {
        thread.join().expect("a writer panicked");
    }
    let mut client = cluster.client(1);
    for last in ["/w/end/k0".to_owned(), "/w/3/k1".to_owned(), key(3)] {
        kv::put(&mut client, &last, &json!("end"));
    }
    let wanted: [&dyn Fn(&str) -> bool; 4] = [
        &|_| true,
        &|_| true,
        &|key| key.starts_with("/w/3/"),
        &|found| found == key(3),
    ];
    for (watcher, wanted) in watchers.into_iter().zip(wanted) {
        let seen = watcher.join().expect("a watcher panicked");
        let last = *seen
            .last_key_value()
            .expect("the watcher received a change")
            .0;
        let mut owed = owed(&mut client, wanted, from);
        owed.retain(|revision, _| *revision <= last);
        assert!(seen.len() > 30);
        let delivered = format_changes(&seen);
        for revision in owed.keys().chain(delivered.keys()) {
            let (delivered, owed) = (delivered.get(revision), owed.get(revision));
            assert_eq!(delivered, owed, "at revision {revision}");
        }
    }
}

/// Converts the changes that a watcher received to the format of the expected changes.
fn format_changes(seen: &BTreeMap<u64, Value>) -> BTreeMap<u64, Vec<String>> {
    let delivered = seen.iter().map(|(revision, changes)| {
        let changes = changes.as_array().expect("changes").iter();
        let delivered = changes.map(|change| {
            let key = change["key"].as_str().expect("a key");
            format!("{key}={}", change["value"])
        });
        (*revision, delivered.collect())
    });
    delivered.collect()
}

#[test]
fn slow_reader_loses_no_event_and_is_not_buffered() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    let mut slow = NdjsonMessages::open(&cluster.address(1), "/v1/watch?prefix=/slow/");
    let mut quick = NdjsonMessages::open(&cluster.address(1), "/v1/watch?prefix=/slow/");
    let value = "x".repeat(100_000);
    const WRITES: u64 = 400;
    for n in 0..WRITES {
        let put = kv::put(
            &mut client,
            &format!("/slow/{}/k", n % 5),
            &json!([n, value]),
        );
        let event = quick.expect_next();
        assert_eq!(event["revision"], put["revision"]);
    }
    let scrape = caucus_tests::metrics::Scrape::of(&mut client);
    let demoted = scrape.sum("caucus_router_watches_demoted_total", &[]);
    assert!(
        demoted > 0.0,
        "the router must not buffer 40 MB for a slow reader"
    );
    let mut n = 0;
    while n < WRITES {
        let message = slow.expect_next();
        if message["event"] == "end" {
            // A watch that is closed for lagging receives the revision to resume from.
            assert_eq!(message["code"], "lagging", "{message}");
            let resume = message["resume"].as_u64().expect("a revision");
            let query = format!("/v1/watch?prefix=/slow/&from={resume}");
            slow = NdjsonMessages::open(&cluster.address(1), &query);
            continue;
        }
        assert_eq!(message["changes"][0]["value"][0], json!(n), "{message}");
        n += 1;
    }
}
