//! A client that records its operations and their outcomes.

use caucus_history::history::Position;
use caucus_history::record::{ClientLog, RecordedResponse, TxnCompletion, elements};
use caucus_tests::http;
use caucus_tests::wait::pause;
use serde_json::{Value, json};

use crate::scene::RunContext;

/// The maximum number of attempts for a request that has an idempotency key and an unknown outcome.
const ATTEMPTS_MAX: usize = 4;

pub(super) struct Client<'s> {
    scene: &'s RunContext,
    nodes: Vec<http::Client>,
    at: usize,
    log: ClientLog,
}

/// The result of a completed transaction.
pub(super) struct CompletedTxn {
    pub(super) revision: Option<u64>,
    /// The value that each read step returned.
    pub(super) read: Vec<Value>,
}

/// Returns a register's value or a list's elements.
pub(super) fn read_value(item: &Value) -> Value {
    match &item["value"] {
        Value::String(list) => elements(list),
        other => other.clone(),
    }
}

impl<'s> Client<'s> {
    pub(super) fn new(scene: &'s RunContext, at: usize) -> Client<'s> {
        Client {
            scene,
            nodes: scene.nodes(),
            at,
            log: ClientLog::new(&scene.recorder),
        }
    }

    /// Returns the last value that this client read from or wrote to a register.
    pub(super) fn seen(&self, key: &str) -> Value {
        self.log.seen(key)
    }

    /// Writes a key that all watchers see. Returns the revision if the write was acknowledged.
    pub(super) fn write_last(&mut self) -> Option<u64> {
        let value = self.scene.recorder.value();
        let done = self.run(Vec::new(), vec![json!(["w", "/p/0/r0", value])]);
        done.and_then(|done| done.revision)
    }

    /// Runs a transaction and records its outcome. Returns the result if a response arrived.
    pub(super) fn run(
        &mut self,
        compares: Vec<(String, Value)>,
        steps: Vec<Value>,
    ) -> Option<CompletedTxn> {
        let recorder = &self.scene.recorder;
        let body = json!({
            "if": compares.iter().map(compare).collect::<Vec<Value>>(),
            "then": steps.iter().map(step).collect::<Vec<Value>>(),
        });
        let name = recorder.name(&steps);
        let begin = self
            .log
            .begin(recorder, compares, steps.clone(), name.clone());
        let ended = self.send_txn(&body, name.as_deref());
        let ended = ended.map(|(response, at)| answered(steps, &response, at));
        let Some(end) = self.log.end(recorder, begin, ended) else {
            pause();
            return None;
        };
        let steps = end.value.as_array().into_iter().flatten();
        Some(CompletedTxn {
            revision: end.rev,
            read: steps.map(|step| step[2].clone()).collect(),
        })
    }

    /// Sends a transaction, failing over to the next node on errors.
    pub(super) fn send_txn(
        &mut self,
        body: &Value,
        name: Option<&str>,
    ) -> TxnCompletion<(Value, Option<Position>)> {
        let mut unknown = None;
        for _ in 0..ATTEMPTS_MAX {
            let at = self.scene.member(self.at);
            let sent = self.nodes[at].try_send_as(name, ("POST", "/v1/txn?timeout=3"), body);
            match sent {
                Ok(response) if response.status == 200 => {
                    let at = response.header("caucus-position").map(position);
                    return TxnCompletion::Answer((response.json(), at));
                }
                Ok(response) if response.json()["outcome"] == "not_applied" => {
                    if unknown.is_none() {
                        return TxnCompletion::NotApplied(response.text());
                    }
                }
                Ok(response) => unknown = Some(response.text()),
                Err(error) => unknown = Some(error.to_string()),
            }
            self.at += 1;
            pause();
            // A request without an idempotency key is not retried. A read without a response is harmless.
            if name.is_none() {
                break;
            }
        }
        TxnCompletion::Unknown(unknown.unwrap_or_default())
    }
}

/// Extracts the results of a transaction's steps.
fn answered(mut steps: Vec<Value>, response: &Value, at: Option<Position>) -> RecordedResponse {
    let held = response["succeeded"].as_bool();
    if response["results_forgotten"] == true {
        // The checkers still judge the branch, the revision and the writes.
        steps.retain(|step| step[0] != "r");
    }
    let mut mods = Vec::new();
    if held == Some(true) {
        let results = response["results"].as_array().expect("results");
        for (step, result) in steps.iter_mut().zip(results) {
            let mut changed = 0;
            if step[0] == "r" {
                let item = &result["get"]["items"][0];
                changed = item["revision"].as_u64().unwrap_or(0);
                step[2] = read_value(item);
            }
            mods.push(changed);
        }
    }
    RecordedResponse {
        revision: response["revision"].as_u64(),
        at,
        held,
        steps,
        mods,
    }
}

/// Parses `group=1, epoch=2, term=3, index=4`.
fn position(text: &str) -> Position {
    let numbers = text.split(", ").map(|field| {
        let number = field
            .split_once('=')
            .and_then(|(_, number)| number.parse().ok());
        number.unwrap_or_else(|| panic!("invalid position {text:?}"))
    });
    let numbers: Vec<u64> = numbers.collect();
    let [group, epoch, term, index] = numbers[..] else {
        panic!("invalid position {text:?}");
    };
    Position {
        group: u32::try_from(group).expect("a group's number"),
        epoch,
        term,
        index,
    }
}

fn compare((key, value): &(String, Value)) -> Value {
    match value {
        Value::Null => json!({"key": key, "version": 0}),
        value => json!({"key": key, "value": value}),
    }
}

fn step(step: &Value) -> Value {
    let (key, value) = (&step[1], &step[2]);
    match step[0].as_str() {
        Some("r") => json!({"get": {"key": key}}),
        Some("w") => json!({"put": {"key": key, "value": value}}),
        Some("d") => json!({"delete": {"key": key}}),
        _ => json!({"append": {"key": key, "text": format!("{value},")}}),
    }
}
