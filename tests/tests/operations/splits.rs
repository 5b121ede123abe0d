//! A directory is split and merged while the cluster is serving. Clients notice no difference.

use std::collections::{BTreeMap, BTreeSet};

use caucus_tests::http::Client;
use caucus_tests::json::{assert_fields, count, fields};
use caucus_tests::process::{Finished, run_at};
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

const PREFIX: &str = "/app/items/";
const KEYS: usize = 60;
/// The page size. The second page crosses a split point.
const PAGE_KEYS: usize = 22;
/// The key that has two versions.
const REWRITTEN: usize = 45;
/// The key that a request with an idempotency key has incremented.
const COUNTER: usize = 50;

fn key(number: usize) -> String {
    format!("{PREFIX}k{number:02}")
}

/// Returns the keys and values of listed items.
fn pairs(items: &[Value]) -> Vec<(String, Value)> {
    let name = |item: &Value| item["key"].as_str().expect("a key").to_owned();
    let pairs = items.iter().map(|item| (name(item), item["value"].clone()));
    pairs.collect()
}

/// A cluster with one populated directory.
struct SplitFixture {
    cluster: DevCluster,
    /// A client of node 1. The commands use the same node, so the client's map includes their changes.
    client: Client,
    /// The expected keys and values.
    expected: BTreeMap<String, Value>,
    /// The revision at which all keys were created.
    created: u64,
    /// The first response to the request with an idempotency key.
    incremented: Value,
}

#[test]
fn a_directory_is_split_and_merged_while_clients_use_it() {
    let mut fixture = SplitFixture::start();
    let leases = [fixture.lease([1, 31, 58]), fixture.lease([2, 32, 59])];
    let watch = format!("/v1/watch?prefix={PREFIX}");
    let mut watch = NdjsonMessages::open(&fixture.cluster.address(2), &watch);
    let snapshot = Vec::from_iter(fixture.expected.clone());
    let mut pages = vec![fixture.page("consistency=global")];

    fixture.caucus(&format!("split {PREFIX} --wait")).succeeds();
    let directory = fixture.directory();
    assert_fields(&directory, &json!({"mode": "manual", "changing": false}));
    assert_eq!(directory["ranges"][0]["start"], PREFIX);
    let groups = fixture.caucus("group list").json();
    assert_eq!(fixture.owners(), count(&groups), "{directory}");
    fixture.check();
    fixture.write_across_ranges(&mut watch, "split");
    fixture.revoke(&leases[0]);
    assert_eq!(next_changes(&mut watch, "delete"), leases[0].1);
    pages.push(fixture.page_after(&pages[0]));

    fixture.caucus(&format!("merge {PREFIX} --wait")).succeeds();
    assert_eq!((fixture.directory(), fixture.owners()), (Value::Null, 1));
    fixture.check();
    fixture.write_across_ranges(&mut watch, "merged");
    pages.push(fixture.page_after(&pages[1]));
    assert!(pages[2]["cursor"].is_null(), "{}", pages[2]);
    let items = |page: &Value| pairs(page["items"].as_array().expect("items"));
    assert_eq!(pages.iter().flat_map(items).collect::<Vec<_>>(), snapshot);
    drop(watch);

    caucus_tests::parts!(
        a_pin_merges_and_prevents_splits(&mut fixture),
        invalid_requests_change_nothing(&mut fixture),
        ranges_survive_a_restart(&mut fixture),
    );
    fixture.revoke(&leases[1]);
}

fn a_pin_merges_and_prevents_splits(fixture: &mut SplitFixture) {
    let split = format!("split {PREFIX} --at {} --wait", key(30));
    fixture.caucus(&split).succeeds();
    assert_eq!(fixture.owners(), 2);
    fixture.caucus(&format!("pin {PREFIX} --wait")).succeeds();
    assert_eq!(fixture.directory()["mode"], "pinned");
    assert_eq!(fixture.owners(), 1);
    fixture.caucus(&split).assert_stderr(1, &["pinned"]);
    fixture.caucus(&format!("pin {PREFIX} --undo")).succeeds();
    fixture.caucus(&split).succeeds();
    let directory = fixture.directory();
    assert_eq!(
        fields(&directory["ranges"], "start"),
        [&json!(PREFIX), &json!(key(30))]
    );
}

fn invalid_requests_change_nothing(fixture: &mut SplitFixture) {
    let before = fixture.client.get("/v1/splits").done();
    for body in [
        json!({"action": "divide", "prefix": PREFIX}),
        json!({"action": "split", "prefix": "/app/items", "at": [key(10)]}),
        json!({"action": "split", "prefix": "/app/items/deeper/", "at": ["/app/items/deeper/k"]}),
        json!({"action": "split", "prefix": "/@lock/a/", "at": ["/@lock/a/k"]}),
        json!({"action": "split", "prefix": PREFIX, "at": ["/app/other/k"]}),
        json!({"action": "split", "prefix": PREFIX, "at": [format!("{PREFIX}{}", "k".repeat(300))]}),
        json!({"action": "split", "prefix": PREFIX, "at": [key(10)], "to": 999}),
    ] {
        let response = fixture.client.post("/v1/splits", &body);
        let (status, code) = (response.status, response.problem_code());
        assert!((400..500).contains(&status), "{body}: {status} {code}");
    }
    let after = fixture.client.get("/v1/splits").done();
    assert_eq!(after["directories"], before["directories"]);
}

fn ranges_survive_a_restart(fixture: &mut SplitFixture) {
    let before = fixture.directory();
    fixture.cluster.down();
    fixture.cluster.up();
    fixture.client = fixture.cluster.client(1);
    fixture.check();
    assert_eq!(fixture.directory(), before);
}

