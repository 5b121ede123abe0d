//! End-to-end tests of locks over HTTP, including node failures.

use caucus_tests::http::{Client, Connection, HttpResponse};
use caucus_tests::json::count;
use caucus_tests::kv;
use caucus_tests::wait::{LIMIT, Stopwatch, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;

fn acquire(client: &mut Client, lock: &str, body: &Value) -> HttpResponse {
    client.post(&format!("/v1/locks/{lock}/acquire"), body)
}

fn release(client: &mut Client, lock: &str, held: &Value) -> HttpResponse {
    client.post(&format!("/v1/locks/{lock}/release"), held)
}

fn show(client: &mut Client, lock: &str) -> Value {
    client.get(&format!("/v1/locks/{lock}")).done()
}

#[test]
fn locks_of_all_kinds() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    caucus_tests::parts!(
        a_mutex(&cluster, &mut client),
        first_come_first_served(&cluster, &mut client),
        readers_and_writers(&cluster, &mut client),
        a_semaphore(&mut client),
        a_lock_ends_with_its_lease(&cluster, &mut client),
        a_token_is_checked(&mut client),
        the_token_zero_releases_nothing(&mut client),
        an_operator_forces_a_release(&mut client),
        the_callers_lease(&mut client),
        readers_stay_readers(&mut client),
        the_same_request_again(&mut client),
        a_retry_survives_the_abandoned_request(&cluster, &mut client),
        bad_input(&mut client),
    );
}

fn a_mutex(cluster: &DevCluster, client: &mut Client) {
    let first = acquire(client, "m", &json!({"ttl": 30, "owner": "me"})).done();
    assert_eq!(first["kind"], json!("mutex"));
    let refused = acquire(&mut cluster.client(2), "m", &json!({"ttl": 30}));
    assert_eq!(refused.status, 409);
    assert_eq!(refused.problem_code(), "not_acquired");
    let refused = acquire(client, "m", &json!({"ttl": 30, "wait": 0.2}));
    assert_eq!(refused.problem_code(), "not_acquired");
    let shown = show(client, "m");
    assert_eq!(shown["holders"][0]["owner"], json!("me"), "{shown}");
    assert_eq!(shown["holders"][0]["token"], first["token"]);
    assert_eq!(count(&shown["waiters"]), 0, "{shown}");
    let listed = client.get("/v1/locks");
    assert_eq!(listed.json()["locks"], json!(["m"]));
    assert_eq!(release(client, "m", &first).done()["released"], json!(true));
    assert_eq!(release(client, "m", &first).problem_code(), "not_held");
    let second = acquire(client, "m", &json!({})).done();
    assert!(second["token"].as_u64() > first["token"].as_u64());
    // A previous holder cannot release the current holder's lock.
    assert_eq!(release(client, "m", &first).problem_code(), "not_held");
    release(client, "m", &second).done();
    let lease = first["lease"].as_str().expect("a lease");
    let gone = client.get(&format!("/v1/leases/{lease}"));
    assert_eq!(gone.status, 404, "releasing the lock revokes its lease");
}

fn first_come_first_served(cluster: &DevCluster, client: &mut Client) {
    let mut holder = acquire(client, "q", &json!({"ttl": 30})).done();
    let mut waiting = Vec::new();
    for n in 0..5 {
        let body = json!({"ttl": 30, "wait": 60, "owner": n.to_string()});
        waiting.push(
            cluster
                .client(n % 3 + 1)
                .post_in_background("/v1/locks/q/acquire", body),
        );
        wait_until("the waiter to be queued", LIMIT, || {
            count(&show(client, "q")["waiters"]) == n as usize + 1
        });
    }
    for responses in waiting {
        assert!(responses.try_recv().is_err(), "a waiter skipped the queue");
        release(client, "q", &holder).done();
        let next = responses
            .recv_timeout(LIMIT)
            .expect("the next waiter acquires the lock");
        let next = next.done();
        assert!(next["token"].as_u64() > holder["token"].as_u64());
        holder = next;
    }
    release(client, "q", &holder).done();
}

