//! The lock workload: each client acquires the lock, writes under its fencing token, and releases the lock.

use caucus_history::history::Type;
use caucus_tests::http::Client;
use caucus_tests::kv;
use caucus_tests::wait::pause;
use serde_json::{Value, json};

use crate::scene::RunContext;

pub(super) const LOCK: &str = "proof";

pub(super) fn play(scene: &RunContext, number: u64) {
    let mut nodes = scene.nodes();
    let mut at = number as usize;
    while !scene.recorder.is_over() {
        if turn(scene, number, &mut nodes[scene.member(at)]).is_none() {
            at += 1;
            pause();
        }
    }
}

/// Runs one acquire, write and release cycle. Returns `None` if the client should try another node.
fn turn(scene: &RunContext, number: u64, node: &mut Client) -> Option<()> {
    // Each call uses a new process name, so that a lost response cannot be attributed to a later call.
    let by = format!("locker-{number}-{}", scene.recorder.process());
    let lock = |token: &Value| json!({"lock": LOCK, "token": token});
    scene
        .recorder
        .record_event(Type::Invoke, &by, "lock", lock(&Value::Null));
    let body = json!({"ttl": 3, "wait": 2, "owner": by});
    let target = format!("/v1/locks/{LOCK}/acquire?timeout=5");
    let sent = node.try_send("POST", &target, &body);
    let Some(held) = sent
        .ok()
        .filter(|response| response.status == 200)
        .map(|a| a.json())
    else {
        scene
            .recorder
            .record_event(Type::Info, &by, "lock", lock(&Value::Null));
        return None;
    };
    let token = &held["token"];
    scene
        .recorder
        .record_event(Type::Ok, &by, "lock", lock(token));
    scene
        .recorder
        .record_event(Type::Invoke, &by, "guarded", lock(token));
    let step = json!({
        "if": [{"key": held["key"], "create_revision": token}],
        "then": [{"put": {"key": "/guarded/a", "value": token}}],
    });
    let kind = match kv::txn(node, &step) {
        Some((200, response)) if response["succeeded"] == json!(true) => Type::Ok,
        Some((200, _)) => Type::Fail,
        _ => Type::Info,
    };
    scene
        .recorder
        .record_event(kind, &by, "guarded", lock(token));
    let target = format!("/v1/locks/{LOCK}/release?timeout=5");
    let released = node.try_send("POST", &target, &held);
    released
        .ok()
        .filter(|response| response.status < 500)
        .map(|_| ())
}
