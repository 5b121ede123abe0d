//! The background workers and the checks of their results.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caucus_tests::DevCluster;
use caucus_tests::http::{Client, HttpResponse};
use caucus_tests::kv;
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, Stopwatch, pause, wait_for, wait_until};
use serde_json::{Value, json};

/// The TTL of the lease and the service instance. It exceeds an election plus a restart.
const TTL_S: u64 = 8;
/// The maximum number of versions that a policy can retain. The run may publish more.
const VERSIONS_KEPT: usize = 10_000;

/// A client that fails over between all nodes.
pub(super) struct FailoverClient {
    addresses: Vec<String>,
    clients: Vec<Client>,
    at: usize,
}

impl FailoverClient {
    pub(super) fn of(cluster: &DevCluster) -> FailoverClient {
        FailoverClient {
            addresses: cluster.nodes().map(|node| cluster.address(node)).collect(),
            clients: cluster.nodes().map(|node| cluster.client(node)).collect(),
            at: 0,
        }
    }

    pub(super) fn starting_at(mut self, at: usize) -> FailoverClient {
        self.at = at;
        self
    }

    /// Makes one attempt. On a transport or server error, returns `None` and switches to the next node.
    fn try_send(
        &mut self,
        what: (&str, &str),
        name: Option<&str>,
        body: &Value,
    ) -> Option<HttpResponse> {
        let at = self.at % self.clients.len();
        let sent = self.clients[at].try_send_as(name, what, body);
        let response = sent.ok().filter(|response| response.status < 500);
        if response.is_none() {
            self.at += 1;
            pause();
        }
        response
    }

    /// Retries until a final response arrives. A retry is safe only for a read or with an idempotency key.
    #[track_caller]
    fn send(&mut self, what: (&str, &str), name: Option<&str>, body: &Value) -> HttpResponse {
        wait_for(what.1, LIMIT, || {
            let response = self.try_send(what, name, body)?;
            (!response.is_retryable()).then_some(response)
        })
    }

    #[track_caller]
    fn get(&mut self, target: &str) -> Value {
        let response = self.send(("GET", target), None, &Value::Null);
        assert_eq!(response.status, 200, "{target}: {}", response.text());
        response.json()
    }
}

pub(super) fn prepare(any: &mut FailoverClient) {
    let policy = json!({"versions_max": VERSIONS_KEPT});
    for (target, body) in [
        ("/v1/config/day?policy", &policy),
        (&kv::path("/day/count"), &json!(0)),
    ] {
        let set = any.send(("PUT", target), None, body);
        assert!(set.status < 300, "{target}: {}", set.text());
    }
    assert_eq!(any.get("/v1/config/day?policy"), policy);
}

/// Publishes values repeatedly. Returns the version and value of each publication.
pub(super) fn publish_configuration(mut any: FailoverClient, over: &AtomicBool) -> Vec<(u64, u64)> {
    let mut published = Vec::new();
    let mut value = 0;
    while !over.load(Ordering::Acquire) {
        value += 1;
        let name = format!("config-{value}");
        let response = any.send(
            ("PUT", "/v1/config/day/a?author=day"),
            Some(&name),
            &json!(value),
        );
        assert_eq!(response.status, 200, "{}", response.text());
        let version = response.json()["version"].as_u64().expect("a version");
        published.push((version, value));
    }
    published
}

/// Asserts that each publication created exactly one version, in order, and that the retained versions are readable.
pub(super) fn check_configuration(any: &mut FailoverClient, published: &[(u64, u64)]) {
    assert!(
        published.len() > 20,
        "only {} publications",
        published.len()
    );
    for (at, (version, value)) in published.iter().enumerate() {
        assert_eq!((*version, *value), (at as u64 + 1, at as u64 + 1));
    }
    let (gone, kept) = published.split_at(published.len().saturating_sub(VERSIONS_KEPT));
    let at = |version: u64| format!("/v1/config/day/a?version={version}");
    for (version, value) in kept.iter().step_by(7) {
        assert_eq!(any.get(&at(*version))["value"], json!(value));
    }
    for (version, _) in [gone.first(), gone.last()].into_iter().flatten() {
        let found = any.send(("GET", &at(*version)), None, &Value::Null);
        assert_eq!(found.json()["code"], "version_gone", "{}", found.text());
    }
    let now = any.get("/v1/config/day/a");
    assert_eq!(now["version"], json!(published.len()));
}

