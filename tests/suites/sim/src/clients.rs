//! Clients that write, read and compare keys across many groups.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use caucus_api::shard::change::By;
use caucus_api::shard::compare::Target;
use caucus_api::shard::{Item, RangeRead, Record, Span, Txn};
use caucus_api::txn::TxnBuilder;
use caucus_api::{TxnOp, TxnOpResponse};
use caucus_history::record::{ClientLog, RecordedResponse, TxnCompletion, elements};
use caucus_planted::NameProfile;
use caucus_router::{IdempotencyKey, Outcome, Router, Transacted};
use prost::Message as _;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::plan::SimPlan;
use crate::scene::{Scene, deadline, place, put};

/// The number of operations in one visit to a directory.
const VISIT: u64 = 16;
/// The maximum pause between the operations of a visit, in ms.
const VISIT_PAUSE: u64 = 120;
/// The number of writes of a client that discards responses.
const REPEATED_WRITES: u64 = 4;
/// The maximum delay before such a client repeats a request, in ms. A range can move in that time.
const REPEAT_DELAY_MAX: u64 = 1500;
/// The number of registers per directory, and also the number of lists.
const KEYS: u64 = 2;
/// The maximum number of attempts of a request with an idempotency key while its outcome is unknown.
const ATTEMPTS_MAX: usize = 4;
/// The key of the last write of a run.
pub(crate) const LAST_KEY: &str = "/p/0/r0";

pub(crate) struct Client {
    scene: Arc<Scene>,
    router: Router,
    log: ClientLog,
    random: fastrand::Rng,
    /// The only directory that the client uses, if it is restricted to one.
    directory: Option<u64>,
    /// If set, the client discards the first response to a request with an idempotency key, and repeats the request
    /// after this delay.
    repeat_delay: Option<Duration>,
}

/// Returns the stored text of a register value. Every third value is padded so that it is stored separately from its
/// key.
pub(crate) fn register_text(number: u64) -> String {
    let width = if number.is_multiple_of(3) { 1100 } else { 0 };
    format!("{number:<width$}")
}

fn text_of(number: &Value) -> String {
    register_text(number.as_u64().expect("a register holds a number"))
}

/// Decodes a record as a register's number or a list's elements.
pub(crate) fn read_value(key: &str, record: Option<&Record>) -> Value {
    let Some(record) = record else {
        return Value::Null;
    };
    let text = std::str::from_utf8(&record.value).expect("ours");
    match is_list(key) {
        true => elements(text),
        false => match text.trim_end().parse::<u64>() {
            Ok(number) if text == register_text(number) => Value::from(number),
            Ok(_) | Err(_) => panic!("{key} has a value that no client wrote: {record:?}"),
        },
    }
}

/// Converts a listing item to the history format: key, value and modification revision.
pub(crate) fn shown(item: &Item) -> Value {
    let key = std::str::from_utf8(&item.key).expect("ours");
    let record = item.record.as_ref();
    let changed = record.map_or(0, |record| record.mod_revision);
    json!([key, read_value(key, record), changed])
}

/// Returns a random register key.
pub(crate) fn register(plan: &SimPlan, random: &mut fastrand::Rng) -> String {
    key(plan, random, 'r')
}

fn key(plan: &SimPlan, random: &mut fastrand::Rng, kind: char) -> String {
    let directory = random.u64(0..plan.directories);
    key_in(plan, directory, random, kind)
}

/// With awkward names, the second key of every other directory extends the name of the first.
fn key_in(plan: &SimPlan, directory: u64, random: &mut fastrand::Rng, kind: char) -> String {
    static ENDINGS: LazyLock<Vec<String>> = LazyLock::new(|| {
        let profile = NameProfile::TEXT_KEY.without_slashes().bytes_max(64);
        profile.texts(1, 61)
    });
    let number = random.u64(0..KEYS);
    if plan.has_awkward_names && number == 1 && !directory.is_multiple_of(2) {
        let ending = &ENDINGS[(plan.seed ^ directory) as usize % ENDINGS.len()];
        return format!("/p/{directory}/{kind}0{ending}");
    }
    format!("/p/{directory}/{kind}{number}")
}

/// Whether a key is a list. List names start with `l`.
pub(crate) fn is_list(key: &str) -> bool {
    let name = key.rsplit('/').next();
    name.is_some_and(|name| name.starts_with('l'))
}

impl Client {
    pub(crate) fn new(scene: &Arc<Scene>, router: &Router) -> Client {
        let log = ClientLog::new(&scene.recorder);
        Client {
            scene: scene.clone(),
            router: router.clone(),
            random: fastrand::Rng::with_seed(scene.plan.seed ^ (log.process() + 1) << 32),
            log,
            directory: None,
            repeat_delay: None,
        }
    }

