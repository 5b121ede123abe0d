//! The counter workload: each increment is counted once, however often it is retried.

use caucus_history::history::Type;
use caucus_history::record::TxnCompletion;
use caucus_tests::random::Random;
use caucus_tests::wait::pause;
use serde_json::json;

use crate::client::Client;
use crate::scene::RunContext;

const COUNTERS: u64 = 4;

pub(super) fn play(scene: &RunContext, number: u64) {
    let mut client = Client::new(scene, number as usize);
    let mut random = Random::nth(scene.seed, 500 + number);
    while !scene.recorder.is_over() {
        let turn = scene.recorder.process();
        let by = format!("counter-{number}-{turn}");
        let counter = format!("/count{}/c", random.below(COUNTERS));
        let (begin, step) = match random.below(4) {
            0 => (
                json!({"counter": counter}),
                json!({"get": {"key": counter}}),
            ),
            _ => (
                json!({"counter": counter, "add": 1}),
                json!({"increment": {"key": counter, "by": 1}}),
            ),
        };
        scene
            .recorder
            .record_event(Type::Invoke, &by, "counter", begin.clone());
        // Some increments have no idempotency key, so their outcome stays unknown if the response is lost.
        let adds = begin["add"] == 1;
        let name = (adds && !turn.is_multiple_of(4)).then_some(&by[..]);
        match client.send_txn(&json!({"then": [step]}), name) {
            TxnCompletion::Answer((response, _)) => {
                let result = &response["results"][0];
                let is = match adds {
                    true => result["changed"]["value"].clone(),
                    false => result["get"]["items"][0]["value"].clone(),
                };
                let mut end = begin;
                end["is"] = is.as_u64().unwrap_or(0).into();
                let revision = response["revision"].as_u64();
                scene
                    .recorder
                    .record_event_at(Type::Ok, &by, "counter", end, revision);
            }
            TxnCompletion::NotApplied(_) => {
                scene
                    .recorder
                    .record_event(Type::Fail, &by, "counter", begin)
            }
            TxnCompletion::Unknown(_) => {
                scene
                    .recorder
                    .record_event(Type::Info, &by, "counter", begin)
            }
        }
        pause();
    }
}