fn readers_and_writers(cluster: &DevCluster, client: &mut Client) {
    let read = json!({"ttl": 30, "kind": "read"});
    let one = acquire(client, "rw", &read).done();
    let two = acquire(client, "rw", &read).done();
    let writer = cluster.client(2).post_in_background(
        "/v1/locks/rw/acquire",
        json!({"ttl": 30, "kind": "write", "wait": 60}),
    );
    wait_until("the writer to be queued", LIMIT, || {
        count(&show(client, "rw")["waiters"]) == 1
    });
    // A reader that arrives after a waiting writer does not starve the writer.
    assert_eq!(acquire(client, "rw", &read).problem_code(), "not_acquired");
    release(client, "rw", &one).done();
    assert!(writer.try_recv().is_err(), "a reader still holds the lock");
    release(client, "rw", &two).done();
    let writing = writer
        .recv_timeout(LIMIT)
        .expect("the writer acquires the lock")
        .done();
    assert_eq!(writing["kind"], json!("write"));
    assert_eq!(acquire(client, "rw", &read).problem_code(), "not_acquired");
    let other = acquire(client, "rw", &json!({"ttl": 30}));
    assert_eq!(other.problem_code(), "other_kind");
    release(client, "rw", &writing).done();
}

fn the_token_zero_releases_nothing(client: &mut Client) {
    client
        .post("/v1/leases", &json!({"ttl": 600, "lease": "70"}))
        .done();
    for (route, directory) in [
        ("locks/z/release", "/@lock/z"),
        ("elections/z/resign", "/@election/z"),
        ("barriers/z/leave", "/@barrier/z/in"),
    ] {
        let body = json!({"key": format!("{directory}/0000000000000070"), "token": 0});
        let refused = client.post(&format!("/v1/{route}"), &body);
        assert!((400..500).contains(&refused.status), "{route}");
        client.get("/v1/leases/70").done();
    }
}

#[test]
fn a_full_semaphore_with_more_holders_than_compares_refuses() {
    let cluster = DevCluster::start(Options::nodes(1));
    let body = json!({"ttl": 600, "kind": "semaphore", "permits": 2048});
    // Direct writes are faster than acquisitions.
    std::thread::scope(|scope| {
        for writer in 0..16 {
            let (mut client, body) = (cluster.client(1), &body);
            scope.spawn(move || {
                for n in 0..128 {
                    client
                        .put(&format!("/v1/kv//@lock/s/{writer}-{n}"), body)
                        .done();
                }
            });
        }
    });
    let mut client = cluster.client(1);
    assert_eq!(
        acquire(&mut client, "s", &body).problem_code(),
        "not_acquired"
    );
    // A repeated request finds the entry of its lease. Another request may wait on that entry, so its removal is conditional.
    let lease = client.post("/v1/leases", &json!({"ttl": 600})).done()["lease"].take();
    let name = lease.as_str().expect("a lease ID");
    let entry = format!("/v1/kv//@lock/s/{name:0>16}.?lease={name}");
    client.put(&entry, &body).done();
    let repeated = json!({"lease": lease, "kind": "semaphore", "permits": 2048, "wait": 1});
    let refused = acquire(&mut client, "s", &repeated);
    assert_eq!(refused.problem_code(), "not_acquired", "{}", refused.text());
    let shown = show(&mut client, "s");
    assert_eq!(count(&shown["holders"]), 2048);
    assert_eq!(count(&shown["waiters"]), 0);
}

fn a_semaphore(client: &mut Client) {
    let body = json!({"ttl": 30, "kind": "semaphore", "permits": 3});
    let three: Vec<Value> = (0..3).map(|_| acquire(client, "s", &body).done()).collect();
    assert_eq!(acquire(client, "s", &body).problem_code(), "not_acquired");
    let other = json!({"ttl": 30, "kind": "semaphore", "permits": 4});
    assert_eq!(acquire(client, "s", &other).problem_code(), "other_kind");
    release(client, "s", &three[1]).done();
    let fourth = acquire(client, "s", &body).done();
    assert_eq!(count(&show(client, "s")["holders"]), 3);
    for holder in [&three[0], &three[2], &fourth] {
        release(client, "s", holder).done();
    }
}