    /// Runs random operations until the workload ends.
    pub(crate) async fn play(mut self) {
        while !self.scene.recorder.is_over() {
            let pause = self.random.u64(0..self.scene.plan.think_max);
            sleep(Duration::from_millis(pause)).await;
            if self.scene.recorder.is_over() {
                return;
            }
            self.act().await;
        }
    }

    /// Runs a fixed number of operations in one directory.
    pub(crate) async fn visit(mut self, directory: u64) {
        self.directory = Some(directory);
        for _ in 0..VISIT {
            if self.scene.recorder.is_over() {
                return;
            }
            self.act().await;
            let pause = self.random.u64(0..VISIT_PAUSE);
            sleep(Duration::from_millis(pause)).await;
        }
    }

    /// Writes registers of one directory, and repeats the requests as if their responses were lost.
    pub(crate) async fn repeat_writes(mut self, directory: u64) {
        self.directory = Some(directory);
        for _ in 0..REPEATED_WRITES {
            if self.scene.recorder.is_over() {
                return;
            }
            let delay = self.random.u64(0..REPEAT_DELAY_MAX);
            self.repeat_delay = Some(Duration::from_millis(delay));
            let value = self.scene.recorder.value();
            let keys = self.two('r').into_iter().take(self.random.usize(1..=2));
            let steps: Vec<Value> = keys.map(|key| json!(["w", key, value])).collect();
            self.run(Vec::new(), steps).await;
        }
    }

    fn key(&mut self, kind: char) -> String {
        match self.directory {
            Some(directory) => key_in(&self.scene.plan, directory, &mut self.random, kind),
            None => key(&self.scene.plan, &mut self.random, kind),
        }
    }

    /// Returns two distinct keys.
    fn two(&mut self, kind: char) -> [String; 2] {
        let first = self.key(kind);
        loop {
            let second = self.key(kind);
            if second != first {
                return [first, second];
            }
        }
    }

    async fn act(&mut self) {
        let value = Value::from(self.scene.recorder.value());
        let steps = match self.random.u8(0..14) {
            0..=2 => vec![json!(["w", self.key('r'), value])],
            3 | 12 => vec![json!(["r", self.key('r'), null])],
            4 | 5 => {
                let key = self.key('r');
                let expected = self.log.seen(&key);
                let compares = vec![(key.clone(), expected)];
                self.run(compares, vec![json!(["w", key, value])]).await;
                return;
            }
            6 | 7 => {
                let [one, other] = self.two('r');
                vec![
                    json!(["r", self.key('r'), null]),
                    json!(["w", one, value]),
                    json!(["w", other, value]),
                ]
            }
            8 => {
                let [one, other] = self.two('l');
                vec![
                    json!(["append", one, value]),
                    json!(["append", other, value]),
                    json!(["r", self.key('l'), null]),
                ]
            }
            9 | 13 => {
                let [one, other] = self.two('r');
                vec![json!(["r", one, null]), json!(["r", other, null])]
            }
            10 => {
                let [one, other] = self.two('l');
                vec![json!(["r", one, null]), json!(["r", other, null])]
            }
            _ => vec![json!(["d", self.key('r')])],
        };
        self.run(Vec::new(), steps).await;
    }

    /// Performs a write that all watchers see. Returns its revision if it succeeded.
    pub(crate) async fn write_last(&mut self) -> Option<u64> {
        let value = self.scene.recorder.value();
        self.run(Vec::new(), vec![json!(["w", LAST_KEY, value])])
            .await
    }

    /// Executes and records a transaction. Returns its revision if it succeeded.
    async fn run(&mut self, compares: Vec<(String, Value)>, steps: Vec<Value>) -> Option<u64> {
        let txn = compares.iter().fold(TxnBuilder::new(), compare);
        let mut txn = steps.iter().fold(txn, step).build();
        let recorder = &self.scene.recorder;
        let name = recorder.name(&steps);
        let written = steps.iter().find_map(|step| step[2].as_u64());
        if self.scene.plan.has_range_reads
            && let (None, Some(value)) = (&name, written)
        {
            read_as_ranges(&mut txn, value);
        }
        let begin = self
            .log
            .begin(recorder, compares, steps.clone(), name.clone());
        let ended = self.send_txn(&txn, name.as_deref()).await;
        let ended = ended.map(|response| answered(steps, &response));
        self.log.end(&self.scene.recorder, begin, ended)?.rev
    }

