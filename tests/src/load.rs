//! Writers that record acknowledged writes and verify them.
//!
//! Each key has a single writer, so every response can be checked:
//!
//! - A *counter* is written only at its known revision (`If-Match`). The precondition may fail only after an attempt
//!   with an unknown outcome; otherwise a write was applied twice.
//! - A *register* is written unconditionally. Its version counts the writes, so it must have increased by exactly one
//!   since the last response, apart from attempts with an unknown outcome.
//! - *Records* are created once each, in many directories, so that every group holds some.
//!
//! A response with the outcome `not_applied` is trusted: the attempt is not counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::DevCluster;
use crate::http::{Client, HttpResponse};
use crate::kv;
use crate::wait::wait_until;

const DIRECTORIES: u64 = 16;
/// The backoff that keeps a writer from spinning when no node is available.
const PAUSE: Duration = Duration::from_millis(10);

/// A set of running writers.
#[derive(Debug)]
pub struct WriteLoad {
    stop: Arc<AtomicBool>,
    acknowledged: Vec<Arc<AtomicU64>>,
    writers: Vec<JoinHandle<Ledger>>,
}

impl WriteLoad {
    /// Starts the writers, distributed round-robin over the nodes.
    pub fn start(cluster: &DevCluster, writers: usize) -> WriteLoad {
        let addresses: Vec<String> = cluster.nodes().map(|node| cluster.address(node)).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged: Vec<_> = (0..writers).map(|_| Arc::new(AtomicU64::new(0))).collect();
        let start = |(number, count): (usize, &Arc<AtomicU64>)| {
            let mut writer = LedgerWriter::new(number, addresses.clone(), Arc::clone(count));
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    writer.round();
                }
                writer.ledger
            })
        };
        let writers = acknowledged.iter().enumerate().map(start).collect();
        WriteLoad {
            stop,
            acknowledged,
            writers,
        }
    }

    /// Waits until each writer has received `more` additional acknowledgements.
    pub fn await_progress(&self, more: u64, limit: Duration) {
        let now = || {
            self.acknowledged
                .iter()
                .map(|count| count.load(Ordering::Relaxed))
        };
        let goal: Vec<u64> = now().map(|count| count + more).collect();
        wait_until(
            &format!("{more} more writes from each writer"),
            limit,
            || now().zip(&goal).all(|(count, goal)| count >= *goal),
        );
    }

    /// Stops the writers and returns their ledgers of acknowledged writes.
    pub fn finish(mut self) -> Vec<Ledger> {
        self.stop.store(true, Ordering::Relaxed);
        let writers = std::mem::take(&mut self.writers);
        writers
            .into_iter()
            .map(|writer| writer.join().expect("a writer panicked"))
            .collect()
    }
}

impl Drop for WriteLoad {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// The writes acknowledged to one writer, which the cluster must retain.
#[derive(Debug, Default)]
pub struct Ledger {
    counter: ExpectedKey,
    register: ExpectedKey,
    records: Vec<String>,
    violations: Vec<String>,
}

/// The expected state of a key that is written repeatedly.
#[derive(Debug, Default, Clone)]
struct ExpectedKey {
    key: String,
    /// The last acknowledged value, or 0 if there is none.
    value: u64,
    /// The version and revision of the last acknowledged write.
    version: u64,
    revision: u64,
    /// The number of later attempts with an unknown outcome.
    unknown: u64,
}

impl Ledger {
    /// Asserts that the node has every acknowledged write and that no write was applied twice.
    pub fn check(&self, client: &mut Client, who: &str) {
        assert!(self.violations.is_empty(), "{:#?}", self.violations);
        assert!(
            self.counter.value > 0 && !self.records.is_empty(),
            "the workload made no progress"
        );
        let (value, version) = stored(client, &self.counter.key, who);
        let most = self.counter.value + self.counter.unknown.min(1);
        assert!(
            (self.counter.value..=most).contains(&value) && version == value,
            "{who}: counter is {value} at version {version}, expected {:?}",
            self.counter
        );
        let (value, version) = stored(client, &self.register.key, who);
        let most = self.register.version + self.register.unknown;
        // An attempt with an unknown outcome may be applied late and overwrite a newer value.
        let right = value == self.register.value || self.register.unknown > 0;
        assert!(
            right && (self.register.version..=most).contains(&version),
            "{who}: register is {value} at version {version}, expected {:?}",
            self.register
        );
        for (key, found) in self.records.iter().zip(kv::get_all(client, &self.records)) {
            let found = found.unwrap_or_else(|| panic!("{who}: {key} was lost"));
            assert!(found["value"].is_u64(), "{who}: {found}");
            let version = number(&found, "version");
            assert_eq!(version, 1, "{who}: {key} was created twice");
        }
    }
}

fn stored(client: &mut Client, key: &str, who: &str) -> (u64, u64) {
    let found = kv::get(client, key).unwrap_or_else(|| panic!("{who}: {key} was lost"));
    (number(&found, "value"), number(&found, "version"))
}

fn number(response: &Value, field: &str) -> u64 {
    response[field]
        .as_u64()
        .unwrap_or_else(|| panic!("no numeric field `{field}` in {response}"))
}

/// The outcome of a write attempt.
enum LoadWriteOutcome {
    Done(Value),
    ConditionFailed,
    NotApplied,
    Unknown,
}

struct LedgerWriter {
    number: usize,
    addresses: Vec<String>,
    at: usize,
    client: Client,
    acknowledged: Arc<AtomicU64>,
    created: u64,
    creating_unknown: bool,
    ledger: Ledger,
}

impl LedgerWriter {
    fn new(number: usize, addresses: Vec<String>, acknowledged: Arc<AtomicU64>) -> LedgerWriter {
        let at = number % addresses.len();
        let owed = |name: &str| ExpectedKey {
            key: format!("/{name}/w{number}/key"),
            ..ExpectedKey::default()
        };
        LedgerWriter {
            number,
            client: Client::new(&addresses[at]),
            addresses,
            at,
            acknowledged,
            created: 0,
            creating_unknown: false,
            ledger: Ledger {
                counter: owed("counters"),
                register: owed("registers"),
                ..Ledger::default()
            },
        }
    }

