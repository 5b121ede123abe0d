//! The fencing token checker: a later lock holder has a higher token, tokens are unique, and a guarded operation never
//! succeeds with a token older than one already accepted.
//!
//! An acquisition is a pair of `lock` lines, from `invoke` (without a token) to `ok`: `{"lock": "l", "token": 17}`.
//! `guarded` lines have the same form with the presented token, and end in `ok` if it was accepted or `fail` if it was
//! rejected. A paused holder can always lose its lease without noticing, so the checker only requires that such a
//! holder does no harm.

use std::collections::HashMap;

use crate::Violation;
use crate::history::{History, Line, Process, Type};

const NAME: &str = "locks";

/// A successful acquisition or guarded operation.
struct LockCall<'h> {
    line: &'h Line,
    begun: u64,
    lock: &'h str,
    token: u64,
}

/// Checks all locks in a history.
pub fn check(history: &History) -> Vec<Violation> {
    let mut found = Vec::new();
    rises("a lock", &calls(history, "lock"), true, &mut found);
    rises(
        "a guarded operation",
        &calls(history, "guarded"),
        false,
        &mut found,
    );
    found
}

fn calls<'h>(history: &'h History, f: &'h str) -> Vec<LockCall<'h>> {
    let mut open: HashMap<&Process, u64> = HashMap::new();
    let mut calls = Vec::new();
    for line in history.of(f) {
        match line.kind {
            Type::Invoke => _ = open.insert(&line.process, line.time),
            Type::Ok => calls.push(LockCall {
                line,
                begun: open.remove(&line.process).unwrap_or(line.time),
                lock: line.value["lock"].as_str().unwrap_or_default(),
                token: line.value["token"].as_u64().unwrap_or(0),
            }),
            Type::Fail | Type::Info => _ = open.remove(&line.process),
        }
    }
    calls
}

/// Checks that a call that starts after another completed has a token at least as high. If `strictly` is set, the token
/// must be higher and unique.
fn rises(what: &str, calls: &[LockCall<'_>], strictly: bool, found: &mut Vec<Violation>) {
    let mut locks: HashMap<&str, Vec<&LockCall<'_>>> = HashMap::new();
    for call in calls {
        locks.entry(call.lock).or_default().push(call);
    }
    for (lock, mut calls) in locks {
        let mut ended = calls.clone();
        ended.sort_by_key(|call| call.line.time);
        calls.sort_by_key(|call| call.begun);
        let mut ended = ended.into_iter().peekable();
        // The completed call with the highest token.
        let mut highest: Option<&LockCall<'_>> = None;
        let mut holders: HashMap<u64, u64> = HashMap::new();
        for call in calls {
            while let Some(other) = ended.next_if(|other| other.line.time < call.begun) {
                if highest.is_none_or(|highest| other.token > highest.token) {
                    highest = Some(other);
                }
            }
            let mut violation =
                |why: String| found.push(Violation::new(NAME, call.line.index, why));
            if let Some(highest) = highest
                && (call.token < highest.token || strictly && call.token == highest.token)
            {
                let line = highest.line.index;
                violation(format!(
                    "{what} on {lock} has token {} after token {} in line {line}",
                    call.token, highest.token
                ));
            }
            if strictly && let Some(other) = holders.insert(call.token, call.line.index) {
                violation(format!(
                    "token {} of {lock} was also issued in line {other}",
                    call.token
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synthetic::HistoryBuilder;

    /// Counts the violations in a list of calls. `l7` acquires the lock with token 7, `g7` is a guarded operation with
    /// that token, and `G7` is a rejected one.
    fn found(calls: &[&str]) -> usize {
        let made = calls
            .iter()
            .enumerate()
            .fold(HistoryBuilder::new(), |made, (at, call)| {
                let (what, token) = call.split_at(1);
                let f = if what == "l" { "lock" } else { "guarded" };
                let value = format!(r#"{{"lock":"x","token":{token}}}"#);
                let by = format!("client {at}");
                let end = if what == "G" { Type::Fail } else { Type::Ok };
                made.record_event(Type::Invoke, &by, f, &value)
                    .record_event(end, &by, f, &value)
            });
        check(&made.history()).len()
    }

    #[test]
    fn tokens_must_increase() {
        assert_eq!(found(&["l5", "g5", "g5", "l8", "g8", "G5", "l9"]), 0);
        for bad in [
            &["l5", "l4"][..],
            &["l5", "l5"],
            &["l5", "l8", "g8", "g5"],
            &["l5", "g5", "l6", "g6", "l3"],
        ] {
            assert_ne!(found(bad), 0, "{bad:?}");
        }
    }

    #[test]
    fn concurrent_holders_cannot_share_a_token() {
        let value = r#"{"lock":"x","token":3}"#;
        let made = HistoryBuilder::new()
            .record_event(Type::Invoke, "a", "lock", value)
            .record_event(Type::Invoke, "b", "lock", value)
            .record_event(Type::Ok, "a", "lock", value)
            .record_event(Type::Ok, "b", "lock", value);
        assert_eq!(check(&made.history()).len(), 1);
    }
}
