//! The staleness checker for single-key reads that report only a lower bound on their revision. The value read must
//! still be current at that bound, and at the highest revision that any client had received when the read started.
//!
//! Per-key linearizability is weaker: a read can be valid for its own key although a response for another key proves
//! that the value had already been overwritten.

use std::collections::HashMap;

use crate::Violation;
use crate::history::{History, HistoryStep, Operation, Outcome};
use crate::order::Order;

const NAME: &str = "present";

/// Checks plain reads against the order of writes.
pub fn check(history: &History, order: &Order) -> Vec<Violation> {
    let operations = history.operations();
    let plain = |operation: &&Operation| {
        operation.outcome == Outcome::Ok && operation.rev == 0 && operation.at_least > 0
    };
    let acknowledged = AcknowledgedRevisions::new(operations);
    let changes = changes(order);
    let mut found = Vec::new();
    for operation in operations.iter().filter(plain) {
        let known = acknowledged.before(operation.begun).max(operation.at_least);
        for (step, seen_at) in operation.steps.iter().zip(&operation.mods) {
            let HistoryStep::Read(key, value) = step else {
                continue;
            };
            if value.is_null() || value.is_array() {
                continue;
            }
            let changes = changes.get(&key[..]).map_or(&[][..], |changes| changes);
            let next = changes.partition_point(|change| change <= seen_at);
            if let Some(replaced) = changes.get(next).filter(|next| **next <= known) {
                let why = format!(
                    "the read of {key} returned revision {seen_at} when revision {known} was already \
                     visible, but the key was overwritten at revision {replaced}"
                );
                found.push(Violation::new(NAME, operation.index, why));
            }
        }
    }
    found
}

/// Returns the revisions at which each key changed.
fn changes(order: &Order) -> HashMap<&str, Vec<u64>> {
    let mut changes: HashMap<&str, Vec<u64>> = HashMap::new();
    for (revision, written) in &order.writes {
        for key in written.keys() {
            changes.entry(key).or_default().push(*revision);
        }
    }
    changes
}

/// The highest revision that any client had received, as a function of time.
struct AcknowledgedRevisions(Vec<(u64, u64)>);

impl AcknowledgedRevisions {
    fn new(operations: &[Operation]) -> AcknowledgedRevisions {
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

    fn before(&self, moment: u64) -> u64 {
        let count = self.0.partition_point(|(ended, _)| *ended < moment);
        count.checked_sub(1).map_or(0, |last| self.0[last].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replay;
    use crate::synthetic::{HistoryBuilder, SyntheticOperation, ok};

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
        assert_eq!(violations(removed.then(read("null", 0, 5))), 0);
    }
}
