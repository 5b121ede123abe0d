//! Records a history during a run.
//!
//! All participants in a run share one [`Recorder`], and each client records its transactions through its own
//! [`ClientLog`]. The client is responsible for sending requests and parsing responses.
#![allow(
    clippy::disallowed_methods,
    reason = "a history records real time, against which responses are checked"
)]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use serde_json::Value;

use crate::history::{History, Line, Position, Process, Type};

/// A clock that returns nanoseconds since an arbitrary origin. Readings may decrease in the simulator, where hosts run
/// in turns.
pub type HistoryClock = Box<dyn Fn() -> u64 + Send + Sync>;

/// For each operation name and type: the number of lines examined so far, and the matches among them.
type LineCounts = BTreeMap<(String, u8), (usize, usize)>;

/// Collects the lines of all clients, with a single clock and a single sequence of indexes.
pub struct Recorder {
    clock: HistoryClock,
    lines: Mutex<Vec<Line>>,
    counts: Mutex<LineCounts>,
    over: AtomicBool,
    processes: AtomicU64,
    values: AtomicU64,
}

impl Default for Recorder {
    fn default() -> Recorder {
        Recorder::new()
    }
}

impl Recorder {
    /// Creates an empty recorder that uses the system's monotonic clock.
    pub fn new() -> Recorder {
        let begun = Instant::now();
        Recorder::with_clock(Box::new(move || {
            u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX)
        }))
    }

    /// Like [`new`](Self::new), but with a custom clock.
    pub fn with_clock(clock: HistoryClock) -> Recorder {
        Recorder {
            clock,
            lines: Mutex::default(),
            counts: Mutex::default(),
            over: AtomicBool::new(false),
            processes: AtomicU64::new(0),
            values: AtomicU64::new(1),
        }
    }

    /// Whether the clients should stop.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// Signals the clients to stop.
    pub fn end(&self) {
        self.over.store(true, Ordering::Release);
    }

    /// Allocates a new process number. A client needs a new one after each unknown outcome.
    pub fn process(&self) -> u64 {
        self.processes.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a value that has not been used before.
    pub fn value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Line>> {
        self.lines.lock().expect("the mutex is not poisoned")
    }

    /// Returns an idempotency key that makes a request safe to retry. Reads need none. Some writes deliberately get
    /// none, so that a lost response leaves their outcome unknown.
    pub fn name(&self, steps: &[Value]) -> Option<String> {
        let number = self.value();
        let named = !number.is_multiple_of(3) && steps.iter().any(|step| step[0] != "r");
        named.then(|| format!("op-{number}"))
    }

    /// Records a line. Its index and time are assigned under the lock, which determines the order.
    pub fn write(&self, mut line: Line) {
        let mut lines = self.lock();
        line.index = lines.len() as u64;
        line.time = (self.clock)();
        lines.push(line);
    }

    /// Records a line that is not a client transaction.
    pub fn record_event(&self, kind: Type, by: &str, f: &str, value: Value) {
        self.record_event_at(kind, by, f, value, None);
    }

    /// Like [`record_event`](Self::record_event), for a response that has a revision.
    pub fn record_event_at(&self, kind: Type, by: &str, f: &str, value: Value, rev: Option<u64>) {
        let line = line(kind, Process::Other(by.to_owned()), f, value);
        self.write(Line { rev, ..line });
    }

    /// Returns the number of lines with the given operation name and type. Tests poll it, so it examines only new lines.
    pub fn count(&self, f: &str, kind: Type) -> usize {
        let lines = self.lock();
        let mut counts = self.counts.lock().expect("the mutex is not poisoned");
        let (examined, matches) = counts.entry((f.to_owned(), kind as u8)).or_default();
        let new = lines[*examined..].iter();
        *matches += new.filter(|line| line.kind == kind && line.f == f).count();
        *examined = lines.len();
        *matches
    }

    /// Returns the history recorded so far.
    pub fn history(&self) -> History {
        let mut lines = self.lock().clone();
        // Simulated hosts run through the same time interval in turns, so lines can be recorded out of order.
        lines.sort_by_key(|line| line.time);
        for (index, line) in lines.iter_mut().enumerate() {
            line.index = index as u64;
        }
        History::new(lines)
    }
}

/// Returns a line whose remaining fields are unset.
pub fn line(kind: Type, process: Process, f: &str, value: Value) -> Line {
    Line {
        index: 0,
        time: 0,
        kind,
        process,
        f: f.to_owned(),
        value,
        compares: Vec::new(),
        held: None,
        rev: None,
        at_least: None,
        at: None,
        mods: Vec::new(),
        idem: None,
        stale: false,
        error: None,
    }
}

/// The result of a transaction.
pub enum TxnCompletion<A = RecordedResponse> {
    /// The transaction succeeded with this response.
    Answer(A),
    /// The transaction definitely did not take effect, for this reason.
    NotApplied(String),
    /// The outcome is unknown, for this reason.
    Unknown(String),
}

