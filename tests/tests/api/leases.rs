//! End-to-end tests of leases over HTTP, including node failures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caucus_tests::http::{Client, HttpResponse};
use caucus_tests::kv::{self, encoded};
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, Stopwatch, pause, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

fn grant(client: &mut Client, ttl: u64) -> String {
    let response = client.post("/v1/leases", &json!({ "ttl": ttl }));
    assert_eq!(response.status, 201, "{}", response.text());
    let granted = response.json();
    assert_eq!(granted["ttl"], json!(ttl));
    granted["lease"].as_str().expect("a lease").to_owned()
}

fn put_under(client: &mut Client, key: &str, lease: &str) -> HttpResponse {
    let target = format!("{}?lease={lease}", kv::path(key));
    let headers = [("content-type", "application/json")];
    client
        .request("PUT", &target, &headers, b"1")
        .expect("the node responds")
}

/// Returns keys that are spread over the groups.
fn keys(name: &str, count: u32) -> Vec<String> {
    (0..count).map(|n| format!("/{name}/{n}/k")).collect()
}

#[test]
fn lease_lifecycle() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    caucus_tests::parts!(
        keys_of_any_groups_end_together(&cluster, &mut client),
        a_key_has_one_lease(&mut client),
        transactions_attach_too(&mut client),
        leases_expire_without_keepalives(&cluster, &mut client),
        bad_input(&mut client),
    );
}

fn keys_of_any_groups_end_together(cluster: &DevCluster, client: &mut Client) {
    let lease = grant(client, 600);
    let keys = keys("together", 24);
    let mut groups = BTreeMap::new();
    for key in &keys {
        let put = put_under(client, key, &lease);
        assert_eq!(put.status, 201, "{}", put.text());
        let placed = client.get(&format!("/v1/ring?key={}", encoded(key))).json();
        *groups.entry(placed["group"].to_string()).or_insert(0) += 1;
    }
    assert!(
        groups.len() > 1,
        "the keys are in several groups: {groups:?}"
    );
    let mut other = cluster.client(2);
    let shown = other.get(&format!("/v1/leases/{lease}?keys")).json();
    let attached: Vec<&str> = shown["keys"]
        .as_array()
        .expect("keys")
        .iter()
        .map(|key| key["key"].as_str().expect("a key"))
        .collect();
    let mut sorted = keys.clone();
    sorted.sort();
    assert_eq!(attached, sorted);
    assert_eq!(shown["ttl"], json!(600));
    assert!(shown["rest"].as_f64().expect("a number") > 500.0, "{shown}");
    let record = kv::get(client, &keys[0]).expect("the key exists");
    assert_eq!(record["lease"], json!(lease));
    let mut watching = NdjsonMessages::open(&cluster.address(3), "/v1/watch?prefix=/together/");
    let target = format!("/v1/leases/{lease}");
    let revoked = client.delete(&target);
    assert_eq!(revoked.status, 204, "{}", revoked.text());
    // None of the lease's keys is visible through any node.
    for node in cluster.nodes() {
        let mut client = cluster.client(node);
        assert_eq!(kv::list(&mut client, "/together/"), Vec::<Value>::new());
    }
    let message = watching.expect_next();
    let changes = message["changes"].as_array().expect("changes");
    assert_eq!(
        changes.len(),
        keys.len(),
        "all keys are deleted at one revision: {message}"
    );
    assert_eq!(client.get(&target).problem_code(), "lease_not_found");
    let again = client.delete(&target);
    assert_eq!(again.problem_code(), "lease_not_found");
    let put = put_under(client, &keys[0], &lease);
    assert_eq!(put.problem_code(), "lease_not_found");
    // Reuse the id. The router's cached state of the first lease is now stale.
    let body = json!({"ttl": 600, "lease": lease});
    assert_eq!(client.post("/v1/leases", &body).status, 201);
    assert_eq!(
        client.post("/v1/leases", &body).problem_code(),
        "lease_exists"
    );
    for key in &keys {
        assert_eq!(put_under(client, key, &lease).status, 201);
    }
    let revoked = client.delete(&target);
    assert_eq!(revoked.status, 204, "{}", revoked.text());
    assert_eq!(kv::list(client, "/together/"), Vec::<Value>::new());
}

