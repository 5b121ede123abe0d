//! The set workload: some clients add elements, and others list a whole set across all groups at one revision.

use caucus_history::history::Type;
use caucus_tests::kv::encoded;
use caucus_tests::random::Random;
use caucus_tests::wait::pause;
use serde_json::{Value, json};

use crate::client::{Client, read_value};
use crate::scene::RunContext;

/// The number of values after which the workload starts a new set.
const ERA: u64 = 2000;
/// The number of directories per set, which spread the set over the groups.
const PARTS: u64 = 5;

fn prefix(era: u64) -> String {
    format!("/p/set{era}.")
}

pub(super) fn add(scene: &RunContext, number: u64) {
    let mut client = Client::new(scene, number as usize);
    let mut random = Random::nth(scene.seed, 300 + number);
    while !scene.recorder.is_over() {
        let value = scene.recorder.value();
        let (set, part) = (prefix(value / ERA), random.below(PARTS));
        let key = format!("{set}{part}/element{value}");
        client.run(Vec::new(), vec![json!(["w", key, value])]);
        // Throttle: the other workloads are more informative, and sets grow large.
        (0..5).for_each(|_| pause());
    }
}

pub(super) fn look(scene: &RunContext, number: u64) {
    let mut nodes = scene.nodes();
    let mut random = Random::nth(scene.seed, 310 + number);
    let mut turn = 0;
    while !scene.recorder.is_over() {
        let era = scene.recorder.value() / ERA;
        let prefix = prefix(era.saturating_sub(random.below(2)));
        let by = format!("looker-{number}-{turn}");
        turn += 1;
        let begin = json!({"prefix": prefix});
        scene
            .recorder
            .record_event(Type::Invoke, &by, "list", begin.clone());
        let node = &mut nodes[scene.member(random.below(60) as usize)];
        let target = format!(
            "/v1/kv?limit=10000&consistency=global&timeout=3&prefix={}",
            encoded(&prefix)
        );
        let response = node.request("GET", &target, &[], b"");
        match response.ok().filter(|response| response.status == 200) {
            Some(response) => {
                let page = response.json();
                assert!(page["cursor"].is_null(), "a set fits in one page");
                let (items, revision) = (items(&page["items"]), page["revision"].as_u64());
                let all = json!({"prefix": prefix, "items": items});
                scene
                    .recorder
                    .record_event_at(Type::Ok, &by, "list", all, revision);
            }
            None => scene.recorder.record_event(Type::Info, &by, "list", begin),
        }
        (0..10).for_each(|_| pause());
    }
}

/// Returns the key, value and revision of each item.
pub(super) fn items(items: &Value) -> Vec<Value> {
    let items = items.as_array().expect("items").iter();
    items
        .map(|item| json!([item["key"], read_value(item), item["revision"]]))
        .collect()
}