    fn round(&mut self) {
        self.count();
        self.set();
        self.create();
    }

    fn count(&mut self) {
        let owed = self.ledger.counter.clone();
        let next = owed.value + 1;
        let revision = format!("\"{}\"", owed.revision);
        let condition = match owed.value {
            0 => ("if-none-match", "*"),
            _ => ("if-match", revision.as_str()),
        };
        match self.attempt(&owed.key, next, &[condition]) {
            LoadWriteOutcome::Done(response) => self.counted(next, &response),
            LoadWriteOutcome::NotApplied => {}
            LoadWriteOutcome::Unknown => self.ledger.counter.unknown += 1,
            LoadWriteOutcome::ConditionFailed if owed.unknown == 0 => {
                self.violation(format!(
                    "{}: precondition failed at {revision}, but the key has no other writer",
                    owed.key
                ));
            }
            // The attempt with the unknown outcome was applied.
            LoadWriteOutcome::ConditionFailed => {
                if let Some(found) = self.look(&owed.key) {
                    match number(&found, "value") == next {
                        true => self.counted(next, &found),
                        false => self.violation(format!("{}: {found} instead of {next}", owed.key)),
                    }
                }
            }
        }
    }

    fn counted(&mut self, value: u64, response: &Value) {
        let (version, revision) = (number(response, "version"), number(response, "revision"));
        if version != value || revision <= self.ledger.counter.revision {
            self.violation(format!(
                "counter {value}: {response} after {:?}",
                self.ledger.counter
            ));
        }
        let counter = &mut self.ledger.counter;
        (counter.value, counter.version, counter.revision) = (value, version, revision);
        counter.unknown = 0;
        self.acknowledge();
    }

    fn set(&mut self) {
        let owed = self.ledger.register.clone();
        let next = owed.value + owed.unknown + 1;
        match self.attempt(&owed.key, next, &[]) {
            LoadWriteOutcome::Done(response) => {
                let version = number(&response, "version");
                let most = owed.version + owed.unknown + 1;
                if !(owed.version + 1..=most).contains(&version) {
                    self.violation(format!("{response} after {owed:?}"));
                }
                let register = &mut self.ledger.register;
                (register.value, register.version) = (next, version);
                // Attempts that the version does not yet reflect may still be applied.
                register.unknown = most - version;
                self.acknowledge();
            }
            LoadWriteOutcome::NotApplied => {}
            LoadWriteOutcome::Unknown => self.ledger.register.unknown += 1,
            LoadWriteOutcome::ConditionFailed => self.violation(format!(
                "{}: precondition failed on an unconditional write",
                owed.key
            )),
        }
    }

    fn create(&mut self) {
        let (number, created) = (self.number, self.created);
        let key = format!("/records-{number}/{}/r{created}", created % DIRECTORIES);
        match self.attempt(&key, created, &[("if-none-match", "*")]) {
            LoadWriteOutcome::NotApplied => {}
            LoadWriteOutcome::Unknown => self.creating_unknown = true,
            LoadWriteOutcome::ConditionFailed if !self.creating_unknown => {
                self.violation(format!(
                    "{key}: already exists, but the key has no other writer"
                ));
                self.created += 1;
            }
            LoadWriteOutcome::Done(_) | LoadWriteOutcome::ConditionFailed => {
                self.ledger.records.push(key);
                self.created += 1;
                self.creating_unknown = false;
                self.acknowledge();
            }
        }
    }

    fn attempt(&mut self, key: &str, value: u64, condition: &[(&str, &str)]) -> LoadWriteOutcome {
        match kv::put_once(&mut self.client, key, &json!(value), condition) {
            Ok(HttpResponse { status: 412, .. }) => LoadWriteOutcome::ConditionFailed,
            Ok(response) if response.status == 200 || response.status == 201 => {
                LoadWriteOutcome::Done(response.json())
            }
            Ok(response) if response.status >= 500 => {
                self.fail_over();
                match response.json()["outcome"].as_str() {
                    Some("not_applied") => LoadWriteOutcome::NotApplied,
                    Some("unknown") => LoadWriteOutcome::Unknown,
                    _ => {
                        self.violation(format!("{key}: no outcome in {}", response.text()));
                        LoadWriteOutcome::Unknown
                    }
                }
            }
            Ok(response) => {
                self.violation(format!("{key}: {} {}", response.status, response.text()));
                LoadWriteOutcome::Unknown
            }
            Err(_) => {
                self.fail_over();
                LoadWriteOutcome::Unknown
            }
        }
    }

    fn look(&mut self, key: &str) -> Option<Value> {
        let response = self.client.request("GET", &kv::path(key), &[], b"");
        match response {
            Ok(response) if response.status == 200 => Some(response.json()),
            Ok(_) | Err(_) => {
                self.fail_over();
                None
            }
        }
    }

    fn fail_over(&mut self) {
        self.at = (self.at + 1) % self.addresses.len();
        self.client = Client::new(&self.addresses[self.at]);
        std::thread::sleep(PAUSE);
    }

    fn acknowledge(&mut self) {
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
    }

    fn violation(&mut self, what: String) {
        self.ledger.violations.push(what);
    }
}
