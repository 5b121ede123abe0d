//! Compares measurements with the declarations and with `violations.txt`, and renders both for the manual.

use crate::declarations::{
    DeclaredOperation, FACTOR, UNRELATED, assignments, content_lines, operations, read,
};
use crate::work::WorkCounter;

/// The factor by which work may exceed its declared growth. It covers logarithms, batching and background work.
const TOLERANCE: u64 = 2;

pub(crate) struct KnownViolation {
    operation: String,
    trials: Vec<String>,
    pub(crate) counters: Vec<WorkCounter>,
    cause: String,
}

impl KnownViolation {
    pub(crate) fn covers(&self, operation: &str, sizes: &str) -> bool {
        self.operation == operation && self.trials.iter().any(|it| it == sizes)
    }
}

pub(crate) fn violations() -> Vec<KnownViolation> {
    let parse = |line: &str| match Vec::from_iter(line.split(" | "))[..] {
        [operation, trials, counters, cause] => KnownViolation {
            operation: operation.to_owned(),
            trials: trials.split(", ").map(str::to_owned).collect(),
            counters: WorkCounter::parse_list(counters),
            cause: cause.to_owned(),
        },
        _ => panic!("a violation needs four fields: {line}"),
    };
    content_lines(&read("violations.txt")).map(parse).collect()
}

pub(crate) fn is_excessive(counter: WorkCounter, [small, large]: [u64; 2], degree: u32) -> bool {
    large > small.max(counter.floor()) * FACTOR.pow(degree) * TOLERANCE
}

pub(crate) fn compare(excessive: &[WorkCounter], listed: &[WorkCounter]) -> Result<(), String> {
    let unlisted = excessive.iter().filter(|it| !listed.contains(it));
    let unlisted = Vec::from_iter(unlisted.map(|it| it.name())).join(" ");
    if !unlisted.is_empty() {
        Err(format!(
            "these counters grow faster than the declared cost: {unlisted}"
        ))
    } else if excessive.is_empty() && !listed.is_empty() {
        Err("the violation has disappeared; remove it from violations.txt".to_owned())
    } else {
        Ok(())
    }
}

/// Returns the table of costs and the table of violations.
pub(crate) fn tables(operations: &[DeclaredOperation], violations: &[KnownViolation]) -> String {
    let mut text = "\n\n| operation | cost | tested with more |\n|---|---|---|\n".to_owned();
    for operation in operations {
        let (name, cost) = (&operation.name, operation.field("cost"));
        let mark = if violations.iter().any(|it| it.operation == *name) {
            " ¹"
        } else {
            ""
        };
        text += &format!(
            "| {name} | {cost}{mark} | {} |\n",
            dimensions(operation.all_trials())
        );
    }
    if !violations.is_empty() {
        text += "\n¹ These operations exceed their cost in this release:\n\n";
        text += "| operation | with more | cause |\n|---|---|---|\n";
    }
    for violation in violations {
        let varied = dimensions(violation.trials.iter().map(String::as_str));
        text += &format!(
            "| {} | {varied} | {} |\n",
            violation.operation, violation.cause
        );
    }
    text + "\n"
}

fn dimensions<'a>(trials: impl Iterator<Item = &'a str>) -> String {
    let label = |name| {
        UNRELATED
            .iter()
            .find(|it| it.0 == name)
            .map_or(name, |it| it.1)
    };
    let mut names = Vec::from_iter(trials.flat_map(assignments).map(|it| label(it.0)));
    names.sort_unstable();
    names.dedup();
    names.join(", ")
}

#[test]
fn every_violation_names_existing_trials() {
    let operations = operations();
    for KnownViolation {
        operation, trials, ..
    } in violations()
    {
        let declared = operations
            .iter()
            .find(|it| it.name == operation)
            .expect(&operation);
        for sizes in trials {
            assert!(
                declared.all_trials().any(|it| it == sizes),
                "`{operation}` has no trial `{sizes}`"
            );
        }
    }
}

#[test]
fn a_violation_can_neither_appear_nor_disappear_unlisted() {
    use WorkCounter::{Engine, Peer};
    assert!(is_excessive(Engine, [100, 201], 0) && !is_excessive(Engine, [100, 2000], 1));
    assert!(compare(&[], &[]).is_ok() && compare(&[Engine], &[Engine]).is_ok());
    assert!(compare(&[Engine], &[]).is_err() && compare(&[], &[Engine]).is_err());
    assert!(compare(&[Engine, Peer], &[Engine]).is_err());
}