fn a_lock_ends_with_its_lease(cluster: &DevCluster, client: &mut Client) {
    acquire(client, "long", &json!({"ttl": 1, "delay": 600})).done();
    let lost = acquire(client, "e", &json!({"ttl": 1})).done();
    let begun = Stopwatch::start();
    let delayed = acquire(client, "d", &json!({"ttl": 1, "delay": 2})).done();
    let next = cluster
        .client(3)
        .post_in_background("/v1/locks/e/acquire", json!({"ttl": 30, "wait": 60}));
    let next = next
        .recv_timeout(LIMIT)
        .expect("the next waiter acquires the lock")
        .done();
    assert_eq!(release(client, "e", &lost).problem_code(), "not_held");
    release(client, "e", &next).done();
    // The lock delay blocks other clients for a while after expiry.
    assert_eq!(
        acquire(client, "long", &json!({})).problem_code(),
        "not_acquired"
    );
    let after = acquire(client, "d", &json!({"ttl": 30, "wait": 60}));
    assert!(after.done()["token"].as_u64() > delayed["token"].as_u64());
    let blocked = begun.elapsed();
    assert!(blocked.as_secs() >= 3, "the delay ended after {blocked:?}");
}

fn a_token_is_checked(client: &mut Client) {
    let holder = acquire(client, "t", &json!({"ttl": 30})).done();
    let target = "/v1/locks/t/check";
    assert_eq!(client.post(target, &holder).done()["held"], json!(true));
    // A fenced write succeeds only while the lock is held.
    let key = holder["key"].as_str().expect("a key");
    let guarded = |value: u32| {
        json!({
            "if": [{"key": key, "create_revision": holder["token"]}],
            "then": [{"put": {"key": "/guarded/a", "value": value}}],
        })
    };
    let (_, done) = kv::txn(client, &guarded(1)).expect("the node responds");
    assert_eq!(done["succeeded"], json!(true), "{done}");
    release(client, "t", &holder).done();
    assert_eq!(client.post(target, &holder).problem_code(), "not_held");
    let (_, done) = kv::txn(client, &guarded(2)).expect("the node responds");
    assert_eq!(done["succeeded"], json!(false), "{done}");
    let left = kv::get(client, "/guarded/a").expect("the key exists");
    assert_eq!(left["value"], json!(1));
}

fn an_operator_forces_a_release(client: &mut Client) {
    let holder = acquire(client, "f", &json!({"ttl": 30})).done();
    let lease = holder["lease"].as_str().expect("a lease");
    let target = format!("/v1/locks/f/holders/{lease}");
    let forced = client.delete(&target);
    assert_eq!(forced.status, 204, "{}", forced.text());
    assert_eq!(release(client, "f", &holder).problem_code(), "not_held");
    let again = client.delete(&target);
    assert_eq!(again.problem_code(), "not_held");
    let next = acquire(client, "f", &json!({"ttl": 30})).done();
    release(client, "f", &next).done();
}

/// A second acquire does not upgrade a read lock to a write lock.
fn readers_stay_readers(client: &mut Client) {
    let mut reader = || {
        let granted = client.post("/v1/leases", &json!({"ttl": 60})).json();
        let mut body = json!({"lease": granted["lease"], "kind": "read"});
        let reading = acquire(client, "up", &body).done();
        body["kind"] = json!("write");
        (body, reading)
    };
    let readers = [reader(), reader()];
    for (body, _) in &readers {
        assert_eq!(acquire(client, "up", body).problem_code(), "other_kind");
    }
    for (_, reading) in &readers {
        release(client, "up", reading).done();
    }
}

