//! The read workload: gets and listings at every consistency level, while cross-group transactions and single writes
//! change different keys of the same directories.

use std::sync::Arc;

use caucus_history::history::{Line, Process, Type};
use caucus_history::record::line;
use caucus_tests::random::Random;
use caucus_tests::wait::pause;
use caucus_tests::{http, kv};
use serde_json::{Value, json};

use crate::client::{Client, read_value};
use crate::scene::RunContext;
use crate::sets::items;

const READERS: u64 = 3;
/// The number of readers that race with a move or a rule change.
const RACING_READERS: u64 = 6;
/// The number of directories, which spread a transaction over the groups.
const DIRECTORIES: u64 = 3;
/// The number of values after which the workload switches to new directories.
const ERA: u64 = 4000;
const GLOBAL: &str = "&consistency=global";
const SERIALIZABLE: &str = "&consistency=serializable";

/// Runs all clients of the workload until the run is over.
pub(super) fn play(scene: &RunContext) {
    std::thread::scope(|scope| {
        for number in 0..2 {
            scope.spawn(move || write(scene, number));
        }
        for number in 0..READERS {
            scope.spawn(move || read(scene, number));
        }
    });
}

/// Reads an absent key throughout `set_rule`, which receives its prefix, and throughout its first write. A read that
/// used the old rule must not hide the key from later reads.
pub(super) fn around_rule(scene: &RunContext, set_rule: impl FnOnce(&str)) {
    let value = scene.recorder.value();
    let prefix = format!("/p/ruled{value}/");
    let key = format!("{prefix}k");
    let read = |number, is_running: &dyn Fn() -> bool| {
        let mut reader = RecordingReader::new(scene, value + number);
        while is_running() {
            reader.get(&key);
            pause();
        }
        (0..3).for_each(|_| reader.get(&key));
    };
    repeat_during(read, || {
        set_rule(&prefix);
        Client::new(scene, 0).run(Vec::new(), vec![json!(["w", key, value])]);
    });
}

/// Repeats `read` on several threads until `change` returns or panics. `read` receives the number of its thread, and a
/// function that returns whether `change` is still running.
pub(super) fn repeat_during(read: impl Fn(u64, &dyn Fn() -> bool) + Sync, change: impl FnOnce()) {
    std::thread::scope(|scope| {
        let running = Arc::new(());
        for number in 0..RACING_READERS {
            let (running, read) = (Arc::downgrade(&running), &read);
            scope.spawn(move || {
                let is_running = || running.strong_count() > 0;
                while is_running() {
                    read(number, &is_running);
                    pause();
                }
            });
        }
        change();
    });
}

fn prefix(value: u64) -> String {
    format!("/p/hot{}.", value / ERA)
}

/// Client 0 writes the keys `t` in one transaction. The other one changes the keys `w`, which that transaction does not
/// lock, so its revisions can overtake the commit.
fn write(scene: &RunContext, number: u64) {
    let mut client = Client::new(scene, number as usize);
    let mut random = Random::nth(scene.seed, 800 + number);
    while !scene.recorder.is_over() {
        let value = scene.recorder.value();
        let prefix = prefix(value);
        let single = format!("{prefix}{}/w", random.below(DIRECTORIES));
        let part = |directory| json!(["w", format!("{prefix}{directory}/t"), value]);
        let steps = match (number, random.below(4)) {
            (0, _) => (0..DIRECTORIES).map(part).collect(),
            (_, 0) => vec![json!(["d", single])],
            _ => vec![json!(["w", single, value])],
        };
        client.run(Vec::new(), steps);
        pause();
    }
}

fn read(scene: &RunContext, number: u64) {
    let mut reader = RecordingReader::new(scene, 810 + number);
    while !scene.recorder.is_over() {
        let prefix = prefix(scene.recorder.value());
        let directory = format!("{prefix}{}/", reader.random.below(DIRECTORIES));
        match reader.random.below(10) {
            0 => reader.get(&format!("{directory}t")),
            1 | 2 => reader.get(&format!("{directory}w")),
            3 => reader.list(json!({"prefix": prefix, "unit": "directory"}), ""),
            4 => reader.list(json!({"prefix": prefix, "near": true}), SERIALIZABLE),
            _ => reader.list(json!({"prefix": directory, "directory": true}), ""),
        }
        (0..2).for_each(|_| pause());
    }
}

/// A client that reads through random nodes, and records the revision of each response.
pub(super) struct RecordingReader<'s> {
    scene: &'s RunContext,
    nodes: Vec<http::Client>,
    random: Random,
}

impl<'s> RecordingReader<'s> {
    pub(super) fn new(scene: &'s RunContext, number: u64) -> RecordingReader<'s> {
        RecordingReader {
            scene,
            nodes: scene.nodes(),
            random: Random::nth(scene.seed, number),
        }
    }

    fn request(&mut self, target: &str) -> Option<http::HttpResponse> {
        let at = self.scene.member(self.random.below(60) as usize);
        self.nodes[at].request("GET", target, &[], b"").ok()
    }

    /// Reads a register at a random consistency level.
    pub(super) fn get(&mut self, key: &str) {
        let recorder = &self.scene.recorder;
        let consistency = ["", "", GLOBAL, SERIALIZABLE][self.random.below(4) as usize];
        let by = Process::Client(recorder.process());
        let mut entry = line(Type::Invoke, by, "txn", json!([["r", key, null]]));
        entry.stale = consistency == SERIALIZABLE;
        recorder.write(entry.clone());
        let response = self.request(&format!("{}?timeout=3{consistency}", kv::path(key)));
        let Some(response) = response.filter(|it| matches!(it.status, 200 | 404)) else {
            entry.kind = Type::Fail;
            return recorder.write(entry);
        };
        let revision = response.header("caucus-revision").expect("a revision");
        let revision: u64 = revision.parse().expect("a number");
        let item = match response.status {
            200 => response.json(),
            _ => Value::Null,
        };
        recorder.write(Line {
            kind: Type::Ok,
            value: json!([["r", key, read_value(&item)]]),
            mods: vec![item["revision"].as_u64().unwrap_or(0)],
            rev: (!consistency.is_empty()).then_some(revision),
            at_least: consistency.is_empty().then_some(revision),
            ..entry
        });
    }

    /// Lists a prefix. `listing` is the value of the `list` line.
    pub(super) fn list(&mut self, mut listing: Value, consistency: &str) {
        let recorder = &self.scene.recorder;
        let by = format!("lister-{}", recorder.process());
        recorder.record_event(Type::Invoke, &by, "list", listing.clone());
        let prefix = kv::encoded(listing["prefix"].as_str().expect("a prefix"));
        let response = self.request(&format!("/v1/kv?timeout=3&prefix={prefix}{consistency}"));
        let Some(response) = response.filter(|it| it.status == 200) else {
            return recorder.record_event(Type::Info, &by, "list", listing);
        };
        let page = response.json();
        assert!(page["cursor"].is_null(), "the keys fit in one page");
        listing["items"] = items(&page["items"]).into();
        recorder.record_event_at(Type::Ok, &by, "list", listing, page["revision"].as_u64());
    }
}
