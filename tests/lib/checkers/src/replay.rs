//! The strict serializability checker: the revision order must explain every response and respect real time. It runs in
//! O(n log n), because every response reports its revision.
//!
//! A write takes effect at its revision, and a read-only transaction sees all writes up to its revision. An
//! indeterminate write is placed at the revision at which its value was observed; `unseen` handles those that were
//! never observed. No value is written to a key twice, so a value identifies its writer.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde_json::Value;

use crate::Violation;
use crate::history::{History, HistoryStep, Operation, Outcome};
pub use crate::order::Order;
use crate::unseen::{self, Unseen};

const NAME: &str = "replay";

/// The result of a replay.
#[derive(Debug, Default)]
pub struct Replayed {
    /// The anomalies found.
    pub violations: Vec<Violation>,
    /// The reconstructed order of writes.
    pub order: Order,
    /// The number of indeterminate writes that were observed to take effect.
    pub placed: usize,
    /// The number of responses verified against the order.
    pub checked: usize,
}

/// Checks the transactions of a history.
pub fn check(history: &History) -> Replayed {
    let operations = history.operations();
    let mut replay = Replay {
        writers: writers(operations),
        operations,
        at: HashMap::new(),
        unseen: Unseen::default(),
        found: Replayed::default(),
    };
    replay.place(history);
    replay.place_removals(history);
    replay.unseen = Unseen::new(history, operations, &replay.at);
    replay.run();
    replay.found.order.may_be_gone = replay.unseen.left();
    replay.found
}

/// The index of the operation that wrote each value of a key. Values are unique, so there is only one.
type Writers<'h> = HashMap<(&'h str, String), usize>;

fn writers(operations: &[Operation]) -> Writers<'_> {
    let mut writers = HashMap::new();
    for (at, operation) in operations.iter().enumerate() {
        for step in &operation.steps {
            if let HistoryStep::Write(key, value) | HistoryStep::Append(key, value) = step {
                writers.insert((&key[..], value.to_string()), at);
            }
        }
    }
    writers
}

struct Replay<'h> {
    operations: &'h [Operation],
    writers: Writers<'h>,
    /// The revision at which each write took effect.
    at: HashMap<usize, u64>,
    unseen: Unseen<'h>,
    found: Replayed,
}