/// A caller's lease acts as a session: it can hold many locks and outlives them.
fn the_callers_lease(client: &mut Client) {
    let granted = client.post("/v1/leases", &json!({"ttl": 60})).json();
    let lease = granted["lease"].as_str().expect("a lease");
    let body = json!({"lease": lease});
    let both = ["l1", "l2"].map(|lock| acquire(client, lock, &body).done());
    assert_eq!(both[0]["lease"], json!(lease));
    // A repeated acquire is the same attempt.
    assert_eq!(
        acquire(client, "l1", &body).done()["token"],
        both[0]["token"]
    );
    // An acquire of a different kind is rejected, and the lock stays held.
    for kind in ["read", "write"] {
        let body = json!({"lease": lease, "kind": kind});
        assert_eq!(acquire(client, "l1", &body).problem_code(), "other_kind");
    }
    let late = acquire(client, "l1", &json!({"ttl": 30}));
    assert_eq!(late.problem_code(), "not_acquired");
    release(client, "l1", &both[0]).done();
    let shown = client.get(&format!("/v1/leases/{lease}?keys")).json();
    assert_eq!(shown["keys"].as_array().expect("keys").len(), 1, "{shown}");
    let target = format!("/v1/leases/{lease}");
    let revoked = client.delete(&target);
    assert_eq!(revoked.status, 204);
    assert_eq!(release(client, "l2", &both[1]).problem_code(), "not_held");
    let refused = acquire(client, "l1", &body);
    assert_eq!(refused.problem_code(), "lease_not_found");
}

fn the_same_request_again(client: &mut Client) {
    let send_request = |client: &mut Client, ttl: u32| {
        let target = "/v1/locks/i/acquire";
        client.send_as("once", ("POST", target), &json!({ "ttl": ttl }))
    };
    let first = send_request(client, 30).done();
    assert_eq!(first, send_request(client, 30).done());
    let other = send_request(client, 31);
    assert_eq!(other.problem_code(), "idempotency_key_reused");
    release(client, "i", &first).done();
    assert_eq!(send_request(client, 30).problem_code(), "session_expired");
}

/// A client retries on another node with the same idempotency key. The first node notices the disconnect only afterwards.
fn a_retry_survives_the_abandoned_request(cluster: &DevCluster, client: &mut Client) {
    let holder = acquire(client, "retry", &json!({"ttl": 30})).done();
    let body = json!({"ttl": 30, "wait": 60});
    let target = "/v1/locks/retry/acquire";
    let headers = [
        ("content-type", "application/json"),
        ("idempotency-key", "retry"),
    ];
    let mut first = Connection::open(&cluster.address(2)).expect("a connection");
    first
        .send("POST", target, &headers, body.to_string().as_bytes())
        .expect("failed to send the request");
    let mut revisions = || {
        let entries = kv::list(client, "/@lock/retry/");
        entries
            .iter()
            .map(|entry| entry["revision"].clone())
            .collect::<Vec<_>>()
    };
    let before = wait_for("the waiter", LIMIT, || {
        Some(revisions()).filter(|all| all.len() == 2)
    });
    let mut other = cluster.client(3);
    let retry = std::thread::spawn(move || other.send_as("retry", ("POST", target), &body));
    wait_until("the retry to take over the entry", LIMIT, || {
        revisions() != before
    });
    drop(first);
    release(client, "retry", &holder).done();
    let held = retry.join().expect("the retry thread panicked").done();
    assert_eq!(show(client, "retry")["holders"][0]["token"], held["token"]);
    release(client, "retry", &held).done();
}

fn bad_input(client: &mut Client) {
    for body in [
        json!({"ttl": 0}),
        json!({"ttl": -1}),
        json!({"ttl": 9_000_000_001_u64}),
        json!({"wait": -1}),
        json!({"wait": 4000}),
        json!({"kind": "lock"}),
        json!({"kind": "semaphore"}),
        json!({"kind": "semaphore", "permits": 0}),
        json!({"permits": 2}),
        json!({"delay": 3601}),
        json!({"owner": "x".repeat(1025)}),
        json!({"lease": "77", "ttl": 1}),
        json!({"lease": "zz"}),
        json!({"unknown": 1}),
    ] {
        let response = acquire(client, "bad", &body);
        assert_eq!(response.status, 400, "{body}: {}", response.text());
    }
    let unknown = acquire(client, "bad", &json!({"lease": "77"}));
    assert_eq!(unknown.problem_code(), "lease_not_found");
    let other = json!({"key": "/@lock/other/0000000000000001", "token": 1});
    assert_eq!(release(client, "bad", &other).problem_code(), "not_held");
    assert_eq!(
        acquire(client, "%00", &json!({})).problem_code(),
        "bad_name"
    );
    assert_eq!(count(&show(client, "bad")["holders"]), 0);
}

