//! etcd key-value clients. Registers under `/r/` are written, read, compared and deleted, individually or several at
//! once. etcd has no append, so lists under `/l/` are read and then written back if they have not changed.

use caucus_history::Recorder;
use caucus_history::history::Type;
use caucus_history::record::{ClientLog, RecordedResponse, TxnCompletion, elements};
use caucus_tests::random::Random;
use caucus_tests::wait::pause;
use serde_json::{Value, json};

use crate::gateway::{EtcdGatewayClient, Failed, decode, encode, number, range, revision};

pub(super) const REGISTERS: &str = "/r/";
const KEYS: u64 = 8;
/// The number of values after which the workload switches to new lists.
const NUMBERS: u64 = 2000;

pub(super) struct Client<'s> {
    recorder: &'s Recorder,
    members: Vec<EtcdGatewayClient>,
    at: usize,
    log: ClientLog,
}

/// Runs operations until the run ends, failing over between the members.
pub(super) fn play(recorder: &Recorder, addresses: &[String], seed: u64, client: u64) {
    let mut random = Random::nth(seed, client);
    let mut client = Client::new(recorder, addresses, client as usize);
    while !recorder.is_over() {
        client.act(&mut random);
    }
}

fn two(random: &mut Random, prefix: &str) -> [String; 2] {
    let first = random.below(KEYS);
    let second = (first + 1 + random.below(KEYS - 1)) % KEYS;
    [format!("{prefix}{first}"), format!("{prefix}{second}")]
}

