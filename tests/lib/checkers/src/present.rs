//! The checker of plain single-key reads, whose revision may be below that of an earlier operation on other keys. The
//! value or the absence must be the state at that revision, and must last up to the highest revision that any client had
//! received when the read started.
//!
//! Per-key linearizability is weaker: a read can be valid for its own key although a response for another key proves
//! that the value had already been overwritten.

use crate::Violation;
use crate::history::{History, HistoryStep, Operation, Outcome};
use crate::order::{KeyChanges, Order};

const NAME: &str = "present";

/// Checks plain reads against the order of writes.
pub fn check(history: &History, order: &Order) -> Vec<Violation> {
    let operations = history.operations();
    let plain = |operation: &&Operation| {
        operation.outcome == Outcome::Ok && operation.rev == 0 && operation.at_least > 0
    };
    let acknowledged = AcknowledgedRevisions::new(operations);
    let changes = KeyChanges::new(order);
    let mut found = Vec::new();
    for operation in operations.iter().filter(plain) {
        let known = acknowledged.before(operation.begun).max(operation.at_least);
        for (step, seen_at) in operation.steps.iter().zip(&operation.mods) {
            let HistoryStep::Read(key, value) = step else {
                continue;
            };
            let span = (operation.at_least, known);
            let why = match value.is_null() {
                true => wrong_absence(&changes, key, span),
                false => wrong_version(&changes, key, *seen_at, span),
            };
            found.extend(why.map(|why| Violation::new(NAME, operation.index, why)));
        }
    }
    found
}

fn wrong_absence(changes: &KeyChanges<'_>, key: &str, (at, known): (u64, u64)) -> Option<String> {
    let next = changes.after(key, at).iter().find(|(_, exists)| *exists);
    let missed = next.map(|(next, _)| *next).filter(|next| *next <= known);
    let written = changes.written_at(key, at).or(missed)?;
    Some(format!(
        "the read of {key} found no key at revision {at} when revision {known} was already visible, \
         but the key was written at revision {written}"
    ))
}

fn wrong_version(
    changes: &KeyChanges<'_>,
    key: &str,
    seen_at: u64,
    (at, known): (u64, u64),
) -> Option<String> {
    if seen_at > at {
        return Some(format!(
            "the read of {key} at revision {at} returned the later revision {seen_at}"
        ));
    }
    let next = changes.after(key, seen_at).first();
    let (replaced, _) = next.filter(|(next, _)| *next <= known)?;
    Some(format!(
        "the read of {key} returned revision {seen_at} when revision {known} was already \
         visible, but the key was overwritten at revision {replaced}"
    ))
}

/// The highest revision that any client had received, as a function of time.
pub(crate) struct AcknowledgedRevisions(Vec<(u64, u64)>);

impl AcknowledgedRevisions {
    pub(crate) fn new(operations: &[Operation]) -> AcknowledgedRevisions {
        let answered = operations.iter().filter(|o| o.outcome == Outcome::Ok);
        let mut acknowledged: Vec<(u64, u64)> = answered
            .map(|operation| (operation.ended, operation.rev.max(operation.at_least)))
            .collect();
        acknowledged.sort_unstable();
        let mut highest = 0;
        for (_, revision) in &mut acknowledged {
            highest = highest.max(*revision);
            *revision = highest;
        }
        AcknowledgedRevisions(acknowledged)
    }

    pub(crate) fn before(&self, moment: u64) -> u64 {
        let count = self.0.partition_point(|(ended, _)| *ended < moment);
        count.checked_sub(1).map_or(0, |last| self.0[last].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replay;
    use crate::synthetic::{HistoryBuilder, SyntheticOperation, ok, unknown};

    fn read(value: &str, seen_at: u64, at_least: u64) -> SyntheticOperation {
        let piece = ok(0, &format!(r#"[["r","a",{value}]]"#));
        piece.mods(&[seen_at]).at_least(at_least)
    }

    fn violations(made: HistoryBuilder) -> usize {
        let history = made.history();
        check(&history, &replay::check(&history).order).len()
    }

    fn begin() -> HistoryBuilder {
        HistoryBuilder::new().then(ok(5, r#"[["w","a",1]]"#))
    }

    #[test]
    fn stale_plain_reads_are_detected() {
        let late = ok(7, r#"[["w","a",2]]"#);
        let other = ok(8, r#"[["w","b",1]]"#);
        assert_eq!(violations(begin().then(read("1", 5, 5))), 0);
        // The write is concurrent, so either value is valid.
        for seen in [read("1", 5, 6), read("2", 7, 7)] {
            assert_eq!(violations(begin().concurrent(vec![late.clone(), seen])), 0);
        }
        let concurrent = begin().concurrent(vec![late.clone(), read("1", 5, 7)]);
        assert_eq!(
            violations(concurrent),
            1,
            "the read reports a revision whose write it missed"
        );
        // The key alone is linearizable, because the write completes after the read. However, a later write was
        // acknowledged before the read started.
        let mut overtaken = begin().open(late);
        overtaken = overtaken.then(other).then(read("1", 5, 5)).close();
        assert_eq!(
            violations(overtaken),
            1,
            "another key proves that the read is stale"
        );
    }

    #[test]
    fn no_revision_is_known_before_the_first_response() {
        let acknowledged = AcknowledgedRevisions::new(begin().history().operations());
        assert_eq!((acknowledged.before(0), acknowledged.before(1_000)), (0, 5));
    }

    #[test]
    fn read_of_a_deleted_value_is_detected() {
        let removed = begin().then(ok(6, r#"[["d","a"]]"#));
        assert_eq!(violations(removed.clone().then(read("1", 5, 5))), 1);
        assert_eq!(violations(removed.then(read("null", 0, 6))), 0);
    }

    #[test]
    fn absence_is_the_current_state_at_its_revision() {
        let absent = |at| read("null", 0, at);
        assert_eq!(violations(begin().then(absent(5))), 1, "a hidden key");
        assert_eq!(violations(begin().then(absent(4))), 1, "a stale absence");
        let deleting = |at| begin().concurrent(vec![ok(7, r#"[["d","a"]]"#), absent(at)]);
        assert_eq!([6, 7].map(deleting).map(violations), [1, 0]);
        let creating = |at| deleting(7).concurrent(vec![ok(9, r#"[["w","a",2]]"#), absent(at)]);
        assert_eq!([8, 9].map(creating).map(violations), [0, 1]);
        let maybe_deleted = begin().then(unknown(r#"[["d","a"]]"#));
        assert_eq!(violations(maybe_deleted.then(absent(6))), 0);
    }

    #[test]
    fn value_above_the_revision_of_its_response_is_detected() {
        assert_eq!(violations(begin().then(read("1", 5, 4))), 1);
    }
}