/// Invariant 10: while nodes are killed, the lock never has two holders at once in revision order, and tokens increase.
/// Each holder increments a counter with a fenced read-modify-write, so a lost update reveals two holders.
#[test]
fn one_holder_at_a_time_while_nodes_are_killed() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    kv::put(&mut cluster.client(1), "/counted/n", &json!(0));
    let over = Arc::new(AtomicBool::new(false));
    let (sender, tokens) = mpsc::channel();
    let workers: Vec<_> = (0..6)
        .map(|n| {
            let (over, sender) = (over.clone(), sender.clone());
            let mut client = cluster.client(n % 3 + 1);
            std::thread::spawn(move || {
                while !over.load(Ordering::Acquire) {
                    if let Some(increment) = count_once(&mut client) {
                        _ = sender.send(increment);
                    }
                }
            })
        })
        .collect();
    drop(sender);
    let mut seen = Vec::new();
    for node in [1, 2, 3, 1, 2] {
        let before = seen.len();
        wait_until("more lock acquisitions", LIMIT, || {
            seen.extend(tokens.try_iter());
            seen.len() >= before + 10
        });
        cluster.kill(node);
        let down = seen.len();
        wait_until("more lock acquisitions with a node down", LIMIT, || {
            seen.extend(tokens.try_iter());
            seen.len() >= down + 10
        });
        cluster.revive(node);
    }
    over.store(true, Ordering::Release);
    for worker in workers {
        worker.join().expect("a worker");
    }
    seen.extend(tokens.try_iter());
    let mut client = cluster.client(1);
    let counted = wait_for("the counter", LIMIT, || kv::get(&mut client, "/counted/n"));
    let counted = counted["value"].as_u64().expect("a number");
    // The counter also includes writes whose response was lost.
    assert!(counted >= seen.len() as u64, "{counted} of {}", seen.len());
    seen.sort_unstable();
    // The counter orders the holders independently of their tokens.
    for (earlier, later) in seen.iter().zip(&seen[1..]) {
        assert!(earlier.0 < later.0, "lost update: {earlier:?} {later:?}");
        assert!(
            earlier.1 < later.1,
            "the token did not increase: {earlier:?} {later:?}"
        );
    }
    assert!(seen.len() >= 100, "{}", seen.len());
}

/// Acquires the lock and increments the counter. Returns the new count and the token if the increment definitely
/// succeeded. The write is fenced by the token, so a stale holder fails instead of corrupting the counter.
fn count_once(client: &mut Client) -> Option<(u64, u64)> {
    let target = "/v1/locks/counted/acquire";
    let body = br#"{"ttl": 2, "wait": 5}"#;
    let held = client.request("POST", target, &[], body).ok()?;
    if held.status != 200 {
        return None;
    }
    let held = held.json();
    let read = client
        .request("GET", &kv::path("/counted/n"), &[], b"")
        .ok()?;
    if read.status != 200 {
        return None;
    }
    let read = read.json();
    let value = read["value"].as_u64().expect("a number");
    let txn = json!({
        "if": [{"key": held["key"], "create_revision": held["token"]}],
        "then": [
            {"get": {"key": "/counted/n"}},
            {"put": {"key": "/counted/n", "value": value + 1}},
        ],
    });
    let (status, done) = kv::txn(client, &txn)?;
    _ = client.try_send("POST", "/v1/locks/counted/release", &held);
    if status != 200 || done["succeeded"] != json!(true) {
        return None;
    }
    // No other write happened since the read, so there was no other holder.
    let found = &done["results"][0]["get"]["items"][0];
    assert_eq!(
        found["revision"], read["revision"],
        "two holders: {done} {read}"
    );
    Some((value + 1, held["token"].as_u64().expect("a token")))
}