/// A put without a lease detaches the key from its lease. A put with a different lease moves the key to that lease.
fn a_key_has_one_lease(client: &mut Client) {
    let (first, second) = (grant(client, 600), grant(client, 600));
    for key in ["/one/a", "/one/b", "/one/c"] {
        assert_eq!(put_under(client, key, &first).status, 201);
    }
    kv::put(client, "/one/b", &json!(2));
    assert_eq!(put_under(client, "/one/c", &second).status, 200);
    let target = format!("/v1/leases/{first}");
    let revoked = client.delete(&target);
    assert_eq!(revoked.status, 204);
    let left: Vec<Value> = kv::list(client, "/one/");
    let left: Vec<&Value> = left.iter().map(|item| &item["key"]).collect();
    assert_eq!(left, [&json!("/one/b"), &json!("/one/c")]);
    let target = format!("/v1/leases/{second}");
    let revoked = client.delete(&target);
    assert_eq!(revoked.status, 204);
    assert_eq!(kv::list(client, "/one/").len(), 1);
}

fn transactions_attach_too(client: &mut Client) {
    let lease = grant(client, 600);
    let put = |key: &str| json!({"put": {"key": key, "value": 1, "lease": lease}});
    let body = json!({"then": [put("/t1/a"), put("/t2/a"), put("/t3/a"), put("/t4/a")]});
    let (status, done) = kv::txn(client, &body).expect("the node responds");
    assert_eq!(status, 200, "{done}");
    let shown = client.get(&format!("/v1/leases/{lease}?keys")).json();
    assert_eq!(shown["keys"].as_array().expect("keys").len(), 4, "{shown}");
    let target = format!("/v1/leases/{lease}");
    let revoked = client.delete(&target);
    assert_eq!(revoked.status, 204);
    for key in ["/t1/a", "/t2/a", "/t3/a", "/t4/a"] {
        assert_eq!(kv::get(client, key), None, "{key}");
    }
    let (status, refused) = kv::txn(client, &body).expect("the node responds");
    assert_eq!(status, 404, "{refused}");
    assert_eq!(refused["code"], json!("lease_not_found"));
    assert_eq!(kv::get(client, "/t1/a"), None);
    // A branch that is not executed causes no error, whichever groups its keys are in.
    let branches = json!({
        "if": [{"key": "/t0/none", "version": 0}],
        "then": [{"put": {"key": "/t0/a", "value": 1}}],
        "else": body["then"],
    });
    let (status, done) = kv::txn(client, &branches).expect("the node responds");
    assert_eq!((status, &done["succeeded"]), (200, &json!(true)), "{done}");
    let (status, refused) = kv::txn(client, &branches_taken(&branches)).expect("the node responds");
    assert_eq!(status, 404, "{refused}");
}

/// Returns the transaction with a compare that selects the other branch.
fn branches_taken(branches: &Value) -> Value {
    let mut taken = branches.clone();
    taken["if"][0]["version"] = json!(1);
    taken
}

/// A lease lasts while it receives keepalives and expires soon after they stop.
fn leases_expire_without_keepalives(cluster: &DevCluster, client: &mut Client) {
    let lease = grant(client, 3);
    let batch = grant(client, 3);
    let mut watching = NdjsonMessages::open(&cluster.address(2), "/v1/watch?prefix=/time/");
    assert_eq!(put_under(client, "/time/a", &lease).status, 201);
    assert_eq!(watching.expect_next()["changes"][0]["type"], json!("put"));
    let begun = Stopwatch::start();
    let mut last = Stopwatch::start();
    while begun.elapsed() < Duration::from_secs(5) {
        last = Stopwatch::start();
        let target = format!("/v1/leases/{lease}/keepalive");
        let kept = client.post(&target, &json!({}));
        assert_eq!(kept.status, 200, "{}", kept.text());
        assert_eq!(kept.json()["ttl"], json!(3));
        let leases = json!({"leases": [batch, "7777"]});
        let kept = client.post("/v1/leases/keepalive", &leases).json();
        assert_eq!(kept["leases"][0]["ttl"], json!(3), "{kept}");
        assert_eq!(kept["leases"][1]["ttl"], json!(0), "{kept}");
    }
    assert!(kv::get(client, "/time/a").is_some());
    let ended = watching.expect_next();
    let lived = last.elapsed();
    assert_eq!(ended["changes"][0]["type"], json!("delete"), "{ended}");
    assert!(
        lived >= Duration::from_secs(3),
        "the lease expired after {lived:?}"
    );
    let target = format!("/v1/leases/{lease}");
    wait_until("the lease to expire", LIMIT, || {
        client.get(&target).status == 404
    });
    let kept = client.post(&format!("{target}/keepalive"), &json!({}));
    assert_eq!(kept.problem_code(), "lease_not_found");
    let target = format!("/v1/leases/{batch}");
    wait_until("the second lease to expire", LIMIT, || {
        client.get(&target).status == 404
    });
    let listed = client.get("/v1/leases").json();
    assert_eq!(listed["leases"], json!([]), "no lease remains");
}