impl<'s> Client<'s> {
    pub(super) fn new(recorder: &'s Recorder, addresses: &[String], at: usize) -> Client<'s> {
        Client {
            recorder,
            members: addresses
                .iter()
                .map(|to| EtcdGatewayClient::with_short_timeout(to))
                .collect(),
            at,
            log: ClientLog::new(recorder),
        }
    }

    fn act(&mut self, random: &mut Random) {
        let value = Value::from(self.recorder.value());
        let [one, other] = two(random, REGISTERS);
        // Each read returns a whole list, so switch to new lists before they grow long.
        let [list, more] = two(random, &format!("/l/{}/", self.recorder.value() / NUMBERS));
        match random.below(10) {
            0 | 1 => self.run(vec![], vec![json!(["w", one, value])]),
            2 => self.run(vec![], vec![json!(["r", one, null])]),
            3 | 4 => {
                let expected = self.log.seen(&one);
                self.run(
                    vec![(one.clone(), expected)],
                    vec![json!(["w", one, value])],
                )
            }
            5 => self.run(
                vec![],
                vec![json!(["r", other, null]), json!(["w", one, value])],
            ),
            6 => self.run(
                vec![],
                vec![json!(["r", one, null]), json!(["r", other, null])],
            ),
            7 => self.run(vec![], vec![json!(["d", one])]),
            8 => self.append(
                &[&list, &more],
                vec![json!(["append", list, value]), json!(["r", more, null])],
            ),
            _ => self.append(
                &[&list, &more],
                vec![json!(["r", list, null]), json!(["r", more, null])],
            ),
        };
    }

    /// Writes a register. Returns the revision if the write was acknowledged.
    pub(super) fn write(&mut self, key: &str, value: Value) -> Option<u64> {
        self.run(vec![], vec![json!(["w", key, value])])
    }

    /// Deletes a register.
    pub(super) fn delete(&mut self, key: &str) -> Option<u64> {
        self.run(vec![], vec![json!(["d", key])])
    }

    /// Runs a transaction. Returns its revision if a response arrived.
    fn run(&mut self, compares: Vec<(String, Value)>, steps: Vec<Value>) -> Option<u64> {
        let body = json!({
            "compare": compares.iter().map(compare).collect::<Vec<Value>>(),
            "success": steps.iter().map(operation).collect::<Vec<Value>>(),
        });
        let begin = self.log.begin(self.recorder, compares, steps.clone(), None);
        let ended = self.send_txn(&body, &steps);
        let ended = ended.map(|response| answered(steps, &response));
        self.log.end(self.recorder, begin, ended)?.rev
    }

    /// Reads lists and writes them back with the appended elements, provided that none has changed.
    fn append(&mut self, keys: &[&str], steps: Vec<Value>) -> Option<u64> {
        let begin = self
            .log
            .begin(self.recorder, Vec::new(), steps.clone(), None);
        let ended = self.read_and_append(keys, steps);
        self.log.end(self.recorder, begin, ended)?.rev
    }

    fn read_and_append(&mut self, keys: &[&str], mut steps: Vec<Value>) -> TxnCompletion {
        let gets: Vec<Value> = keys.iter().map(|key| json!(["r", key])).collect();
        let body = json!({"success": gets.iter().map(operation).collect::<Vec<Value>>()});
        let read = match self.send_txn(&body, &gets) {
            TxnCompletion::Answer(read) => read,
            TxnCompletion::NotApplied(why) | TxnCompletion::Unknown(why) => {
                return TxnCompletion::NotApplied(why);
            }
        };
        let (mut compares, mut puts) = (Vec::new(), Vec::new());
        for (at, (key, step)) in keys.iter().zip(&mut steps).enumerate() {
            let found = &read["responses"][at]["response_range"]["kvs"][0];
            let text = decode(&found["value"]);
            let changed = number(&found["mod_revision"]).to_string();
            compares.push(json!({"key": encode(key), "target": "MOD", "mod_revision": changed}));
            if step[0] == "append" {
                let text = format!("{text}{},", step[2]);
                puts.push(json!({"request_put": {"key": encode(key), "value": encode(&text)}}));
            } else {
                step[2] = elements(&text);
            }
        }
        let whole = |response: &Value, steps| RecordedResponse {
            revision: Some(revision(response)),
            steps,
            ..RecordedResponse::default()
        };
        if puts.is_empty() {
            return TxnCompletion::Answer(whole(&read, steps));
        }
        let body = json!({"compare": compares, "success": puts});
        match self.send_txn(&body, &steps) {
            TxnCompletion::Answer(response) if response["succeeded"] != json!(true) => {
                TxnCompletion::NotApplied("a concurrent write changed the list".to_owned())
            }
            ended => ended.map(|response| whole(&response, steps)),
        }
    }

    /// Sends a transaction with these steps to a member, and switches to the next member if it fails.
    fn send_txn(&mut self, body: &Value, steps: &[Value]) -> TxnCompletion<Value> {
        let at = self.at % self.members.len();
        let ended = match self.members[at].call("kv/txn", body) {
            Ok(response) => return TxnCompletion::Answer(response),
            // A read-only transaction changes nothing, whatever its outcome.
            Err(Failed::Unknown(why)) if steps.iter().any(|step| step[0] != "r") => {
                TxnCompletion::Unknown(why)
            }
            Err(Failed::Never(why) | Failed::Unknown(why)) => TxnCompletion::NotApplied(why),
        };
        self.at += 1;
        pause();
        ended
    }
}

/// Extracts the results of a transaction's steps.
fn answered(mut steps: Vec<Value>, answer: &Value) -> RecordedResponse {
    let held = answer["succeeded"] == json!(true);
    let mut mods = Vec::new();
    if held {
        let responses = answer["responses"].as_array().expect("responses");
        let read = steps.iter_mut().zip(responses);
        mods = read.map(|(step, response)| learn(step, response)).collect();
    }
    RecordedResponse {
        revision: Some(revision(answer)),
        held: Some(held),
        steps,
        mods,
        ..RecordedResponse::default()
    }
}

/// Fills in the value that a step read and returns its modification revision.
fn learn(step: &mut Value, response: &Value) -> u64 {
    match step[0].as_str() {
        Some("r") => {
            let found = &response["response_range"]["kvs"][0];
            let written = number(&found["mod_revision"]);
            if written > 0 {
                step[2] = register(found);
            }
            written
        }
        // A delete that found nothing has no revision of its own, so record it as a read of an absent key.
        Some("d") if number(&response["response_delete_range"]["deleted"]) == 0 => {
            *step = json!(["r", step[1], null]);
            0
        }
        _ => 0,
    }
}

fn compare((key, value): &(String, Value)) -> Value {
    match value {
        Value::Null => json!({"key": encode(key), "target": "VERSION", "version": "0"}),
        value => {
            json!({"key": encode(key), "target": "VALUE", "value": encode(&value.to_string())})
        }
    }
}

fn operation(step: &Value) -> Value {
    let key = encode(step[1].as_str().expect("a key"));
    match step[0].as_str() {
        Some("r") => json!({"request_range": {"key": key}}),
        Some("w") => {
            json!({"request_put": {"key": key, "value": encode(&step[2].to_string())}})
        }
        _ => json!({"request_delete_range": {"key": key}}),
    }
}

/// Returns the value of a register.
pub(super) fn register(found: &Value) -> Value {
    serde_json::from_str(&decode(&found["value"])).expect("the register holds a number")
}

/// Records the final state of all registers and lists.
pub(super) fn read_last(recorder: &Recorder, gateway: &mut EtcdGatewayClient) {
    let read = gateway.must("kv/range", &range("/"));
    let found = read["kvs"].as_array().into_iter().flatten();
    let entry = |found: &Value| {
        let changed = number(&found["mod_revision"]);
        let key = decode(&found["key"]);
        let value = match key.starts_with(REGISTERS) {
            true => register(found),
            false => elements(&decode(&found["value"])),
        };
        json!([key, value, changed])
    };
    let state: Vec<Value> = found.map(entry).collect();
    let last = Some(revision(&read));
    recorder.record_event_at(Type::Ok, "harness", "final", state.into(), last);
}