    async fn send_txn(&self, txn: &Txn, name: Option<&str>) -> TxnCompletion<Transacted> {
        let mut unknown = None;
        if let (Some(name), Some(delay)) = (name, self.repeat_delay) {
            let named = Some(idempotency_key(txn, name));
            drop(self.router.txn(txn.clone(), named, deadline()).await);
            unknown = Some("the first response was discarded".to_owned());
            sleep(delay).await;
        }
        for _ in 0..ATTEMPTS_MAX {
            let named = name.map(|name| idempotency_key(txn, name));
            let sent = self.router.txn(txn.clone(), named, deadline()).await;
            match sent.or_else(Transacted::revision_only) {
                Ok(response) => match &response.done.problem {
                    None => return TxnCompletion::Answer(response),
                    Some(problem) => return TxnCompletion::NotApplied(format!("{problem:?}")),
                },
                Err(error) if error.outcome == Outcome::NotApplied => {
                    if unknown.is_none() {
                        return TxnCompletion::NotApplied(error.to_string());
                    }
                }
                Err(error) if error.outcome == Outcome::Read => {
                    return TxnCompletion::NotApplied(crate::scene::latest_read_failure(&error));
                }
                Err(error) => unknown = Some(error.to_string()),
            }
            sleep(Duration::from_millis(100)).await;
            // A request without an idempotency key is not retried.
            if name.is_none() {
                break;
            }
        }
        TxnCompletion::Unknown(unknown.unwrap_or_default())
    }
}

/// Converts a transaction's response to the history format.
fn answered(mut steps: Vec<Value>, response: &Transacted) -> RecordedResponse {
    let held = response.done.path.first() == Some(&true);
    if response.done.forgotten {
        assert!(
            !response.done.path.is_empty(),
            "the branch of a committed transaction must be known"
        );
        let may_be_large = held && steps.iter().any(|it| it[0] == "r" || it[0] == "append");
        assert!(
            may_be_large || caucus_planted::any(),
            "small results must survive: {steps:?}"
        );
        // The checkers still judge the branch, the revision and the writes.
        steps.retain(|step| step[0] != "r");
    }
    let mut mods = Vec::new();
    if held {
        for (step, response) in steps.iter_mut().zip(&response.done.responses) {
            let mut changed = 0;
            if step[0] == "r" {
                let key = step[1].as_str().expect("a key").to_owned();
                let record = record_of(&key, response.response.as_ref());
                changed = record.map_or(0, |record| record.mod_revision);
                step[2] = read_value(&key, record);
            }
            mods.push(changed);
        }
    }
    if held {
        mods.resize(steps.len(), 0);
    }
    RecordedResponse {
        revision: Some(response.done.revision),
        at: place(response.position),
        held: Some(held),
        steps,
        mods,
    }
}

fn idempotency_key(txn: &Txn, name: &str) -> IdempotencyKey {
    let keys = txn.then.iter().filter_map(|operation| {
        let span = match operation.operation.as_ref()? {
            TxnOp::Range(read) => &read.span.as_ref()?.start,
            TxnOp::Place(place) => &place.key,
            TxnOp::Remove(remove) => &remove.span.as_ref()?.start,
            TxnOp::Change(change) => &change.key,
            TxnOp::Txn(_) | TxnOp::Lease(_) | TxnOp::Sequence(_) | TxnOp::Znodes(_) => return None,
        };
        Some(span.clone())
    });
    let compared = txn.compares.iter();
    let compared = compared.filter_map(|compare| Some(compare.span.as_ref()?.start.clone()));
    let home = keys.chain(compared).min().unwrap_or_default();
    IdempotencyKey::new(&[b"sim", &home], name.as_bytes(), &[&txn.encode_to_vec()])
}

/// Turns the reads of some writing transactions into ranges with a limit, whose groups are read after the commit. A
/// range starts at the key, and covers either that key alone or all groups. The written `value` selects the form.
fn read_as_ranges(txn: &mut Txn, value: u64) {
    for operation in &mut txn.then {
        let Some(TxnOp::Range(read)) = &mut operation.operation else {
            continue;
        };
        let start = read.span.as_ref().expect("a span").start.clone();
        let end = match value % 4 {
            0 => b"/p0".to_vec(),
            1 | 2 => [&start[..], &[0u8][..]].concat(),
            _ => return,
        };
        *read = RangeRead {
            span: Some(Span {
                start,
                end: end.into(),
                range: true,
                ..Span::default()
            }),
            limit: 1,
            uncounted: true,
            ..RangeRead::default()
        };
    }
}

/// Returns a key's record from a read that starts at that key.
fn record_of<'a>(key: &str, response: Option<&'a TxnOpResponse>) -> Option<&'a Record> {
    let Some(TxnOpResponse::Ranged(ranged)) = response else {
        return None;
    };
    let item = ranged.items.first().filter(|it| it.key == key.as_bytes())?;
    item.record.as_ref()
}

fn compare(txn: TxnBuilder, (key, value): &(String, Value)) -> TxnBuilder {
    let target = match value {
        Value::Null => Target::Version(0),
        value => Target::Value(text_of(value).into()),
    };
    txn.if_equal(&key.clone().into(), target)
}

fn step(txn: TxnBuilder, step: &Value) -> TxnBuilder {
    let key = step[1].as_str().expect("a key").to_owned().into();
    match step[0].as_str() {
        Some("r") => txn.read(&key),
        Some("w") => txn.put(&key, put(text_of(&step[2]))),
        Some("d") => txn.remove(&key),
        _ => txn.change(&key, By::Append(format!("{},", step[2]).into())),
    }
}