fn bad_input(client: &mut Client) {
    for ttl in [
        json!(0),
        json!(-1),
        json!(9_000_000_001_u64),
        json!("1"),
        json!(0.5),
    ] {
        let response = client.post("/v1/leases", &json!({ "ttl": ttl }));
        assert_eq!(response.status, 400, "{ttl}: {}", response.text());
    }
    for lease in ["0", "", "xyz", "12345678901234567"] {
        let response = client.post("/v1/leases", &json!({"ttl": 1, "lease": lease}));
        assert_eq!(response.status, 400, "{lease}: {}", response.text());
    }
    assert_eq!(
        put_under(client, "/bad/a", "77").problem_code(),
        "lease_not_found"
    );
    assert_eq!(
        put_under(client, "/bad/a", "q").problem_code(),
        "bad_query_value"
    );
    let many = json!({"leases": vec!["1"; 10_001]});
    let response = client.post("/v1/leases/keepalive", &many);
    assert_eq!(response.problem_code(), "too_many_operations");
    assert_eq!(client.get("/v1/leases/1/2/3").status, 404);
    assert_eq!(kv::get(client, "/bad/a"), None);
}

/// Invariant 9: whichever node is killed, a lease that receives keepalives survives and its TTL is not shortened. After
/// revocation, none of its keys is visible.
#[test]
fn leases_survive_node_crashes() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    let lease = grant(&mut client, 3);
    let over = Arc::new(AtomicBool::new(false));
    let keeper = {
        let (over, lease) = (over.clone(), lease.clone());
        let clients: Vec<Client> = cluster.nodes().map(|node| cluster.client(node)).collect();
        std::thread::spawn(move || keep_alive(&lease, clients, &over))
    };
    for key in keys("kept", 12) {
        assert_eq!(put_under(&mut client, &key, &lease).status, 201);
    }
    let begun = Stopwatch::start();
    let forgotten = grant(&mut client, 8);
    for key in keys("forgotten", 6) {
        assert_eq!(put_under(&mut client, &key, &forgotten).status, 201);
    }
    for node in [1, 2, 3, 1] {
        cluster.kill(node);
        // The other nodes elect new leaders and continue.
        let mut other = cluster.client(node % 3 + 1);
        wait_for("a write to every group", LIMIT, || {
            let puts = keys("other", 12).into_iter();
            let mut put = |key: String| kv::put_once(&mut other, &key, &json!(node), &[]).ok();
            puts.map(&mut put)
                .all(|response| response.is_some_and(|response| response.status < 300))
                .then_some(())
        });
        assert_eq!(
            kv::list(&mut other, "/kept/").len(),
            12,
            "the renewed lease keeps its keys"
        );
        let left = kv::list(&mut other, "/forgotten/").len();
        assert!(
            left == 6 || begun.elapsed() >= Duration::from_secs(8),
            "a new leader must not shorten a TTL"
        );
        cluster.revive(node);
    }
    over.store(true, Ordering::Release);
    let missed = keeper.join().expect("the keepalive thread panicked");
    assert_eq!(missed, 0, "keepalives reported the lease as not found");
    let mut client = cluster.client(2);
    wait_until("all leases without keepalives to expire", LIMIT, || {
        kv::list(&mut client, "/kept/").is_empty()
            && kv::list(&mut client, "/forgotten/").is_empty()
    });
}

