//! A watcher that uses etcd's Watch service. Like etcd's Go client, it resumes after the last revision that it received.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use caucus_history::history::Type;
use caucus_tests::stream::ResponseLines;
use caucus_tests::wait::pause;
use serde_json::{Value, json};

use crate::scene::RunContext;
use crate::watchers::is_register;

const NAME: &str = "etcd-watcher";
/// The number of messages after which the watcher reconnects. Each connection requests one progress notification.
const MESSAGES_MAX: usize = 100;

/// Records the received events from the first revision up to the revision that is eventually stored in `until`.
pub(super) fn watch(scene: &RunContext, until: &AtomicU64) {
    let (mut last, mut at) = (0, 0);
    let is_done = |last: u64| (1..=last).contains(&until.load(Ordering::Acquire));
    while !is_done(last) {
        at += 1;
        let create = json!({"create_request": {
            "key": STANDARD.encode("/p/"), "range_end": STANDARD.encode("/p0"),
            "start_revision": last + 1, "progress_notify": true,
        }});
        let body = format!("{create}{}", json!({"progress_request": {}}));
        let address = &scene.addresses[scene.member(at)];
        let opened = ResponseLines::open(address, ("POST", "/v3/watch"), &[], body.as_bytes());
        let Ok(Ok(mut stream)) = opened else {
            pause();
            continue;
        };
        stream.set_response_timeout(Duration::from_secs(5));
        for _ in 0..MESSAGES_MAX {
            let Ok(Some(line)) = stream.line() else {
                break;
            };
            let message: Value = serde_json::from_slice(&line).expect("JSON");
            let response = &message["result"];
            if response.is_null() || response["canceled"] == true {
                assert!(response["compact_revision"].is_null(), "{message}");
                pause();
                break;
            }
            if response["created"] != true {
                last = record(scene, response);
            }
            if is_done(last) {
                return;
            }
        }
    }
}

/// Records a response with events or a progress notification, and returns the revision to resume after.
fn record(scene: &RunContext, response: &Value) -> u64 {
    let all = response["events"].as_array().map_or(&[][..], Vec::as_slice);
    let through = match all.last() {
        Some(event) => number(&event["kv"]["mod_revision"]),
        None => number(&response["header"]["revision"]),
    };
    let events = all.iter().filter_map(|event| {
        let key = text(&event["kv"]["key"]);
        let value = || match event["type"] == "DELETE" {
            true => Value::Null,
            false => text(&event["kv"]["value"]).parse().expect("JSON"),
        };
        is_register(&key).then(|| json!([number(&event["kv"]["mod_revision"]), key, value()]))
    });
    let events: Vec<Value> = events.collect();
    let received =
        json!({"watch": NAME, "prefix": "/p/", "from": 1, "events": events, "through": through});
    scene
        .recorder
        .record_event(Type::Ok, NAME, "watch", received);
    through
}

/// Parses a 64-bit integer, which the gateway encodes as a string, and omits if it is 0.
fn number(value: &Value) -> u64 {
    value.as_str().map_or(0, |it| it.parse().expect("a number"))
}

fn text(value: &Value) -> String {
    let bytes = STANDARD.decode(value.as_str().expect("a string"));
    String::from_utf8(bytes.expect("base64")).expect("text")
}
