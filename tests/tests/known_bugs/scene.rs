//! Serializes the runs and checks their histories.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use caucus_history::{History, Recorder, Violation};

/// Allows one run at a time, because elections depend on timing and the machine may be small.
static TURN: Mutex<()> = Mutex::new(());

/// Waits until no other run is active.
pub(super) fn turn() -> MutexGuard<'static, ()> {
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Ends a run on drop, even if the test panics, so that the test does not wait for workers that were never stopped.
pub(super) struct EndRunOnDrop<'r>(pub(super) &'r Recorder);

impl Drop for EndRunOnDrop<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// Runs all checkers and returns their violations. Saves the history if there are any.
pub(super) fn judge(what: &str, history: &History) -> Vec<Violation> {
    let checked = caucus_history::check(history);
    let (found, responses) = (checked.violations, checked.responses);
    let lines = history.lines.len();
    let violations = found.len();
    let seconds = history
        .lines
        .last()
        .map_or(0, |last| last.time / 1_000_000_000);
    eprintln!(
        "{what}: {seconds} s, {lines} lines, {responses} responses checked, {violations} violations"
    );
    if !found.is_empty() {
        let dir = std::path::Path::new(env!("CARGO_TARGET_TMPDIR"));
        let file = dir.join(format!("{}.jsonl", what.replace(' ', "-")));
        std::fs::write(&file, history.to_text()).expect("failed to save the history");
        for violation in found.iter().take(5) {
            eprintln!("{}: {violation}", file.display());
        }
    }
    found
}

/// Returns the distinct names of the checkers that reported violations.
pub(super) fn failing_checkers(found: &[Violation]) -> Vec<&'static str> {
    let names: BTreeSet<&str> = found.iter().map(|violation| violation.checker).collect();
    names.into_iter().collect()
}