/// Increments a counter under the lock. Returns the tokens of the increments that definitely succeeded.
pub(super) fn count_under_lock(mut any: FailoverClient, over: &AtomicBool) -> Vec<u64> {
    let mut tokens = Vec::new();
    let path = kv::path("/day/count");
    while !over.load(Ordering::Acquire) {
        let body = json!({"ttl": 3, "wait": 5});
        let held = any.try_send(("POST", "/v1/locks/day/acquire"), None, &body);
        let Some(held) = held.filter(|held| held.status == 200) else {
            continue;
        };
        let held = held.json();
        let read = any.try_send(("GET", &path), None, &Value::Null);
        if let Some(read) = read.filter(|read| read.status == 200) {
            let read = read.json();
            let count = read["value"].as_u64().expect("a number");
            let txn = json!({
                "if": [{"key": held["key"], "create_revision": held["token"]}],
                "then": [
                    {"get": {"key": "/day/count"}},
                    {"put": {"key": "/day/count", "value": count + 1}},
                ],
            });
            let done = any.try_send(("POST", "/v1/txn"), None, &txn);
            if let Some(done) = done.filter(|done| done.status == 200) {
                let done = done.json();
                if done["succeeded"] == json!(true) {
                    let found = &done["results"][0]["get"]["items"][0];
                    assert_eq!(found["revision"], read["revision"], "two holders: {done}");
                    tokens.push(held["token"].as_u64().expect("a token"));
                }
            }
        }
        _ = any.try_send(("POST", "/v1/locks/day/release"), None, &held);
    }
    tokens
}

/// Asserts that no increment was lost.
pub(super) fn check_lock(any: &mut FailoverClient, mut tokens: Vec<u64>) {
    let taken = tokens.len();
    assert!(taken > 50, "the lock was held only {taken} times");
    tokens.sort_unstable();
    tokens.dedup();
    assert_eq!(tokens.len(), taken, "a token was issued twice");
    let counted = any.get(&kv::path("/day/count"))["value"].as_u64();
    assert!(
        counted.is_some_and(|counted| counted >= taken as u64),
        "{counted:?} of {taken}"
    );
}

/// Campaigns and resigns repeatedly. Returns the token of each leadership.
pub(super) fn lead_and_resign(mut any: FailoverClient, over: &AtomicBool) -> Vec<u64> {
    let mut tokens: Vec<u64> = Vec::new();
    while !over.load(Ordering::Acquire) {
        let body = json!({"ttl": 3, "wait": 5, "value": "me"});
        let led = any.try_send(("POST", "/v1/elections/day/campaign"), None, &body);
        let Some(led) = led.filter(|led| led.status == 200) else {
            continue;
        };
        let led = led.json();
        let token = led["token"].as_u64().expect("a token");
        assert!(
            tokens.last().is_none_or(|last| *last < token),
            "tokens increase"
        );
        tokens.push(token);
        _ = any.try_send(("POST", "/v1/elections/day/resign"), None, &led);
    }
    tokens
}

pub(super) fn check_election(mut tokens: Vec<u64>) {
    let led = tokens.len();
    assert!(led > 20, "only {led} leaderships");
    tokens.sort_unstable();
    tokens.dedup();
    assert_eq!(tokens.len(), led, "two leaders had the same token");
}

/// Keeps an instance registered with heartbeats and checks that it stays discoverable. Returns the number of
/// acknowledged heartbeats.
pub(super) fn stay_registered(mut any: FailoverClient, over: &AtomicBool) -> usize {
    let target = "/v1/services/day/one";
    let body = json!({"address": "h", "port": 1, "ttl": TTL_S});
    let registered = any.send(("PUT", target), None, &body);
    assert_eq!(registered.status, 204, "{}", registered.text());
    let beat = format!("{target}/heartbeat");
    let (mut beats, mut last) = (0, Stopwatch::start());
    while !over.load(Ordering::Acquire) {
        let sent = Stopwatch::start();
        let beaten = any.try_send(("POST", &beat), None, &json!({}));
        if let Some(beaten) = beaten.filter(|beaten| !beaten.is_retryable()) {
            // The instance may expire only if no node was reachable for its whole TTL.
            let in_time = last.elapsed() < Duration::from_secs(TTL_S);
            assert!(beaten.status == 204 || !in_time, "{}", beaten.text());
            assert_eq!(
                beaten.status,
                204,
                "no heartbeat was acknowledged for {:?}",
                last.elapsed()
            );
            (beats, last) = (beats + 1, sent);
        }
        if let Some(found) = any.try_send(("GET", target), None, &Value::Null)
            && last.elapsed() < Duration::from_secs(TTL_S)
            && !found.is_retryable()
        {
            assert_eq!(found.status, 200, "{}", found.text());
            assert_eq!(found.json()["status"], "passing");
        }
    }
    beats
}

