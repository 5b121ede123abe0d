//! The counter checker: no acknowledged increment is lost, and none is applied twice.
//!
//! A call is a pair of `counter` lines, from `invoke` to `ok`. `{"counter": "c", "add": 1, "is": 17}` is an increment
//! with the resulting value, and `{"counter": "c", "is": 17}` is a read. `rev` is the revision of the response: an
//! increment takes effect at that revision, and a read sees everything up to it. Any excess over the acknowledged
//! increments must come from indeterminate ones, so the excess never exceeds their sum and never decreases.

use std::collections::{BTreeMap, HashMap};

use crate::Violation;
use crate::history::{History, Line, Process, Type};

const NAME: &str = "counters";

/// An increment or a read of a counter.
#[derive(Debug, Clone)]
struct CounterCall {
    /// The sort key: the revision, and whether the call is a read. Reads sort after the write at the same revision.
    at: (u64, bool),
    begun: u64,
    ended: u64,
    add: u64,
    is: u64,
    index: u64,
    kind: Type,
}

/// Checks all counters in a history.
pub fn check(history: &History) -> Vec<Violation> {
    let mut found = Vec::new();
    for (counter, calls) in calls(history) {
        one(&counter, calls, &mut found);
    }
    found
}

fn calls(history: &History) -> BTreeMap<String, Vec<CounterCall>> {
    let mut open: HashMap<&Process, CounterCall> = HashMap::new();
    let mut calls: BTreeMap<String, Vec<CounterCall>> = BTreeMap::new();
    let name = |line: &Line| {
        line.value["counter"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    for line in history.of("counter") {
        let number = |name: &str| line.value[name].as_u64().unwrap_or(0);
        if line.kind == Type::Invoke {
            let call = CounterCall {
                at: (u64::MAX, false),
                begun: line.time,
                ended: u64::MAX,
                add: number("add"),
                is: 0,
                index: line.index,
                kind: Type::Info,
            };
            open.insert(&line.process, call);
        } else if let Some(mut call) = open.remove(&line.process) {
            (call.kind, call.index) = (line.kind, line.index);
            if line.kind == Type::Ok {
                call.at = (line.rev.unwrap_or(0), call.add == 0);
                (call.ended, call.is) = (line.time, number("is"));
            }
            calls.entry(name(line)).or_default().push(call);
        }
    }
    // Calls without a completion line are indeterminate.
    for line in history
        .of("counter")
        .filter(|line| line.kind == Type::Invoke)
    {
        if let Some(call) = open
            .get(&line.process)
            .filter(|call| call.index == line.index)
        {
            calls.entry(name(line)).or_default().push(call.clone());
        }
    }
    calls
}

fn one(counter: &str, calls: Vec<CounterCall>, found: &mut Vec<Violation>) {
    let (mut known, others): (Vec<CounterCall>, Vec<CounterCall>) =
        calls.into_iter().partition(|call| call.kind == Type::Ok);
    let unknown: Vec<CounterCall> = others
        .into_iter()
        .filter(|call| call.kind == Type::Info)
        .collect();
    known.sort_by_key(|call| call.at);
    let mut acknowledged = 0;
    let mut beyond = 0;
    let mut before: Option<u64> = None;
    for call in &known {
        let mut violation = |why: String| found.push(Violation::new(NAME, call.index, why));
        if call.add > 0 && before.replace(call.at.0) == Some(call.at.0) {
            violation(format!(
                "two increments of {counter} at revision {}",
                call.at.0
            ));
        }
        acknowledged += call.add;
        let tried = unknown.iter().filter(|other| other.begun < call.ended);
        let tried: u64 = tried.map(|other| other.add).sum();
        let Some(more) = call.is.checked_sub(acknowledged) else {
            let missing = acknowledged - call.is;
            violation(format!(
                "{counter} is too low by {missing} at revision {}",
                call.at.0
            ));
            continue;
        };
        if more < beyond {
            violation(format!(
                "{} previously observed increments of {counter} are lost at revision {}",
                beyond - more,
                call.at.0
            ));
        }
        if more > tried {
            violation(format!(
                "{counter} is {} at revision {}, too high by {}: an increment was applied twice",
                call.is,
                call.at.0,
                more - tried
            ));
        }
        beyond = beyond.max(more);
    }
    real_time(counter, &known, found);
}

/// Checks that the revision order of the calls respects real time.
fn real_time(counter: &str, calls: &[CounterCall], found: &mut Vec<Violation>) {
    let mut latest: Option<&CounterCall> = None;
    for call in calls {
        if let Some(other) = latest.filter(|other| call.ended < other.begun) {
            let why = format!(
                "the call on {counter} at revision {} completed before line {} started, but is ordered after it",
                call.at.0, other.index
            );
            found.push(Violation::new(NAME, call.index, why));
        }
        if latest.is_none_or(|other| call.begun > other.begun) {
            latest = Some(call);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synthetic::HistoryBuilder;

    /// Counts the violations in a list of calls. `+3@5` is an increment that returned 3 at revision 5, `=3@5` is a
    /// read, `+?` is an indeterminate increment and `+!` is a failed one.
    fn violations(calls: &[&str]) -> usize {
        let mut made = HistoryBuilder::new();
        let mut revisions = Vec::new();
        for (at, call) in calls.iter().enumerate() {
            let by = format!("client {at}");
            let add = if call.starts_with('+') {
                r#","add":1"#
            } else {
                ""
            };
            let begin = format!(r#"{{"counter":"c"{add}}}"#);
            made = made.record_event(Type::Invoke, &by, "counter", &begin);
            revisions.push(None);
            let (kind, is) = match &call[1..] {
                "?" => (Type::Info, "0@0"),
                "!" => (Type::Fail, "0@0"),
                is => (Type::Ok, is),
            };
            let (is, revision) = is.split_once('@').expect("a revision");
            let end = format!(r#"{{"counter":"c"{add},"is":{is}}}"#);
            made = made.record_event(kind, &by, "counter", &end);
            revisions.push(revision.parse().ok());
        }
        let mut history = made.history();
        for (line, revision) in history.lines.iter_mut().zip(revisions) {
            line.rev = revision;
        }
        check(&history).len()
    }

    #[test]
    fn lost_and_duplicate_increments_are_detected() {
        for good in [
            &["+1@5", "=1@5", "+2@6", "=2@9"][..],
            &["=0@4", "+1@5"],
            &["+1@5", "+?", "+2@7", "=3@8"],
            &["+?", "+2@7", "=2@8", "+!", "+3@9"],
        ] {
            assert_eq!(violations(good), 0, "{good:?}");
        }
        for bad in [
            &["+1@5", "+1@6"][..],
            &["+1@5", "=0@5"],
            &["+1@5", "=2@6"],
            &["+1@5", "+3@6"],
            &["+1@5", "+!", "=2@8"],
            &["+?", "+2@7", "=1@8"],
            &["+?", "+1@5", "=3@6"],
            &["+1@5", "+2@5"],
            &["=1@5", "+?"],
            &["+1@7", "=0@5"],
            &["+1@7", "=1@8", "=1@7"],
        ] {
            assert_ne!(violations(bad), 0, "{bad:?}");
        }
    }
}