/// Sends keepalives through every node. Returns the number of responses that reported the lease as not found.
fn keep_alive(lease: &str, mut clients: Vec<Client>, over: &AtomicBool) -> usize {
    let target = format!("/v1/leases/{lease}/keepalive?timeout=1");
    let mut gone = 0;
    while !over.load(Ordering::Acquire) {
        for client in &mut clients {
            if let Ok(response) = client.request("POST", &target, &[], b"{}") {
                gone += usize::from(response.status == 404);
            }
        }
        pause();
    }
    gone
}

/// Hundreds of leases expire together while a node that leads some of them is killed. The keys of each lease are
/// deleted at one revision, and renewed leases lose no key.
#[test]
fn many_leases_expire_at_once() {
    const KEPT: usize = 20;
    let mut cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(2);
    let mut watching = NdjsonMessages::open(&cluster.address(2), "/v1/watch?prefix=/many/");
    let mut leases: Vec<String> = (0..KEPT).map(|_| grant(&mut client, 5)).collect();
    let over = Arc::new(AtomicBool::new(false));
    let keeper = {
        let (over, kept) = (over.clone(), leases.clone());
        let mut client = cluster.client(3);
        std::thread::spawn(move || {
            let mut lost = 0;
            while !over.load(Ordering::Acquire) {
                let response = client.post("/v1/leases/keepalive", &json!({"leases": kept}));
                if response.status == 200 {
                    let kept = response.json();
                    let kept = kept["leases"].as_array().expect("leases").clone();
                    lost += kept.iter().filter(|lease| lease["ttl"] == json!(0)).count();
                }
                pause();
            }
            lost
        })
    };
    leases.extend((KEPT..300).map(|_| grant(&mut client, 5)));
    let owner = attach_to_all(&mut client, &leases);
    cluster.kill(1);
    let kept = owner.values().filter(|at| **at < KEPT).count();
    wait_until("only the keys of renewed leases to remain", LIMIT, || {
        kv::list(&mut client, "/many/").len() == kept
    });
    over.store(true, Ordering::Release);
    assert_eq!(
        keeper.join().expect("the keepalive thread panicked"),
        0,
        "no renewed lease was lost"
    );
    cluster.revive(1);
    let ends = ends_of(&mut watching, &owner, owner.len() - kept);
    assert!(ends.keys().all(|at| *at >= KEPT));
}

/// Attaches keys to each lease. Returns the lease index of each key.
fn attach_to_all(client: &mut Client, leases: &[String]) -> BTreeMap<String, usize> {
    // A lease gets keys in one directory, which may be in its home group, in two directories, or in many.
    let mut owner = BTreeMap::new();
    for (at, lease) in leases.iter().enumerate() {
        let keys: &[String] = &match at % 3 {
            0 => vec![format!("/many/{at}/a")],
            1 => vec![format!("/many/{at}/a"), format!("/many/{at}b/a")],
            _ => (0..5).map(|n| format!("/many/{n}/{at}")).collect(),
        };
        let puts: Vec<Value> = keys
            .iter()
            .map(|key| json!({"put": {"key": key, "value": at, "lease": lease}}))
            .collect();
        let (status, done) = kv::txn(client, &json!({ "then": puts })).expect("the node responds");
        // A lease that expired during this slow loop gets no keys.
        assert!([200, 404].contains(&status), "{done}");
        if status == 200 {
            owner.extend(keys.iter().map(|key| (key.clone(), at)));
        }
    }
    owner
}

/// Returns the deletion revision and the number of deleted keys for each lease. Asserts that all keys of a lease are
/// deleted at one revision.
fn ends_of(
    watching: &mut NdjsonMessages,
    owner: &BTreeMap<String, usize>,
    total: usize,
) -> BTreeMap<usize, (u64, usize)> {
    let mut ends: BTreeMap<usize, (u64, usize)> = BTreeMap::new();
    while ends.values().map(|(_, keys)| keys).sum::<usize>() < total {
        let message = watching.expect_next();
        let Some(changes) = message["changes"].as_array() else {
            continue;
        };
        for change in changes.iter().filter(|change| change["type"] == "delete") {
            let revision = message["revision"].as_u64().expect("a revision");
            let at = owner[change["key"].as_str().expect("a key")];
            let (first, keys) = ends.entry(at).or_insert((revision, 0));
            assert_eq!(
                *first, revision,
                "the keys of lease {at} were deleted at two revisions"
            );
            *keys += 1;
        }
    }
    ends
}
