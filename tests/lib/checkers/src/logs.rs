//! The log position checker. Each group has one log in which revisions increase, so the positions that responses report
//! (`at`) must be mutually consistent. A key also belongs to exactly one group in each epoch of the cluster map.

use std::collections::{BTreeMap, HashMap};

use crate::Violation;
use crate::history::{History, Operation, Outcome, Position};

const NAME: &str = "logs";

/// A response with its log position.
struct PositionedResponse<'h> {
    at: Position,
    operation: &'h Operation,
}

impl PositionedResponse<'_> {
    /// Returns the revision of the response, or the revision up to which the read is complete.
    fn revision(&self) -> u64 {
        self.operation.rev.max(self.operation.at_least)
    }

    /// Whether the log entry belongs to this operation. Otherwise it is the last entry visible to the read.
    fn is_entry(&self) -> bool {
        self.operation.rev > 0
    }
}

/// Checks the log positions that responses report.
pub fn check(history: &History) -> Vec<Violation> {
    let operations = history.operations();
    let mut logs: BTreeMap<u32, Vec<PositionedResponse<'_>>> = BTreeMap::new();
    let mut owners: HashMap<(u64, &str), (u32, u64)> = HashMap::new();
    let mut found = Vec::new();
    for operation in operations.iter().filter(|o| o.outcome == Outcome::Ok) {
        let Some(at) = operation.at else { continue };
        logs.entry(at.group)
            .or_default()
            .push(PositionedResponse { at, operation });
        for step in &operation.steps {
            let owner = owners.entry((at.epoch, step.key()));
            let (group, line) = *owner.or_insert((at.group, operation.index));
            if group != at.group {
                let why = format!(
                    "{} is in group {}, but line {line} has it in group {group}, both at epoch {}",
                    step.key(),
                    at.group,
                    at.epoch
                );
                found.push(Violation::new(NAME, operation.index, why));
            }
        }
    }
    for log in logs.values_mut() {
        // A read at an entry is ordered after the writes in that entry.
        log.sort_by_key(|response| (response.at.index, !response.is_entry(), response.revision()));
        one(log, &mut found);
    }
    found
}

/// Checks the responses of one group, sorted by log position.
fn one(log: &[PositionedResponse<'_>], found: &mut Vec<Violation>) {
    let mut newest: Option<&PositionedResponse<'_>> = None;
    for pair in log.windows(2) {
        let (before, after) = (&pair[0], &pair[1]);
        let same = before.at.index == after.at.index;
        if after.at.term < before.at.term || (same && after.at.term != before.at.term) {
            let why = format!(
                "entry {} of group {} has term {}, but entry {} has term {} in line {}",
                after.at.index,
                after.at.group,
                after.at.term,
                before.at.index,
                before.at.term,
                before.operation.index
            );
            found.push(Violation::new(NAME, after.operation.index, why));
        }
    }
    for response in log {
        if let Some(before) = newest {
            let (low, high) = (response.revision(), before.revision());
            if low < high || (response.is_entry() && low == high) {
                let why = format!(
                    "revision {low} at entry {} of group {} follows revision {high} at entry {} in line {}",
                    response.at.index, response.at.group, before.at.index, before.operation.index
                );
                found.push(Violation::new(NAME, response.operation.index, why));
            }
        }
        if response.is_entry() {
            newest = Some(response);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synthetic::{HistoryBuilder, SyntheticOperation, ok};

    fn write(rev: u64, key: &str) -> SyntheticOperation {
        ok(rev, &format!(r#"[["w","{key}",{rev}]]"#))
    }

    fn read(at_least: u64) -> SyntheticOperation {
        ok(0, r#"[["r","a",null]]"#).at_least(at_least)
    }

    fn violations(pieces: Vec<SyntheticOperation>) -> usize {
        check(&HistoryBuilder::new().concurrent(pieces).history()).len()
    }

    #[test]
    fn increasing_revisions_in_a_log_pass() {
        let good = vec![
            write(5, "a").at([1, 1, 2, 10]),
            write(6, "b").at([1, 1, 2, 10]),
            read(6).at([1, 1, 2, 10]),
            write(9, "a").at([1, 1, 3, 12]),
            // Each group has its own log.
            write(7, "x").at([2, 1, 1, 99]),
            write(8, "y"),
        ];
        assert_eq!(violations(good), 0);
    }

    #[test]
    fn inconsistent_log_positions_are_detected() {
        let first = || write(5, "a").at([1, 1, 2, 10]);
        let cases = [
            ("a decreasing revision", write(4, "b").at([1, 1, 2, 11])),
            ("a duplicate revision", write(5, "b").at([1, 1, 2, 11])),
            ("an entry with two terms", write(6, "b").at([1, 1, 3, 10])),
            ("a decreasing term", write(6, "b").at([1, 1, 1, 11])),
            (
                "a read older than its log position",
                read(4).at([1, 1, 2, 10]),
            ),
            ("a key in two groups", write(6, "a").at([2, 1, 2, 10])),
        ];
        for (what, piece) in cases {
            assert_eq!(violations(vec![first(), piece]), 1, "{what}");
        }
        let moved = write(6, "a").at([2, 2, 2, 10]);
        assert_eq!(violations(vec![first(), moved]), 0, "at another epoch");
    }
}