/// Returns the keys of the next revision that a watch delivers. All of its changes must have the given type.
fn next_changes(watch: &mut NdjsonMessages, kind: &str) -> Vec<String> {
    loop {
        let message = watch.expect_next();
        assert_ne!(message["event"], "end", "{message}");
        if let Some(changes) = message["changes"].as_array() {
            assert!(changes.iter().all(|one| one["type"] == kind), "{message}");
            return pairs(changes).into_iter().map(|(key, _)| key).collect();
        }
    }
}

impl SplitFixture {
    fn start() -> SplitFixture {
        let cluster = DevCluster::start(Options::nodes(3));
        let mut fixture = SplitFixture {
            client: cluster.client(1),
            cluster,
            expected: BTreeMap::new(),
            created: 0,
            incremented: Value::Null,
        };
        let keys: Vec<String> = (0..KEYS).map(key).collect();
        fixture.created = fixture.write(&keys, &json!(0));
        fixture.write(&[key(REWRITTEN)], &json!(1));
        fixture.incremented = fixture.increment();
        fixture.expected.insert(key(COUNTER), json!(5));
        fixture
    }

    fn caucus(&self, args: &str) -> Finished {
        let endpoint = format!("http://{}", self.cluster.address(1));
        run_at(&endpoint, &format!("{args} -o json"))
    }

    /// Returns the directory as `caucus split` lists it, or null if it is neither split nor pinned.
    fn directory(&self) -> Value {
        self.caucus("split").json()["directories"][0].clone()
    }

    /// Returns the number of groups that own the directory's keys.
    fn owners(&mut self) -> usize {
        let groups = (0..KEYS).map(|number| {
            let home = self.client.get(&format!("/v1/ring?key={}", key(number)));
            home.done()["group"].as_u64().expect("a group")
        });
        groups.collect::<BTreeSet<u64>>().len()
    }

    /// Writes keys in one transaction, and returns its revision.
    fn write(&mut self, keys: &[String], value: &Value) -> u64 {
        let mut puts = Vec::new();
        for key in keys {
            puts.push(json!({"put": {"key": key, "value": value}}));
            self.expected.insert(key.clone(), value.clone());
        }
        let done = self.client.post("/v1/txn", &json!({ "then": puts })).done();
        done["revision"].as_u64().expect("a revision")
    }

    /// Writes keys from all parts of the directory, which the watch must deliver in one message.
    fn write_across_ranges(&mut self, watch: &mut NdjsonMessages, value: &str) {
        let keys = [0, 30, 57].map(key);
        self.write(&keys, &json!(value));
        assert_eq!(next_changes(watch, "put"), keys);
    }

    /// Sends the same request with the same idempotency key on every call.
    fn increment(&mut self) -> Value {
        let target = format!("{}/increment", kv::path(&key(COUNTER)));
        let body = json!({"by": 5});
        self.client.send_as("once", ("POST", &target), &body).done()
    }

    /// Attaches keys to a new lease. Returns the lease and the keys.
    fn lease(&mut self, numbers: [usize; 3]) -> (String, Vec<String>) {
        let granted = self.client.post("/v1/leases", &json!({"ttl": 600})).done();
        let lease = granted["lease"].as_str().expect("a lease").to_owned();
        let keys = Vec::from(numbers.map(key));
        for key in &keys {
            let target = format!("{}?lease={lease}", kv::path(key));
            self.client.put(&target, &json!(0)).done();
        }
        (lease, keys)
    }

    /// Revokes a lease, which must delete its keys in all ranges.
    fn revoke(&mut self, (lease, keys): &(String, Vec<String>)) {
        self.client.delete(&format!("/v1/leases/{lease}")).done();
        self.expected.retain(|key, _| !keys.contains(key));
        self.check();
    }

    fn page(&mut self, parameter: &str) -> Value {
        let target = format!("/v1/kv?prefix={PREFIX}&limit={PAGE_KEYS}&{parameter}");
        self.client.get(&target).done()
    }

    fn page_after(&mut self, previous: &Value) -> Value {
        let cursor = previous["cursor"].as_str().expect("a cursor");
        self.page(&format!("cursor={}", kv::encoded(cursor)))
    }

    /// Checks the keys through every node, the history of a key, and the idempotency key.
    fn check(&mut self) {
        let expected = Vec::from_iter(self.expected.clone());
        for node in self.cluster.nodes() {
            let listed = kv::list(&mut self.cluster.client(node), PREFIX);
            assert_eq!(pairs(&listed), expected, "node {node}");
        }
        let path = kv::path(&key(REWRITTEN));
        let old = format!("{path}?revision={}", self.created);
        assert_eq!(self.client.get(&old).done()["value"], json!(0));
        let history = self.client.get(&format!("{path}?history")).done();
        assert_eq!(fields(&history["changes"], "value"), [&json!(1), &json!(0)]);
        let repeated = self.increment();
        assert_eq!(repeated, self.incremented);
    }
}

/// `split --wait` compares the final ranges with this target, so it detects an abort that precedes the response.
#[test]
fn the_response_to_a_split_has_its_target_after_the_change_has_ended() {
    let cluster = DevCluster::start(Options::nodes(1));
    let shown = run_at(&cluster.endpoints(), "ring show --key /a/m -o json").json();
    let owner = &shown["group"];
    // No key has to move, so no map ever shows this target.
    let body = json!({"action": "split", "prefix": "/a/", "at": ["/a/m"], "to": owner});
    let response = cluster.client(1).post("/v1/splits", &body);
    let target = json!([{"start": "/a/", "group": owner}, {"start": "/a/m", "group": owner}]);
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(response.json()["target"], target);
}
