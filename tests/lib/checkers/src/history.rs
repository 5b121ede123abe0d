//! The history format: JSON lines, as in Jepsen.
//!
//! ```json
//! {"index":8,"time":1200,"type":"invoke","process":3,"f":"txn","value":[["w","/a/k",41],["r","/b/k",null]]}
//! {"index":9,"time":1300,"type":"ok","process":3,"f":"txn","value":[["w","/a/k",41],["r","/b/k",7]],"rev":88,"mods":[0,61]}
//! ```
//!
//! `time` is in nanoseconds, from a single clock. The type `ok` means success, `fail` means that the operation
//! definitely did not take effect, and `info` or a missing completion line means that the outcome is unknown.
//!
//! The steps are `r` (read), `w` (write), `d` (delete) and `append` (append to a list). `if` holds the compares, each
//! as `[key, value]` with null for a missing key. `held` says whether all compares succeeded; otherwise no step was
//! executed. `rev` is the revision of the response, and `at` is its group, epoch, term and log index. `mods` gives the
//! modification revision of the value that each step read.

use std::collections::HashMap;
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The event type of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Type {
    /// A client starts an operation.
    Invoke,
    /// The operation succeeded.
    Ok,
    /// The operation definitely did not take effect.
    Fail,
    /// The outcome is unknown, or the line is not an operation.
    Info,
}

/// The process that recorded a line: a numbered client or a named component.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Process {
    /// A client. After an unknown outcome, the client continues under a new number.
    Client(u64),
    /// A named component, such as `harness` or `nemesis`.
    Other(String),
}

/// The position of a response in its group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The group id.
    pub group: u32,
    /// The epoch of the cluster map that routed the request.
    pub epoch: u64,
    /// The term of the entry.
    pub term: u64,
    /// The log index: the entry of a write, or the last entry visible to a read.
    pub index: u64,
}

/// One event in a history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// The sequence number of the line.
    pub index: u64,
    /// The time of the event, in nanoseconds.
    pub time: u64,
    /// The event type.
    #[serde(rename = "type")]
    pub kind: Type,
    /// The process that recorded the line.
    pub process: Process,
    /// The name of the operation.
    pub f: String,
    /// The arguments and results of the operation.
    #[serde(default)]
    pub value: Value,
    /// The compares, all of which must succeed.
    #[serde(rename = "if", default, skip_serializing_if = "Vec::is_empty")]
    pub compares: Vec<(String, Value)>,
    /// Whether all compares succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<bool>,
    /// The revision of the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rev: Option<u64>,
    /// The revision of a plain read. Unlike `rev`, it may be below that of an earlier operation on other keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_least: Option<u64>,
    /// The log position of the response, if it has a single one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Position>,
    /// The modification revision of the value that each step read, or 0 if the step read nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mods: Vec<u64>,
    /// The idempotency key of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idem: Option<String>,
    /// Whether the response may be stale.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
    /// The error that caused a failure or an unknown outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A step of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub enum HistoryStep {
    /// Reads a key. The value is the result, or null for a missing key.
    Read(String, Value),
    /// Writes a key.
    Write(String, Value),
    /// Deletes a key.
    Delete(String),
    /// Appends to a list.
    Append(String, Value),
}

impl HistoryStep {
    /// Returns the key that the step accesses.
    pub fn key(&self) -> &str {
        match self {
            HistoryStep::Read(key, _)
            | HistoryStep::Write(key, _)
            | HistoryStep::Delete(key)
            | HistoryStep::Append(key, _) => key,
        }
    }

    /// Whether the step modifies its key.
    pub fn writes(&self) -> bool {
        !matches!(self, HistoryStep::Read(..))
    }
}

/// The outcome of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The operation succeeded.
    Ok,
    /// The operation definitely did not take effect.
    Fail,
    /// The operation may or may not have taken effect.
    Unknown,
}

/// A client transaction, from invocation to completion.
#[derive(Debug, Clone, PartialEq)]
pub struct Operation {
    /// The index of the completion line, or of the invocation line if there is no completion.
    pub index: u64,
    /// The invocation time.
    pub begun: u64,
    /// The completion time. It is `u64::MAX` for an unknown outcome, because the operation may still take effect.
    pub ended: u64,
    /// The outcome of the transaction.
    pub outcome: Outcome,
    /// The compares of the transaction.
    pub compares: Vec<(String, Value)>,
    /// Whether all compares succeeded; `true` if there are none.
    pub held: bool,
    /// The steps, including the values read if the transaction succeeded.
    pub steps: Vec<HistoryStep>,
    /// The revision of the response, or 0 if there is none.
    pub rev: u64,
    /// The value of [`Line::at_least`], or 0 if there is none.
    pub at_least: u64,
    /// The log position, from [`Line::at`].
    pub at: Option<Position>,
    /// The modification revisions, from [`Line::mods`].
    pub mods: Vec<u64>,
    /// The idempotency key, from [`Line::idem`].
    pub idem: Option<String>,
    /// Whether the response may be stale, from [`Line::stale`].
    pub stale: bool,
}

impl Operation {
    /// Whether the operation modifies a key if it takes effect.
    pub fn writes(&self) -> bool {
        self.held && self.steps.iter().any(HistoryStep::writes)
    }
}

/// An error in parsing a history.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The line with this number is malformed.
    #[error("line {0}: {1}")]
    Malformed(usize, String),
}

/// A record of client requests and their responses.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The lines in order. They must not change once the operations have been computed and cached.
    pub lines: Vec<Line>,
    operations: OnceLock<Vec<Operation>>,
}

