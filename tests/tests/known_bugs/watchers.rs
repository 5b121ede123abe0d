//! Watchers that record etcd's messages in the history.

use caucus_history::Recorder;
use std::sync::atomic::{AtomicU64, Ordering};

use caucus_history::history::Type;
use caucus_tests::random::Random;
use caucus_tests::wait::pause;
use serde_json::{Value, json};

use crate::clients::{REGISTERS, register};
use crate::gateway::{GatewayWatchStream, decode, number, revision};

/// A logical watch of registers from a start revision. It continues across reconnects.
#[derive(Clone)]
pub(super) struct RecordedWatch {
    name: String,
    prefix: String,
    from: u64,
    /// The last revision that the watch has received.
    pub(super) last: u64,
}

impl RecordedWatch {
    pub(super) fn new(recorder: &Recorder, prefix: &str, from: u64) -> RecordedWatch {
        RecordedWatch {
            name: format!("watch-{}", recorder.value()),
            prefix: prefix.to_owned(),
            from,
            last: from.saturating_sub(1),
        }
    }

    /// Opens the watch, or resumes it after the last received revision. If `progress` is set, also requests a progress
    /// notification.
    pub(super) fn open(
        &self,
        address: &str,
        progress: bool,
    ) -> std::io::Result<GatewayWatchStream> {
        let mut requests = vec![GatewayWatchStream::create(&self.prefix, self.last + 1)];
        if progress {
            requests.push(GatewayWatchStream::progress_request());
        }
        GatewayWatchStream::open(address, &requests)
    }

    /// Records a message. If the watch was cancelled by a compaction, returns the revision to restart from.
    pub(super) fn take(&mut self, recorder: &Recorder, message: &Value) -> Option<u64> {
        if message["canceled"] == json!(true) {
            return Some(number(&message["compact_revision"]));
        }
        let events: Vec<Value> = message["events"]
            .as_array()
            .into_iter()
            .flatten()
            .map(event)
            .collect();
        // A message with events does not guarantee completeness up to its header revision. A message without events
        // does.
        let through = match (events.last(), message["created"] == json!(true)) {
            (Some(last), _) => last[0].as_u64().unwrap_or(0),
            (None, true) => return None,
            (None, false) => revision(message),
        };
        self.last = through;
        let received = json!({
            "watch": self.name, "prefix": self.prefix, "from": self.from,
            "events": events, "through": through,
        });
        recorder.record_event(Type::Ok, &self.name, "watch", received);
        None
    }
}

fn event(event: &Value) -> Value {
    let kv = &event["kv"];
    let value = match event["type"].as_str() {
        Some("DELETE") => Value::Null,
        _ => register(kv),
    };
    json!([number(&kv["mod_revision"]), decode(&kv["key"]), value])
}

/// The behaviour of a watcher.
#[derive(Debug, Clone, Copy)]
pub(super) struct WatcherOptions {
    /// Whether the watcher requests a progress notification each time it opens a watch.
    pub(super) progress: bool,
    /// The maximum number of messages to read before reconnecting, possibly to another member. 0 means no limit.
    pub(super) messages: u64,
}

/// Watches all registers up to the revision that is eventually stored in `until`. After a compaction, restarts at the
/// first retained revision, as etcd's clients do.
pub(super) fn watch(
    recorder: &Recorder,
    addresses: &[String],
    seed: u64,
    manner: WatcherOptions,
    until: &AtomicU64,
) {
    let mut random = Random::nth(seed, 77);
    let mut received = RecordedWatch::new(recorder, REGISTERS, 1);
    let mut at = random.below(addresses.len() as u64) as usize;
    let is_done = |received: &RecordedWatch| {
        let until = until.load(Ordering::Acquire);
        until > 0 && received.last >= until
    };
    while !is_done(&received) {
        at += 1;
        let Ok(mut watch) = received.open(&addresses[at % addresses.len()], manner.progress) else {
            pause();
            continue;
        };
        let mut left = match manner.messages {
            0 => u64::MAX,
            most => 2 + random.below(most),
        };
        while left > 0 && !is_done(&received) {
            let Ok(Some(message)) = watch.message() else {
                break;
            };
            if let Some(first) = received.take(recorder, &message) {
                received = RecordedWatch::new(recorder, REGISTERS, first);
                break;
            }
            left -= 1;
        }
    }
}