impl<A> TxnCompletion<A> {
    /// Converts the response, leaving errors unchanged.
    pub fn map<B>(self, read: impl FnOnce(A) -> B) -> TxnCompletion<B> {
        match self {
            TxnCompletion::Answer(response) => TxnCompletion::Answer(read(response)),
            TxnCompletion::NotApplied(why) => TxnCompletion::NotApplied(why),
            TxnCompletion::Unknown(why) => TxnCompletion::Unknown(why),
        }
    }
}

/// The response to a transaction.
#[derive(Default)]
pub struct RecordedResponse {
    /// The revision of the response.
    pub revision: Option<u64>,
    /// The position of the response in its group's log.
    pub at: Option<Position>,
    /// Whether all compares succeeded. Otherwise no step was executed.
    pub held: Option<bool>,
    /// The steps, including the values read.
    pub steps: Vec<Value>,
    /// The modification revision of the value that each step read, or 0 if the step read nothing.
    pub mods: Vec<u64>,
}

/// Records one client's transactions and tracks the values that the client has observed.
pub struct ClientLog {
    process: u64,
    // A `BTreeMap`, because hash maps consume randomness and simulated runs must be reproducible.
    seen: BTreeMap<String, Value>,
}

impl ClientLog {
    /// Creates the log of a new client.
    pub fn new(recorder: &Recorder) -> ClientLog {
        ClientLog {
            process: recorder.process(),
            seen: BTreeMap::new(),
        }
    }

    /// Returns the client's current process number.
    pub fn process(&self) -> u64 {
        self.process
    }

    /// Returns the last value read from or written to a register, or null if it is unknown.
    pub fn seen(&self, key: &str) -> Value {
        self.seen.get(key).cloned().unwrap_or(Value::Null)
    }

    /// Records an invocation. `name` is the idempotency key under which the request may be retried.
    pub fn begin(
        &self,
        recorder: &Recorder,
        compares: Vec<(String, Value)>,
        steps: Vec<Value>,
        name: Option<String>,
    ) -> Line {
        let client = Process::Client(self.process);
        let begin = Line {
            compares,
            idem: name,
            ..line(Type::Invoke, client, "txn", Value::from(steps))
        };
        recorder.write(begin.clone());
        begin
    }

    /// Records a completion, and returns its line if the transaction succeeded.
    pub fn end(&mut self, recorder: &Recorder, begin: Line, ended: TxnCompletion) -> Option<Line> {
        let (kind, why) = match ended {
            TxnCompletion::Answer(response) => {
                self.learn(&begin, &response);
                let end = Line {
                    kind: Type::Ok,
                    rev: response.revision,
                    at: response.at,
                    held: response.held,
                    value: Value::from(response.steps),
                    mods: response.mods,
                    ..begin
                };
                recorder.write(end.clone());
                return Some(end);
            }
            TxnCompletion::NotApplied(why) => (Type::Fail, why),
            TxnCompletion::Unknown(why) => {
                self.process = recorder.process();
                (Type::Info, why)
            }
        };
        recorder.write(Line {
            kind,
            error: Some(why),
            ..begin
        });
        None
    }

    fn learn(&mut self, begin: &Line, response: &RecordedResponse) {
        if response.held == Some(false) {
            // Another client changed the key, so the next operation must read it again.
            if let Some((key, _)) = begin.compares.first() {
                self.seen.remove(key);
            }
            return;
        }
        for step in &response.steps {
            if let (Some("r" | "w"), Some(key)) = (step[0].as_str(), step[1].as_str()) {
                self.seen.insert(key.to_owned(), step[2].clone());
            }
        }
    }
}

/// Parses a list in which a comma terminates each element.
pub fn elements(text: &str) -> Value {
    let elements = text.split_terminator(',');
    let elements =
        elements.map(|element| element.parse::<u64>().expect("a list element is a number"));
    Value::from(elements.collect::<Vec<u64>>())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn repeated_counts_include_each_line_once() {
        let recorder = Recorder::new();
        for expected in 1..=3 {
            recorder.record_event(Type::Ok, "client", "lock", Value::Null);
            assert_eq!(recorder.count("lock", Type::Fail), 0);
            assert_eq!(recorder.count("txn", Type::Ok), 0);
            assert_eq!(recorder.count("lock", Type::Ok), expected);
        }
    }

    /// One host runs until time 30, then another starts at time 20. The saved history must still parse.
    #[test]
    fn lines_are_sorted_by_time() {
        let times = [10, 30, 20, 30];
        let next = AtomicU64::new(0);
        let clock = move || times[next.fetch_add(1, Ordering::Relaxed) as usize];
        let recorder = Recorder::with_clock(Box::new(clock));
        for client in 0..times.len() as u64 {
            let process = Process::Client(client);
            recorder.write(line(Type::Invoke, process, "txn", Value::Array(Vec::new())));
        }
        let history = recorder.history();
        let fields_of = |line: &Line| (line.index, line.time, line.process.clone());
        let expected = [(0, 10, 0), (1, 20, 2), (2, 30, 1), (3, 30, 3)];
        let expected = expected.map(|(index, time, client)| (index, time, Process::Client(client)));
        assert_eq!(
            history.lines.iter().map(fields_of).collect::<Vec<_>>(),
            expected
        );
        let again = History::parse(&history.to_text()).expect("a history");
        assert_eq!(again.lines, history.lines);
    }
}