impl History {
    /// Creates a history from ordered lines.
    pub fn new(lines: Vec<Line>) -> History {
        History {
            lines,
            operations: OnceLock::new(),
        }
    }

    /// Parses JSON lines.
    ///
    /// # Errors
    ///
    /// Fails at the first line that is malformed, is out of order or contains an invalid step.
    pub fn parse(text: &str) -> Result<History, Error> {
        let mut lines: Vec<Line> = Vec::new();
        for (at, text) in text.lines().enumerate() {
            if text.trim().is_empty() {
                continue;
            }
            let line: Line = serde_json::from_str(text)
                .map_err(|error| Error::Malformed(at + 1, error.to_string()))?;
            if lines
                .last()
                .is_some_and(|last| last.index >= line.index || last.time > line.time)
            {
                return Err(Error::Malformed(at + 1, "out of order".to_owned()));
            }
            if line.f == "txn" && steps(&line.value).is_none() {
                return Err(Error::Malformed(
                    at + 1,
                    "invalid transaction step".to_owned(),
                ));
            }
            lines.push(line);
        }
        Ok(History::new(lines))
    }

    /// Serializes the history as JSON lines.
    pub fn to_text(&self) -> String {
        let lines = self.lines.iter();
        let line = |line| serde_json::to_string(line).unwrap_or_default() + "\n";
        lines.map(line).collect()
    }

    /// Returns the lines whose operation name is `f`.
    pub fn of<'h>(&'h self, f: &'h str) -> impl Iterator<Item = &'h Line> {
        self.lines.iter().filter(move |line| line.f == f)
    }

    /// Returns the transactions in invocation order.
    pub fn operations(&self) -> &[Operation] {
        self.operations.get_or_init(|| self.pair())
    }

    fn pair(&self) -> Vec<Operation> {
        let mut all: Vec<Operation> = Vec::new();
        let mut open: HashMap<&Process, usize> = HashMap::new();
        for line in self.of("txn") {
            if line.kind == Type::Invoke {
                open.insert(&line.process, all.len());
                all.push(Operation {
                    index: line.index,
                    begun: line.time,
                    ended: u64::MAX,
                    outcome: Outcome::Unknown,
                    compares: line.compares.clone(),
                    held: true,
                    steps: steps(&line.value).unwrap_or_default(),
                    rev: 0,
                    at_least: 0,
                    at: None,
                    mods: Vec::new(),
                    idem: line.idem.clone(),
                    stale: line.stale,
                });
                continue;
            }
            let Some(at) = open.remove(&line.process) else {
                continue;
            };
            let operation = &mut all[at];
            operation.index = line.index;
            match line.kind {
                Type::Ok => {
                    operation.outcome = Outcome::Ok;
                    operation.ended = line.time;
                    operation.held = line.held.unwrap_or(true);
                    operation.steps = steps(&line.value).unwrap_or_default();
                    operation.rev = line.rev.unwrap_or(0);
                    operation.at_least = line.at_least.unwrap_or(0);
                    operation.at = line.at;
                    operation.mods = line.mods.clone();
                }
                Type::Fail => {
                    operation.outcome = Outcome::Fail;
                    operation.ended = line.time;
                }
                Type::Invoke | Type::Info => {}
            }
        }
        all
    }
}

fn steps(value: &Value) -> Option<Vec<HistoryStep>> {
    let steps = value.as_array()?.iter().map(|step| {
        let step = step.as_array()?;
        let key = step.get(1)?.as_str()?.to_owned();
        let value = step.get(2).cloned().unwrap_or(Value::Null);
        Some(match step.first()?.as_str()? {
            "r" => HistoryStep::Read(key, value),
            "w" => HistoryStep::Write(key, value),
            "d" => HistoryStep::Delete(key),
            "append" => HistoryStep::Append(key, value),
            _ => return None,
        })
    });
    steps.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_paired_by_process() {
        let text = r#"
{"index":0,"time":0,"type":"info","process":"harness","f":"header","value":{"seed":7}}
{"index":1,"time":10,"type":"invoke","process":3,"f":"txn","value":[["w","/a",1]],"if":[["/a",null]]}
{"index":2,"time":11,"type":"invoke","process":4,"f":"txn","value":[["r","/a",null]]}
{"index":3,"time":12,"type":"ok","process":4,"f":"txn","value":[["r","/a",1]],"rev":5,"mods":[5]}
{"index":4,"time":13,"type":"info","process":3,"f":"txn","value":[["w","/a",1]],"error":"timeout"}
"#;
        let history = History::parse(text).expect("a history");
        let operations = history.operations();
        assert_eq!(operations.len(), 2);
        let (first, second) = (&operations[0], &operations[1]);
        assert_eq!((first.outcome, first.ended), (Outcome::Unknown, u64::MAX));
        assert_eq!(first.compares, [("/a".to_owned(), Value::Null)]);
        assert_eq!((second.begun, second.ended, second.rev), (11, 12, 5));
        let again = History::parse(&history.to_text()).expect("a history");
        assert_eq!(again.lines, history.lines);
    }

    #[test]
    fn malformed_histories_are_rejected() {
        for text in [
            "{}",
            r#"{"index":0,"time":0,"type":"ok","process":1,"f":"txn","value":[["x","/a"]]}"#,
            "{\"index\":1,\"time\":0,\"type\":\"info\",\"process\":1,\"f\":\"a\"}\n{\"index\":1,\"time\":0,\"type\":\"info\",\"process\":1,\"f\":\"a\"}",
        ] {
            assert!(History::parse(text).is_err(), "{text}");
        }
    }
}