impl Replay<'_> {
    fn violation(&mut self, index: u64, why: impl Into<String>) {
        self.found.violations.push(Violation::new(NAME, index, why));
    }

    /// Determines the revision at which each write took effect.
    fn place(&mut self, history: &History) {
        for (at, operation) in self.operations.iter().enumerate() {
            if operation.outcome == Outcome::Ok && operation.writes() {
                self.at.insert(at, operation.rev);
            }
        }
        for operation in self.operations.iter().filter(|o| o.outcome == Outcome::Ok) {
            for (step, seen_at) in operation.steps.iter().zip(&operation.mods) {
                if let HistoryStep::Read(key, value) = step
                    && !value.is_array()
                    && !value.is_null()
                {
                    self.saw(operation.index, key, value, *seen_at);
                }
            }
        }
        for line in history.of("watch") {
            for event in line.value["events"].as_array().into_iter().flatten() {
                if let (Some(revision), Some(key)) = (event[0].as_u64(), event[1].as_str())
                    && !event[2].is_null()
                {
                    self.saw(line.index, key, &event[2], revision);
                }
            }
        }
        let lists = history.of("list").map(|line| (line, &line.value["items"]));
        let all = history.of("final").map(|line| (line, &line.value));
        for (line, entries) in all.chain(lists) {
            for entry in entries.as_array().into_iter().flatten() {
                if let (Some(key), Some(revision)) = (entry[0].as_str(), entry[2].as_u64())
                    && !entry[1].is_array()
                {
                    self.saw(line.index, key, &entry[1], revision);
                }
            }
        }
    }

    /// Attributes each unacknowledged deletion that a watch delivered to an indeterminate operation. The earliest
    /// candidate is chosen, because real time constrains it least.
    fn place_removals(&mut self, history: &History) {
        let mut taken: HashSet<u64> = self.at.values().copied().collect();
        // A watch that starts late can report a deletion before another watch reports an earlier one.
        let mut deletions = Vec::from_iter(unseen::watched_deletions(history));
        deletions.sort_by_key(|(_, revision, _)| *revision);
        for (_, revision, key) in deletions {
            if taken.contains(&revision) {
                continue;
            }
            let fits = |(at, operation): &(usize, &Operation)| {
                unseen::may_remove(operation, key) && !self.at.contains_key(at)
            };
            if let Some((at, _)) = self.operations.iter().enumerate().find(fits) {
                self.at.insert(at, revision);
                self.found.placed += 1;
                taken.insert(revision);
            }
        }
    }

    /// Handles an observation that a value was written at a revision.
    fn saw(&mut self, index: u64, key: &str, value: &Value, revision: u64) {
        let Some(&writer) = self.writers.get(&(key, value.to_string())) else {
            return self.violation(index, format!("no operation wrote {value} to {key}"));
        };
        let operation = &self.operations[writer];
        match (operation.outcome, self.at.get(&writer)) {
            (Outcome::Fail, _) => {
                let why = format!(
                    "value {value} of {key} comes from line {}, which failed",
                    operation.index
                );
                self.violation(index, why);
            }
            // Revision 0 means that the transaction read its own write.
            (_, Some(_)) if revision == 0 => {}
            (_, Some(&at)) if at != revision => {
                let why = format!(
                    "value {value} of {key} was written at revision {at}, but observed with revision {revision}"
                );
                self.violation(index, why);
            }
            (Outcome::Unknown, None) if revision > 0 => {
                self.at.insert(writer, revision);
                self.found.placed += 1;
            }
            // The response said that the compares failed or that the transaction was read-only.
            (Outcome::Ok, None) => {
                let why = format!(
                    "value {value} of {key} was never written, according to line {}",
                    operation.index
                );
                self.violation(index, why);
            }
            (_, _) => {}
        }
    }

    fn run(&mut self) {
        let mut turns: Vec<(u64, bool, u64, usize)> = Vec::new();
        for (at, operation) in self.operations.iter().enumerate() {
            match (self.at.get(&at), operation.outcome) {
                (Some(revision), _) => turns.push((*revision, false, operation.begun, at)),
                (None, Outcome::Ok) if operation.rev > 0 => {
                    turns.push((operation.rev, true, operation.begun, at));
                }
                (None, _) => {}
            }
        }
        turns.sort_unstable();
        self.real_time(&turns);
        let mut state = State::default();
        let mut before = None;
        for (revision, reads, _, at) in turns {
            let operation = &self.operations[at];
            if !reads && before == Some(revision) {
                self.violation(
                    operation.index,
                    format!("two writes at revision {revision}"),
                );
            }
            if !reads {
                before = Some(revision);
            }
            self.respond(&mut state, operation, revision, reads);
        }
        self.found.order.lists = state.lists.into_iter().collect();
        self.maybe_appended();
    }

    /// Records the elements whose append has an unknown outcome.
    fn maybe_appended(&mut self) {
        for (at, operation) in self.operations.iter().enumerate() {
            if operation.outcome != Outcome::Unknown || self.at.contains_key(&at) {
                continue;
            }
            for step in &operation.steps {
                if let HistoryStep::Append(key, element) = step {
                    let maybe_appended = (key.clone(), element.to_string());
                    self.found.order.maybe_appended.insert(maybe_appended);
                }
            }
        }
    }

    /// Checks that no operation is ordered before one that completed before it started.
    fn real_time(&mut self, turns: &[(u64, bool, u64, usize)]) {
        // The latest start time among the preceding operations, and its line.
        let mut latest: Option<(u64, u64)> = None;
        for (revision, _, _, at) in turns {
            let operation = &self.operations[*at];
            if operation.stale {
                continue;
            }
            if let Some((begun, other)) = latest
                && operation.ended < begun
            {
                let why = format!(
                    "the operation completed before line {other} started, but is ordered after it, at \
                     revision {revision}"
                );
                self.violation(operation.index, why);
            }
            if latest.is_none_or(|(begun, _)| operation.begun > begun) {
                latest = Some((operation.begun, operation.index));
            }
        }
    }

    /// Verifies a response against the state, and applies the operation's writes.
    fn respond(&mut self, state: &mut State, operation: &Operation, revision: u64, reads: bool) {
        let known = operation.outcome == Outcome::Ok;
        self.found.checked += usize::from(known);
        let as_of = revision.saturating_sub(u64::from(!reads));
        if known && !operation.compares.is_empty() {
            for (key, value) in operation.compares.iter().filter(|_| operation.held) {
                self.settle(state, operation, key, value, as_of);
            }
            let all = || operation.compares.iter();
            let held = all().all(|(key, value)| state.value(key) == *value);
            let may_differ = |key: &str| self.unseen.may_differ(key, operation.ended);
            let explained = held && all().any(|(key, _)| may_differ(key));
            if held != operation.held && !explained {
                let why = format!(
                    "the response is wrong: the compares {} at revision {revision}",
                    if held { "hold" } else { "don't hold" }
                );
                self.violation(operation.index, why);
            }
        }
        if !operation.held {
            return;
        }
        let mut written = BTreeMap::new();
        for step in &operation.steps {
            match step {
                HistoryStep::Read(key, value) if known => {
                    if !written.contains_key(key) {
                        self.settle(state, operation, key, value, as_of);
                    }
                    if let Err(why) = self.agrees(state, key, value, revision, reads) {
                        self.violation(operation.index, why);
                    }
                }
                HistoryStep::Read(..) => {}
                HistoryStep::Write(key, value) => {
                    state.values.insert(key.clone(), value.clone());
                    state.known.insert(key.clone(), revision);
                    written.insert(key.clone(), Some(value.clone()));
                }
                HistoryStep::Delete(key) => {
                    let was_there = state.values.remove(key).is_some();
                    if self.unseen.was_removed(operation, key, revision, was_there) {
                        written.insert(key.clone(), None);
                    } else if was_there {
                        let gone = (key.clone(), revision);
                        self.found.order.gone.push(gone);
                    }
                }
                HistoryStep::Append(key, element) => {
                    let list = state.lists.entry(key.clone()).or_default();
                    list.push((element.to_string(), revision));
                }
            }
        }
        if !written.is_empty() {
            self.found.order.writes.insert(revision, written);
        }
    }

    /// Attributes an unexpectedly missing key to an indeterminate deletion, if one is available.
    fn settle(
        &mut self,
        state: &mut State,
        operation: &Operation,
        key: &str,
        value: &Value,
        as_of: u64,
    ) {
        if !state.values.contains_key(key) {
            return;
        }
        if !value.is_null() {
            state.known.insert(key.to_owned(), as_of);
        } else if state.known.get(key) < Some(&as_of) && self.unseen.remove(key, operation.ended) {
            state.values.remove(key);
            self.found.placed += 1;
            self.found.order.gone.push((key.to_owned(), as_of));
        }
    }

    fn agrees(
        &self,
        state: &State,
        key: &str,
        value: &Value,
        revision: u64,
        reads: bool,
    ) -> Result<(), String> {
        if let Some(list) = state.lists.get(key)
            && (value.is_array() || value.is_null())
        {
            return self.agrees_list(list, key, value, revision);
        }
        if value.is_array() {
            return self.agrees_list(&[], key, value, revision);
        }
        let expected = state.value(key);
        match expected == *value {
            true => Ok(()),
            false => {
                let when = if reads { "at" } else { "just before" };
                Err(format!(
                    "{key} is {expected} {when} revision {revision}, but was read as {value}"
                ))
            }
        }
    }

    /// Checks that a list contains all elements appended up to a revision, in order. Elements from indeterminate
    /// appends may appear among them.
    fn agrees_list(
        &self,
        list: &[(String, u64)],
        key: &str,
        value: &Value,
        revision: u64,
    ) -> Result<(), String> {
        let mut expected = list.iter().map(|(element, _)| element).peekable();
        let read = value.as_array().into_iter().flatten();
        let mut seen = std::collections::HashSet::new();
        for element in read.map(Value::to_string) {
            if !seen.insert(element.clone()) {
                return Err(format!("{element} appears twice in {key}"));
            }
            if expected.peek() == Some(&&element) {
                expected.next();
                continue;
            }
            let writer = self.writers.get(&(key, element.clone()));
            let writer = writer.map(|writer| (&self.operations[*writer], self.at.get(writer)));
            match writer {
                Some((operation, None)) if operation.outcome == Outcome::Unknown => {}
                Some(_) => {
                    return Err(format!(
                        "{element} appears in {key} out of order or too early, at revision {revision}"
                    ));
                }
                None => return Err(format!("no operation appended {element} to {key}")),
            }
        }
        match expected.next() {
            None => Ok(()),
            Some(missing) => Err(format!(
                "{missing} is missing from {key} at revision {revision}"
            )),
        }
    }
}

#[derive(Default)]
struct State {
    values: HashMap<String, Value>,
    /// The latest revision at which each key was observed to exist.
    known: HashMap<String, u64>,
    /// The elements of each list, with the revisions at which they were appended.
    lists: HashMap<String, Vec<(String, u64)>>,
}

impl State {
    fn value(&self, key: &str) -> Value {
        self.values.get(key).cloned().unwrap_or(Value::Null)
    }
}

#[cfg(test)]
mod tests;