/// Publishes messages. Returns the value at each offset.
pub(super) fn publish_messages(mut any: FailoverClient, over: &AtomicBool) -> BTreeMap<u64, u64> {
    let mut published = BTreeMap::new();
    let mut next = 0_u64;
    while !over.load(Ordering::Acquire) {
        let messages: Vec<Value> = (next..next + 3).map(|n| json!({ "value": n })).collect();
        let name = format!("message-{next}");
        let body = json!({ "messages": messages });
        let response = any.send(("POST", "/v1/topics/day/messages"), Some(&name), &body);
        assert_eq!(response.status, 201, "{}", response.text());
        let first = response.json()["first"].as_u64().expect("an offset");
        published.extend((first..).zip(next..next + 3));
        next += 3;
    }
    published
}

/// Subscribes to the topic and resumes whenever the stream ends. Returns the offset and value of each message.
pub(super) fn read_messages(any: FailoverClient, over: &AtomicBool) -> Vec<(u64, u64)> {
    let mut read: Vec<(u64, u64)> = Vec::new();
    let mut at = 0;
    while !over.load(Ordering::Acquire) {
        at += 1;
        let address = &any.addresses[at % any.addresses.len()];
        let last = read.last().map(|(offset, _)| *offset);
        let target = "/v1/topics/day/subscribe?from=first";
        let Ok(Ok(mut stream)) = NdjsonMessages::try_open(address, target, last) else {
            pause();
            continue;
        };
        stream.set_response_timeout(Duration::from_secs(2));
        while let Ok(Some(message)) = stream.message() {
            if message["event"] == "message" {
                let offset = message["offset"].as_u64().expect("an offset");
                read.push((offset, message["value"].as_u64().expect("a number")));
            }
            if message["event"] == "end" || over.load(Ordering::Acquire) {
                break;
            }
        }
    }
    read
}

/// Asserts that each message was stored and read exactly once, at its offset, without gaps.
pub(super) fn check_messages(
    any: &mut FailoverClient,
    published: &BTreeMap<u64, u64>,
    read: &[(u64, u64)],
) {
    assert!(published.len() > 100, "only {} messages", published.len());
    for (at, (offset, value)) in published.iter().enumerate() {
        assert_eq!((*offset, *value), (at as u64, at as u64));
    }
    assert!(read.len() > 50, "only {} messages were read", read.len());
    for (at, (offset, value)) in read.iter().enumerate() {
        assert_eq!(
            (*offset, *value),
            (at as u64, at as u64),
            "messages are read in order, exactly once"
        );
    }
    let shown = any.get("/v1/topics/day");
    assert_eq!(shown["next"], json!(published.len()));
}

/// Renews a lease that has keys in several groups. Returns the number of acknowledged keepalives.
pub(super) fn keep_a_lease(mut any: FailoverClient, over: &AtomicBool) -> usize {
    let granted = any.send(("POST", "/v1/leases"), None, &json!({ "ttl": TTL_S }));
    let lease = granted.json()["lease"]
        .as_str()
        .expect("a lease")
        .to_owned();
    for n in 0..6 {
        let target = format!("{}?lease={lease}", kv::path(&format!("/day-lease/{n}/k")));
        let put = any.send(("PUT", &target), None, &json!(1));
        assert!(put.status < 300, "{}", put.text());
    }
    let target = format!("/v1/leases/{lease}/keepalive");
    let (mut kept, mut last) = (0, Stopwatch::start());
    while !over.load(Ordering::Acquire) {
        let sent = Stopwatch::start();
        if let Some(response) = any.try_send(("POST", &target), None, &Value::Null)
            && !response.is_retryable()
        {
            assert_eq!(
                response.status,
                200,
                "after {:?}: {}",
                last.elapsed(),
                response.text()
            );
            (kept, last) = (kept + 1, sent);
        }
        pause();
    }
    kept
}

/// Asserts that leases expire with all their keys once the keepalives stop.
pub(super) fn check_lease_expiry(any: &mut FailoverClient) {
    wait_until("the lease's keys to be deleted", LIMIT, || {
        let listed = any.get("/v1/kv?prefix=/day-lease/");
        listed["items"] == json!([])
    });
    wait_until("the instance to expire", LIMIT, || {
        any.get("/v1/services/day")["instances"] == json!([])
    });
    wait_until("the lock to have no holder or waiter", LIMIT, || {
        let lock = any.get("/v1/locks/day");
        lock["holders"] == json!([]) && lock["waiters"] == json!([])
    });
    // A lease is listed until the last step of its revocation, so it briefly outlives its keys.
    wait_until("all leases to expire", LIMIT, || {
        any.get("/v1/leases")["leases"] == json!([])
    });
}
