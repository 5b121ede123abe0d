//! Watchers that reconnect to another node whenever their stream ends.

use std::sync::atomic::{AtomicU64, Ordering};

use caucus_history::history::Type;
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::pause;
use serde_json::{Value, json};

use crate::scene::RunContext;

/// Records the received events from the first revision up to the revision that is eventually stored in `until`.
pub(super) fn watch(scene: &RunContext, number: usize, prefix: &str, until: &AtomicU64) {
    let name = format!("watcher-{number}");
    let mut last = None;
    let mut at = number;
    let is_done = |last: Option<u64>| {
        let until = until.load(Ordering::Acquire);
        until > 0 && last >= Some(until)
    };
    while !is_done(last) {
        at += 1;
        let address = &scene.addresses[scene.member(at)];
        let query = format!("/v1/watch?prefix={prefix}&from=1&progress=1");
        let Ok(Ok(mut watching)) = NdjsonMessages::try_open(address, &query, last) else {
            pause();
            continue;
        };
        watching.set_response_timeout(std::time::Duration::from_secs(5));
        while !is_done(last) {
            let Ok(Some(message)) = watching.message() else {
                break;
            };
            if message["event"] == "end" {
                assert_ne!(message["code"], "compacted", "{message}");
                break;
            }
            let revision = message["revision"].as_u64().expect("a revision");
            let events: Vec<Value> = registers(&message);
            let received = json!({
                "watch": name, "prefix": written(prefix), "from": 1, "events": events, "through": revision,
            });
            scene
                .recorder
                .record_event(Type::Ok, &name, "watch", received);
            last = Some(revision);
        }
    }
}

/// Narrows a watched prefix to the keys whose writes are all recorded in the history.
fn written(prefix: &str) -> &str {
    match prefix {
        "/" => "/p/",
        prefix => prefix,
    }
}

/// Whether a key is a register of the history. Lists are checked through their reads instead.
pub(super) fn is_register(key: &str) -> bool {
    let is_list = key.rsplit('/').next().unwrap_or_default().starts_with('l');
    key.starts_with(written("/")) && !is_list
}

/// Returns the register events of a message.
pub(super) fn registers(message: &Value) -> Vec<Value> {
    let changes = message["changes"].as_array().into_iter().flatten();
    let changes = changes.filter(|change| is_register(change["key"].as_str().expect("a key")));
    let event = |change: &Value| {
        let value = match change["type"].as_str() {
            Some("delete") => Value::Null,
            _ => change["value"].clone(),
        };
        json!([change["revision"], change["key"], value])
    };
    changes.map(event).collect()
}
